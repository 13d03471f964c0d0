//! What users need while the cluster has a node of release 0.3.

use crate::api::Api;
use crate::api::queues::older::require_upgrade;
use bifro_api_types::Problem;

/// How the hashes begin that 0.3 can check.
const KNOWN_HASHES: [&str; 5] = ["$secret$", "$argon2id$", "$7$", "$6$", "$2"];

/// Refuses hashes whose users such a node would lock out.
pub(super) fn check_hashes<'a>(api: &Api, hashes: impl IntoIterator<Item = &'a str>) -> Result<(), Problem> {
    if hashes.into_iter().all(|hash| KNOWN_HASHES.iter().any(|start| hash.starts_with(start))) {
        return Ok(());
    }
    require_upgrade(api, "this kind of password hash")
}

//! What users and settings need while the cluster has a node of release 0.3.

use crate::api::Api;
use crate::api::cluster::upgrade::require_upgrade;
use bifro_api_types::Problem;

/// How the hashes begin that 0.3 can check.
const KNOWN_HASHES: [&str; 5] = ["$secret$", "$argon2id$", "$7$", "$6$", "$2"];

/// Refuses names whose users such a node could not change or disable.
pub(super) fn check_names<'a>(api: &Api, names: impl IntoIterator<Item = &'a str>) -> Result<(), Problem> {
    if names.into_iter().any(|name| name.contains('/')) { require_upgrade(api, "a user name with '/'") } else { Ok(()) }
}

/// Refuses hashes whose users such a node would lock out.
pub(super) fn check_hashes<'a>(api: &Api, hashes: impl IntoIterator<Item = &'a str>) -> Result<(), Problem> {
    if hashes.into_iter().all(|hash| KNOWN_HASHES.iter().any(|start| hash.starts_with(start))) {
        return Ok(());
    }
    require_upgrade(api, "this kind of password hash")
}

/// Refuses settings of a tenant or a plan that a member would ignore.
pub(super) fn check_settings(api: &Api, changes: &crate::tenants::Overrides) -> Result<(), Problem> {
    let is_set = |key: &&str| changes.get(*key).is_some_and(|value| !value.is_null());
    ["auto_subscribe", "response_information"].into_iter().find(is_set).map_or(Ok(()), |key| require_upgrade(api, key))
}

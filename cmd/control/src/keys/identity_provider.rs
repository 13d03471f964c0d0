//! The provider of `[admin.oidc]`, at which people sign in.

use super::ApiKeys;
use crate::records::replication;
use bifro_access::auth::LoadError;
use bifro_access::auth::oidc::Provider;
use bifro_access::directory::keys::StoredKey;
use bifro_core::config::OidcConfig;
use bifro_core::ids::hex;
use bifro_events::clock;
use ring::digest::{SHA256, digest};
use serde_json::json;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Sign-ins that wait for the provider at one time. Anybody can begin one.
pub const SIGN_INS_MAX: usize = 64;

#[derive(Debug)]
pub struct Oidc {
    pub provider: Provider,
    /// The beginning of the ids of logins. It depends on the provider and the grants, so logins under others fail.
    pub id_prefix: String,
    pub turns: Semaphore,
}

impl Oidc {
    pub(crate) fn load(config: &OidcConfig) -> Result<Self, LoadError> {
        let terms = json!([config.issuer_url, config.client_id, config.grant]).to_string();
        Ok(Self {
            provider: Provider::load(config)?,
            id_prefix: [StoredKey::LOGIN_IDS, &hex(&digest(&SHA256, terms.as_bytes()).as_ref()[..8])].concat(),
            turns: Semaphore::new(SIGN_INS_MAX),
        })
    }

    pub fn lifetime(&self) -> Duration {
        Duration::from_secs(self.provider.config().lifetime_s.into())
    }
}

/// Ends the sign-ins that were made under other grants than this node's. It is not enough that the node refuses them:
/// they would be valid again as soon as the old grants return.
pub(crate) async fn end_outdated_sign_ins(api_keys: &ApiKeys) {
    let id_prefix = api_keys.oidc.as_ref().map(|oidc| oidc.id_prefix.as_str());
    let records = StoredKey::end_other_logins(&api_keys.store.directory, clock::now(), id_prefix);
    if api_keys.serves_dashboard && !records.is_empty() {
        tracing::info!(count = records.len(), "sign-ins are ended, because they were made under another [admin.oidc]");
        // A failure to save is logged.
        let _ = replication::write(&api_keys.store, records).await;
    }
}

//! Answers "why is this client not connected?" from a node's recent refusals.

use crate::Answer;
use crate::calls::Call;
use crate::records::RecordStore;
use bifro_api_types::clients::Refusal;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_events::reports::refusals::tenant_of;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { RecordStore: Recall = "recall_refusals" }

/// Asks a node for its newest refusals.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Recall {
    pub(crate) tenant: Option<String>,
    /// Also clients that were not authenticated, whichever tenant they have claimed.
    #[serde(rename = "with_strangers")]
    pub(crate) with_unauthenticated: bool,
    pub(crate) client_id: Option<String>,
    pub(crate) limit: usize,
}

impl Call for Recall {
    type Answer = Vec<Refusal>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Vec<Refusal>> {
        let client_id = self.client_id.as_deref().map(bifro_events::logging::shown);
        let snapshot = store.accounts.snapshot();
        let is_wanted = |refusal: &Refusal| {
            let is_of_tenant = match (&refusal.tenant, self.tenant.as_deref()) {
                (None, _) if self.with_unauthenticated => true,
                (None, Some(DEFAULT_TENANT)) if tenant_of(refusal).is_none() => {
                    refusal.user.as_ref().is_some_and(|user| snapshot.user(DEFAULT_TENANT, user).is_some())
                }
                (_, Some(wanted)) => tenant_of(refusal) == Some(wanted),
                (own, None) => own.is_some(),
            };
            is_of_tenant && client_id.is_none_or(|wanted| wanted == refusal.client_id)
        };
        Ok(store.local.reporter.refusals.newest(self.limit, &is_wanted))
    }
}

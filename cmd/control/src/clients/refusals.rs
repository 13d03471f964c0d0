//! Answers "why is this client not connected?" from a node's recent refusals.

use super::Control;
use super::calls::Call;
use bifro_api_types::Problem;
use bifro_api_types::clients::Refusal;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_events::reports::refusals::tenant_of;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { Recall = "recall_refusals" }

/// Asks a node for its newest refusals.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Recall {
    pub(super) tenant: Option<String>,
    /// Also clients that were not authenticated, whichever tenant they have claimed.
    #[serde(rename = "with_strangers")]
    pub(super) with_unauthenticated: bool,
    pub(super) client_id: Option<String>,
    pub(super) limit: usize,
}

impl Call for Recall {
    type Answer = Vec<Refusal>;

    async fn run(self, control: &Arc<Control>) -> Result<Vec<Refusal>, Problem> {
        let client_id = self.client_id.as_deref().map(bifro_events::logging::shown);
        let snapshot = control.accounts.snapshot();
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
        Ok(control.local.reporter.refusals.newest(self.limit, &is_wanted))
    }
}

//! Lifts the storage quotas of tenants while a page of a backup is restored.
//!
//! The data was acknowledged once, so it must come back even if the tenant's plan or the defaults allow less today.

use super::calls::Call;
use super::tasks::spawn;
use super::{Control, lock};
use bifro_api_types::Problem;
use bifro_core::tenant::{self, TenantCtx};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

calls! { Waive = "waive_quotas" }

/// The process that restores a page, and its number for the page.
type PageId = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Waivers {
    pages: AtomicU64,
    in_force: Mutex<HashMap<PageId, Vec<Arc<TenantCtx>>>>,
}

impl Waivers {
    fn begin(&self, page: PageId, tenants: Vec<Arc<TenantCtx>>) {
        let mut in_force = lock(&self.in_force);
        tenants.iter().for_each(|tenant| tenant.quota.waive_storage(true));
        in_force.insert(page, tenants);
    }

    fn end(&self, page: PageId) {
        let mut in_force = lock(&self.in_force);
        for tenant in in_force.remove(&page).unwrap_or_default() {
            tenant.quota.waive_storage(in_force.values().flatten().any(|other| other.idx == tenant.idx));
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Waive {
    Begin(PageId, BTreeSet<String>),
    End(PageId),
}

impl Call for Waive {
    type Answer = ();

    async fn run(self, control: &Arc<Control>) -> Result<(), Problem> {
        match self {
            Self::Begin(page, names) => {
                control.waivers.begin(page, names.iter().filter_map(|name| tenant_named(control, name)).collect());
                // The caller may die before it ends the waiver.
                let control = control.clone();
                spawn(async move {
                    tokio::time::sleep(LONG_CALL_TIMEOUT).await;
                    control.waivers.end(page);
                });
            }
            Self::End(page) => control.waivers.end(page),
        }
        Ok(())
    }
}

fn tenant_named(control: &Control, name: &str) -> Option<Arc<TenantCtx>> {
    tenant::check_name(name).ok()?;
    control.local.registry.intern(&name.into())
}

/// Runs `work` without the storage quotas of `tenants`. A node that does not answer keeps its quotas.
pub(super) async fn during<T>(
    control: &Arc<Control>,
    mut tenants: BTreeSet<String>,
    work: impl Future<Output = T>,
) -> T {
    tenants.retain(|name| tenant_named(control, name).is_some_and(|tenant| tenant.quota.limits_storage()));
    if tenants.is_empty() {
        return work.await;
    }
    let page = (control.local.nonce(), control.waivers.pages.fetch_add(1, Relaxed));
    control.call_all(Waive::Begin(page, tenants)).await;
    let outcome = work.await;
    control.call_all(Waive::End(page)).await;
    outcome
}

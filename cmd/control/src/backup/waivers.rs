//! Lifts the storage quotas of tenants while a page of a backup is restored.
//!
//! The data was acknowledged once, so it must come back even if the tenant's plan or the defaults allow less today.

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_core::tenant::{self, TenantCtx};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

calls! { Waivers: Waive = "waive_quotas" }

/// The process that restores a page, and its number for the page.
type PageId = (u64, u64);

pub(crate) struct Waivers {
    peers: Arc<Peers>,
    pages: AtomicU64,
    in_force: Mutex<HashMap<PageId, Vec<Arc<TenantCtx>>>>,
}

impl Waivers {
    pub(crate) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), pages: AtomicU64::default(), in_force: Mutex::default() }
    }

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

    async fn run(self, waivers: &Arc<Waivers>) -> Answer<()> {
        match self {
            Self::Begin(page, names) => {
                waivers.begin(page, names.iter().filter_map(|name| tenant_named(&waivers.peers.local, name)).collect());
                // The caller may die before it ends the waiver.
                let waivers = waivers.clone();
                spawn(async move {
                    tokio::time::sleep(LONG_CALL_TIMEOUT).await;
                    waivers.end(page);
                });
            }
            Self::End(page) => waivers.end(page),
        }
        Ok(())
    }
}

fn tenant_named(local: &Local, name: &str) -> Option<Arc<TenantCtx>> {
    tenant::check_name(name).ok()?;
    local.registry.intern(&name.into())
}

/// Runs `work` without the storage quotas of `tenants`. A node that does not answer keeps its quotas.
pub(crate) async fn during<T>(waivers: &Waivers, mut tenants: BTreeSet<String>, work: impl Future<Output = T>) -> T {
    tenants.retain(|name| tenant_named(&waivers.peers.local, name).is_some_and(|tenant| tenant.quota.limits_storage()));
    if tenants.is_empty() {
        return work.await;
    }
    let page = (waivers.peers.local.nonce(), waivers.pages.fetch_add(1, Relaxed));
    waivers.peers.call_all(Waive::Begin(page, tenants)).await;
    let outcome = work.await;
    waivers.peers.call_all(Waive::End(page)).await;
    outcome
}

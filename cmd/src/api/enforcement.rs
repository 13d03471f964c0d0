//! Puts bans and the settings of tenants in force on this node's shards.

use super::clock::{self, STEP_US};
use super::local::Local;
use super::shards::{DISCONNECTED_PER_TURN, SHARD_TIMEOUT};
use crate::directory::{Directory, Record, SETTINGS, bans};
use crate::tenants::Overrides;
use bifro_api_types::Problem;
use bifro_core::admin::{SLICE_WORK, Scan, Selection};
use bifro_core::client::ClientInfo;
use bifro_mqtt::reason::Reason;
use bifro_net::broker::{AdminCommand, ClientAction, Disconnection};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often the cluster's time is read, and bans are ended.
const INTERVAL: Duration = Duration::from_secs(1);

/// The tenant of a record, if it is a setting.
fn tenant_of(record: &Record) -> Option<String> {
    Some(record.key.strip_prefix(SETTINGS)?.split_once('/')?.0.to_owned())
}

/// The clients of some tenants.
#[derive(Debug)]
struct OfTenants(BTreeSet<String>);

impl Selection for OfTenants {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.contains(&*client.tenant)
    }
}

#[derive(Debug)]
pub(super) struct Enforcer {
    local: Arc<Local>,
    directory: Arc<Directory>,
    /// A shard has not taken the last bans.
    owes_bans: AtomicBool,
}

impl Enforcer {
    /// Puts the stored settings in force. Call it before the shards start.
    pub(super) fn new(local: Arc<Local>, directory: Arc<Directory>) -> Self {
        let enforcer = Self { local, directory, owes_bans: AtomicBool::new(false) };
        enforcer.load_tenants(enforcer.directory.read(SETTINGS, "", |records| records.filter_map(tenant_of).collect()));
        enforcer
    }

    /// Gives the shards the stored bans, and from then on follows the time.
    pub(super) async fn start(self: &Arc<Self>) {
        self.enforce_bans().await;
        tokio::spawn(self.clone().follow_clock());
    }

    /// Puts in force what these new records have changed.
    pub(super) async fn apply(&self, records: &[Record]) {
        self.announce_tenants(self.load_tenants(records.iter().filter_map(tenant_of).collect())).await;
        if records.iter().any(|record| record.key.starts_with(bans::RECORDS)) {
            self.enforce_bans().await;
        }
    }

    /// What the API has set for a tenant.
    pub(super) fn overrides_of(&self, tenant: &str) -> Overrides {
        let prefix = format!("{SETTINGS}{tenant}/");
        let pair = |record: &Record| (record.key[prefix.len()..].to_owned(), record.value.clone());
        self.directory.read(&prefix, "", |records| records.map(pair).collect())
    }

    /// Gives the policy what the records say of some tenants. Returns those of which the shards must be told.
    fn load_tenants(&self, mut tenants: BTreeSet<String>) -> BTreeSet<String> {
        tenants.retain(|tenant| self.local.policies.set(tenant, self.overrides_of(tenant), &self.local.registry));
        tenants
    }

    /// Makes all shards take a tenant from the registry.
    pub(super) async fn introduce(&self, tenant: &str) -> Result<(), Problem> {
        self.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Tenant(tenant.into(), reply)).await.map(drop)
    }

    /// Tells the shards of new settings, and applies them to connected clients.
    pub(super) async fn announce_tenants(&self, changed: BTreeSet<String>) {
        if changed.is_empty() {
            return;
        }
        let mut outcome = Ok(());
        for tenant in &changed {
            outcome = outcome.and(self.introduce(tenant).await);
        }
        let scan =
            Scan { selection: Arc::new(OfTenants(changed)), from: 0, limit: SLICE_WORK, lists_subscriptions: false };
        if let Err(problem) =
            outcome.and(self.local.shards.for_each_client(scan, ClientAction::Recheck, |_, _| {}).await)
        {
            tracing::warn!(
                problem = problem.detail,
                "new settings of a tenant may not apply to all its clients before a reload"
            );
        }
    }

    /// Gives the shards the bans in force, and disconnects the clients that they apply to.
    async fn enforce_bans(&self) {
        let (shards, index) = (&self.local.shards, self.directory.bans().map(Arc::new));
        let tell = |&shard: &usize| shards.tell(shard, AdminCommand::Bans(index.clone().map(|index| index as _)));
        let mut is_done = shards.all().filter(tell).count() == shards.all().len();
        if let Some(selection) = index {
            let how = Disconnection {
                reason: Reason::BANNED,
                detail: "banned".into(),
                server_reference: None,
                publishes_will: false,
            };
            let scan = Scan { selection, from: 0, limit: DISCONNECTED_PER_TURN, lists_subscriptions: false };
            is_done &= shards.for_each_client(scan, ClientAction::Disconnect(Arc::new(how)), |_, _| {}).await.is_ok();
        }
        self.owes_bans.fetch_or(!is_done, Ordering::Relaxed);
    }

    /// Takes the cluster's time from a shard, and ends bans by it.
    async fn follow_clock(self: Arc<Self>) {
        let Local { clock, shards, .. } = &*self.local;
        let mut last = clock.offsets_us();
        loop {
            if let Ok(agreed) = shards.ask(0, SHARD_TIMEOUT, AdminCommand::Calendar).await {
                clock.correct(agreed);
            }
            // A ban may also have been judged between a step of the wall clock and its correction.
            let before = std::mem::replace(&mut last, clock.offsets_us());
            let has_jumped = last.iter().zip(before).any(|(now, before)| now.abs_diff(before) >= STEP_US);
            if has_jumped {
                self.directory.review_bans(clock::now());
            }
            if has_jumped | self.directory.end_bans(clock::now()) | self.owes_bans.swap(false, Ordering::Relaxed) {
                self.enforce_bans().await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

//! Puts bans, settings of tenants and changes of users in force on this node's shards.

use crate::Answer;
use crate::local::Local;
use crate::local::shards::DISCONNECTED_PER_TURN;
use crate::local::tasks::spawn;
use crate::policies::Overrides;
use bifro_access::accounts::Consequences;
use bifro_access::directory::{Directory, PLANS, Record, SETTINGS, bans};
use bifro_access::lock;
use bifro_access::revocations::Revocations;
use bifro_broker::{AdminCommand, ClientAction, Disconnection, RevokedUsers};
use bifro_core::admin::{SLICE_WORK, Scan, Selection};
use bifro_core::client::ClientInfo;
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_events::clock;
use bifro_events::clock::STEP_US;
use bifro_mqtt::reason::Reason;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often the cluster's time is read, and bans are ended.
const INTERVAL: Duration = Duration::from_secs(1);

/// The tenants, or the plans, of which there are settings among the records.
fn names_in<'a>(prefix: &str, records: impl IntoIterator<Item = &'a Record>) -> BTreeSet<String> {
    records
        .into_iter()
        .filter_map(|record| Some(record.key().strip_prefix(prefix)?.split_once('/')?.0.to_owned()))
        .collect()
}

/// The clients of some tenants.
#[derive(Debug)]
struct OfTenants(BTreeSet<String>);

impl Selection for OfTenants {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.contains(&*client.tenant)
    }
}

/// The clients of some users.
#[derive(Debug)]
struct OfUsers(Arc<RevokedUsers>);

impl Selection for OfUsers {
    fn has_client(&self, client: &ClientInfo) -> bool {
        self.0.get(&client.tenant).is_some_and(|users| users.contains(&client.user))
    }
}

#[derive(Debug)]
pub(crate) struct Enforcer {
    local: Arc<Local>,
    directory: Arc<Directory>,
    pub(crate) revocations: Arc<Revocations>,
    /// A shard has not taken the last bans.
    owes_bans: AtomicBool,
    /// Changes that a busy shard has not applied to all its clients. They are tried again until it has.
    owed_accounts: Mutex<Vec<Consequences>>,
    owed_tenants: Mutex<BTreeSet<String>>,
}

impl Enforcer {
    /// Puts the stored settings in force. Call it before the shards start.
    pub(crate) fn new(local: Arc<Local>, directory: Arc<Directory>, revocations: Arc<Revocations>) -> Self {
        revocations.set_bans(directory.bans().map(Arc::new));
        let (owes_bans, owed_accounts, owed_tenants) = Default::default();
        let enforcer = Self { local, directory, revocations, owes_bans, owed_accounts, owed_tenants };
        enforcer.load(|prefix| enforcer.directory.read(prefix, "", |records| names_in(prefix, records)));
        enforcer
    }

    /// Gives the shards the stored bans, and from then on follows the time.
    pub(crate) async fn start(self: &Arc<Self>) {
        self.enforce_bans().await;
        spawn(self.clone().follow_clock());
        spawn(self.clone().retry_owed());
    }

    /// Puts in force what these new records have changed.
    pub(crate) async fn apply(&self, records: &[Record]) {
        self.announce_tenants(self.load(|prefix| names_in(prefix, records))).await;
        if records.iter().any(|record| record.key().starts_with(bans::RECORDS)) {
            self.enforce_bans().await;
        }
    }

    /// Disconnects the clients that have lost their user, and applies new rules to the others.
    pub(crate) async fn apply_accounts(&self, consequences: &Consequences) {
        let Consequences { revoked, reruled, gone } = consequences;
        let mut outcome = self.recheck(reruled.clone()).await;
        if !revoked.is_empty() {
            let (users, why) = (Arc::new(revoked.clone()), "the user was deleted or disabled, or has a new password");
            // A shard that does not answer in time still runs the command.
            let _ = self.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Revoke(users.clone(), reply)).await;
            outcome = outcome.and(self.disconnect(Arc::new(OfUsers(users)), Reason::NOT_AUTHORIZED, why).await);
        }
        if !gone.is_empty() {
            let tenants = Arc::new(OfTenants(gone.clone()));
            outcome = outcome.and(self.disconnect(tenants, Reason::NOT_AUTHORIZED, "the tenant was deleted").await);
        }
        if outcome.is_err() {
            lock(&self.owed_accounts).push(consequences.clone());
        }
    }

    /// What the API has set for a tenant, or for a plan.
    pub(crate) fn overrides_of(&self, prefix: &str, name: &str) -> Overrides {
        let prefix = format!("{prefix}{name}/");
        let pair = |record: &Record| (record.key()[prefix.len()..].to_owned(), record.value().unwrap_or_default());
        self.directory.read(&prefix, "", |records| records.map(pair).collect())
    }

    /// Gives the policy what the records say of some plans and tenants, which `names` returns for their prefix. Returns
    /// the tenants of which the shards must be told.
    fn load(&self, names: impl Fn(&str) -> BTreeSet<String>) -> BTreeSet<String> {
        let Local { policies, registry, .. } = &*self.local;
        let mut changed = BTreeSet::new();
        for plan in names(PLANS) {
            changed.extend(policies.set_plan(&plan, self.overrides_of(PLANS, &plan), registry));
        }
        for tenant in names(SETTINGS) {
            let is_changed = policies.set(&tenant, self.overrides_of(SETTINGS, &tenant), registry);
            if is_changed {
                changed.insert(tenant);
            }
        }
        changed
    }

    /// Makes all shards take a tenant from the registry.
    pub(crate) async fn introduce(&self, tenant: &str) -> Answer<()> {
        self.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Tenant(tenant.into(), reply)).await.map(drop)
    }

    /// Tells the shards of new settings, and applies them to connected clients.
    pub(crate) async fn announce_tenants(&self, changed: BTreeSet<String>) {
        let mut outcome = Ok(());
        for tenant in &changed {
            outcome = outcome.and(self.introduce(tenant).await);
        }
        let rechecked = self.recheck(changed.clone()).await;
        if outcome.and(rechecked).is_err() {
            lock(&self.owed_tenants).extend(changed);
        }
    }

    async fn retry_owed(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let tenants = std::mem::take(&mut *lock(&self.owed_tenants));
            self.announce_tenants(tenants).await;
            let accounts = std::mem::take(&mut *lock(&self.owed_accounts));
            for consequences in &accounts {
                self.apply_accounts(consequences).await;
            }
        }
    }

    /// Applies the current settings and rules to the clients of some tenants.
    async fn recheck(&self, tenants: BTreeSet<String>) -> Answer<()> {
        if tenants.is_empty() {
            return Ok(());
        }
        let scan =
            Scan { selection: Arc::new(OfTenants(tenants)), from: 0, limit: SLICE_WORK, lists_subscriptions: false };
        self.local.shards.for_each_client(scan, ClientAction::Recheck, |_, _| {}).await
    }

    /// Disconnects clients without their wills.
    pub(crate) async fn disconnect(&self, selection: Arc<dyn Selection>, reason: Reason, detail: &str) -> Answer<()> {
        let how = Disconnection { reason, detail: detail.into(), server_reference: None, publishes_will: false };
        let scan = Scan { selection, from: 0, limit: DISCONNECTED_PER_TURN, lists_subscriptions: false };
        self.local.shards.for_each_client(scan, ClientAction::Disconnect(Arc::new(how)), |_, _| {}).await
    }

    /// Gives the shards the bans in force, and disconnects the clients that they apply to.
    async fn enforce_bans(&self) {
        let (shards, index) = (&self.local.shards, self.directory.bans().map(Arc::new));
        self.revocations.set_bans(index.clone());
        let mut is_done = true;
        for shard in shards.all() {
            is_done &= shards.tell(shard, AdminCommand::Bans(index.clone().map(|index| index as _)));
        }
        if let Some(selection) = index {
            is_done &= self.disconnect(selection, Reason::BANNED, "banned").await.is_ok();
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
            let have_ended = self.directory.end_bans(clock::now());
            let are_owed = self.owes_bans.swap(false, Ordering::Relaxed);
            if has_jumped || have_ended || are_owed {
                self.enforce_bans().await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

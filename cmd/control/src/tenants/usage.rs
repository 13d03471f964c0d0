//! Counts what tenants use, for their bills.
//!
//! Each node adds its figures to entries of its own, one for each tenant and day, and gives them to the other nodes. So
//! no two nodes write the same entry, and the sum over all nodes only grows. The figures of a lost node stay.

use super::figures;
use crate::Answer;
use crate::calls::Call;
use crate::local::Local;
use crate::local::tasks::spawn;
use crate::records::replication::{self, Merge};
use crate::records::{Follower, RecordStore};
use bifro_access::accounts::{Accounts, Key, Record, Snapshot, day_of};
use bifro_access::lock;
use bifro_api_types::tenants::Figures;
use bifro_core::settings::Resource;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_events::clock;
use bifro_protocols::records::Shelf;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How often connections and stored bytes are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the figures are saved. A node that is killed loses at most this much.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Readers make a node save the figures of a tenant at most this often.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Tenants that are saved at once.
const SAVED_AT_ONCE: usize = 2_000;

calls! { Meter: SaveUsage = "save_usage" }

/// Messages received and sent, and bytes received and sent.
pub(crate) type Traffic = [u64; 4];

/// The entry of a day: its traffic, then the seconds of connections, and of stored bytes.
pub(crate) type DayUsage = [u64; 6];

/// The entry with all traffic that a node has counted for a tenant.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Total {
    traffic: Traffic,
    /// The process that has written it, and the counters of that process at the time.
    process: u64,
    counted: Traffic,
}

pub(crate) fn sum<const N: usize>(one: [u64; N], other: [u64; N]) -> [u64; N] {
    std::array::from_fn(|at| one[at].saturating_add(other[at]))
}

const fn traffic_of(figures: &Figures) -> Traffic {
    [figures.messages_received, figures.messages_sent, figures.bytes_received, figures.bytes_sent]
}

/// What is not saved yet of one tenant.
#[derive(Debug, Default)]
struct Sampled {
    connection_ms: u128,
    stored_byte_ms: u128,
    saved_at: Option<Instant>,
}

/// Measures what the tenants use on this node.
pub(crate) struct Meter {
    local: Arc<Local>,
    store: Arc<RecordStore>,
    sampled: Mutex<HashMap<TenantName, Sampled>>,
}

impl Meter {
    pub(crate) fn new(store: &Arc<RecordStore>) -> Self {
        Self { local: store.local.clone(), store: store.clone(), sampled: Mutex::default() }
    }
}

impl Follower for Meter {
    fn forget(&self, tenant: &str) {
        lock(&self.sampled).remove(tenant);
    }
}

/// This node's total for a tenant, and the traffic that is not in it yet.
fn unsaved(local: &Local, snapshot: &Snapshot, tenant: &str, counted: Traffic) -> (Traffic, Traffic) {
    let key = Key::Total { tenant, node: &local.node().to_string() }.text();
    let total: Total = snapshot.get(&key).and_then(|entry| entry.value()).unwrap_or_default();
    let saved = if total.process == local.nonce() { total.counted } else { Traffic::default() };
    (total.traffic, std::array::from_fn(|at| counted[at].saturating_sub(saved[at])))
}

fn with_traffic(figures: Figures, [messages_received, messages_sent, bytes_received, bytes_sent]: Traffic) -> Figures {
    Figures { messages_received, messages_sent, bytes_received, bytes_sent, ..figures }
}

/// Adds the traffic of this node's earlier processes to the figures of the running one.
pub(crate) fn with_earlier(local: &Local, accounts: &Accounts, tenant: &str, figures: Figures) -> Figures {
    let (saved, new) = unsaved(local, &accounts.snapshot(), tenant, traffic_of(&figures));
    with_traffic(figures, sum(saved, new))
}

/// Adds the traffic of the nodes that have not `answered`.
pub(crate) fn with_absent(accounts: &Accounts, tenant: &str, figures: Figures, answered: &[String]) -> Figures {
    let (snapshot, prefix) = (accounts.snapshot(), Key::Total { tenant, node: "" }.text());
    let absent =
        snapshot.below(&prefix, "").filter(|entry| !answered.iter().any(|node| *node == entry.key()[prefix.len()..]));
    let totals = absent.filter_map(|entry| entry.value());
    with_traffic(figures, totals.fold(traffic_of(&figures), |all, total: Total| sum(all, total.traffic)))
}

/// Tells a tenant from the deleted ones of the same name, whose figures have begun at zero too.
fn lifetime_of(snapshot: &Snapshot, tenant: &str) -> String {
    format!("@{}", snapshot.gone_at(tenant))
}

/// In a backup, the key of a figure ends with the lifetime in which it was counted.
pub(crate) fn key_in_backup(snapshot: &Snapshot, entry: &Record) -> String {
    match entry.account() {
        Some(Key::Total { tenant, node } | Key::Usage { tenant, node, .. }) if !node.contains('@') => {
            entry.key().to_owned() + &lifetime_of(snapshot, tenant)
        }
        _ => entry.key().to_owned(),
    }
}

/// The entry that restores a figure. One of another lifetime keeps its key, and so adds up like that of a lost node.
/// A figure that the cluster has stays, so it neither falls nor counts twice.
pub(crate) fn restored(snapshot: &Snapshot, key: Key<'_>, value: &Value) -> Option<Record> {
    let text = key.text();
    let text = text.strip_suffix(&lifetime_of(snapshot, key.tenant())).unwrap_or(&text);
    let key = Key::parse(text).filter(|_| snapshot.get(text).is_none())?;
    Some(match Total::deserialize(value) {
        // The process may still run, but its counters were reset.
        Ok(Total { traffic, .. }) => snapshot.stamp(key, &Total { traffic, ..Total::default() }, clock::now()),
        Err(_) => snapshot.stamp(key, value, clock::now()),
    })
}

fn sample(meter: &Meter, elapsed: Duration) {
    // Every retain node has all retained messages, so only the first one counts them.
    let first = meter.store.peers.members().0.into_iter().find(|member| member.keeps_retained);
    let counts_retained = first.is_some_and(|member| member.remote.is_none());
    let sampled = &mut *lock(&meter.sampled);
    for TenantCtx { name, quota, .. } in meter.local.registry.all().iter().map(Arc::as_ref) {
        let stored =
            if counts_retained { quota.stored_bytes() } else { quota.used(Resource::TotalPersistentSessionSpaceBytes) };
        let connections = quota.used(Resource::TotalConnections);
        if connections + stored > 0 {
            let own = sampled.entry(name.clone()).or_default();
            own.connection_ms += u128::from(connections) * elapsed.as_millis();
            own.stored_byte_ms += u128::from(stored) * elapsed.as_millis();
        }
    }
}

/// Takes the whole seconds out of a sum of milliseconds.
fn take_seconds(ms: &mut u128) -> u64 {
    let seconds = *ms / 1_000;
    *ms %= 1_000;
    u64::try_from(seconds).unwrap_or(u64::MAX)
}

/// Adds what the tenants have used since their last save to `day`.
async fn save(meter: &Meter, tenants: &[Arc<TenantCtx>], day: u32) {
    let (node, process) = (&meter.local.node().to_string(), meter.local.nonce());
    for tenants in tenants.chunks(SAVED_AT_ONCE) {
        let saving = meter.store.saving_usage.lock().await;
        let (snapshot, now, mut entries) = (meter.store.accounts.snapshot(), clock::now(), Vec::new());
        for of in tenants.iter().filter(|tenant| !meter.local.policies.is_deleting(&tenant.name)) {
            let (tenant, counted) = (&*of.name, traffic_of(&figures::of_tenant(&meter.local, of)));
            let (saved, new @ [a, b, c, d]) = unsaved(&meter.local, &snapshot, tenant, counted);
            let sampled = &mut *lock(&meter.sampled);
            let own = sampled.entry(of.name.clone()).or_default();
            own.saved_at = Some(Instant::now());
            let used = [a, b, c, d, take_seconds(&mut own.connection_ms), take_seconds(&mut own.stored_byte_ms)];
            if new != Traffic::default() {
                let total = Total { traffic: sum(saved, new), process, counted };
                entries.push(snapshot.stamp(Key::Total { tenant, node }, &total, now));
            }
            if used != DayUsage::default() {
                let key = Key::Usage { day, tenant, node };
                let before: DayUsage = snapshot.get(&key.text()).and_then(|entry| entry.value()).unwrap_or_default();
                entries.push(snapshot.stamp(key, &sum(before, used), now));
            }
        }
        if !entries.is_empty() {
            // The own disk comes first, so that the next process never goes on from a lower figure than others have.
            let merge = Merge(Shelf::Accounts, entries);
            let _ = meter.store.peers.call_here(merge.clone()).await;
            drop(saving);
            replication::spread(&meter.store.peers, &merge).await;
        }
    }
}

/// Saves the figures of all tenants.
pub(crate) async fn save_all(meter: &Meter) {
    save(meter, &meter.local.registry.all(), day_of(clock::now())).await;
}

/// Has a node save the figures of one tenant, or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SaveUsage(pub(crate) Option<String>);

impl Call for SaveUsage {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = ();

    async fn run(self, meter: &Arc<Meter>) -> Answer<()> {
        let registry = &meter.local.registry;
        let mut tenants = self.0.map_or_else(|| registry.all(), |name| Vec::from_iter(registry.find(&name)));
        let saved_at = |tenant: &TenantCtx| lock(&meter.sampled).get(&tenant.name)?.saved_at;
        tenants.retain(|tenant| saved_at(tenant).is_none_or(|at| at.elapsed() >= SAVE_INTERVAL_MIN));
        save(meter, &tenants, day_of(clock::now())).await;
        Ok(())
    }
}

/// Runs as long as the node.
pub(crate) async fn measure(meter: Arc<Meter>) {
    let (mut sampled_at, mut saved_at, mut day) = (Instant::now(), Instant::now(), day_of(clock::now()));
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let elapsed = sampled_at.elapsed();
        sampled_at += elapsed;
        // A frozen node has served nobody.
        sample(&meter, elapsed.min(2 * SAMPLE_INTERVAL));
        let ended = std::mem::replace(&mut day, day_of(clock::now()));
        if ended != day || saved_at.elapsed() >= SAVE_INTERVAL {
            saved_at = Instant::now();
            let meter = meter.clone();
            // Apart, because it waits for other nodes.
            spawn(async move { save(&meter, &meter.local.registry.all(), ended).await });
        }
    }
}

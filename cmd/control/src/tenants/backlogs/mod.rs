//! Gives persistent sessions their [share of the disks](shares), and finds those that fill up.
//!
//! Each node tells the others of its disk and of the backlogs that it leads, when those have changed notably. So an
//! idle cluster sends nothing, and all nodes compute nearly the same shares.

mod shares;

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::{join_all, spawn};
use crate::queues::Queues;
use bifro_access::lock;
use bifro_api_types::status::FillingSession;
use bifro_broker::AdminCommand;
use bifro_core::admin::{self, StoreCommand};
use bifro_core::roles::Roles;
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_store::wal::{disk_bytes, free_bytes};
use serde::{Deserialize, Serialize};
use shares::{Disk, Pool};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How often a node looks at its disk and its backlogs.
const INTERVAL: Duration = Duration::from_secs(1);
/// After measuring its data directory, a node rests this many times as long.
const REST: u32 = 100;
/// A size has changed notably if the difference is above the size divided by this, and above the minimum.
const NOTABLE_PARTS: u64 = 64;
const NOTABLE_BYTES_MIN: u64 = 1 << 20;
/// The sessions that a node names in its metrics, and that the status lists.
const FILLING_MAX: usize = 20;

calls! { Backlogs: Tell = "tell_backlogs" }

/// What this node knows of the disks and backlogs of the cluster.
pub(crate) struct Backlogs {
    local: Arc<Local>,
    peers: Arc<Peers>,
    pub(crate) queues: Arc<Queues>,
    /// `store.disk_reserve_mib`.
    reserve_bytes: u64,
    /// The last report of each other node.
    reports: Mutex<HashMap<String, Report>>,
    filling: Mutex<Arc<[FillingSession]>>,
}

impl Backlogs {
    pub(crate) fn new(queues: &Arc<Queues>, reserve_bytes: u64) -> Self {
        let (local, peers, queues) = (queues.local.clone(), queues.peers.clone(), queues.clone());
        Self { local, peers, queues, reserve_bytes, reports: Mutex::default(), filling: Mutex::default() }
    }

    /// The fullest sessions that this node leads, if they have reached half of a limit.
    pub(crate) fn filling(&self) -> Arc<[FillingSession]> {
        lock(&self.filling).clone()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Report {
    /// None on a node that stores no sessions.
    disk: Option<Disk>,
    /// The bytes in the sessions and queues that the node leads, in all and by tenant. Small tenants are left out.
    queued: u64,
    tenants: BTreeMap<String, u64>,
    /// The tenants that have a full session or queue there.
    full: BTreeSet<String>,
}

impl Report {
    fn is_like(&self, other: &Self) -> bool {
        let sizes = |report: &Self| {
            let of_disk = report.disk.map_or_default(|disk| [disk.size, disk.spare, disk.stored]);
            Vec::from_iter(of_disk.into_iter().chain([report.queued]).chain(report.tenants.values().copied()))
        };
        let is_near = |(one, other): (u64, u64)| one.abs_diff(other) <= (one / NOTABLE_PARTS).max(NOTABLE_BYTES_MIN);
        self.full == other.full
            && self.tenants.keys().eq(other.tenants.keys())
            && sizes(self).into_iter().zip(sizes(other)).all(is_near)
    }
}

/// Gives a node the report of the caller.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Tell {
    node: String,
    report: Report,
}

impl Call for Tell {
    const TIMEOUT: Duration = INTERVAL;
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, backlogs: &Arc<Backlogs>) -> Answer<()> {
        lock(&backlogs.reports).insert(self.node, self.report);
        Ok(())
    }
}

/// Puts the first shares in force, and keeps them up to date.
pub(crate) async fn start(backlogs: &Arc<Backlogs>) {
    let stored = (0, Instant::now());
    let mut watch = Watch { backlogs: backlogs.clone(), stored, told: Report::default(), told_to: BTreeSet::new() };
    watch.look().await;
    spawn(async move {
        loop {
            watch.tell().await;
            tokio::time::sleep(INTERVAL).await;
            watch.look().await;
        }
    });
}

struct Watch {
    backlogs: Arc<Backlogs>,
    /// The size of the data directory, and when it may be measured again. Without backlogs, nobody needs it.
    stored: (u64, Instant),
    /// The report for the other nodes, and the processes that have it.
    told: Report,
    told_to: BTreeSet<u64>,
}

impl Watch {
    async fn look(&mut self) {
        let backlogs = self.backlogs.clone();
        self.list_filling().await;
        let tenants = backlogs.local.registry.all();
        let report = self.report(&tenants).await;
        let mut reports = others_reports(&backlogs);
        reports.push(report.clone());
        let queued = reports.iter().map(|report| report.queued).sum();
        let pool = Pool::of(&Vec::from_iter(reports.iter().filter_map(|report| report.disk)), queued);
        for tenant in &tenants {
            let held = reports.iter().filter_map(|report| report.tenants.get(&*tenant.name)).sum();
            let share = pool.map_or(u64::MAX, |pool| pool.share(held, tenant.settings.inbox_bytes_max != 0));
            tenant.quota.set_room(share, reports.iter().any(|report| report.full.contains(&*tenant.name)));
        }
        if let Some(dir) = backlogs.local.data_dir.clone().filter(|_| queued > NOTABLE_BYTES_MIN)
            && self.stored.1 <= Instant::now()
        {
            self.stored = tokio::task::spawn_blocking(move || measure(&dir)).await.unwrap_or(self.stored);
        }
        if !report.is_like(&self.told) {
            (self.told, self.told_to) = (report, BTreeSet::new());
        }
    }

    /// Keeps the old list if a shard does not answer.
    async fn list_filling(&self) {
        let backlogs = &self.backlogs;
        let found = if backlogs.local.state.metrics.iter().any(|shard| shard.inbox_messages.read() > 0) {
            let command = |reply| AdminCommand::Store(StoreCommand::Filling(reply));
            backlogs.local.shards.ask_all(SHARD_TIMEOUT, command).await
        } else {
            Ok(Vec::new())
        };
        if let Ok(found) = found {
            let mut sessions = Vec::from_iter(found.iter().flatten().map(shown));
            keep_fullest(&mut sessions);
            *lock(&backlogs.filling) = sessions.into();
        }
    }

    async fn report(&self, tenants: &[Arc<TenantCtx>]) -> Report {
        let backlogs = &self.backlogs;
        let mut report = Report { disk: self.disk().await, ..Report::default() };
        for tenant in tenants {
            let queued = tenant.quota.used(Resource::TotalPersistentSessionSpaceBytes);
            report.queued += queued;
            report.tenants.extend((queued > NOTABLE_BYTES_MIN).then(|| (tenant.name.to_string(), queued)));
        }
        let (sessions, partitions) = (backlogs.filling(), backlogs.queues.statuses());
        report.full.extend(sessions.iter().filter(|session| session.is_refusing).map(|session| session.tenant.clone()));
        let full = partitions.iter().filter(|partition| partition.shown.bytes >= partition.shown.bytes_max);
        report.full.extend(full.map(|partition| partition.names().0.to_owned()));
        report
    }

    /// The last figures, if the system gives none.
    async fn disk(&self) -> Option<Disk> {
        let view = self.backlogs.local.state.cluster.view();
        let stores_sessions = view.is_none_or(|it| it.me.duties.roles.has(Roles::INBOX));
        let dir = self.backlogs.local.data_dir.clone().filter(|_| stores_sessions)?;
        let figures = tokio::task::spawn_blocking(move || disk_bytes(&dir).ok().zip(free_bytes(&dir).ok()));
        let Ok(Some((size, free))) = figures.await else { return self.told.disk };
        let spare = free.saturating_sub(self.backlogs.reserve_bytes);
        // Some file systems of networks and containers report no size.
        (size > 0).then_some(Disk { size, spare, stored: self.stored.0 })
    }

    async fn tell(&mut self) {
        let backlogs = &self.backlogs;
        let tell = Tell { node: backlogs.local.node().to_string(), report: self.told.clone() };
        let untold = backlogs.peers.others().into_iter().filter(|member| !self.told_to.contains(&member.nonce));
        let calls = untold.map(|member| {
            let tell = tell.clone();
            async move {
                let is_done =
                    backlogs.peers.call(&member, tell).await.err().is_none_or(|problem| problem.older_release);
                is_done.then_some(member.nonce)
            }
        });
        let told = join_all(calls).await;
        self.told_to.extend(told.into_iter().flatten());
    }
}

/// The reports of the other nodes. Of a node that may return, only the disk counts: others lead its ranges.
fn others_reports(backlogs: &Backlogs) -> Vec<Report> {
    let (live, dead) = backlogs.peers.members_in_any_state();
    let reports = lock(&backlogs.reports);
    let of_live = live.iter().filter_map(|member| reports.get(&member.id.to_string())).cloned();
    let of_dead = dead.iter().filter_map(|absent| reports.get(absent.node.as_ref()?));
    of_live.chain(of_dead.map(|report| Report { disk: report.disk, ..Report::default() })).collect()
}

/// The size of a directory on the disk, and when to measure it again. Files may vanish meanwhile.
fn measure(dir: &Path) -> (u64, Instant) {
    let began = Instant::now();
    let files = walkdir::WalkDir::new(dir).into_iter().filter_map(|entry| entry.ok()?.metadata().ok());
    (files.map(|file| file.blocks() * 512).sum(), Instant::now() + began.elapsed() * REST)
}

fn shown(session: &admin::FillingSession) -> FillingSession {
    let admin::FillingSession { ref client, queued, queued_bytes, bounds, is_refusing } = *session;
    let (of_bytes, of_messages) =
        (queued_bytes as f64 / bounds.bytes as f64, queued as f64 / f64::from(bounds.messages));
    FillingSession {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        messages: queued as u64,
        bytes: queued_bytes,
        percent: (100.0 * of_bytes.max(of_messages)) as u32,
        is_refusing,
    }
}

pub(crate) fn keep_fullest(sessions: &mut Vec<FillingSession>) {
    bifro_core::sort::by_key(sessions, |session| Reverse((session.is_refusing, session.percent, session.bytes)));
    sessions.truncate(FILLING_MAX);
}

//! Assembles the parts of the control plane, starts them and stops them.

use crate::backup;
use crate::backup::restore::Restorer;
use crate::backup::waivers::Waivers;
use crate::calls::{self, Peers, Served};
use crate::cells::AdminState;
use crate::clients;
use crate::clients::top::Rankings;
use crate::cluster::rebalance::Rebalancer;
use crate::cluster::status::Examiner;
use crate::cluster::{self, Maintenance};
use crate::files::{self, Files};
use crate::history::{self, History};
use crate::keys::{self, ApiKeys, identity_provider};
use crate::local::metrics::ApiMetrics;
use crate::local::tasks::spawn;
use crate::local::{Local, PATIENCE, Process};
use crate::messages;
use crate::policies::Policies;
use crate::queues::{self, Queues};
use crate::records::{self, RecordStore, freshness};
use crate::rights;
use crate::rights::refresh::Reviews;
use crate::rights::users::Users;
use crate::streams::sys::Sys;
use crate::streams::{self, Streams};
use crate::tenants;
use crate::tenants::backlogs::{self, Backlogs};
use crate::tenants::deletion::{self, Deletions};
use crate::tenants::quotas::{self, Quotas};
use crate::tenants::screen::{self, UnknownTenants};
use crate::tenants::usage::{self, Meter};
use crate::webhooks::fetched::Fetched;
use crate::webhooks::{Service, Webhooks, authorization};
use bifro_access::accounts::Accounts;
use bifro_access::auth::LoadError;
use bifro_access::lock;
use bifro_access::revocations::Revocations;
use bifro_api_types::status::FillingSession;
use bifro_broker::{EventSink, TenantRegistry};
use bifro_cluster::CallHandler;
use bifro_config::Loaded;
use bifro_core::ids::{NodeId, ShardId};
use bifro_store::host::StorageCells;
use bifro_transport::clock::Clock;
use futures_util::future::BoxFuture;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// The parts of a node's control plane. They last as long as the process.
pub struct Control {
    pub local: Arc<Local>,
    peers: Arc<Peers>,
    pub store: Arc<RecordStore>,
    pub api_keys: Arc<ApiKeys>,
    pub queues: Arc<Queues>,
    meter: Arc<Meter>,
    quotas: Arc<Quotas>,
    backlogs: Arc<Backlogs>,
    deletions: Arc<Deletions>,
    users: Arc<Users>,
    pub history: Arc<History>,
    pub streams: Arc<Streams>,
    sys: Arc<Sys>,
    /// None if no webhook is configured.
    webhooks: Option<Arc<Webhooks>>,
    /// None without `admin.tenants_url`.
    fetched: Option<Arc<Fetched>>,
    files: Arc<Files>,
    restorer: Arc<Restorer>,
}

/// A part that an operation can take.
pub trait Part: Send + Sync + 'static {
    fn of(control: &Control) -> Arc<Self>;
}

macro_rules! parts {
    ($($field:ident: $part:ty),+ $(,)?) => {
        $(impl Part for $part {
            fn of(control: &Control) -> Arc<Self> {
                control.$field.clone()
            }
        })+
    };
}

parts! {
    local: Local,
    peers: Peers,
    store: RecordStore,
    api_keys: ApiKeys,
    queues: Queues,
    deletions: Deletions,
    users: Users,
    history: History,
    streams: Streams,
    restorer: Restorer,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control").field("node", &self.local.node()).finish_non_exhaustive()
    }
}

impl Control {
    /// Reads what operators have set, and the files of `[admin]`. Before [`Self::start`], only repairs are written.
    pub fn new(
        loaded: &Loaded,
        state: AdminState,
        registry: Arc<TenantRegistry>,
        policies: Arc<Policies>,
        clock: Clock,
    ) -> Result<Arc<Self>, LoadError> {
        let config = &loaded.config;
        let local = Arc::new(Local::new(config, state, registry, policies, clock));
        let peers = Arc::new(Peers::new(&local, config));
        let store = Arc::new(RecordStore::open(&peers, clock)?);
        let service = Service::load(&config.admin)?;
        let webhooks = service.map(|service| Arc::new(Webhooks::new(local.clone(), service, &config.admin)));
        let fetched = webhooks.as_ref().map(|webhooks| Fetched::open(webhooks, &store)).transpose()?.flatten();
        let api_keys = Arc::new(ApiKeys::load(&store, &config.admin)?);
        let files = Arc::new(Files::open(&store, fetched.as_ref().map(|fetched| fetched.saved.clone() as _))?);
        let queues = Arc::new(Queues::new(&store, loaded)?);
        let history = Arc::new(History::new(&peers));
        let control = Self {
            meter: Arc::new(Meter::new(&store)),
            quotas: Arc::new(Quotas::new(&peers)),
            backlogs: Arc::new(Backlogs::new(&queues, u64::from(config.store.disk_reserve_mib) << 20)),
            deletions: Arc::new(Deletions::new(&queues)),
            users: Arc::new(Users::new(&store)),
            streams: Arc::new(Streams::new(&api_keys)),
            sys: Arc::new(Sys::new(&store, &config.admin)),
            restorer: Arc::new(Restorer { queues: queues.clone(), waivers: Arc::new(Waivers::new(&peers)) }),
            local,
            peers,
            store,
            api_keys,
            queues,
            history,
            webhooks,
            fetched,
            files,
        };
        control.store.set_followers(vec![control.queues.clone(), control.meter.clone(), control.history.clone()]);
        control.peers.serve(control.calls(loaded));
        Ok(Arc::new(control))
    }

    /// All calls, each with the part that runs it. Some parts only serve calls, and are made here.
    fn calls(&self, loaded: &Loaded) -> Vec<Served> {
        let Self { local, peers, store, queues, history, .. } = self;
        let maintenance = &Arc::new(Maintenance::new(peers));
        let rebalancer = Arc::new(Rebalancer::new(maintenance, loaded.config.node.drain_per_s));
        let examiner = Arc::new(Examiner { history: history.clone(), backlogs: self.backlogs.clone() });
        calls::joined([
            calls::detours::calls(peers),
            calls::walk::calls(local),
            records::calls(store),
            keys::operations::calls(&self.api_keys),
            queues::calls(queues),
            messages::delayed::walk::calls(local),
            messages::publish::calls(local),
            messages::retained::calls(local),
            clients::connections::calls(local),
            clients::locate::calls(local),
            clients::refusals::calls(store),
            clients::sessions::calls(local),
            clients::subscriptions::calls(local),
            clients::top::calls(&Arc::new(Rankings::new(local))),
            tenants::figures::calls(store),
            tenants::operations::calls(store),
            deletion::calls(store),
            usage::calls(&self.meter),
            quotas::calls(&self.quotas),
            backlogs::calls(&self.backlogs),
            rights::refresh::calls(&Arc::new(Reviews::new(store))),
            rights::rule_edits::calls(store),
            rights::user_writer::calls(store),
            history::operations::calls(history),
            history::recorder::calls(local),
            streams::calls(&self.streams),
            streams::sys::calls(&self.sys),
            cluster::commands::calls(local),
            cluster::drain::calls(maintenance),
            cluster::intents::calls(maintenance),
            cluster::listeners::calls(local),
            cluster::moving::calls(local),
            cluster::rebalance::calls(&rebalancer),
            cluster::status::calls(&examiner),
            cluster::stop::calls(maintenance),
            cluster::upgrade::calls(peers),
            backup::connections::calls(local),
            backup::delayed::calls(store),
            backup::export::calls(local),
            backup::restore::calls(store),
            backup::rounds::calls(local),
            backup::waivers::calls(&self.restorer.waivers),
        ])
    }

    /// Checks the files of `[admin]` and the queues, as a start would.
    pub fn check(loaded: &Loaded) -> Result<(), LoadError> {
        Queues::check(loaded)?;
        ApiKeys::check(&loaded.config.admin)?;
        Service::load(&loaded.config.admin).map(drop)
    }

    /// Moves the records of a node that has run alone out of the way: see [`files::set_records_aside`].
    pub fn set_records_aside(&self) -> io::Result<Option<PathBuf>> {
        files::set_records_aside(&self.store)
    }

    /// Call it before the shards start.
    pub fn attach_storage(&self, cells: Arc<StorageCells>) {
        files::refill::attach_storage(&self.store, cells);
    }

    /// Names this node in its events. Call it before the shards start.
    pub fn identify(&self, node: NodeId, nonce: u64) {
        self.local.reporter.process.set((node, nonce)).expect("a node starts once");
    }

    /// Serves the calls of other nodes on `runtime`.
    pub fn call_handler(&self, runtime: Handle) -> CallHandler {
        if self.local.state.seeds.is_some() {
            runtime.spawn(cluster::v0_5::serve(self.peers.clone()));
        }
        self.peers.clone().call_handler(runtime)
    }

    /// Returns when the node may lead ranges.
    pub fn fetch_lost_settings(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { files::refill::fetch_lost_settings(&self.files).await })
    }

    /// Puts bans and observers in force, and starts the background tasks. Call it before clients are admitted.
    ///
    /// # Errors
    /// Why a queue of the file cannot have effect, with the remedy.
    pub fn start(self: Arc<Self>, process: Process) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            spawn(rights::rehash::replace_weak_hashes(self.store.clone(), process.auth.weak_logins()));
            process.auth.screen_tenants(Box::new(UnknownTenants::new(self.store.clone())));
            self.local.process.set(process).expect("a node starts once");
            if let Some(webhooks) = &self.webhooks {
                authorization::start(webhooks).await;
                webhooks.start(&self.streams);
            }
            if let Some(fetched) = &self.fetched {
                fetched.start().await;
            }
            streams::sys::start(&self.sys, &self.streams);
            self.streams.start().await;
            self.store.enforcer.start().await;
            files::start(&self.files).await;
            freshness::start(&self.store).await;
            identity_provider::end_outdated_sign_ins(&self.api_keys).await;
            quotas::start(&self.quotas).await;
            queues::start(&self.queues).await?;
            backlogs::start(&self.backlogs).await;
            deletion::start(&self.deletions);
            self.warn_of_unknown_names();
            spawn(usage::measure(self.meter.clone()));
            spawn(history::recorder::record(self.history.clone()));
            Ok(())
        })
    }

    /// Saves the usage, here and on the other nodes.
    pub fn save_usage(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { _ = timeout(PATIENCE, usage::save_all(&self.meter)).await })
    }

    /// Gives streams and the webhook a moment to take the last events.
    pub fn stop(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // Memory can still repair a file, and the next start cannot.
            let _ = timeout(PATIENCE, files::check(self.files.clone())).await;
            self.streams.stop().await;
            if let Some(webhooks) = &self.webhooks {
                let _ = timeout(PATIENCE, webhooks.flush()).await;
            }
        })
    }
}

/// What the rest of the node needs of the parts.
impl Control {
    pub fn event_sink(&self, shard: ShardId) -> EventSink {
        self.local.reporter.clone().sink(shard)
    }

    /// What a shard calls with the tenant of each new subscriber to `$SYS`.
    pub fn sys_subscribers(&self) -> Box<dyn Fn(&str) + Send> {
        let sys = self.sys.clone();
        Box::new(move |tenant| sys.note_subscriber(tenant))
    }

    pub fn accounts(&self) -> &Arc<Accounts> {
        &self.store.accounts
    }

    pub fn revocations(&self) -> &Arc<Revocations> {
        &self.store.enforcer.revocations
    }

    /// Warns of plans, and of tenants in `acl.file`, that may be misspelt.
    pub fn warn_of_unknown_names(&self) {
        screen::warn_of_unknown_names(&self.store);
    }

    /// Compares the queues and connectors of a reloaded file with those of the cluster.
    ///
    /// # Errors
    /// Why a change is not safe, with the remedy.
    pub fn check_queues(&self, loaded: &Loaded) -> Result<(), String> {
        self.queues.check_layouts(&queues::file_of(loaded))
    }

    /// The fullest sessions that this node leads, if they have reached half of a limit.
    pub fn filling_sessions(&self) -> Arc<[FillingSession]> {
        self.backlogs.filling()
    }

    /// An estimate of the sessions in ranges without a leader.
    pub fn sessions_unled(&self) -> Option<u64> {
        lock(&self.history.recording).sessions_of(&self.local.state.unled())
    }

    /// The metrics, with those that are measured only on demand.
    pub fn current_metrics(&self) -> Arc<ApiMetrics> {
        let (metrics, (damaged, repaired)) = (&self.local.metrics, self.files.counts());
        self.local.measure_logins();
        metrics.files_damaged.set(damaged);
        metrics.files_repaired.set(repaired);
        metrics.backup_timestamp_seconds.set(backup::export::last_backup(&self.store).map_or(0, |at| at.0 / 1_000));
        metrics.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cells::Registered;
    use bifro_config::Source;
    use bifro_events::logging::EventLog;

    fn assembled() -> (Loaded, Arc<Control>) {
        let loaded = Loaded::parse("", Source::Defaults).expect("the defaults are valid").volatile();
        let policies = Arc::new(Policies::of(&loaded));
        let registry = Arc::new(TenantRegistry::new(policies.clone()));
        let state = AdminState {
            backend: bifro_transport::ring::Backend::Epoll,
            metrics: vec![Arc::default()],
            beats: vec![Arc::default()],
            tenants: Arc::new(Registered(registry.clone())),
            readiness: Arc::default(),
            events: Arc::new(EventLog::new(1, &loaded.config.log)),
            lines_dropped: Arc::default(),
            storage: Arc::default(),
            seeds: None,
            cluster: Default::default(),
            shards: Default::default(),
            certificates: Default::default(),
        };
        let control = Control::new(&loaded, state, registry, policies, Clock::start()).expect("it needs no file");
        (loaded, control)
    }

    #[test]
    fn every_call_that_the_previous_release_makes_is_served() {
        let (loaded, control) = assembled();
        let served = control.calls(&loaded);
        for name in include_str!("../../../tests/fixtures/v0.5/calls.txt").lines() {
            assert!(served.iter().any(|served| served.name == name), "{name}");
        }
    }

    #[test]
    fn no_two_calls_share_a_name() {
        let (loaded, control) = assembled();
        let mut names = Vec::from_iter(control.calls(&loaded).into_iter().map(|served| served.name));
        names.sort_unstable();
        assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
    }

    #[tokio::test]
    async fn requests_and_answers_are_written_as_the_previous_release_writes_them() {
        let handler = assembled().1.call_handler(Handle::current());
        let ask = async |request: &str| {
            let (answer, answered) = tokio::sync::oneshot::channel();
            handler(request.into(), answer);
            String::from_utf8(answered.await.expect("every request is answered")).expect("JSON")
        };
        assert_eq!(ask("ping\n{}").await, r#"{"Ok":null}"#);
        assert_eq!(ask("intend\n{\"add\":[7,\"stop\"]}").await, r#"{"Ok":"stop"}"#);
        for (request, expected) in
            [("intend\n7", "cannot be read"), ("survey\n{}", "is starting"), ("later\n{}", r#""older_release":true"#)]
        {
            let answer = ask(request).await;
            assert!(answer.starts_with(r#"{"Err":"#) && answer.contains(expected), "{request}: {answer}");
        }
    }

    #[tokio::test]
    async fn the_previous_release_writes_and_fetches_records() {
        let handler = assembled().1.call_handler(Handle::current());
        let ask = async |request: String| {
            let (answer, answered) = tokio::sync::oneshot::channel();
            handler(request.into(), answer);
            String::from_utf8(answered.await.expect("every request is answered")).expect("JSON")
        };
        let record = r#"{"key":"copy","version":[5,7],"value":3,"forget_at":null}"#;
        let digest = bifro_core::ids::keyed_hash(5, &[&7_u64.to_le_bytes(), b"copy"]);
        let fetch = |digest| format!("fetch_records\n{{\"digest\":{digest},\"from\":\"\"}}");
        assert_eq!(ask(format!("merge_records\n{{\"records\":[{record}]}}")).await, r#"{"Ok":null}"#);
        assert_eq!(ask(fetch(0)).await, format!(r#"{{"Ok":[[{record}],null]}}"#));
        assert_eq!(ask(fetch(digest)).await, r#"{"Ok":[[],null]}"#);

        let account = r#"["user/t/a",5,{"h":"x"}]"#;
        let compare = "compare_accounts\n{\"from\":\"\",\"runs\":[[null,0]]}";
        assert_eq!(ask(format!("merge_accounts\n[{account}]")).await, r#"{"Ok":false}"#);
        assert_eq!(ask(compare.to_owned()).await, format!(r#"{{"Ok":{{"entries":[{account}],"next":null}}}}"#));
    }
}

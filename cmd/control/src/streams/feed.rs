//! A node's recent events of one kind, which the hubs of all nodes poll.

use super::ring::Ring;
use super::{POLL_INTERVAL, Spec, Stamped, Streams, Tap};
use crate::Answer;
use crate::calls::Call;
use crate::calls::walk::PAGE_BYTES;
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_api_types::Problem;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How long a node of a cluster records presence after its start, before any hub has learned of the node.
const FIRST_LIFETIME: Duration = Duration::from_secs(60);
/// How often feeds without polls are ended.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// One feed of presence serves all tenants.
const PRESENCE: Spec = Spec::Presence { tenant: None };

calls! { Streams: Poll = "poll_events" }

#[derive(Debug)]
pub(super) struct Feed {
    /// The time at which it began, which tells it from earlier ones.
    id: u64,
    pub(super) tap: Arc<Tap>,
    queue: mpsc::Receiver<Box<Stamped>>,
    recent: Ring<Box<Stamped>>,
    ends_at: Instant,
    polled_at: Option<Instant>,
    is_installed: bool,
}

impl Feed {
    fn new(local: &Local, spec: Spec, lifetime: Duration) -> Self {
        let ((tap, queue), id) = (Tap::new(spec), local.clock.now().as_micros());
        let ends_at = Instant::now() + lifetime;
        Self { id, tap, queue, recent: Ring::default(), ends_at, polled_at: None, is_installed: false }
    }

    /// Moves a poll's worth of events into the ring, so that a burst waits in the longer queue. Returns whether that is
    /// empty now.
    fn fill(&mut self) -> bool {
        let mut moved = 0;
        while moved < PAGE_BYTES {
            let Ok(stamped) = self.queue.try_recv() else {
                self.recent.skip(self.tap.take_dropped());
                return true;
            };
            let bytes = stamped.event.bytes();
            self.recent.push(stamped, bytes);
            moved += bytes;
        }
        false
    }
}

/// A feed, and the number of an event in it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) feed: u64,
    next: u64,
}

/// Asks a node for events, and extends the lifetime of their feed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(super) spec: Spec,
    /// None: from now on. The mark of another feed: all that there are.
    pub(super) from: Option<Mark>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Polled {
    /// The node's clock.
    pub(super) now: u64,
    pub(super) events: Vec<Stamped>,
    pub(super) dropped: u64,
    pub(super) mark: Mark,
    /// If more events wait: the time up to which these are complete.
    pub(super) complete_until: Option<u64>,
}

impl Call for Poll {
    type Answer = Polled;

    async fn run(self, streams: &Arc<Streams>) -> Answer<Polled> {
        let (key, tenant) = match self.spec {
            Spec::Presence { tenant } => (PRESENCE, tenant),
            spec => (spec, None),
        };
        let (polled, is_installed) = {
            let mut feeds = lock(&streams.feeds);
            let feed =
                feeds.entry(key.clone()).or_insert_with(|| Feed::new(&streams.local, key.clone(), key.lifetime()));
            (feed.ends_at, feed.polled_at) = (Instant::now() + key.lifetime(), Some(Instant::now()));
            let now = streams.local.clock.now().as_micros();
            let mut is_drained = feed.fill();
            while self.from.is_none() && !is_drained {
                is_drained = feed.fill();
            }
            let from = self.from.map_or(feed.recent.end(), |mark| if mark.feed == feed.id { mark.next } else { 0 });
            let (events, dropped, next) = feed.recent.read(from, PAGE_BYTES);
            let complete_until =
                events.last().map(|last| last.time).filter(|_| !is_drained || next < feed.recent.end());
            let wanted = events.into_iter().filter(|stamped| tenant.is_none() || stamped.event.tenant == tenant);
            let events = wanted.map(|stamped| Stamped::clone(stamped)).collect();
            (Polled { now, events, dropped, mark: Mark { feed: feed.id, next }, complete_until }, feed.is_installed)
        };
        if !is_installed {
            if !streams.install_taps().await {
                return Err(Problem::unavailable("a shard is too busy"));
            }
            lock(&streams.feeds).entry(key).and_modify(|feed| feed.is_installed = true);
        }
        Ok(polled)
    }
}

impl Streams {
    /// Installs the taps, and from then on removes those that nobody polls.
    pub(crate) async fn start(self: &Arc<Self>) {
        if self.local.state.cluster.handle().is_some() {
            lock(&self.feeds).insert(PRESENCE, Feed::new(&self.local, PRESENCE, FIRST_LIFETIME));
        }
        let (streams, mut is_current) = (self.clone(), self.install_taps().await);
        spawn(async move {
            loop {
                tokio::time::sleep(SWEEP_INTERVAL).await;
                let ended = lock(&streams.feeds).extract_if(|_, feed| feed.ends_at <= Instant::now()).count();
                if ended > 0 || !is_current {
                    is_current = streams.install_taps().await;
                }
            }
        });
    }

    /// Gives hubs the time to fetch the last events, and to pass them on.
    pub(crate) async fn stop(&self) {
        let is_polled = |feed: &Feed| feed.polled_at.is_some_and(|at| at.elapsed() < SWEEP_INTERVAL);
        if lock(&self.feeds).values().any(is_polled) {
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
    }
}

//! Decides when a node fetches what it has missed, and whether logins, wills and requests wait for that.
//!
//! A node compares its records with each process that appears, and with one other node every few seconds. It may be
//! *behind* after its start, after a long pause, and while it is cut off from half of the nodes. Then it waits for the
//! live nodes that it has not compared with. While it reaches nobody, it uses the records that it has.

use crate::mutation::Mutation;
use crate::{Members, Process};
use alloc::vec::Vec;
use bifro_api_types::Problem;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;
use core::time::Duration;

/// How often the driver calls [`CatchUp::look`] at least.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a node compares with one other node.
pub const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// How long logins wait for a live node that does not answer, once another node has answered.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The order to compare both shelves with a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The process.
    pub source: Process,
    /// Tells this order from earlier ones.
    number: u64,
}

/// What a node must do now.
#[derive(Debug, PartialEq, Eq)]
pub struct Look {
    /// Start these, and pass their outcomes to [`CatchUp::handle_fetched`].
    pub fetches: Vec<Fetch>,
    /// Logins and wills may go on for this long. With `None`, they wait for a later look.
    pub trusted_for: Option<Duration>,
    /// The node is behind, and a first attempt to fetch is under way. The start and requests wait for it.
    pub is_fetching: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Fetching,
    Failed,
    Retrying,
    Done,
}

/// Knows whether this node may lack records.
#[derive(Debug, Default)]
pub struct CatchUp {
    /// The last order for each other live process.
    fetches: Vec<(Fetch, Progress)>,
    orders: u64,
    has_caught_up: bool,
    /// Since when this node has the changes from some of the live nodes.
    fetched_since: Option<Instant>,
    /// What the last look has seen.
    pauses: u64,
    was_cut_off: bool,
}

impl CatchUp {
    /// `sources` are the other live processes. A node that is joining or shut out can fetch from them, although they
    /// are not among its `members`. `pauses` counts the long pauses of this node.
    pub fn look(&mut self, members: &Members, sources: &[Process], pauses: u64, now: Instant) -> Look {
        let is_cut_off = !members.has_majority();
        let has_paused = pauses != self.pauses && !Mutation::TrustAfterPause.is_planted();
        if has_paused || self.was_cut_off && !is_cut_off {
            *self = Self { orders: self.orders, ..Self::default() };
        }
        (self.pauses, self.was_cut_off) = (pauses, is_cut_off);
        self.has_caught_up &= !is_cut_off;
        let fetches = self.order(sources);

        let gives_up = self.fetched_since.is_some_and(|since| now.since(since) >= SILENCE_MAX);
        let is_missed = |(fetch, progress): &(Fetch, Progress)| {
            *progress != Progress::Done && members.live.contains(&fetch.source) && !gives_up
        };
        let is_fetching = !self.has_caught_up && self.fetches.iter().any(|(_, it)| *it == Progress::Fetching);
        if is_fetching || !self.has_caught_up && self.fetches.iter().any(is_missed) {
            return Look { fetches, trusted_for: None, is_fetching };
        }
        self.has_caught_up |= !is_cut_off && self.fetched_since.is_some();
        // The others may be back at any moment, so each login waits for the next look.
        Look { fetches, trusted_for: Some(if is_cut_off { Duration::ZERO } else { ROUTE_LEASE_OVER }), is_fetching }
    }

    fn order(&mut self, sources: &[Process]) -> Vec<Fetch> {
        self.fetches.retain(|(fetch, _)| sources.contains(&fetch.source));
        let mut new = Vec::new();
        for &source in sources {
            match self.fetches.iter_mut().find(|(fetch, _)| fetch.source == source) {
                Some((fetch, progress @ Progress::Failed)) if !self.has_caught_up => {
                    *progress = Progress::Retrying;
                    new.push(*fetch);
                }
                Some(_) => {}
                None => {
                    self.orders += 1;
                    let fetch = Fetch { source, number: self.orders };
                    self.fetches.push((fetch, Progress::Fetching));
                    new.push(fetch);
                }
            }
        }
        new
    }

    /// A comparison has ended. One that has begun before a pause proves nothing, and is ignored.
    pub fn handle_fetched(&mut self, fetch: Fetch, is_complete: bool, now: Instant) {
        let Some((_, progress)) = self.fetches.iter_mut().find(|(last, _)| *last == fetch) else { return };
        *progress = if is_complete { Progress::Done } else { Progress::Failed };
        if is_complete {
            self.fetched_since.get_or_insert(now);
        }
    }
}

/// What the other nodes with a disk have answered to a node that has lost records.
#[derive(Debug)]
pub struct Sources {
    intact: usize,
    damaged: usize,
    silent: usize,
}

impl Sources {
    /// The `absent` nodes cannot be asked.
    pub const fn new(absent: usize) -> Self {
        Self { intact: 0, damaged: 0, silent: absent }
    }

    /// Takes the outcome of the comparison with one node.
    pub fn count(&mut self, fetched: Result<(), Problem>) {
        match fetched {
            Ok(()) => self.intact += 1,
            Err(problem) if problem.is_of_storage() => self.damaged += 1,
            Err(_) => self.silent += 1,
        }
    }

    /// One intact node is too few while another is silent: it may be new, or have been away.
    pub const fn are_enough(&self) -> bool {
        self.intact > 0 && self.silent == 0 || self.intact > self.damaged + self.silent + 1
    }
}

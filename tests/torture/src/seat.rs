//! A shard's thread: it loads what its ranges hold, compares that with the model, and goes on from there.

use crate::ledger::Ledger;
use crate::links::Links;
use crate::model::Model;
use crate::plan::Life;
use bifro_core::changes::Changes;
use bifro_core::ids::RangeId;
use bifro_core::rng::Prng;
use bifro_core::span::Span;
use bifro_core::time::Instant;
use bifro_raft::Membership;
use bifro_store::host::{Change, Gate, Host, Node};
use bifro_store::kv::Pair;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Batches of one range that wait for their gates.
const HELD_MAX: usize = 32;

/// What all threads of the process see.
pub struct Shared {
    /// The settings.
    pub life: Life,
    /// What was acknowledged.
    pub ledger: Ledger,
    /// Ranges or clients that have been compared, a bit each.
    pub compared: AtomicU64,
    /// Threads that have a complete replica of each of their ranges.
    pub complete: AtomicU64,
    /// Work is over.
    pub is_over: AtomicBool,
}

impl Shared {
    /// Whether all that the directory holds is as it must be.
    pub fn is_compared(&self) -> bool {
        self.compared.load(Ordering::Relaxed).count_ones() as usize == self.life.writers()
    }

    fn empty(&self, range: usize) -> Model {
        Model::new(Prng::new(self.life.seed).derive(3).derive(range as u64), self.life.kind)
    }
}

/// A range on its shard.
struct Owned {
    number: usize,
    model: Model,
    loaded: Vec<Pair>,
    is_led: bool,
    held: VecDeque<(Gate, u64)>,
}

/// The thread's state.
pub struct Seat<'a> {
    shared: &'a Shared,
    pub(crate) host: Host,
    /// How far the host's clock is ahead of real time.
    pub(crate) skipped: Duration,
    links: Option<Links>,
    ranges: BTreeMap<RangeId, Owned>,
    rng: Prng,
    began: std::time::Instant,
    /// The ranges being written, and for how many more batches.
    busy: (Vec<RangeId>, u64),
}

/// The range's id.
pub const fn id_of(number: usize) -> RangeId {
    RangeId(number as u64 + 1)
}

/// Time as the host takes it.
pub fn time(began: std::time::Instant) -> Instant {
    Instant::from_micros(1_000_000) + began.elapsed()
}

fn records(pairs: &[Pair]) -> impl Iterator<Item = (&[u8], &[u8])> {
    pairs.iter().map(|(key, value)| (&**key, &**value))
}

impl<'a> Seat<'a> {
    /// Over a host of these ranges.
    pub fn new(
        shared: &'a Shared,
        (host, links): (Host, Option<Links>),
        ranges: &[usize],
        rng: Prng,
        began: std::time::Instant,
    ) -> Self {
        let owned = |&number: &usize| {
            let (loaded, held) = Default::default();
            (id_of(number), Owned { number, model: shared.empty(number), loaded, is_led: false, held })
        };
        let ranges = ranges.iter().map(owned).collect();
        Self { shared, host, skipped: Duration::ZERO, links, ranges, rng, began, busy: (Vec::new(), 0) }
    }

    /// Works until it is over.
    ///
    /// # Errors
    /// What a range holds is not what it must hold.
    pub fn run(&mut self, node: &Node) -> Result<(), String> {
        self.host.recover(node, time(self.began));
        let mut is_complete = false;
        while !self.shared.is_over.load(Ordering::Relaxed) {
            if !is_complete && self.ranges.keys().all(|id| self.host.has_replica(*id) && !self.host.is_refilling(*id)) {
                is_complete = true;
                self.shared.complete.fetch_add(1, Ordering::Relaxed);
            }
            if !self.turn(true)? && self.host.is_quiet() {
                std::thread::park_timeout(Duration::from_millis(2));
            }
        }
        Ok(())
    }

    /// One turn of the host, with new batches if it `writes`. Returns whether there were any.
    pub(crate) fn turn(&mut self, writes: bool) -> Result<bool, String> {
        let now = time(self.began) + self.skipped;
        for (from, frame) in self.links.iter().flat_map(Links::arrived) {
            self.host.receive(now, from, frame);
        }
        self.host.poll(now);
        self.release();
        self.handle_changes()?;
        let worked = writes && self.work();
        self.reconfigure(now);
        self.host.end_turn(now);
        self.release();
        if let Some(links) = &self.links {
            self.host.take_frames().for_each(|(to, _, frame)| links.send(to, frame));
        }
        Ok(worked)
    }

    /// Whether every batch written so far is acknowledged.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.ranges.values().all(|owned| owned.held.is_empty())
    }

    fn handle_changes(&mut self) -> Result<(), String> {
        for change in self.host.take_changes() {
            match change {
                // A scenario's spare range has no model.
                Change::Leads { range, .. } | Change::Follows { range, .. } if !self.ranges.contains_key(&range) => {}
                Change::Leads { range, .. } => {
                    let owned = self.ranges.get_mut(&range).expect("one of these");
                    owned.loaded.clear();
                    self.host.begin_load(range, vec![Span::ALL]);
                }
                Change::Follows { range, .. } => {
                    let owned = self.ranges.get_mut(&range).expect("one of these");
                    owned.is_led = false;
                    owned.held.clear();
                }
                Change::Loaded { range, pairs, is_last } => {
                    let owned = self.ranges.get_mut(&range).expect("one of these");
                    owned.loaded.extend(pairs);
                    if is_last {
                        owned.compare(self.shared).map_err(|wrong| format!("range {}: {wrong}", owned.number))?;
                    }
                }
                Change::LoadFailed { range, error } => return Err(format!("{range} cannot be read: {error}")),
            }
        }
        Ok(())
    }

    /// Acknowledges the batches that have been applied.
    fn release(&mut self) {
        for (id, owned) in &mut self.ranges {
            let applied = self.host.applied(*id);
            let mut last = None;
            while let Some((_, batch)) = owned.held.pop_front_if(|(gate, _)| *gate <= applied) {
                last = Some(batch);
            }
            if let Some(batch) = last {
                self.shared.ledger.acknowledge(owned.number, batch);
            }
        }
    }

    /// Occasionally removes a replica or transfers leadership.
    fn reconfigure(&mut self, now: Instant) {
        let Some(links) = self.links.as_ref().filter(|_| self.rng.below(300) == 0) else { return };
        let led: Vec<RangeId> = self.ranges.iter().filter(|(_, owned)| owned.is_led).map(|(id, _)| *id).collect();
        let Some(&range) = led.get(self.rng.below(led.len() as u64) as usize) else { return };
        let mut nodes = links.nodes();
        let other = nodes.remove(self.rng.below(nodes.len() as u64) as usize);
        // Another change may be in progress, or a replica may lag too far. Damage needs three voters.
        if self.rng.below(2) == 0 || self.shared.life.damage {
            let _may_be_refused = self.host.transfer_leadership(now, range, other);
        } else {
            let target = Membership::new(nodes, (self.rng.below(2) == 0).then_some(other));
            let _may_be_refused = self.host.change_membership(now, range, target);
        }
    }

    /// A few batches of ranges that are in use. Most are not, for long.
    fn work(&mut self) -> bool {
        if !self.shared.is_compared() {
            return false;
        }
        if self.busy.1 == 0 || self.busy.0.is_empty() {
            let one_in = 1 + self.rng.below(4);
            let busy = self.ranges.keys().copied().filter(|_| self.rng.below(one_in) == 0).collect();
            self.busy = (busy, 1 + self.rng.below(500));
        }
        let mut worked = false;
        for _ in 0..self.rng.below(6) {
            let Some(&id) = self.busy.0.get(self.rng.below(self.busy.0.len() as u64) as usize) else { break };
            let owned = self.ranges.get_mut(&id).expect("one of these");
            if !owned.is_led || owned.held.len() >= HELD_MAX {
                continue;
            }
            let mut changes = Changes::new();
            owned.model.advance(Some(&mut changes));
            self.shared.ledger.begin(owned.number, owned.model.batches());
            self.host.record(id, changes.take());
            owned.held.push_back((self.host.recorded(id), owned.model.batches()));
            self.busy.1 = self.busy.1.saturating_sub(1);
            worked = true;
        }
        worked
    }
}

impl Owned {
    /// Everything was loaded: it must be what the model says, after as many batches as were acknowledged or more.
    fn compare(&mut self, shared: &Shared) -> Result<(), String> {
        let loaded = std::mem::take(&mut self.loaded);
        let (found, counts) = (Model::count(records(&loaded)), shared.ledger.counts(self.number));
        if !(counts.acknowledged..=counts.begun).contains(&found) {
            return Err(format!("it holds {found} batches, and there were {counts:?}"));
        }
        if self.model.batches() > found {
            // The last ones of an earlier leadership were lost with it.
            self.model = shared.empty(self.number);
        }
        while self.model.batches() < found {
            self.model.advance(None);
        }
        if let Some(difference) = self.model.difference(records(&loaded)) {
            return Err(format!("after {found} batches {difference}"));
        }
        // Batches that were read back must not be lost later.
        shared.ledger.acknowledge(self.number, found);
        self.is_led = true;
        shared.compared.fetch_or(1 << self.number, Ordering::Relaxed);
        Ok(())
    }
}

//! Keeps the messages of one publisher in order, across topics.
//!
//! If a message has to wait, the later messages of its publisher wait behind it, in a *FIFO*. Usually no publisher has
//! a FIFO, and that costs one branch. The receivers of a message are looked up when it leaves the FIFO.
//!
//! A retained message first waits until every lookup of retained messages would find it. Only then are its receivers
//! looked up. So a new subscriber gets it either live or as a retained message, and never keeps the value before it.
//!
//! While some receivers are unknown, QoS 0 goes on. All other messages step out of the FIFO, and are *stalled*. They
//! return to their places when all receivers are known. A late lease under load is enough to cause that.
//!
//! A FIFO *holds* its messages during a planned [transfer](super::transfers). It waits for no leader that has failed:
//! that is the job of an [outbox](super::outbox).

use super::pending::{Ack, Waiter};
use super::routing::{Publish, Scope};
use super::{Driver, Effect, Router};
use crate::mutation::Mutation;
use bifro_core::ids::{NodeIdx, PublisherKey, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::ClusterView;
use bifro_core::time::Instant;
use bifro_core::timing::FIFO_WAIT_MAX;
use hashbrown::HashMap;
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Stalled messages that return to their FIFOs in one turn.
const RESUMED_PER_TURN: usize = 1_024;

/// A place in the FIFO of a publisher. Numbers rise, and are never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(PublisherKey, u64);

impl Place {
    pub(super) const fn publisher(self) -> PublisherKey {
        self.0
    }

    pub(super) const fn all_of(publisher: PublisherKey) -> std::ops::Range<Self> {
        Self(publisher, 0)..Self(publisher, u64::MAX)
    }
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) tenant: TenantIdx,
    pub(super) message: Arc<Message>,
    pub(super) ack: Ack,
    pub(super) scope: Scope,
    /// It waits for its [blob](super::blobs), or for room because it is [large](super::large).
    pub(super) awaits_payload: bool,
    /// The pending entry for the barrier that follows a large message with QoS 0.
    pub(super) receipt: Option<ReqId>,
    /// It waits until lookups of retained messages find it.
    is_retaining: bool,
}

/// What stands in a FIFO. See [`super::barrier`] for barriers.
#[derive(Debug)]
enum Entry {
    Message(Waiting),
    /// A barrier of a connection of this shard.
    Barrier,
    /// That barrier is at the front, and waits for the answers that this pending entry counts.
    SentBarrier(ReqId),
    /// A barrier that another node has sent.
    ForwardedBarrier(ReqId),
}

#[derive(Debug, Default)]
struct Fifo {
    entries: VecDeque<(u64, Entry)>,
    /// Ready entries that wait for a transfer. Forwarded ones pass them.
    held: VecDeque<(u64, Entry)>,
    /// Connections that go on when the FIFO is empty.
    watchers: SmallVec<Slot, 1>,
}

/// The FIFOs of all publishers that have one.
#[derive(Debug, Default)]
pub(super) struct Fifos {
    fifos: HashMap<PublisherKey, Fifo>,
    stalled: BTreeMap<Place, Waiting>,
    /// The number of FIFOs that hold entries.
    holding: usize,
    pub(super) last_number: u64,
    /// Places that wait for a disk or another node: until when, and since when. May also hold places that have gone on.
    deadlines: VecDeque<(Instant, Instant, Place)>,
    bytes: u64,
}

impl Fifos {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fifos.is_empty()
    }

    fn has_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// Whether a message of the same publisher is stalled ahead of this place.
    fn is_behind_stalled(&self, place: Place) -> bool {
        self.stalled.range(Place(place.0, 0)..place).next().is_some()
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.deadlines.front().map(|(at, ..)| *at)
    }

    /// Whether a forwarded message with this number or a lower one waits in a FIFO.
    pub(super) fn has_forwarded(&self, last: u64) -> bool {
        self.fifos
            .values()
            .flat_map(|fifo| &fifo.entries)
            .any(|(number, entry)| *number <= last && entry.is_forwarded())
    }

    /// The publishes that wait here, except those that are held.
    fn publishes(&self) -> impl Iterator<Item = ReqId> {
        let enqueued = self.fifos.values().flat_map(|fifo| &fifo.entries).filter_map(|(_, entry)| entry.publish());
        enqueued.chain(self.stalled.values().filter_map(|waiting| waiting.ack.id()))
    }

    fn push(&mut self, publisher: PublisherKey, entry: Entry) -> Place {
        self.last_number += 1;
        self.fifos.entry(publisher).or_default().entries.push_back((self.last_number, entry));
        Place(publisher, self.last_number)
    }

    fn get_mut(&mut self, Place(publisher, number): Place) -> Option<&mut Entry> {
        let entries = &mut self.fifos.get_mut(&publisher)?.entries;
        let at = entries.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(&mut entries[at].1)
    }

    pub(super) fn publishes_of(&self, publisher: PublisherKey) -> impl Iterator<Item = ReqId> {
        self.fifos.get(&publisher).into_iter().flat_map(|fifo| &fifo.entries).filter_map(|(_, entry)| entry.publish())
    }

    /// The first message that was published here and waits because of its payload, and those of this node behind it.
    pub(super) fn behind_staging(&self, publisher: PublisherKey) -> impl Iterator<Item = Place> {
        let entries = self.fifos.get(&publisher).into_iter().flat_map(|fifo| &fifo.entries);
        entries
            .filter(|(_, entry)| matches!(entry, Entry::Message(Waiting { scope: Scope::Cluster, .. })))
            .skip_while(|(_, entry)| !matches!(entry, Entry::Message(Waiting { awaits_payload: true, .. })))
            .map(move |(number, _)| Place(publisher, *number))
    }

    pub(super) fn message_at(&mut self, place: Place) -> Option<&mut Waiting> {
        if let Entry::Message(waiting) = self.get_mut(place)? { Some(waiting) } else { None }
    }

    /// Drops a message. Call [`Router::advance_fifo`] next.
    pub(super) fn remove(&mut self, place: Place) {
        self.bytes -= self.message_at(place).map_or(0, |waiting| waiting.message.footprint_bytes() as u64);
        self.fifos.entry(place.0).and_modify(|fifo| fifo.entries.retain(|(number, _)| *number != place.1));
    }

    pub(super) fn limit_wait(&mut self, now: Instant, since: Instant, place: Place) {
        self.deadlines.push_back((now + FIFO_WAIT_MAX, since, place));
    }

    /// Whether a place still waits for a disk or another node.
    fn is_timed(&mut self, place: Place) -> bool {
        matches!(self.get_mut(place), Some(Entry::SentBarrier(_) | Entry::Message(Waiting { is_retaining: true, .. })))
    }

    pub(super) fn validate(&self) {
        let entries = self.fifos.values().flat_map(|fifo| fifo.entries.iter().chain(&fifo.held));
        let bytes = entries.map(|(_, entry)| match entry {
            Entry::Message(waiting) => waiting.message.footprint_bytes() as u64,
            _ => 0,
        });
        let stalled = self.stalled.values().map(|waiting| waiting.message.footprint_bytes() as u64);
        assert_eq!(self.bytes, bytes.chain(stalled).sum::<u64>());
        for fifo in self.fifos.values() {
            let waits = fifo.entries.front().map_or(!fifo.held.is_empty(), |(_, entry)| !entry.is_ready());
            assert!(waits, "the first of a FIFO waits");
        }
    }
}

impl Entry {
    fn publish(&self) -> Option<ReqId> {
        match self {
            Self::Message(waiting) => waiting.ack.id(),
            Self::ForwardedBarrier(id) => Some(*id),
            Self::Barrier | Self::SentBarrier(_) => None,
        }
    }

    const fn is_forwarded(&self) -> bool {
        match self {
            Self::Message(waiting) => waiting.scope.is_forwarded(),
            _ => matches!(self, Self::ForwardedBarrier(_)),
        }
    }

    const fn is_ready(&self) -> bool {
        !matches!(
            self,
            Self::SentBarrier(_)
                | Self::Message(Waiting { is_retaining: true, .. } | Waiting { awaits_payload: true, .. })
        )
    }
}

impl Router {
    /// Whether earlier messages of this publisher still wait.
    #[inline]
    pub(crate) fn has_fifo(&self, publisher: PublisherKey) -> bool {
        let fifos = &self.fifos.fifos;
        !fifos.is_empty() && fifos.contains_key(&publisher) && !Mutation::PassFifo.is_planted()
    }

    /// Returns false if the publisher has no FIFO. Otherwise [`Effect::Resume`] follows when the FIFO is empty.
    pub(crate) fn watch_fifo(&mut self, publisher: PublisherKey, conn: Slot) -> bool {
        let Some(Fifo { watchers, .. }) = self.fifos.fifos.get_mut(&publisher) else { return false };
        if !watchers.contains(&conn) {
            watchers.push(conn);
        }
        true
    }

    /// Routes a new message now if its receivers are known and nothing waits ahead of it.
    #[inline(always)]
    pub(super) fn submit(&mut self, publish: &mut Publish<'_>, scope: &Scope, driver: &mut impl Driver) {
        let last = Place(publish.view.publisher, u64::MAX);
        let may_go = scope.is_prompt(publish.view.qos) || !self.must_stall(last, scope, driver);
        if may_go && !self.has_fifo(publish.view.publisher) {
            let matches = driver.matches(publish.tenant, publish.view.topic);
            if !self.meets_transfer(&matches, publish.ack, driver) {
                return self.dispatch(publish, scope, &matches, driver);
            }
        }
        self.push_to_fifo(publish, scope, false, driver);
        self.advance_fifo(publish.view.publisher, driver);
    }

    /// Whether a message that is not prompt has to step out of its FIFO.
    #[inline(always)]
    fn must_stall(&self, place: Place, scope: &Scope, driver: &impl Driver) -> bool {
        self.fifos.has_stalled() && self.fifos.is_behind_stalled(place) || !scope.are_receivers_known(driver)
    }

    /// Whether messages of a publisher have not left this shard yet.
    pub(crate) fn has_unsent(&self, publisher: PublisherKey) -> bool {
        self.has_fifo(publisher)
            || self.fifos.is_behind_stalled(Place(publisher, u64::MAX))
            || self.outboxes.has_publisher(publisher)
    }

    /// Drops what came over a link that has ended and is not routed yet. Its sender sends it again.
    pub(super) fn drop_forwarded_by(&mut self, node: NodeIdx, shard: ShardId) {
        let came_over_it =
            |waiter| matches!(waiter, Waiter::Node(caller) if (caller.node, caller.shard) == (node, shard));
        for id in self.fifos.publishes() {
            if self.pending.get(&id).is_some_and(|pending| came_over_it(pending.waiter)) {
                self.pending.remove(&id);
            }
        }
    }

    /// Whether stalled messages can go on.
    pub(crate) fn can_resume(&self, cluster: &ClusterView<'_>) -> bool {
        self.fifos.has_stalled() && cluster.are_receivers_known()
    }

    /// Returns stalled messages to their places.
    #[inline]
    pub(super) fn resume_stalled(&mut self, driver: &mut impl Driver) {
        if !self.can_resume(&driver.cluster()) {
            return;
        }
        for _ in 0..RESUMED_PER_TURN {
            let Some((place, waiting)) = self.fifos.stalled.pop_first() else { return };
            let entries = &mut self.fifos.fifos.entry(place.0).or_default().entries;
            let at = entries.partition_point(|(number, _)| *number < place.1);
            entries.insert(at, (place.1, Entry::Message(waiting)));
            self.advance_fifo(place.0, driver);
        }
    }

    /// With `is_retaining`, the message waits until [`Self::handle_visible`] is called with its place.
    #[inline(never)]
    pub(super) fn push_to_fifo(
        &mut self,
        publish: &mut Publish<'_>,
        scope: &Scope,
        is_retaining: bool,
        driver: &mut impl Driver,
    ) -> Place {
        self.make_pending(&mut publish.ack, driver);
        self.restart_deadline(publish.ack, scope, None);
        let (tenant, message, ack, scope) = (publish.tenant, publish.message(), publish.ack, scope.clone());
        self.fifos.bytes += message.footprint_bytes() as u64;
        let waiting = Waiting { tenant, message, ack, scope, awaits_payload: false, receipt: None, is_retaining };
        self.fifos.push(publish.view.publisher, Entry::Message(waiting))
    }

    /// Lookups of retained messages find the message at this place now, or they never will.
    pub(super) fn handle_visible(&mut self, place: Place, driver: &mut impl Driver) {
        if let Some(Entry::Message(waiting)) = self.fifos.get_mut(place)
            && std::mem::take(&mut waiting.is_retaining)
        {
            self.advance_fifo(place.0, driver);
        }
    }

    /// Puts a barrier into the FIFO. `forwarded` counts its answers if another node has sent it.
    pub(super) fn push_barrier(&mut self, publisher: PublisherKey, forwarded: Option<ReqId>, driver: &mut impl Driver) {
        self.fifos.push(publisher, forwarded.map_or(Entry::Barrier, Entry::ForwardedBarrier));
        self.advance_fifo(publisher, driver);
    }

    /// The barrier that a FIFO has sent has all its answers, or is given up. Stalled messages may be back ahead of it.
    pub(super) fn barrier_passed(&mut self, publisher: PublisherKey, driver: &mut impl Driver) {
        let Some(fifo) = self.fifos.fifos.get_mut(&publisher) else { return };
        let at = fifo.entries.iter().position(|(_, entry)| matches!(entry, Entry::SentBarrier(_)));
        if let Some((_, Entry::SentBarrier(id))) = at.and_then(|at| fifo.entries.remove(at)) {
            self.pending.remove(&id);
            self.advance_fifo(publisher, driver);
        }
    }

    /// Serves a FIFO until its first entry has to wait.
    pub(super) fn advance_fifo(&mut self, publisher: PublisherKey, driver: &mut impl Driver) {
        while let Some(fifo) = self.fifos.fifos.get_mut(&publisher) {
            if fifo.entries.is_empty() && fifo.held.is_empty() {
                fifo.watchers.iter().for_each(|&conn| driver.apply(Effect::Resume(conn)));
                self.fifos.fifos.remove(&publisher);
                return;
            }
            match fifo.entries.pop_front_if(|(_, entry)| entry.is_ready()) {
                None | Some((_, Entry::SentBarrier(_))) => return,
                Some((number, Entry::Message(waiting))) => self.leave_fifo(Place(publisher, number), waiting, driver),
                Some((_, Entry::ForwardedBarrier(id))) => self.send_barrier(publisher, id, false, driver),
                Some(barrier @ (_, Entry::Barrier)) if !fifo.held.is_empty() => fifo.held.push_back(barrier),
                Some((number, Entry::Barrier)) if self.recent_destinations.is_fresh(publisher, driver.now()) => {
                    let id = self.enter(Waiter::Barrier(publisher), None, driver);
                    self.fifos.fifos.entry(publisher).or_default().entries.push_front((number, Entry::SentBarrier(id)));
                    self.fifos.limit_wait(driver.now(), driver.now(), Place(publisher, number));
                    self.send_barrier(publisher, id, true, driver);
                }
                Some((_, Entry::Barrier)) => {}
            }
        }
    }

    fn leave_fifo(&mut self, place: Place, waiting: Waiting, driver: &mut impl Driver) {
        let Waiting { tenant, ref message, ack, ref scope, receipt, .. } = waiting;
        let is_behind_held =
            self.fifos.holding > 0 && self.fifos.fifos.get(&place.0).is_some_and(|fifo| !fifo.held.is_empty());
        let matches = &driver.matches(tenant, message.topic());
        if !scope.is_forwarded() && (is_behind_held || self.meets_transfer(matches, ack, driver)) {
            return self.hold_in_fifo(place, waiting);
        }
        if !scope.is_prompt(message.qos()) && self.must_stall(place, scope, driver) {
            self.fifos.stalled.insert(place, waiting);
            return;
        }
        self.fifos.bytes -= message.footprint_bytes() as u64;
        if !self.drop_if_abandoned(ack, driver) {
            self.restart_deadline(ack, scope, Some(driver.now()));
            let mut publish = Publish { tenant, view: &message.view(), owned: Some(message.clone()), ack };
            self.dispatch(&mut publish, scope, matches, driver);
        }
        if let Some(id) = receipt {
            self.send_barrier(place.0, id, true, driver);
        }
    }

    fn hold_in_fifo(&mut self, Place(publisher, number): Place, waiting: Waiting) {
        let held = &mut self.fifos.fifos.entry(publisher).or_default().held;
        if held.is_empty() {
            self.fifos.holding += 1;
            self.transfers.publishers.push(publisher);
        }
        held.push_back((number, Entry::Message(waiting)));
    }

    /// Returns the held entries of a FIFO to their places, unless the first still has to wait.
    pub(super) fn release_fifo(&mut self, publisher: PublisherKey, driver: &mut impl Driver) {
        if let Some((_, Entry::Message(Waiting { tenant, message, ack, .. }))) =
            self.fifos.fifos[&publisher].held.front()
            && self.meets_transfer(&driver.matches(*tenant, message.topic()), *ack, driver)
        {
            return self.transfers.publishers.push(publisher);
        }
        self.fifos.holding -= 1;
        let Fifo { entries, held, .. } = self.fifos.fifos.entry(publisher).or_default();
        entries.append(held);
        entries.make_contiguous().sort_by_key(|(number, _)| *number);
        self.advance_fifo(publisher, driver);
    }

    /// Lets those go on that have waited for [`FIFO_WAIT_MAX`], unless everything is slow.
    #[inline]
    pub(super) fn expire_fifos(&mut self, driver: &mut impl Driver) {
        while let Some(&(at, since, place)) = self.fifos.deadlines.front() {
            let is_timed = self.fifos.is_timed(place);
            if is_timed && driver.now() < at {
                return;
            }
            self.fifos.deadlines.pop_front();
            if is_timed && self.is_load_to_blame(driver.now(), since) {
                self.fifos.limit_wait(driver.now(), since, place);
                continue;
            }
            self.metrics.order_timeouts.add(is_timed.into());
            match self.fifos.get_mut(place) {
                Some(Entry::SentBarrier(_)) => self.barrier_passed(place.0, driver),
                _ => self.handle_visible(place, driver),
            }
        }
    }
}

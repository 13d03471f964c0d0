//! A node, which hosts one shard of replicas. It implements bifro-raft's host contract over a simulated disk, network
//! and clock, and can crash at chosen points.

use crate::clock::Clock;
use crate::disk::{Disk, Stored, What, Write};
use crate::invariants::lease_promise::is_released_by;
use crate::options::within;
use crate::queue::Moment;
use crate::replica::{Replica, Ticket};
use crate::world::{Answer, Event, Input, World};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{Batch, Body, Group, Identity, Multi, Restored, Term, Undelivered};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A step at which a node crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// A write was requested but not performed.
    BeforeWrite,
    /// The write was performed but not synced.
    AfterWrite,
    /// The write was synced but not reported to the group.
    AfterSync,
    /// The sync was reported, but the messages that waited for it were not sent.
    AfterReport,
    /// Entries were applied, but no response was sent.
    AfterApply,
}

impl CrashPoint {
    pub(crate) const ALL: [Self; 5] =
        [Self::BeforeWrite, Self::AfterWrite, Self::AfterSync, Self::AfterReport, Self::AfterApply];
}

/// The node has reached its crash point.
#[derive(Debug)]
pub(crate) struct Crashed;

/// The volatile state of a running node.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    pub(crate) multi: Multi,
    pub(crate) replicas: BTreeMap<RangeId, Replica>,
    /// Groups whose replica's removal is not yet durable. No new replica is created until it is.
    pub(crate) is_removing: BTreeSet<RangeId>,
    /// When a wake-up is scheduled.
    wake_at: Option<Moment>,
    pub(crate) answers: Vec<(Ticket, Answer)>,
}

/// One node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) index: usize,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    /// Number of crashes. Events scheduled in an earlier boot are ignored.
    pub(crate) boot: u64,
    pub(crate) frozen_until: Moment,
    pub(crate) crash_at: Option<CrashPoint>,
    pub(crate) shard: Option<Shard>,
    lives: u64,
}

impl Node {
    /// A node that is down and has nothing on its disk.
    pub(crate) fn new(index: usize) -> Self {
        // The offset is arbitrary, but differs between nodes.
        let clock = Clock::new(Instant::from_micros(1 + index as u64 * 1_000_003));
        Self {
            index,
            clock,
            disk: Disk::default(),
            boot: 0,
            frozen_until: Moment(0),
            crash_at: None,
            shard: None,
            lives: 0,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.index as u64)
    }

    /// The node's volatile state.
    ///
    /// # Panics
    /// If it is down.
    pub(crate) fn running(&mut self) -> &mut Shard {
        self.shard.as_mut().expect("only what runs is given inputs")
    }

    /// A replica of the group, with the host's state for it, if the node is up and has one.
    pub(crate) fn replica(&self, range: RangeId) -> Option<(&Group, &Replica)> {
        let shard = self.shard.as_ref()?;
        Some((shard.multi.group(range)?, shard.replicas.get(&range)?))
    }

    /// Starts the node from its durable state.
    pub(crate) fn start(&mut self, world: &mut World) {
        assert!(self.shard.is_none(), "only a node that is down starts");
        self.shard = Some(Shard::default());
        let alive: Vec<(RangeId, Stored)> = self
            .disk
            .all_stored()
            .filter(|(_, stored)| !stored.is_removed)
            .map(|(range, stored)| (range, stored.clone()))
            .collect();
        for (range, stored) in alive {
            self.add_replica(world, range, &stored);
        }
    }

    fn add_replica(&mut self, world: &mut World, range: RangeId, stored: &Stored) {
        self.lives += 1;
        let salt = (self.lives << 8) ^ (self.index as u64) ^ (range.0 << 40);
        let rng = world.rng.derive(salt);
        let identity = Identity { range, node: self.id() };
        let restored = Restored {
            hard_state: stored.hard_state,
            checkpoint: stored.checkpoint.meta.clone(),
            log_start: stored.log.start(),
        };
        let now = self.clock.read(world.queue.now());
        let config = world.settings.config.clone();
        let entries = stored.log.entries().cloned();
        let group = match Group::new(config, identity, restored, entries, rng, now) {
            Ok(group) => group,
            Err(error) => panic!("{} of {range} cannot start from what it made durable: {error}", self.id()),
        };
        #[cfg(feature = "mutations")]
        let group = {
            let mut group = group;
            if let Some(mutation) = world.options.mutation {
                group.plant(mutation);
            }
            group
        };
        let replica = Replica::new(self.lives, &group, stored, now);
        let shard = self.running();
        shard.multi.insert(group);
        shard.replicas.insert(range, replica);
    }

    /// Loses everything but the disk.
    pub(crate) fn crash(&mut self, world: &mut World) {
        self.disk.crash(&mut world.rng);
        self.shard = None;
        self.boot += 1;
        self.crash_at = None;
        self.frozen_until = Moment(0);
    }

    /// Fails if the node is set to crash at `point`.
    pub(crate) fn reaches(&mut self, point: CrashPoint) -> Result<(), Crashed> {
        if self.crash_at == Some(point) { Err(Crashed) } else { Ok(()) }
    }

    /// Schedules an input to itself.
    pub(crate) fn later(&self, world: &mut World, delay: Duration, input: Input) {
        world.queue.after(delay, Event::Node { node: self.index, boot: self.boot, input });
    }

    /// A batch has arrived.
    pub(crate) fn handle_batch(&mut self, world: &mut World, from: usize, batch: Batch) {
        let now = self.clock.read(world.queue.now());
        let from = NodeId(from as u64);
        let released = is_released_by(&batch);
        let leaders: Vec<(RangeId, Term)> = leader_terms(&batch).collect();
        self.running().replicas.values_mut().for_each(|replica| replica.promise.begin_turn(released));
        let multi = &mut self.running().multi;
        let refuse = |(range, message)| Some((range, multi.handle_message(now, from, range, message).err()?));
        let refused = Vec::from_iter(batch.into_iter().filter_map(refuse));
        multi.end_batch(now, from);
        for (range, refusal) in refused {
            match refusal {
                Undelivered::Violation(violation) => {
                    panic!("{} to {} in {range}: {violation:?}", from, self.id())
                }
                Undelivered::NoReplica(message) => {
                    // A leader has made this node a member, or a candidate needs its vote.
                    let asks = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
                    if !(asks || message.body.is_from_leader()) || self.running().is_removing.contains(&range) {
                        continue;
                    }
                    if self.running().multi.group(range).is_none() {
                        let tombstone = self.disk.stored(range).cloned().unwrap_or_default();
                        self.add_replica(world, range, &tombstone);
                        let replica = self.running().replicas.get_mut(&range).expect("it is there now");
                        replica.promise.begin_turn(released);
                    }
                    let result =
                        self.running().multi.input(range).expect("it is there now").handle_message(now, from, message);
                    result.unwrap_or_else(|violation| panic!("{} to {} in {range}: {violation:?}", from, self.id()));
                }
            }
        }
        let shard = self.running();
        for (range, term) in leaders {
            let (group, replica) = (shard.multi.group(range), shard.replicas.get_mut(&range));
            if let (Some(group), Some(replica)) = (group, replica)
                && (group.leader(), group.term()) == (Some(from), term)
            {
                replica.promise.note_leader_contact(now);
            }
        }
    }

    /// Handles a timer or the completion of an operation.
    pub(crate) fn handle(&mut self, world: &mut World, input: Input) -> Result<(), Crashed> {
        let now = self.clock.read(world.queue.now());
        self.running().replicas.values_mut().for_each(|replica| replica.promise.begin_turn(false));
        match input {
            Input::Wake => {
                let moment = world.queue.now();
                let shard = self.running();
                // This wake-up may have been superseded by an earlier one.
                if shard.wake_at.is_some_and(|at| at <= moment) {
                    shard.wake_at = None;
                    shard.multi.handle_timeout(now);
                }
            }
            Input::Synced => return self.finish_sync(world, now),
            Input::Applied { range, life } if self.lives(range, life) => self.apply_waiting(world, range)?,
            Input::Fetched { range, life, fetch, first, last, bytes_max } if self.lives(range, life) => {
                let result = self.read_back(world, range, first, last, bytes_max);
                self.running().multi.input(range).expect("it lives").handle_fetched(now, fetch, result);
            }
            Input::Piece { range, life, to } if self.lives(range, life) => {
                let group = self.running().multi.input(range).expect("it lives");
                if let Some(backlog) = group.backlog(to) {
                    // A piece may have one entry. A long backlog must still be sent in the time that healing may take.
                    let is_long = group.last().index.0 > backlog.sent.0 + 500;
                    group.send_piece(now, to, 1 << (8 + world.rng.below(12)));
                    let delay = within(&mut world.rng, Duration::from_millis(if is_long { 2 } else { 20 }));
                    self.later(world, delay, input);
                }
            }
            Input::SnapshotPrepared { range, life, to, at_least } if self.lives(range, life) => {
                self.offer_snapshot(world, range, to, at_least);
            }
            Input::Checkpointed { range, life, checkpoint } if self.lives(range, life) => {
                self.finish_checkpoint(world, range, *checkpoint);
            }
            Input::Remove { range, life } if self.lives(range, life) => self.drop_removed(world, range),
            // The replica was removed meanwhile. `Simulation` handles fetched snapshots, which involve two nodes.
            _ => {}
        }
        Ok(())
    }

    /// Whether incarnation `life` of the replica still exists.
    pub(crate) fn lives(&self, range: RangeId, life: u64) -> bool {
        self.replica(range).is_some_and(|(_, replica)| replica.life == life)
    }

    fn finish_sync(&mut self, world: &mut World, now: Instant) -> Result<(), Crashed> {
        if self.disk.full_until > world.queue.now() {
            let node = self.index;
            world.queue.at(self.disk.full_until, Event::Node { node, boot: self.boot, input: Input::Synced });
            return Ok(());
        }
        let done = self.disk.finish_sync();
        self.reaches(CrashPoint::AfterSync)?;
        for Write { range, life, what } in done {
            match what {
                What::Persist { write, .. } if self.lives(range, life) => {
                    self.running().multi.handle_durable(now, range, write);
                }
                What::Remove(_) => {
                    self.running().is_removing.remove(&range);
                }
                What::Persist { .. } | What::Compact { .. } => {}
            }
        }
        Ok(())
    }

    /// Sends the turn's batches, starts a sync and schedules the next wake-up.
    pub(crate) fn flush(&mut self, world: &mut World) {
        self.send(world);
        if self.disk.begin_sync() {
            let slow = self.disk.slow_until > world.queue.now();
            let most = if slow { Duration::from_secs(2) } else { world.weather.sync };
            let delay = within(&mut world.rng, most);
            self.later(world, delay, Input::Synced);
        }
        let shard = self.shard.as_mut().expect("it runs");
        world.answers.append(&mut shard.answers);
        let Some(due) = shard.multi.next_timeout().map(|deadline| self.clock.when(deadline)) else { return };
        if shard.wake_at.is_none_or(|at| due < at) {
            shard.wake_at = Some(due);
            let (node, boot) = (self.index, self.boot);
            world.queue.at(due, Event::Node { node, boot, input: Input::Wake });
        }
    }

    fn send(&mut self, world: &mut World) {
        let from = self.id();
        let batches: Vec<(NodeId, Batch)> = self.running().multi.take_batches().collect();
        for (to, batch) in batches {
            world.report.batches += 1;
            world.report.messages += batch.len() as u64;
            crate::invariants::promises::check(world, &self.disk, from, to, &batch);
            let now = world.queue.now();
            let (from, to) = (self.index, to.0 as usize);
            let [first, second] = world.network.deliveries(now, from, to, &world.weather);
            if let Some(at) = second {
                world.queue.at(at, Event::Deliver { from, to, batch: batch.clone() });
            }
            if let Some(at) = first {
                world.queue.at(at, Event::Deliver { from, to, batch });
            }
        }
    }
}

/// The group and term of each message in a batch that comes from a leader.
fn leader_terms(batch: &Batch) -> impl Iterator<Item = (RangeId, Term)> {
    batch.iter().filter(|(_, message)| message.body.is_from_leader()).map(|(range, message)| (*range, message.term))
}

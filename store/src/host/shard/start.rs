//! Builds a host from what the disk holds, before its shard runs.

use super::{Host, Scratch};
use crate::fatal::{Fatal, Wake};
use crate::host::change::Change;
use crate::host::error::HostError;
use crate::host::node::restore::{self, Found, Local, Replica};
use crate::host::node::{Node, for_each_entry};
use crate::host::peers::{Absent, CatchUps, Installs, Offers, Outbox, Removals};
use crate::host::read::{Loads, Marking, Reads, Standbys, Unread};
use crate::host::replica::{LEADERSHIPS_MAX, ReplicaBlobs, Replicas};
use crate::host::write::{Bundles, Checkpoints, Log, Proposals};
use crate::kv::SpaceId;
use crate::wal::GroupId;
use bifro_core::changes::RecordError;
use bifro_core::ids::RangeId;
use bifro_core::span::Span;
use bifro_core::time::Instant;
use bifro_raft::{Entry, Index, LogId, Membership, Term};
use std::cmp::Ordering;

impl Host {
    /// Restores the replicas of `ranges`.
    ///
    /// Each range comes with its founders, which must be the same on every node and at every start. A founder with
    /// nothing on disk starts with an empty replica. Any other node creates one when a leader or candidate contacts it.
    /// Messages for other ranges are ignored. Other threads call `wake` whenever [`Host::poll`] has work.
    ///
    /// # Errors
    /// [`HostError`] names the cause and the remedy.
    pub fn open(
        node: &Node,
        ranges: impl IntoIterator<Item = (RangeId, Membership)>,
        wake: Wake,
        fatal: Fatal,
        now: Instant,
    ) -> Result<Self, HostError> {
        let mut host = Self::empty(node, wake, fatal, now);
        let (local, replicated) = ranges.into_iter().partition(|(range, _)| range.is_local());
        host.restore_local(node, local, now)?;
        for (id, founders) in replicated {
            host.restore_replica(node, id, founders, now)?;
        }
        Ok(host)
    }

    fn empty(node: &Node, wake: Wake, fatal: Fatal, now: Instant) -> Self {
        let (log, kv) = (Log::new(node.wal.port(wake.clone())), node.kv.shard(wake.clone(), node.space.clone()));
        let (genesis, config, metrics) = (node.genesis(), &node.replication, kv.metrics());
        node.cells().add(metrics.clone());
        Self {
            is_simulated: node.is_simulated(),
            cells: node.cells(),
            kv,
            fatal,
            scratch: Scratch::default(),
            replicas: Replicas::new(genesis.node, genesis.seed, &config.raft, metrics.clone()),
            blobs: ReplicaBlobs::new(node.blobs.port(wake)),
            proposals: Proposals::new(metrics.clone()),
            log,
            bundles: Bundles::new(node.inherited().new_group()),
            checkpoints: Checkpoints::new(now, node.space.buffer_bytes, config.kept_entries),
            loads: Loads::new(metrics.clone()),
            standbys: Standbys::new(metrics.clone()),
            reads: Reads::new(),
            marking: Marking::new(),
            outbox: Outbox::default(),
            catch_ups: CatchUps::new(config.chunk_bytes, node.cells(), metrics.clone()),
            offers: Offers::new(config, metrics),
            installs: Installs::new(config),
            removals: Removals::default(),
        }
    }

    fn restore_replica(
        &mut self,
        node: &Node,
        id: RangeId,
        founders: Membership,
        now: Instant,
    ) -> Result<(), HostError> {
        let space = self.kv.open(SpaceId(id.0))?;
        match restore::replicated(node, &self.replicas, id, &founders, space, now)? {
            Found::Replica(found) => {
                let Replica { group, hosted, obsolete_before, pins } = *found;
                self.blobs.pin(id, pins);
                if let Some(first_kept) = obsolete_before {
                    self.log.drop_before(GroupId(id.0), first_kept);
                }
                if !group.membership().is_empty() && !group.membership().contains(self.replicas.node) {
                    self.removals.leave(id, now);
                }
                self.replicas.insert(group, hosted);
            }
            Found::Nothing(hard_state, space) => {
                if hard_state.is_refilling(LogId::ZERO) && founders.contains(self.replicas.node) {
                    self.replicas.refills.founders.insert(id, founders);
                }
                let absent = Absent { hard_state, leaderships_left: LEADERSHIPS_MAX };
                self.removals.restore(&self.kv, id, absent, space.map(|space| *space));
            }
        }
        Ok(())
    }

    /// Restores the ranges that write bundles, and leads them.
    fn restore_local(
        &mut self,
        node: &Node,
        ranges: Vec<(RangeId, Membership)>,
        now: Instant,
    ) -> Result<(), HostError> {
        let mut log_starts = Vec::new();
        for (id, founders) in ranges {
            let space = self.kv.open(SpaceId(id.0))?;
            let Local { hosted, log_start, obsolete_before, mut entries } = restore::local(node, id, &founders, space)?;
            self.replicas.ranges.insert(id, hosted);
            self.bundles.add_range(id);
            if let Some(first_kept) = obsolete_before {
                self.log.drop_before(GroupId(id.0), first_kept);
            }
            for entry in &mut entries {
                self.replay_entry(now, id, entry)?;
            }
            entries.error.map_or(Ok(()), Err)?;
            log_starts.push((id, log_start));
        }
        self.replay_bundles(node, now)?;
        for (id, log_start) in log_starts {
            self.lead_local(id, log_start);
        }
        Ok(())
    }

    /// Applies the entries that the local ranges have in the bundles of earlier starts.
    fn replay_bundles(&mut self, node: &Node, now: Instant) -> Result<(), HostError> {
        let claims = node.inherited().take_claims(|id| self.replicas.ranges.get(&id).is_some());
        for of_group in claims.chunk_by(|one, other| one.bundles.group == other.bundles.group) {
            for_each_entry(&node.wal, &of_group[0].bundles, |id, entry| match self.replicas.ranges.get(&id) {
                Some(range) if entry.id.term >= range.hard_state.term => self.replay_entry(now, id, entry),
                _ => Ok(()),
            })?;
        }
        claims.into_iter().for_each(|claim| self.bundles.add_claim(claim));
        Ok(())
    }

    /// Applies an entry of a local range, unless the range has it already.
    fn replay_entry(&mut self, now: Instant, range: RangeId, entry: Entry) -> Result<(), HostError> {
        match entry.id.index.cmp(&self.replicas.ranges[&range].applied_id().index.next()) {
            Ordering::Less => {}
            Ordering::Equal => self.apply(now, range, &[entry]),
            Ordering::Greater => return Err(HostError::Damaged { range, what: "the log" }),
        }
        Ok(())
    }

    /// No other node has a say in a local range, so all its entries are committed and its term continues.
    fn lead_local(&mut self, id: RangeId, log_start: Index) {
        let range = self.replicas.range_mut(id);
        // The term rises only if its record is missing. A start ignores the bundles of lower terms.
        let term = range.hard_state.term.max(range.applied_id().term).max(Term(1));
        if range.hard_state.term < term {
            range.hard_state.term = term;
            self.log.put_hard_state(id, &range.hard_state);
        }
        range.begin_leadership(term);
        if log_start.0 < range.space.checkpointed() {
            self.bundles.compact(id, range, &mut self.log);
        }
        self.replicas.changes.push(Change::Leads { range: id, term });
    }

    /// Blocks until every range whose only voter is this node has applied its whole log. Other ranges depend on their
    /// leaders. The wake callback given to [`Host::open`] must unpark this thread.
    pub fn recover(&mut self, storage: &Node, started_at: Instant) {
        let (clock, node) = (std::time::Instant::now(), self.replicas.node);
        loop {
            let now = started_at + storage.waited(clock);
            self.poll(now);
            self.end_turn(now);
            let mut alone = self
                .replicas
                .multi
                .groups()
                .filter(|group| group.membership().is_sole_voter(node) && !group.is_refilling());
            if alone.all(|group| group.applied() == group.last().index && group.leader().is_some()) {
                return;
            }
            if self.is_quiet() {
                storage.wait();
            }
        }
    }

    /// Visits the records of a range in `spans`, as [`Host::begin_load`] does. Like [`Host::recover`], it blocks, so
    /// call it before the shard runs.
    ///
    /// # Errors
    /// If the base fails, or `take` rejects a record.
    ///
    /// # Panics
    /// If the range is not hosted here.
    pub fn for_each(
        &self,
        range: RangeId,
        spans: Vec<Span>,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), RecordError>,
    ) -> Result<(), HostError> {
        let mut unread = Unread::new(spans);
        while !unread.is_empty() {
            let page = self.kv.scan_now(&self.replicas.ranges[&range].space, &unread.next_scans(None))?;
            for (key, value) in &page.pairs {
                take(key, value).map_err(|source| HostError::Record { range, key: key.to_vec(), source })?;
            }
            unread.advance(page.next);
        }
        Ok(())
    }
}

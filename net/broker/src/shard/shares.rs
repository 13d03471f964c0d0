//! Divides the work of a turn among connections and tenants.
//!
//! Received bytes are handled at once, unless their connection or their tenant has had its share of the turn. Then they
//! are postponed, and tenants are served in turn. A tenant has a share only on a shard that has served several.
//!
//! Large input waits in the *bulk queue*. There it also waits while a shard or node that its connection has just sent
//! to is behind, because all connections share the way there. Small input, such as an acknowledgement, never does.

use super::uplinks::Uplinks;
use super::{Shard, TURN_WORK};
use crate::broker::Broker;
use crate::clients::conn::PauseReasons;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::lanes::Lanes;
use bifro_transport::mesh::{ShardBits, bit_of};
use bifro_transport::ring::BufferId;

/// The part of the budget for the bulk queue. Half a turn adds to every client's latency, and a larger budget would
/// gain little: in a flood of 1 KiB messages, a turn's overhead measures 2 % of this much work.
pub(super) const BULK_WORK: usize = TURN_WORK / 4;

/// The work that one tenant gets before the others have their turn.
const TENANT_WORK: usize = TURN_WORK / 4;

/// Bytes received that count as much as one delivery.
const BYTES_PER_WORK: usize = 8;

/// Received bytes that are handled between two looks at the budget. Each small message may go to thousands.
const SLICE_BYTES: u32 = 4 << 10;

/// The same for a tenant whose filters make each new topic costly.
const COSTLY_SLICE_BYTES: u32 = 128;

/// Stands for all other nodes in a set of shards.
const NODES: ShardBits = 1 << 63;

/// A received buffer, and how much of it has been handled.
pub(super) struct Input {
    slot: Slot,
    tenant: TenantIdx,
    buffer: BufferId,
    len: u32,
    handled: u32,
}

/// The input that waits, and the work that tenants have had.
#[derive(Default)]
pub(super) struct Shares {
    pub(super) bulk: Lanes<TenantIdx, Input>,
    small: Lanes<TenantIdx, Input>,
    /// The buffer in which the last turn used up its budget. It comes before newer input.
    pub(super) unfinished: Option<Input>,
    /// The shards that are behind while the bulk queue is not empty.
    pub(super) awaited: ShardBits,
    /// By tenant: the number of a turn, and the tenant's work in that turn.
    work: Vec<(u32, usize)>,
}

impl Shares {
    /// Whether no input waits.
    pub(super) fn is_empty(&self) -> bool {
        self.bulk.is_empty() && self.small.is_empty() && self.unfinished.is_none()
    }

    /// Whether a turn has ended in the middle of this connection's input.
    pub(super) fn has_unfinished(&self, slot: Slot) -> bool {
        self.unfinished.as_ref().is_some_and(|input| input.slot == slot)
    }

    fn work_of(&mut self, tenant: TenantIdx, turn: u32) -> &mut usize {
        let index = tenant.0 as usize;
        if index >= self.work.len() {
            self.work.resize(index + 1, (turn, 0));
        }
        let (counted, work) = &mut self.work[index];
        if std::mem::replace(counted, turn) != turn {
            *work = 0;
        }
        work
    }

    const fn queue(&mut self, is_bulk: bool) -> &mut Lanes<TenantIdx, Input> {
        if is_bulk { &mut self.bulk } else { &mut self.small }
    }
}

impl Shard {
    pub(super) fn received(&mut self, slot: Slot, buffer: BufferId, len: u32, work_max: usize) {
        let (turn, clients) = (self.turn, &mut self.broker.hub.clients);
        let Some(conn) = clients.conns.get_mut(slot) else { return self.ring.recycle(buffer) };
        if !conn.admitted && conn.staged.as_ref().is_some_and(|staged| staged.pipeline.awaits_hello()) {
            return self.queue_hello(slot, buffer, len);
        }
        let (tenant, is_admitted) = (clients.tenants.ctx(conn.session.tenant()).idx, conn.admitted);
        let activity = conn.activity.to_mut();
        if activity.turn != turn {
            (activity.turn, activity.turn_bytes) = (turn, 0);
        }
        activity.turn_bytes = activity.turn_bytes.saturating_add(len);
        let input = Input { slot, tenant, buffer, len, handled: 0 };
        let is_over_share = activity.turn_bytes as usize > clients.settings.turn_bytes_per_conn;
        if activity.postponed > 0 || is_over_share {
            self.postpone(input, is_over_share);
        } else if is_admitted && clients.outboxes.traffic.is_shared() {
            self.serve_within_share(input);
        } else {
            self.shares.unfinished = self.serve(input, work_max);
        }
    }

    fn serve_within_share(&mut self, input: Input) {
        let (tenant, before) = (input.tenant, self.broker.work());
        let left = TENANT_WORK.saturating_sub(*self.shares.work_of(tenant, self.turn));
        let rest =
            if left == 0 || self.shares.small.has(tenant) { Some(input) } else { self.serve(input, before + left) };
        *self.shares.work_of(tenant, self.turn) += self.broker.work() - before;
        if let Some(rest) = rest {
            let is_large = rest.len - rest.handled >= SLICE_BYTES;
            self.postpone(rest, is_large);
        }
    }

    /// All waiting input of a connection is in one lane, so that it keeps its order.
    fn postpone(&mut self, mut input: Input, is_large: bool) {
        let slot = input.slot;
        let Some(conn) = self.broker.hub.clients.conns.get_mut(slot) else { return self.ring.recycle(input.buffer) };
        let activity = conn.activity.to_mut();
        if activity.postponed == 0 {
            (activity.is_bulk, activity.lane) = (is_large, input.tenant);
        }
        activity.postponed += 1;
        input.tenant = activity.lane;
        self.shares.queue(activity.is_bulk).push(input.tenant, input);
        // A pause costs system calls, and most clients send nothing more before they get an answer.
        if activity.is_bulk || activity.postponed > 1 {
            self.broker.hub.clients.pause(slot, PauseReasons::TURN);
        }
    }

    /// Passes a buffer to the broker. Returns it if the turn has done `work_max` work before its end.
    pub(super) fn serve(&mut self, mut input: Input, work_max: usize) -> Option<Input> {
        loop {
            let end = input.handled + self.slice_bytes(&input);
            let slice = &self.ring.buffer(&input.buffer, end)[input.handled as usize..];
            self.broker.hub.clients.work += slice.len() / BYTES_PER_WORK + 1;
            self.broker.receive(input.slot, slice);
            input.handled = end;
            if end == input.len {
                self.ring.recycle(input.buffer);
                return None;
            }
            if self.broker.work() >= work_max {
                return Some(input);
            }
        }
    }

    /// The size of the next slice. The rest of one large packet is a single message, so it needs no slices.
    #[inline]
    fn slice_bytes(&self, input: &Input) -> u32 {
        let (clients, left) = (&self.broker.hub.clients, input.len - input.handled);
        let is_costly = clients.tenants.ctx(input.tenant).quota.match_steps() > 0;
        let usual = if is_costly { COSTLY_SLICE_BYTES } else { SLICE_BYTES };
        if left <= usual {
            return left;
        }
        let missing = clients.conns.get(input.slot).and_then(|conn| conn.activity.partial.missing_bytes());
        missing.unwrap_or(0).clamp(usual as usize, left as usize) as u32
    }

    /// Serves the input that waits. Returns true if a buffer was served.
    pub(super) fn handle_postponed(&mut self) -> bool {
        self.shares.awaited = 0;
        let has_served = !self.shares.small.is_empty() && self.serve_queue(false, 0, TENANT_WORK);
        if self.shares.bulk.is_empty() {
            return has_served;
        }
        self.shares.awaited = self.mesh.behind();
        let is_node_behind = self.uplinks.as_ref().is_some_and(Uplinks::is_node_behind);
        let nodes = if is_node_behind || self.broker.hub.are_blobs_behind() { NODES } else { 0 };
        self.serve_queue(true, self.shares.awaited | nodes, BULK_WORK) || has_served
    }

    /// Passes over the connections that send to those who are `behind`. Returns true if a buffer was served.
    fn serve_queue(&mut self, is_bulk: bool, behind: ShardBits, work: usize) -> bool {
        let (start, mut left) = (self.broker.work(), Vec::new());
        while self.broker.work() < start + work
            && let Some(input) = self.shares.queue(is_bulk).pop()
        {
            let slot = input.slot;
            if self.broker.hub.clients.conns.get(slot).is_some_and(|conn| conn.activity.sends_to & behind != 0) {
                left.push(input);
                continue;
            }
            let (rest, sends_to) = self.serve_and_watch(input, start + work);
            let is_finished = rest.is_none();
            left.extend(rest);
            let Some(conn) = self.broker.hub.clients.conns.get_mut(slot) else { continue };
            let activity = conn.activity.to_mut();
            activity.postponed -= u32::from(is_finished);
            // A part of a large message sends nothing.
            if is_bulk && sends_to != 0 {
                activity.sends_to = sends_to;
            }
            if activity.postponed == 0 {
                self.broker.hub.clients.unpause(slot, PauseReasons::TURN);
                self.broker.end_if_drained(slot);
            }
        }
        left.into_iter().rev().for_each(|input| self.shares.queue(is_bulk).put_back(input.tenant, input));
        self.broker.work() > start
    }

    /// As [`Self::serve`]. Also returns where the input has sent messages. Those that wait may go anywhere.
    fn serve_and_watch(&mut self, input: Input, work_max: usize) -> (Option<Input>, ShardBits) {
        let levels = |of: &Broker| (of.hub.router.queued_bytes(), of.hub.remotes.request_bytes());
        let (sent, (queued, requested)) = (self.broker.hub.peers.queued.len(), levels(&self.broker));
        let rest = self.serve(input, work_max);
        let beyond = match levels(&self.broker) {
            (now, _) if now > queued => ShardBits::MAX,
            (_, now) if now > requested => NODES,
            _ => 0,
        };
        (rest, self.broker.hub.peers.queued[sent..].iter().fold(beyond, |bits, (to, _)| bits | bit_of(*to)))
    }
}

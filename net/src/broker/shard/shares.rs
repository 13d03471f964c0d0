//! Divides the work of a turn among connections and tenants.
//!
//! Received bytes are handled at once, unless their connection or their tenant has had its share of the turn. Then they
//! are postponed, and tenants are served in turn. A tenant has a share only on a shard that has served several.
//!
//! Large input waits in the *bulk queue*. That queue also waits while another shard or node is behind, because all
//! connections share the way there. Small input, such as an acknowledgement, never waits for that.

use super::{Shard, TURN_WORK};
use crate::broker::clients::conn::PauseReasons;
use crate::broker::uplinks::Uplinks;
use crate::ring::BufferId;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::lanes::Lanes;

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
    /// The bulk queue is waiting for another shard or node to catch up.
    pub(super) bulk_waits: bool,
    /// By tenant: the number of a turn, and the tenant's work in that turn.
    work: Vec<(u32, usize)>,
}

impl Shares {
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
        let (turn, clients) = (self.turn, &mut self.broker.clients);
        let Some(conn) = clients.conns.get_mut(slot) else { return self.ring.recycle(buffer) };
        let (tenant, is_admitted) = (clients.tenants.ctx(conn.session.tenant()).idx, conn.admitted);
        let activity = conn.activity.to_mut();
        if activity.turn != turn {
            (activity.turn, activity.turn_bytes) = (turn, 0);
        }
        activity.turn_bytes = activity.turn_bytes.saturating_add(len);
        let input = Input { slot, tenant, buffer, len, handled: 0 };
        let is_over_share = activity.turn_bytes as usize > self.broker.settings.turn_bytes_per_conn;
        if activity.postponed > 0 || is_over_share {
            self.postpone(input, is_over_share);
        } else if is_admitted && clients.outboxes.traffic.is_shared() {
            self.serve_within_share(input);
        } else {
            self.shares.unfinished = self.serve(input, work_max);
        }
    }

    fn serve_within_share(&mut self, input: Input) {
        let (tenant, before) = (input.tenant, self.broker.clients.work);
        let left = TENANT_WORK.saturating_sub(*self.shares.work_of(tenant, self.turn));
        let rest =
            if left == 0 || self.shares.small.has(tenant) { Some(input) } else { self.serve(input, before + left) };
        *self.shares.work_of(tenant, self.turn) += self.broker.clients.work - before;
        if let Some(rest) = rest {
            let is_large = rest.len - rest.handled >= SLICE_BYTES;
            self.postpone(rest, is_large);
        }
    }

    /// All waiting input of a connection is in one lane, so that it keeps its order.
    fn postpone(&mut self, mut input: Input, is_large: bool) {
        let slot = input.slot;
        let Some(conn) = self.broker.clients.conns.get_mut(slot) else { return self.ring.recycle(input.buffer) };
        let activity = conn.activity.to_mut();
        if activity.postponed == 0 {
            (activity.is_bulk, activity.lane) = (is_large, input.tenant);
        }
        activity.postponed += 1;
        input.tenant = activity.lane;
        self.shares.queue(activity.is_bulk).push(input.tenant, input);
        // A pause costs system calls, and most clients send nothing more before they get an answer.
        if activity.is_bulk || activity.postponed > 1 {
            self.broker.clients.pause(slot, PauseReasons::TURN);
        }
    }

    /// Passes a buffer to the broker. Returns it if the turn has done `work_max` work before its end.
    pub(super) fn serve(&mut self, mut input: Input, work_max: usize) -> Option<Input> {
        loop {
            let is_costly = self.broker.clients.tenants.ctx(input.tenant).quota.match_steps() > 0;
            let end = input.len.min(input.handled + if is_costly { COSTLY_SLICE_BYTES } else { SLICE_BYTES });
            let slice = &self.ring.buffer(&input.buffer, end)[input.handled as usize..];
            self.broker.clients.work += slice.len() / BYTES_PER_WORK + 1;
            self.broker.receive(input.slot, slice);
            input.handled = end;
            if end == input.len {
                self.ring.recycle(input.buffer);
                return None;
            }
            if self.broker.clients.work >= work_max {
                return Some(input);
            }
        }
    }

    /// Serves the input that waits. Returns true if a buffer was served.
    pub(super) fn handle_postponed(&mut self) -> bool {
        let Shares { bulk, small, bulk_waits, .. } = &mut self.shares;
        let is_node_behind = || self.uplinks.as_ref().is_some_and(Uplinks::is_node_behind);
        *bulk_waits = !bulk.is_empty() && (self.mesh.is_peer_behind() || is_node_behind());
        let (serves_small, serves_bulk) = (!small.is_empty(), !bulk.is_empty() && !*bulk_waits);
        if serves_small {
            self.serve_queue(false, self.broker.clients.work + TENANT_WORK);
        }
        if serves_bulk {
            self.serve_queue(true, self.broker.clients.work + BULK_WORK);
        }
        serves_small || serves_bulk
    }

    fn serve_queue(&mut self, is_bulk: bool, work_max: usize) {
        while self.broker.clients.work < work_max
            && let Some(input) = self.shares.queue(is_bulk).pop()
        {
            let slot = input.slot;
            if let Some(rest) = self.serve(input, work_max) {
                return self.shares.queue(is_bulk).put_back(rest.tenant, rest);
            }
            let Some(conn) = self.broker.clients.conns.get_mut(slot) else { continue };
            conn.activity.to_mut().postponed -= 1;
            if conn.activity.postponed == 0 {
                self.broker.clients.unpause(slot, PauseReasons::TURN);
                self.broker.end_if_drained(slot);
            }
        }
    }
}

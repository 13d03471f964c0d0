//! Passes session output to the ring. A connection has at most one send in flight, and further output is buffered.
//!
//! This module only queues each [`RingOp`]; [`Shard`](crate::Shard) submits it. A connection is closed when its
//! session has ended and all output is sent. It is aborted if its socket is broken or the peer does not read in time,
//! because a close waits for the send in flight, which might never complete.

use super::Clients;
use super::activity::Deadline;
use super::conn::{PauseReasons, RingOp};
use super::parts::{Limit, PART_BYTES_MIN};
use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use bifro_process::Observed;
use std::io;

/// With more connections than this to send to, the end of the turn is short beside their sends, and none goes ahead.
const AHEAD_CONNS_MAX: usize = 4;
/// TLS and WebSocket copy what they send. Beyond so many bytes in a turn, each connection sends only a small part. So a
/// large message for many clients needs neither a long turn, nor a whole copy for each.
const TURN_FRAMED_BYTES: usize = 2 << 20;
/// Maximum number of pooled buffers.
const POOLED_WIRES_MAX: usize = 8_192;
/// A buffer larger than this is not kept.
const POOLED_WIRE_BYTES_MAX: usize = 128 << 10;
/// Maximum total capacity of pooled buffers.
const POOLED_BYTES_MAX: usize = 16 << 20;

/// Write buffers between uses, so that an idle connection has none and a busy one allocates none.
#[derive(Debug, Default)]
pub(crate) struct WirePool {
    free: Vec<Wire>,
    /// Total capacity of the free buffers.
    bytes: usize,
}

impl WirePool {
    /// Gives `wire` a buffer if it has none.
    #[inline]
    pub(crate) fn supply(&mut self, wire: &mut Wire) {
        if wire.bytes.capacity() == 0
            && wire.is_empty()
            && let Some(pooled) = self.free.pop()
        {
            self.bytes -= pooled.bytes.capacity();
            *wire = pooled;
        }
    }

    /// Takes a buffer back.
    #[inline]
    pub(crate) fn put(&mut self, mut wire: Wire) {
        wire.clear();
        let capacity = wire.bytes.capacity();
        let fits = capacity <= POOLED_WIRE_BYTES_MAX && self.bytes + capacity <= POOLED_BYTES_MAX;
        if capacity > 0 && fits && self.free.len() < POOLED_WIRES_MAX {
            self.bytes += capacity;
            self.free.push(wire);
        }
    }
}

impl Clients {
    /// Hands the bytes of all dirty connections to the ring.
    ///
    /// Acknowledgements go last. So a message reaches its subscriber sooner, and the subscriber tends to free its
    /// window before the publisher sends more, which would have to be queued.
    pub(crate) fn flush(&mut self) {
        self.deliver_burst();
        // Flushing may end a session, which makes it dirty again.
        let mut index = 0;
        while let Some(&slot) = self.dirty.get(index) {
            index += 1;
            if let Some(conn) = self.conns.get_mut(slot) {
                conn.dirty = false;
                self.flush_one(slot);
                self.trim(slot);
            }
        }
        self.dirty.clear();
        self.framed_bytes = 0;
        if !self.acks.is_empty() {
            self.ring_ops.extend(self.acks.drain(..));
        }
    }

    /// Hands the output that begins with a message to the ring, if few connections have any. Returns true if the ring
    /// has something to do. The connections stay dirty: [`Self::flush`] does their bookkeeping.
    pub(crate) fn flush_ahead(&mut self) -> bool {
        self.deliver_burst();
        if self.dirty.len() > AHEAD_CONNS_MAX {
            return false;
        }
        for index in 0..self.dirty.len() {
            let slot = self.dirty[index];
            if self.conns.get(slot).is_some_and(|conn| conn.activity.wire.begins_with_publish()) {
                self.write_out(slot);
            }
        }
        !self.ring_ops.is_empty()
    }

    fn flush_one(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.may_have_output() {
            self.write_out(slot);
        } else if let Some(activity) = conn.activity.get_mut().filter(|activity| activity.wire.bytes.capacity() > 0) {
            self.outboxes.wires.put(std::mem::take(&mut activity.wire));
        }
        // Once per turn is enough: anything that makes a timer earlier also marks the connection dirty.
        self.schedule(slot);
        self.after_write(slot);
    }

    /// Takes the bytes to send now, which may be none. `None` if the connection cannot send now.
    #[inline]
    fn take_output(&mut self, slot: Slot) -> Option<Wire> {
        let conn = self.conns.get_mut(slot).filter(|conn| conn.activity.can_send())?;
        // It sees every packet once, and whole.
        let observe = |wire: &Wire| {
            if let Some(observer) = &self.observers.packets
                && let Some(client) = conn.session.client()
            {
                observer.observe(Observed::Sent(client, wire));
            }
        };
        let activity = conn.activity.to_mut();
        let waiting = activity.unsent_bytes() + activity.wire.len();
        let limit = activity.shaper.as_mut().and_then(|shaper| shaper.limit(waiting, conn.closing, self.now));
        if limit.is_none() && activity.leaves_whole() {
            observe(&activity.wire);
            return Some(std::mem::take(&mut activity.wire));
        }
        let room = TURN_FRAMED_BYTES.saturating_sub(self.framed_bytes).max(PART_BYTES_MIN);
        let limit = limit.unwrap_or(if conn.staged.is_some() { Limit::Copied(room) } else { Limit::Link });
        let (parts, mut part) = (activity.parts.get_or_insert_default(), Wire::new());
        let was_fast = parts.is_fast;
        self.outboxes.wires.supply(&mut part);
        parts.take(self.now, &mut activity.wire, limit, &mut part, &observe);
        if parts.is_fast != was_fast && !conn.closing {
            self.ring_ops.push_back(RingOp::LimitUnsent(slot, was_fast));
        }
        activity.parts.take_if(|parts| parts.is_spent());
        if activity.wire.is_empty() {
            self.outboxes.wires.put(std::mem::take(&mut activity.wire));
        }
        Some(part)
    }

    fn write_out(&mut self, slot: Slot) {
        let Some(mut wire) = self.take_output(slot) else { return };
        let conn = self.conns.get_mut(slot).expect("it has output");
        let (is_ack, mut sendable) = (wire.begins_with_ack(), true);
        if let Some(staged) = &mut conn.staged {
            let mut framed = Wire::from(std::mem::take(&mut staged.net));
            self.outboxes.wires.supply(&mut framed);
            self.framed_bytes += wire.len();
            sendable = wire.is_empty() || staged.pipeline.send(&wire, &mut framed.bytes).is_ok();
            let activity = conn.activity.to_mut();
            if !sendable {
                (activity.parts, activity.wire) = (None, Wire::new());
            }
            if conn.closing && activity.unsent_bytes() + activity.wire.len() == 0 && !activity.ending.stages_closed {
                activity.ending.stages_closed = true;
                staged.pipeline.close(&mut framed.bytes);
            }
            // The next connection's records go into this buffer, while it is still cached.
            self.outboxes.wires.put(std::mem::replace(&mut wire, framed));
        }
        conn.set_sending(&wire);
        if wire.is_empty() {
            self.outboxes.wires.put(wire);
        } else {
            if let Some(shaper) = &mut conn.activity.to_mut().shaper {
                shaper.sent(wire.len(), self.now);
            }
            match is_ack {
                true => self.acks.push(RingOp::Send(slot, wire)),
                false => self.ring_ops.push_back(RingOp::Send(slot, wire)),
            }
        }
        if !sendable {
            // The stages accept no more output, for example because the TLS keys are exhausted.
            self.with_session(slot, |session, cx, out| session.handle_broken(cx, out));
        }
    }

    /// Whether a connection has nothing to do when this send completes, but to free its memory.
    #[inline]
    pub(crate) fn is_last_send(&self, slot: Slot, wire: &Wire) -> bool {
        self.conns.get(slot).is_some_and(|conn| {
            let is_plain = wire.shared_bytes() == 0 && conn.activity.parts.is_none() && conn.activity.shaper.is_none();
            let is_awaited = conn.closing || conn.congested || conn.paused.any() || conn.session.wants_writable();
            is_plain && !is_awaited && conn.outgoing_bytes() == wire.len() && self.slow.is_idle()
        })
    }

    /// Handles such a send when the input of the turn has been handled.
    pub(crate) fn finish_last_send(&mut self, slot: Slot, wire: Wire) {
        self.release_sent(slot, wire, true);
        if self.conns.get(slot).is_some_and(|conn| !conn.dirty) {
            self.recount(slot);
            self.trim(slot);
        }
    }

    #[inline]
    fn release_sent(&mut self, slot: Slot, wire: Wire, has_succeeded: bool) {
        let sent = if has_succeeded { wire.len() as u64 } else { 0 };
        self.outboxes.wires.put(wire);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.set_sending(&Wire::new());
        self.metrics.sent_bytes.add(sent);
        conn.traffic.bytes_sent += sent;
        if conn.admitted {
            self.outboxes.traffic.of(conn.session.tenant()).bytes_sent.add(sent);
        }
    }

    /// Handles a send that has completed or failed.
    pub(crate) fn handle_sent(&mut self, slot: Slot, wire: Wire, error: Option<&io::Error>) {
        self.release_sent(slot, wire, error.is_none());
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if error.is_some() {
            conn.activity.to_mut().ending.broken = true;
            return self.mark_dirty(slot);
        }
        let drained = conn.sending_bytes() + conn.activity.wire.len() <= self.budget.high_water_bytes() / 2;
        if conn.paused.has(PauseReasons::UNREAD) && conn.answer_bytes_max() <= self.budget.high_water_bytes() / 2 {
            self.unpause(slot, PauseReasons::UNREAD);
        }
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if drained && (conn.congested || conn.session.wants_writable()) {
            conn.congested = false;
            self.with_session(slot, |session, cx, out| session.handle_writable(cx, out));
        } else {
            self.mark_dirty(slot);
        }
    }

    fn after_write(&mut self, slot: Slot) {
        self.recount(slot);
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if !conn.congested && conn.outgoing_bytes() > self.budget.high_water_bytes() {
            conn.congested = true;
        }
        // Deliveries stop at the high-water mark, so further growth comes from responses. Stop reading requests until
        // the peer has read some of them.
        if conn.answer_bytes_max() > 2 * self.budget.high_water_bytes() && !conn.paused.has(PauseReasons::UNREAD) {
            self.pause(slot, PauseReasons::UNREAD);
        }
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.closing && !conn.subs.is_empty() {
            // The connection is closed after its subscriptions have been removed.
        } else if conn.closing {
            // Abort where it is safe: a close first reads leftover input, which costs a system call.
            if conn.activity.ending.broken || conn.activity.ending.disconnect_received && conn.outgoing_bytes() == 0 {
                self.ring_ops.push_back(RingOp::Abort(slot));
            } else if conn.outgoing_bytes() == 0 {
                self.ring_ops.push_back(RingOp::Close(slot));
            }
        } else if conn.activity.deadline == Deadline::None && conn.may_be_stuck() {
            self.expect_reading(slot);
        }
    }

    /// Returns the next operation for the ring. A connection is removed when its close or abort is returned.
    #[inline]
    pub(crate) fn next_ring_op(&mut self) -> Option<RingOp> {
        loop {
            let op = self.ring_ops.pop_front()?;
            // An earlier operation may have closed the connection, and a pause may have been cancelled in this turn.
            let is_due = match op {
                RingOp::Pause(slot) => self.conns.get(slot).is_some_and(|conn| conn.recv_paused),
                RingOp::Resume(slot) => self.conns.get(slot).is_some_and(|conn| !conn.recv_paused && !conn.closing),
                RingOp::Close(slot) | RingOp::Abort(slot) => self.forget(slot),
                RingOp::Send(slot, _)
                | RingOp::Limit(slot, _)
                | RingOp::LimitUnsent(slot, _)
                | RingOp::Measure(slot) => self.conns.get(slot).is_some(),
                RingOp::StopListening => true,
            };
            if is_due {
                return Some(op);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_keeps_so_many_bytes_and_no_buffer_that_is_huge() {
        let mut pool = WirePool::default();
        let wire = |capacity| Wire::from(Vec::with_capacity(capacity));
        pool.put(wire(POOLED_WIRE_BYTES_MAX + 1));
        assert_eq!((pool.free.len(), pool.bytes), (0, 0));
        for _ in 0..1_000 {
            pool.put(wire(POOLED_WIRE_BYTES_MAX));
        }
        assert_eq!(pool.bytes, POOLED_BYTES_MAX);
        let mut supplied = Wire::default();
        pool.supply(&mut supplied);
        assert_eq!(supplied.bytes.capacity(), POOLED_WIRE_BYTES_MAX);
        assert_eq!(pool.bytes, POOLED_BYTES_MAX - POOLED_WIRE_BYTES_MAX);
    }
}

//! Gives new TLS handshakes a share of the shard's time.
//!
//! The answer to a ClientHello takes up to several milliseconds, and a whole fleet may send its hellos at once. So they
//! wait until the other input of the turn is handled. While there is such input, they get at most half of the time.
//! Addresses take turns, because the tenant is not known yet.
//!
//! A hello is copied, so that it holds no buffer of the ring. The later steps of a handshake never wait: they are
//! cheaper, and follow the pace of the hellos.

use super::Shard;
use crate::clients::activity::WaitingHello;
use crate::clients::conn::PauseReasons;
use bifro_core::ids::Slot;
use bifro_core::lanes::Lanes;
use bifro_core::time::Instant;
use bifro_transport::ring::BufferId;
use std::net::IpAddr;
use std::time::Duration;

/// A turn begins no further handshake after this time.
const SLICE: Duration = Duration::from_millis(2);

/// A connection whose waiting bytes reach this size is not read. A usual hello has less than 2 KiB.
const WAITING_BYTES_MAX: usize = 8 << 10;

/// A client that has closed its side after such a wait has given up. One that closes sooner may be a probe that reads.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(1);

/// The connections whose hello waits.
#[derive(Default)]
pub(super) struct Handshakes {
    /// By listener and address. It may also hold connections that have ended.
    lanes: Lanes<(u16, Option<IpAddr>), Slot>,
    /// Other input comes first until then.
    resume_at: Instant,
}

impl Handshakes {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }
}

impl Shard {
    /// Keeps the input of a connection that [awaits its hello](bifro_transport::stage::Pipeline::awaits_hello).
    #[inline(never)]
    pub(super) fn queue_hello(&mut self, slot: Slot, buffer: BufferId, len: u32) {
        let clients = &mut self.broker.hub.clients;
        let conn = clients.conns.get_mut(slot).expect("the caller has found the connection");
        // Without an origin, its session has ended.
        if let Some(lane) = conn.session.origin_mut().map(|it| (it.listener, it.peer.map(|peer| peer.ip()))) {
            let is_first = conn.activity.hello.is_none();
            let new = || Box::new(WaitingHello { bytes: Vec::new(), since: clients.now });
            let hello = conn.activity.to_mut().hello.get_or_insert_with(new);
            hello.bytes.extend_from_slice(self.ring.buffer(&buffer, len));
            if hello.bytes.len() >= WAITING_BYTES_MAX {
                clients.pause(slot, PauseReasons::TURN);
            }
            if is_first {
                self.handshakes.lanes.push(lane, slot);
                clients.begin_queue_wait(slot);
                clients.metrics.handshakes_waiting.add(1);
            }
        }
        self.ring.recycle(buffer);
    }

    /// Answers the next hellos, unless the turn `had_input` and they have had their share. Returns true if it has.
    #[inline]
    pub(super) fn handle_hellos(&mut self, had_input: bool) -> bool {
        let is_due = !self.handshakes.is_empty() && (!had_input || self.broker.now() >= self.handshakes.resume_at);
        if is_due {
            self.answer_hellos();
        }
        is_due
    }

    #[inline(never)]
    fn answer_hellos(&mut self) {
        let began = self.clock.now();
        let mut spent = Duration::ZERO;
        while spent < SLICE
            && let Some(slot) = self.handshakes.lanes.pop()
        {
            self.answer_hello(slot);
            spent = self.clock.now().since(began);
        }
        self.handshakes.resume_at = began + 2 * spent;
    }

    fn answer_hello(&mut self, slot: Slot) {
        let clients = &mut self.broker.hub.clients;
        clients.metrics.handshakes_waiting.sub(1);
        let Some(conn) = clients.conns.get_mut(slot) else { return };
        let hello = conn.activity.to_mut().hello.take().expect("a connection is in its lane once for each wait");
        let waited = clients.now.since(hello.since);
        let has_given_up = conn.activity.ending.ended && waited >= GIVEN_UP_AFTER;
        clients.end_hello_wait(slot, waited);
        clients.unpause(slot, PauseReasons::TURN);
        if !has_given_up {
            self.broker.receive(slot, &hello.bytes);
        }
        self.broker.end_if_drained(slot);
    }
}

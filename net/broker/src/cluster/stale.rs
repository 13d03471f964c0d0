//! After a pause, a shard must not act on what has become outdated meanwhile.
//!
//! Old input must not undo what its client has done on another node. Two packets replace something: a CONNECT replaces
//! a connection, and a retained PUBLISH a value. They wait until the peers have reported which client ids have
//! [connected there](bifro_core::absence::Missed), and close their connection if its id is among them. The packet was
//! not acknowledged, so a client that is still there repeats it.
//!
//! A client may also have tried again with another id. So the same happens to a connection that has ended or has no
//! CONNACK, unless the pause may have been a step of the wall clock. Nobody tries again with QoS 0.
//!
//! Any PUBLISH with QoS 0 waits for the reports too. Before them, it would go into links that the peers have given up.
//!
//! Rights may be outdated too. So sessions reattach, and get their queued messages, only when the node has caught up.

use super::gaps::Gaps;
use crate::clients::Clients;
use crate::clients::conn::{Conn, PauseReasons};
use bifro_core::absence::{Names, client_name};
use bifro_core::ids::{ConnRef, Slot};
use bifro_core::pause::Pause;
use bifro_core::time::Instant;
use bifro_core::timing::{CATCH_UP_AWAITED_MAX, STALE_INPUT_READ_WITHIN};
use bifro_mqtt::reason::Reason;
use std::collections::VecDeque;
use std::time::Duration;

/// A connection that is accepted so soon after a pause may have waited in the listener's backlog.
const BACKLOG_ACCEPTED_WITHIN: Duration = Duration::from_millis(100);

/// For how long after the reports the input of a connection that is ending counts as old. Closing it costs little.
const ENDING_DOUBTED_FOR: Duration = Duration::from_secs(10);

/// Held sessions that reattach in one turn.
pub(crate) const REATTACHED_PER_TURN: usize = 1_024;

/// What a shard knows about its last pause.
#[derive(Debug)]
struct Doubt {
    pause: Pause,
    /// The client ids that have connected elsewhere.
    moved: Names,
    /// When the last report came.
    settled_at: Option<Instant>,
}

impl Doubt {
    fn concerns(&self, conn: &Conn) -> bool {
        conn.traffic.since < self.pause.ended_at + BACKLOG_ACCEPTED_WITHIN
    }

    fn is_stale(&self, now: Instant, conn: &Conn, expects_answer: bool) -> bool {
        let is_ending = conn.activity.ending.ended || conn.activity.ending.is_taken_over;
        let is_old = is_ending || self.settled_at.is_none_or(|at| now < at + STALE_INPUT_READ_WITHIN);
        let has_moved =
            conn.session.client().is_some_and(|it| self.moved.contains(client_name(&it.tenant, &it.client_id)));
        let may_have_retried =
            (expects_answer || conn.activity.ending.is_taken_over) && (is_ending || !conn.session.is_connected());
        self.concerns(conn) && is_old && (has_moved || self.pause.is_long() && may_have_retried)
    }
}

/// What waits until a shard has caught up.
#[derive(Debug, Default)]
pub(crate) struct Stale {
    doubt: Option<Doubt>,
    /// Connections whose next packet waits for the reports.
    waiting: Vec<Slot>,
    /// Connections that have a new leader, and since when.
    unattached: VecDeque<(Instant, ConnRef)>,
}

impl Stale {
    pub(crate) fn handle_pause(&mut self, pause: Pause, clients: &mut Clients) {
        let open = self.doubt.take().filter(|doubt| doubt.settled_at.is_none());
        self.doubt = Some(Doubt { pause, moved: open.map_or_default(|doubt| doubt.moved), settled_at: None });
        if pause.is_long() {
            close_unanswered(clients);
        }
    }

    /// None stands for all client ids.
    pub(crate) fn note_moved(&mut self, clients: Option<&[u64]>) {
        if let Some(doubt) = &mut self.doubt {
            doubt.moved.extend(clients);
        }
    }

    #[inline]
    pub(crate) const fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// Nothing wakes the shard when the node has fetched the rights.
    pub(crate) fn is_polling(&self) -> bool {
        !self.unattached.is_empty()
    }

    /// Returns true if the current packet of a connection must wait for the reports. It is resumed then.
    #[cold]
    pub(crate) fn hold(&mut self, clients: &mut Clients, slot: Slot) -> bool {
        let Some((doubt, conn)) = self.doubt.as_ref().zip(clients.conns.get(slot)) else { return false };
        let waits = doubt.settled_at.is_none() && doubt.concerns(conn) && !conn.activity.ending.is_overdue;
        if waits {
            self.waiting.push(slot);
            clients.pause(slot, PauseReasons::ORDER);
        }
        waits
    }

    /// Closes a connection whose current packet may be outdated, and returns true then.
    #[inline(never)]
    pub(crate) fn close_if_stale(&self, clients: &mut Clients, slot: Slot, expects_answer: bool) -> bool {
        let Some((doubt, conn)) = self.doubt.as_ref().zip(clients.conns.get(slot)) else { return false };
        let is_stale = doubt.is_stale(clients.now, conn, expects_answer);
        if is_stale {
            close_stale(clients, slot);
        }
        is_stale
    }

    /// Lets the input go on that has waited, once the reports have come or are overdue.
    #[inline]
    pub(crate) fn settle(&mut self, clients: &mut Clients, gaps: &Gaps) {
        let now = clients.now;
        self.doubt.take_if(|doubt| doubt.settled_at.is_some_and(|at| at + ENDING_DOUBTED_FOR <= now));
        if let Some(doubt) = self.doubt.as_mut().filter(|doubt| doubt.settled_at.is_none())
            && (!gaps.awaits_reports() || doubt.pause.ended_at + CATCH_UP_AWAITED_MAX <= now)
        {
            if gaps.awaits_reports() && doubt.pause.is_long() {
                doubt.moved = Names::ALL;
            }
            doubt.settled_at = Some(now);
            clients.resumable.append(&mut self.waiting);
        }
    }

    /// The range of a connection's session or will has a new leader, but this node may lack a change of rights.
    pub(crate) fn await_rights(&mut self, now: Instant, conn: ConnRef) {
        self.unattached.push_back((now, conn));
    }

    /// The next connection that may reattach. The wait has no limit: a node that is cut off counts as current, and any
    /// other is fetching the rights.
    pub(crate) fn pop_current(&mut self, clients: &Clients) -> Option<ConnRef> {
        let is_current = |(since, _): &mut (Instant, ConnRef)| clients.authorizer.is_current(clients.now.since(*since));
        self.unattached.pop_front_if(is_current).map(|(_, conn)| conn)
    }
}

/// Closes the connections whose CONNECT was read before the pause, and has no answer yet.
fn close_unanswered(clients: &mut Clients) {
    let is_unanswered = |conn: &Conn| !conn.closing && !conn.session.is_connected() && !conn.session.wants_packets();
    for slot in Vec::from_iter(clients.conns.iter().filter(|conn| is_unanswered(conn)).map(|conn| conn.slot)) {
        close_stale(clients, slot);
    }
}

fn close_stale(clients: &mut Clients, slot: Slot) {
    clients.metrics.connections_stale.add(1);
    clients.close(slot, Reason::SERVER_BUSY);
}

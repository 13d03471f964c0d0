//! Redirects clients to other nodes: all clients if this node is being drained, otherwise those that a traffic rule
//! assigns elsewhere ([`bifro_core::traffic`]). New ones are refused. Connected ones are closed at a bounded rate, so
//! that the other nodes are not overloaded. Unlike a shutdown ([`super::shutdown`]), this has no deadline and can be
//! cancelled.

use crate::clients::Clients;
use bifro_core::client::Version;
use bifro_core::ids::Slot;
use bifro_core::nodes::{Elsewhere, Nodes};
use bifro_core::time::Instant;
use bifro_core::traffic::Service;
use bifro_mqtt::reason::Reason;
use std::time::Duration;

/// Slots of the connection table that are scanned per turn.
const PLACES_PER_TURN: u32 = 4_096;
/// Credit accumulates for at most this long between turns.
const BURST: Duration = Duration::from_millis(100);
/// The credit needed to redirect one client. A rate of one client per second earns one unit per microsecond.
const CREDIT_PER_CLIENT: u64 = 1_000_000;

/// Which clients are redirected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Selection {
    All,
    /// Those assigned elsewhere. Holds the number of slots left to scan. New clients are checked when they connect.
    Misplaced(u32),
}

/// Sending clients of one shard elsewhere.
#[derive(Debug)]
pub(crate) struct Drain {
    selection: Selection,
    per_s: u32,
    /// The credit for one client. It grows with the shards, which share the rate.
    price: u64,
    earned_at: Instant,
    credit: u64,
    /// The next slot to scan.
    place: u32,
}

impl Drain {
    const fn new(now: Instant, per_s: u32, shards: u16, selection: Selection) -> Self {
        let price = CREDIT_PER_CLIENT * shards as u64;
        Self { selection, per_s, price, earned_at: now, credit: price, place: 0 }
    }

    /// What is to do after a change of membership, of this node's duties or of the traffic rules.
    pub(crate) fn plan(under_way: Option<Self>, clients: &Clients, nodes: &Nodes) -> Option<Self> {
        let has_rules = nodes.traffic.rules.iter().any(|rule| rule.service == Service::Mqtt);
        let selection = match nodes.my_duties().is_draining {
            true => Selection::All,
            false if has_rules => Selection::Misplaced(clients.conns.bound()),
            false => return None,
        };
        Some(match under_way {
            Some(under_way) => Self { selection, ..under_way },
            None => Self::new(clients.now, clients.settings.drain_per_s, clients.settings.shards, selection),
        })
    }

    /// Redirects the next few clients.
    pub(crate) fn advance(&mut self, clients: &mut Clients, nodes: &Nodes) {
        let bound = clients.conns.bound();
        self.earn(clients.now);
        for _ in 0..bound.min(PLACES_PER_TURN) {
            let Some(place) = self.next(bound) else { break };
            let connected = |slot: &Slot| clients.conns.get(*slot).is_some_and(|conn| conn.session.is_connected());
            let Some(slot) = clients.conns.at(place).filter(connected) else { continue };
            if self.selection == Selection::All {
                clients.metrics.drained.add(1);
                send_elsewhere(clients, nodes, slot);
            } else if !redirect(clients, nodes, slot) {
                continue;
            }
            self.spend();
        }
    }

    fn earn(&mut self, now: Instant) {
        let credit_max = (BURST.as_micros() as u64 * u64::from(self.per_s)).max(self.price);
        let elapsed = u64::try_from(now.since(self.earned_at).as_micros()).unwrap_or(u64::MAX);
        self.credit = elapsed.saturating_mul(self.per_s.into()).saturating_add(self.credit).min(credit_max);
        self.earned_at = now;
    }

    /// The next slot below `bound` to scan, if there is credit for a client.
    fn next(&mut self, bound: u32) -> Option<u32> {
        if self.credit < self.price || self.is_over() {
            return None;
        }
        if let Selection::Misplaced(left) = &mut self.selection {
            *left -= 1;
        }
        let place = if self.place < bound { self.place } else { 0 };
        self.place = place + 1;
        Some(place)
    }

    /// Whether the scan for misplaced clients is complete.
    pub(crate) fn is_over(&self) -> bool {
        self.selection == Selection::Misplaced(0)
    }

    const fn spend(&mut self) {
        self.credit -= self.price;
    }
}

/// Redirects a client to a node that serves its tenant. Returns false if the client stays here.
pub(crate) fn redirect(clients: &mut Clients, nodes: &Nodes, slot: Slot) -> bool {
    let Some(Elsewhere { reference }) = elsewhere(clients, nodes, slot) else { return false };
    clients.metrics.redirected.add(1);
    clients.with_session(slot, |session, cx, out| session.close(cx, Reason::USE_ANOTHER_SERVER, reference, out));
    true
}

/// Redirects a client from a draining node to one that accepts clients.
pub(crate) fn send_elsewhere(clients: &mut Clients, nodes: &Nodes, slot: Slot) {
    let belongs = elsewhere(clients, nodes, slot).and_then(|elsewhere| elsewhere.reference);
    let reference = belongs.or_else(|| nodes.reference(slot.index.into(), |_| true));
    clients.with_session(slot, |session, cx, out| session.close(cx, Reason::USE_ANOTHER_SERVER, reference, out));
}

fn elsewhere<'n>(clients: &Clients, nodes: &'n Nodes, slot: Slot) -> Option<Elsewhere<'n>> {
    let (client, tenant) = clients.identity(slot)?;
    let supports_redirect = clients.conns.get(slot)?.session.version() == Version::V5;
    nodes.elsewhere(&clients.tenants.ctx(tenant).name, &client.client_id, supports_redirect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_at_the_stated_rate_however_often_it_is_asked() {
        let start = Instant::from_micros(1_000_000);
        for step_ms in [1, 10, 70] {
            let mut drain = Drain::new(start, 1_000, 2, Selection::All);
            let mut told = 0;
            for step in 0..(10_000 / step_ms) {
                drain.earn(start + Duration::from_millis(step * step_ms));
                while drain.next(1_000_000).is_some() {
                    drain.spend();
                    told += 1;
                }
            }
            assert!((4_930..=5_001).contains(&told), "{told} in steps of {step_ms} ms");
        }
    }

    #[test]
    fn places_are_looked_at_one_after_the_other_and_nothing_is_saved_up() {
        let start = Instant::from_micros(1_000_000);
        let mut drain = Drain::new(start, 20, 1, Selection::All);
        assert_eq!([drain.next(2), drain.next(2), drain.next(2)], [Some(0), Some(1), Some(0)]);
        drain.spend();
        assert_eq!(drain.next(2), None);
        drain.earn(start + Duration::from_secs(3_600));
        assert_eq!(drain.credit, 2 * CREDIT_PER_CLIENT);
    }

    #[test]
    fn who_may_be_misplaced_is_looked_at_once() {
        let start = Instant::from_micros(1_000_000);
        let mut drain = Drain::new(start, 20, 1, Selection::Misplaced(3));
        assert_eq!(core::array::from_fn(|_| drain.next(3)), [Some(0), Some(1), Some(2), None]);
        assert!(drain.is_over());
    }
}

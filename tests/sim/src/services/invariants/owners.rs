//! Once two connections with the same client id both have a CONNACK, at most one is served for later requests.

use super::super::messages::ConnId;
use crate::queue::Moment;
use std::collections::BTreeMap;

#[derive(Debug)]
struct Owner {
    connected: Moment,
    /// The time of the latest request or publish for which this connection was served.
    last_cause: Option<Moment>,
}

/// The accepted connections of each client.
#[derive(Debug, Default)]
pub(crate) struct Owners(BTreeMap<usize, BTreeMap<ConnId, Owner>>);

impl Owners {
    /// Records a CONNACK.
    pub(crate) fn connected(&mut self, client: usize, conn: ConnId, now: Moment) {
        self.0.entry(client).or_default().insert(conn, Owner { connected: now, last_cause: None });
    }

    /// Checks a response or delivery. `cause` is the time of the request or publish.
    pub(crate) fn served(&mut self, client: usize, conn: ConnId, cause: Option<Moment>) {
        let conns = self.0.entry(client).or_default();
        let Some(owner) = conns.get_mut(&conn) else { return };
        owner.last_cause = owner.last_cause.max(cause);
        let (connected, last) = (owner.connected, owner.last_cause);
        for (other, owner) in conns.iter().filter(|(other, _)| **other != conn) {
            let both = connected.max(owner.connected);
            let are_served = last > Some(both) && owner.last_cause > Some(both);
            assert!(!are_served, "client {client} has two owners, {conn:?} and {other:?}, since {both}");
        }
    }
}

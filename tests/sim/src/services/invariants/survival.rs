//! While short pauses are the only faults, a broker closes a connection that has its CONNACK only for these reasons:
//!
//! - Its client has left, or has connected again.
//! - It has a clean session with a filter that messages match, and its own node has just stood still.
//!
//! Other invariants see to it that an open connection gets all messages, and that its will is not published.

use crate::services::messages::{ConnId, QUIET, ToClient, ToServer};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Watched {
    client_id: String,
    is_persistent: bool,
    is_accepted: bool,
    may_miss: bool,
}

/// The connections that their clients still want.
#[derive(Debug, Default)]
pub(crate) struct Survival(BTreeMap<ConnId, Watched>);

impl Survival {
    pub(crate) fn client_sends(&mut self, conn: ConnId, packet: &ToServer) {
        match packet {
            ToServer::Connect(login) => {
                self.0.retain(|_, watched| watched.client_id != login.client_id);
                self.0.insert(
                    conn,
                    Watched {
                        client_id: login.client_id.clone(),
                        is_persistent: login.is_persistent,
                        ..Watched::default()
                    },
                );
            }
            ToServer::Subscribe(filter) if *filter != QUIET => {
                _ = self.0.entry(conn).and_modify(|it| it.may_miss = !it.is_persistent)
            }
            ToServer::Disconnect | ToServer::EndSession | ToServer::Broken => _ = self.0.remove(&conn),
            _ => {}
        }
    }

    /// `was_paused` says that the node of the connection has just stood still.
    pub(crate) fn broker_sends(&mut self, conn: ConnId, was_paused: bool, packet: &ToClient) {
        let Some(watched) = self.0.get_mut(&conn) else { return };
        watched.is_accepted |= matches!(packet, ToClient::Accepted { .. });
        let may_close = !watched.is_accepted || watched.may_miss && was_paused;
        assert!(may_close || !matches!(packet, ToClient::Closed), "a short pause costs {conn:?}: {watched:?}");
    }
}

//! The receivers of wills and of handed-back messages. They acknowledge at once. Members of groups are away most of the
//! time, because only then does the broker fill the queues of the members that will leave.

use super::super::cluster::Simulation;
use super::super::invariants::endings::Audience;
use super::super::messages::{ConnId, EVERYTHING, Login, Mark, ToClient, ToServer};
use super::{Actor, Stage};
use bifro_core::client::Version;
use std::collections::BTreeMap;

#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) audience: Audience,
    conn: Option<ConnId>,
    is_accepted: bool,
    is_subscribed: bool,
    /// QoS 2 messages that wait for PUBREL.
    unreleased: BTreeMap<u16, Mark>,
}

impl Receiver {
    pub(super) const fn new(audience: Audience) -> Self {
        Self { audience, conn: None, is_accepted: false, is_subscribed: false, unreleased: BTreeMap::new() }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_subscribed || self.audience == Audience::Retained
    }

    fn loses_connection(&mut self) {
        (self.conn, self.is_accepted) = (None, false);
        if !self.audience.is_persistent() {
            *self = Self::new(self.audience);
        }
    }
}

impl Simulation {
    pub(super) fn receiver_acts(&mut self, index: usize) {
        let Receiver { audience, conn, is_accepted, is_subscribed, .. } = self.endings.receivers[index];
        let wants_connection = match audience {
            Audience::Group(_) if self.endings.stage == Stage::Running => {
                self.one_in(if conn.is_some() { 2 } else { 20 })
            }
            Audience::Retained => self.have_endings_settled() && !is_subscribed,
            _ => true,
        };
        match conn {
            None if wants_connection => {
                let login = Login::persistent(format!("receiver {index}"), Version::V5);
                let login = Login { is_persistent: audience.is_persistent(), ..login };
                self.endings.receivers[index].conn = self.log_in_actor(Actor::Receiver(index), login);
            }
            Some(conn) if is_accepted && !wants_connection => self.receiver_leaves(index, conn),
            _ => {}
        }
    }

    fn receiver_leaves(&mut self, index: usize, conn: ConnId) {
        self.send_to_server(conn, ToServer::Disconnect);
        self.endings.receivers[index].loses_connection();
    }

    pub(super) fn receiver_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        let (now, receiver, accounts) = (self.now(), &mut self.endings.receivers[index], &mut self.endings.accounts);
        let audience = receiver.audience;
        match *what {
            ToClient::Accepted { present, .. } => {
                receiver.is_accepted = true;
                assert!(present || !receiver.is_subscribed, "the session of receiver {index} is gone, on {conn:?}");
                match audience {
                    _ if receiver.is_subscribed => {}
                    Audience::Group(group) => self.send_to_server(conn, ToServer::Subscribe(group)),
                    Audience::Retained => self.send_to_server(conn, ToServer::ReadRetained(EVERYTHING)),
                    _ => self.send_to_server(conn, ToServer::Subscribe(EVERYTHING)),
                }
            }
            ToClient::Subscribed(_, true) => {
                receiver.is_subscribed = true;
                accounts.subscribed(audience, now);
            }
            ToClient::Subscribed(_, false) => self.receiver_leaves(index, conn),
            ToClient::Message { mark, packet_id: 0 } => accounts.received(audience, index, conn, mark, now),
            ToClient::Message { mark, packet_id } => {
                match mark.once.then(|| receiver.unreleased.insert(packet_id, mark)).flatten() {
                    Some(first) => assert_eq!(first, mark, "{conn:?}: packet {packet_id} is reused before its PUBREL"),
                    None => accounts.received(audience, index, conn, mark, now),
                }
                self.send_to_server(conn, ToServer::Acknowledge { packet_id, once: mark.once });
            }
            ToClient::Released { packet_id } => {
                receiver.unreleased.remove(&packet_id);
            }
            ToClient::Closed => {
                receiver.loses_connection();
                accounts.closed(conn, now);
            }
            _ => {}
        }
    }
}

//! Members of shared groups that acknowledge nothing, and then end their sessions. The broker must hand their backlogs
//! to other members.

use super::super::cluster::Simulation;
use super::super::messages::{ConnId, Login, Mark, ToClient, ToServer};
use super::{Actor, QUITTERS, SLEEPERS, Stage};
use bifro_core::client::Version;

/// The Receive Maximum of a leaver. It stays until it has so many messages, so all that is in flight is known.
const WINDOW: u16 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Gone,
    Joining(ConnId),
    /// Subscribed and connected.
    Member(ConnId),
    /// It may have a session, and has no connection.
    Away,
    /// Waits for the CONNACK of a Clean Start.
    Ending(ConnId),
}

#[derive(Debug)]
pub(super) struct Leaver {
    group: usize,
    phase: Phase,
    /// Each session has a client id of its own.
    sessions: u32,
    in_flight: u16,
}

impl Leaver {
    pub(super) const fn new(group: usize) -> Self {
        Self { group, phase: Phase::Gone, sessions: 0, in_flight: 0 }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.group == QUITTERS || self.phase == Phase::Away
    }

    pub(super) fn has_left(&self) -> bool {
        self.phase == Phase::Gone
    }
}

impl Simulation {
    pub(super) fn leaver_acts(&mut self, index: usize) {
        let (Leaver { group, phase, in_flight, .. }, stage) = (&self.endings.leavers[index], self.endings.stage);
        let (joins_in, sleeps) = if *group == SLEEPERS { (Stage::Preparing, 120) } else { (Stage::Running, 3) };
        let (phase, is_full) = (*phase, *in_flight >= WINDOW);
        let next = match phase {
            Phase::Gone if stage == joins_in => {
                let leaver = &mut self.endings.leavers[index];
                (leaver.sessions, leaver.in_flight) = (leaver.sessions + 1, 0);
                self.log_in_leaver(index, true).map(Phase::Joining)
            }
            Phase::Member(conn) if self.have_endings_settled() || is_full && self.one_in(6) => {
                match self.world.rng.below(4) {
                    0 => self.log_in_leaver(index, false).map(Phase::Ending),
                    draw => {
                        let packets = [ToServer::Broken, ToServer::Disconnect, ToServer::EndSession];
                        self.send_to_server(conn, packets[draw as usize - 1].clone());
                        Some(Phase::Away)
                    }
                }
            }
            Phase::Away if stage != Stage::Preparing && (stage != Stage::Running || self.one_in(sleeps)) => {
                let is_persistent = self.one_in(2);
                self.log_in_leaver(index, is_persistent).map(Phase::Ending)
            }
            _ => None,
        };
        self.endings.leavers[index].phase = next.unwrap_or(phase);
    }

    fn log_in_leaver(&mut self, index: usize, is_persistent: bool) -> Option<ConnId> {
        let login = Login::persistent(format!("leaver {index}.{}", self.endings.leavers[index].sessions), Version::V5);
        let login = Login { is_persistent, starts_clean: true, receive_max: Some(WINDOW), ..login };
        self.log_in_actor(Actor::Leaver(index), login)
    }

    /// Notes a message as the broker sends it. It is in flight even if the leaver no longer reads.
    pub(crate) fn leaver_is_sent(&mut self, index: usize, conn: ConnId, mark: Mark) {
        let (now, group) = (self.now(), self.endings.leavers[index].group);
        self.endings.accounts.sent_to_leaver(group, conn, mark, now);
    }

    pub(super) fn leaver_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        let (now, leaver) = (self.now(), &mut self.endings.leavers[index]);
        if !matches!(leaver.phase, Phase::Joining(of) | Phase::Member(of) | Phase::Ending(of) if of == conn) {
            return;
        }
        let group = leaver.group;
        match (what, leaver.phase) {
            (ToClient::Accepted { .. }, Phase::Joining(_)) => self.send_to_server(conn, ToServer::Subscribe(group)),
            (ToClient::Accepted { .. }, _) => {
                leaver.phase = Phase::Gone;
                self.world.report.members_left += 1;
                self.send_to_server(conn, ToServer::EndSession);
            }
            (ToClient::Subscribed(_, true), _) if group == QUITTERS => leaver.phase = Phase::Member(conn),
            (ToClient::Subscribed(..), _) => {
                leaver.phase = Phase::Away;
                self.send_to_server(conn, ToServer::Disconnect);
            }
            (ToClient::Message { packet_id: 1.., .. }, _) => leaver.in_flight += 1,
            (ToClient::Closed, _) => {
                leaver.phase = Phase::Away;
                self.endings.accounts.closed(conn, now);
            }
            _ => {}
        }
    }
}

//! Devices with wills. Each has one topic and one QoS for its messages and its wills, so that they have an order.

use super::super::cluster::Simulation;
use super::super::invariants::wills::{End, Habits, client_id};
use super::super::messages::{ConnId, Login, Mark, RETAINED_FROM, ToClient, ToServer, Will};
use super::{Actor, Stage, WILL_DELAY};
use crate::options::pick;
use crate::queue::Moment;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of a device's publishes in flight.
const WINDOW: u16 = 8;

#[derive(Debug)]
pub(super) struct Device {
    pub(super) habits: Habits,
    /// The mean number of steps for which it keeps a connection.
    stays: u64,
    /// The connection that waits for CONNACK.
    connecting: Option<ConnId>,
    /// The connection that has its CONNACK.
    live: Option<ConnId>,
    away_until: Moment,
    /// Publishes without PUBACK or PUBCOMP. For QoS 2, the key is the packet identifier.
    open: BTreeMap<u16, Mark>,
}

impl Device {
    pub(super) fn random(index: usize, rng: &mut Prng) -> Self {
        let qos = pick(rng, &[QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::ExactlyOnce]);
        let version = pick(rng, &[Version::V311, Version::V5]);
        let habits = Habits { qos, version, is_persistent: rng.below(2) == 0, delay: Duration::ZERO };
        let (habits, stays) = match index {
            // Their topics match both groups, whose backlogs they fill.
            0 => (Habits { qos: QoS::ExactlyOnce, is_persistent: false, ..habits }, 60),
            2 => (Habits { qos: QoS::AtLeastOnce, ..habits }, 30),
            1 => (Habits { version: Version::V5, is_persistent: true, delay: WILL_DELAY, ..habits }, 3),
            _ => (habits, pick(rng, &[2, 6])),
        };
        Self { habits, stays, connecting: None, live: None, away_until: Moment(0), open: BTreeMap::new() }
    }

    pub(super) const fn wake(&mut self) {
        self.away_until = Moment(0);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.connecting.is_none() && (self.live.is_none() || self.open.is_empty())
    }
}

impl Simulation {
    pub(super) fn device_acts(&mut self, index: usize) {
        let Device { stays, connecting, live, away_until, .. } = self.endings.devices[index];
        if self.endings.stage != Stage::Running || connecting.is_some() || self.now() < away_until {
            return;
        }
        match live {
            None => self.connect_device(index),
            Some(conn) if self.one_in(stays) => self.device_leaves(index, conn),
            Some(conn) => self.device_publishes(index, conn),
        }
    }

    fn device_leaves(&mut self, index: usize, conn: ConnId) {
        let (now, draw) = (self.now(), self.world.rng.below(10));
        let (end, packet) = match draw {
            0..=1 => return self.connect_device(index),
            2 => (End::Disconnect, ToServer::Disconnect),
            _ => (End::Broken, ToServer::Broken),
        };
        self.send_to_server(conn, packet);
        self.endings.accounts.ended(index, end, now);
        self.endings.devices[index].live = None;
        match draw {
            3..=5 => self.connect_device(index),
            // It stays away, so that no later value hides what became of its retained will.
            6 if index >= RETAINED_FROM && self.one_in(2) => self.endings.devices[index].away_until = Moment(u64::MAX),
            7 => {
                self.endings.devices[index].away_until = now + self.endings.devices[index].habits.delay + WILL_DELAY / 2
            }
            _ => {}
        }
    }

    fn connect_device(&mut self, index: usize) {
        let Habits { qos, version, is_persistent, delay } = self.endings.devices[index].habits;
        // A device resends nothing, so it must not resume a session with open publishes.
        let starts_clean = !is_persistent || !self.endings.devices[index].open.is_empty() || self.one_in(3);
        let will = Some(Will { mark: self.endings.accounts.next_will(index), qos, delay });
        let login = Login { is_persistent, starts_clean, will, ..Login::persistent(client_id(index), version) };
        let Some(conn) = self.log_in_actor(Actor::Device(index), login) else { return };
        let (now, is_calm) = (self.now(), self.is_calm());
        self.endings.accounts.connects(index, conn, starts_clean, is_calm, now);
        self.endings.devices[index].connecting = Some(conn);
    }

    fn device_publishes(&mut self, index: usize, conn: ConnId) {
        let (now, is_calm, device) = (self.now(), self.is_calm(), &mut self.endings.devices[index]);
        let Some(packet_id) = (1..=WINDOW).find(|id| !device.open.contains_key(id)) else { return };
        let mark = self.endings.accounts.publishes(index, is_calm, now);
        let packet = match device.habits.qos {
            QoS::AtMostOnce => return self.send_to_server(conn, ToServer::PublishAtMostOnce(mark)),
            QoS::AtLeastOnce => ToServer::Publish(mark),
            QoS::ExactlyOnce => ToServer::PublishOnce { mark, packet_id, is_repeated: false },
        };
        device.open.insert(packet_id, mark);
        self.send_to_server(conn, packet);
    }

    pub(super) fn device_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        let (now, device, accounts) = (self.now(), &mut self.endings.devices[index], &mut self.endings.accounts);
        if device.connecting.or(device.live) != Some(conn) {
            return;
        }
        match *what {
            ToClient::Accepted { .. } => {
                device.live = device.connecting.take();
                device.open.clear();
                accounts.accepted(index, now);
                self.world.report.wills += 1;
                self.world.report.delayed_wills += u64::from(!device.habits.delay.is_zero());
                self.device_publishes(index, conn);
            }
            ToClient::Closed => {
                accounts.ended(index, End::Closed, now);
                accounts.closed(conn, now);
                // After a failed takeover, the old connection may still be open.
                if let (Some(_), Some(old)) = (device.connecting.take(), device.live.take()) {
                    self.send_to_server(old, ToServer::Broken);
                }
            }
            ToClient::Published(mark, taken) => {
                device.open.retain(|_, open| *open != mark);
                accounts.answered(mark, taken, now);
            }
            ToClient::Received { packet_id, taken } => {
                accounts.answered(device.open[&packet_id], taken, now);
                if taken {
                    return self.send_to_server(conn, ToServer::Release { packet_id });
                }
                device.open.remove(&packet_id);
            }
            ToClient::Completed { packet_id } => {
                device.open.remove(&packet_id);
            }
            _ => {}
        }
    }
}

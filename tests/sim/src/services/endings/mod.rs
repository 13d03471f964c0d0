//! Clients whose connections and sessions end: devices with wills, members that leave their groups with a backlog, and
//! the receivers of both. They have a tenant of their own, so their routes hide no missing route of other clients.
//! [`Accounts`] judges what they see.

mod device;
mod leaver;
mod receiver;

use super::cluster::{Event, Simulation};
use super::connections::ClientKey;
use super::invariants::endings::{Accounts, Audience, Promise};
use super::messages::{ConnId, Login, MIXED, SESSIONS, TOPICS, ToClient, ToServer};
use super::options::LED_WITHIN;
use crate::options::around;
use crate::queue::Moment;
use device::Device;
use leaver::Leaver;
use receiver::Receiver;
use std::time::Duration;

/// The user name and the tenant of these clients.
pub(crate) const TENANT: &str = "endings";
/// The Will Delay Interval of the devices that have one.
pub(crate) const WILL_DELAY: Duration = Duration::from_secs(2);
/// The group whose members end their sessions long after their connections. It may lose nothing.
pub(crate) const SLEEPERS: usize = MIXED;
/// The group whose members end their sessions with messages in flight.
pub(crate) const QUITTERS: usize = SESSIONS;

/// Mean interval between a client's steps.
const PACE: Duration = Duration::from_millis(200);
/// Long enough for a healthy cluster to finish what a client has begun.
const SETTLING: Duration = Duration::from_secs(1);
/// A cluster counts as calm once all ranges have had leaders for so long.
const CALM_AFTER: Duration = Duration::from_secs(12);

/// One of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Actor {
    Device(usize),
    Leaver(usize),
    Receiver(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Receivers and members subscribe.
    #[default]
    Preparing,
    Running,
    /// Nothing new has begun since then.
    Finishing(Moment),
}

/// All the clients. There are none until [`Simulation::begin_endings`].
#[derive(Debug, Default)]
pub(crate) struct Endings {
    stage: Stage,
    /// The clients connect to the first so many nodes.
    nodes: usize,
    devices: Vec<Device>,
    leavers: Vec<Leaver>,
    receivers: Vec<Receiver>,
    pub(crate) accounts: Accounts,
}

impl Simulation {
    /// Runs without faults until all have subscribed, and then starts the load on the first `nodes` nodes.
    pub(super) fn begin_endings(&mut self, promise: Promise, nodes: usize) {
        if self.endings.devices.is_empty() {
            self.add_actors();
        }
        (self.endings.stage, self.endings.nodes, self.endings.accounts.promise) = (Stage::Preparing, nodes, promise);
        let deadline = self.now() + LED_WITHIN;
        while !self.endings.receivers.iter().all(Receiver::is_ready)
            || !self.endings.leavers.iter().all(Leaver::is_ready)
        {
            assert!(
                self.now() < deadline,
                "not all subscribe: {:?}, {:?}",
                self.endings.receivers,
                self.endings.leavers
            );
            self.run_for(PACE);
        }
        self.run_for(SETTLING);
        self.endings.devices.iter_mut().for_each(Device::wake);
        self.endings.stage = Stage::Running;
    }

    fn add_actors(&mut self) {
        let Endings { devices, leavers, receivers, accounts, .. } = &mut self.endings;
        devices.extend((0..TOPICS.len()).map(|index| Device::random(index, &mut self.world.rng)));
        leavers.extend([SLEEPERS; 8].into_iter().chain([QUITTERS; 2]).map(Leaver::new));
        let groups = [SLEEPERS, SLEEPERS, QUITTERS].map(Audience::Group);
        let others = [Audience::Session(0), Audience::Session(1), Audience::Clean, Audience::Retained];
        receivers.extend(others.into_iter().chain(groups).map(Receiver::new));
        *accounts = Accounts::new(devices.iter().map(|device| device.habits), receivers.iter().map(|of| of.audience));
        accounts.has_one_clock = self.world.settings.has_one_clock;
        let actors = (0..devices.len()).map(Actor::Device).chain((0..leavers.len()).map(Actor::Leaver));
        for actor in actors.chain((0..receivers.len()).map(Actor::Receiver)) {
            self.world.queue.after(PACE, Event::Actor(actor));
        }
    }

    /// Devices begin nothing new, and the members that are left end their sessions.
    pub(super) fn finish_endings(&mut self) {
        self.endings.stage = Stage::Finishing(self.now());
    }

    /// Whether even a delayed will has had its time.
    fn have_endings_settled(&self) -> bool {
        matches!(self.endings.stage, Stage::Finishing(at) if self.now() > at + WILL_DELAY + SETTLING)
    }

    /// Describes what is not finished, or was wrong.
    pub(super) fn left_of_endings(&self) -> Option<String> {
        let Endings { devices, leavers, accounts, .. } = &self.endings;
        if !self.have_endings_settled() {
            return (!devices.is_empty()).then(|| "delayed wills may still come".into());
        }
        let device = || devices.iter().find(|device| !device.is_idle()).map(|device| format!("{device:?} waits"));
        let leaver = || leavers.iter().find(|leaver| !leaver.has_left()).map(|leaver| format!("{leaver:?} waits"));
        accounts.violations().or_else(device).or_else(leaver)
    }

    pub(super) fn actor_acts(&mut self, actor: Actor) {
        // Planned operations are short, so only a dense load meets them.
        let pace = if self.endings.accounts.promise == Promise::Invisible { PACE / 4 } else { PACE };
        let delay = around(&mut self.world.rng, pace);
        self.world.queue.after(delay, Event::Actor(actor));
        match actor {
            Actor::Device(index) => self.device_acts(index),
            Actor::Leaver(index) => self.leaver_acts(index),
            Actor::Receiver(index) => self.receiver_acts(index),
        }
    }

    pub(super) fn actor_receives(&mut self, actor: Actor, conn: ConnId, what: &ToClient) {
        match actor {
            Actor::Device(index) => self.device_receives(index, conn, what),
            Actor::Leaver(index) => self.leaver_receives(index, conn, what),
            Actor::Receiver(index) => self.receiver_receives(index, conn, what),
        }
    }

    /// Sends CONNECT to a random node, unless that is down. No actor gives up waiting for the answer: a CONNECT that
    /// is left behind on a frozen node could take effect at any later time.
    fn log_in_actor(&mut self, actor: Actor, login: Login) -> Option<ConnId> {
        let node = self.world.rng.below(self.endings.nodes as u64) as usize;
        let conn = self.connect_to(node, ClientKey::Actor(actor))?;
        self.send_to_server(conn, ToServer::Connect(Login { user: Some(TENANT), ..login }));
        Some(conn)
    }

    /// Whether no failure can touch what begins now.
    fn is_calm(&self) -> bool {
        self.endings.accounts.promise == Promise::Invisible
            || self.seen.led_since.is_some_and(|since| self.now() > since + CALM_AFTER)
    }

    fn one_in(&mut self, times: u64) -> bool {
        self.world.rng.below(times) == 0
    }
}

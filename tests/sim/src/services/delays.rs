//! Runs in which all publishers use `$delayed/`. No message may come early. The usual invariants check the rest: none
//! is lost, QoS 2 comes once, and order holds.

use super::cluster::{EPOCH, Simulation};
use super::connections::ClientKey;
use super::messages::{Mark, ToClient, ToServer};
use super::options::{Options, Settings};
use crate::clock::Clock;
use crate::queue::Moment;
use bifro_core::rng::Prng;
use std::collections::BTreeMap;
use std::time::Duration;

/// The error of the one wrong clock.
const SKEW: Duration = Duration::from_secs(600);

/// The delay of a message. It is the same for a whole topic, and may be zero.
pub(super) const fn delay_of(mark: Mark) -> Duration {
    Duration::from_secs(mark.topic as u64 % 5)
}

/// When each message may come at the earliest.
#[derive(Debug, Default)]
pub(crate) struct Delays(BTreeMap<Mark, Moment>);

impl Delays {
    pub(super) fn client_sends(&mut self, now: Moment, client: ClientKey, what: &mut ToServer) {
        match what {
            _ if matches!(client, ClientKey::Actor(_)) => {}
            ToServer::Connect(login) => {
                login.delays = true;
                // Order holds for one client id. An acknowledgement does not say that receivers have the message.
                if let (ClientKey::Publisher(number), false) = (client, login.is_persistent) {
                    login.client_id = format!("publisher {number}");
                }
            }
            ToServer::Publish(mark) | ToServer::PublishOnce { mark, .. } => {
                self.0.entry(*mark).or_insert(now + delay_of(*mark));
            }
            _ => {}
        }
    }

    pub(super) fn broker_sends(&self, now: Moment, client: ClientKey, what: &ToClient) {
        if let (ToClient::Message { mark, .. }, false) = (what, matches!(client, ClientKey::Actor(_))) {
            assert!(now >= self.0[mark], "{mark:?} comes early: it is due at {}", self.0[mark]);
        }
    }
}

/// The usual clients and faults. With three seeds in four there are three nodes. Then one clock may be wrong.
pub(super) fn cluster(seed: u64, options: &Options) -> Simulation {
    let settings = Settings { has_one_clock: true, has_endings: false, ..Settings::random(&mut Prng::new(seed)) };
    let nodes = if seed % 8 == 7 { 1 } else { 3 + usize::from(seed % 8 == 3) * 2 };
    let mut simulation = Simulation::with_settings(seed, Options { nodes, ..options.clone() }, settings);
    simulation.nodes[0].clock = Clock::new([EPOCH, EPOCH + SKEW, EPOCH - SKEW, EPOCH][seed as usize % 4]);
    simulation.begin_delays();
    simulation
}

impl Simulation {
    /// Call it before a node starts.
    pub(super) fn begin_delays(&mut self) {
        self.checks.delays = Some(Delays::default());
    }
}

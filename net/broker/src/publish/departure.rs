//! A session that ends while its QoS 2 publishes are being routed detaches only when they are decided.
//!
//! The client repeats them on its next connection. If the inbox forgot one that succeeded, subscribers would get it
//! twice [MQTT-4.3.3-2] [MQTT5-4.3.3-10]. If it kept one that failed, the repetition would be acknowledged and lost.
//! The publish deadline bounds the wait. The client id is released afterwards, so the next owner finds the result.

use super::{Driver, Effect};
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, RangeIdx, Slot, TenantIdx};
use bifro_core::ports::DetachState;
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::session::PublishToken;
use hashbrown::HashMap;

/// A session that is about to detach. Its connection may be gone.
#[derive(Debug)]
pub(crate) struct Departure {
    pub(crate) conn: ConnRef,
    pub(crate) client: Client,
    pub(crate) tenant: TenantIdx,
    pub(crate) inbox: (RangeIdx, Slot),
    pub(crate) epoch: u64,
    pub(crate) state: DetachState,
    /// Its QoS 2 publishes that have no answer yet.
    pub(crate) undecided: Vec<(PublishToken, PacketId)>,
}

impl Departure {
    pub(super) fn will_bytes(&self) -> usize {
        self.state.will.as_ref().map_or(0, |(_, will)| will.payload().len())
    }

    fn decide(&mut self, token: PublishToken, is_taken: bool) {
        let Some(at) = self.undecided.iter().position(|&(undecided, _)| undecided == token) else { return };
        let (_, packet_id) = self.undecided.swap_remove(at);
        if is_taken {
            self.state.received_qos2.push(packet_id.get());
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Departures {
    waiting: HashMap<Slot, Box<Departure>>,
    /// Publishes decided after their session ended and before its departure began. Both happen within one turn.
    early: Vec<(Slot, PublishToken, bool)>,
}

impl Departures {
    pub(super) fn begin_turn(&mut self) {
        self.early.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn begin(&mut self, mut departure: Box<Departure>, driver: &mut impl Driver) {
        let conn = departure.conn.slot;
        for &(_, token, is_taken) in self.early.iter().filter(|early| early.0 == conn) {
            departure.decide(token, is_taken);
        }
        self.detach_or_wait(departure, driver);
    }

    /// A publish of a session that has ended was accepted, or has failed.
    pub(super) fn decide(&mut self, conn: Slot, token: PublishToken, is_taken: bool, driver: &mut impl Driver) {
        let Some(mut departure) = self.waiting.remove(&conn) else { return self.early.push((conn, token, is_taken)) };
        departure.decide(token, is_taken);
        self.detach_or_wait(departure, driver);
    }

    fn detach_or_wait(&mut self, departure: Box<Departure>, driver: &mut impl Driver) {
        if departure.undecided.is_empty() {
            driver.apply(Effect::Detach(departure));
        } else {
            self.waiting.insert(departure.conn.slot, departure);
        }
    }
}

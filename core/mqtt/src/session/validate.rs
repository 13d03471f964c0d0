//! The machine's invariants in one place, asserted after every step by tests, by the fuzzer and by the simulator.

use super::ack_order::Inbound;
use super::flags::Flag;
use super::{Session, Stage};

impl Session {
    /// # Panics
    /// If an invariant does not hold: the machine has a fault.
    pub fn validate(&self) {
        if let Some(outbound) = self.outbound.as_deref() {
            outbound.validate(self.send_window); // [MQTT5-3.3.4-9] [MQTT5-4.9.0-2]
        }
        if let Some(inbound) = self.inbound.as_deref() {
            inbound.validate();
            let limit = usize::from(self.receive_maximum);
            assert!(
                !self.enforces_limits() || inbound.window_used() <= limit,
                "no more is taken on than Receive Maximum"
            );
        }
        if let Some(table) = self.subscriptions.as_deref() {
            table.validate();
        }
        if let Some(requests) = self.requests.as_deref() {
            requests.validate();
        }
        if let Some(aliases) = self.aliases.as_deref().and_then(|aliases| aliases.outbound.as_ref()) {
            aliases.validate();
        }
        match self.stage {
            Stage::Connected(_) => {
                assert!(self.client.is_some(), "a connected session knows its client");
                let is_answering = self.inbound.as_deref().is_some_and(Inbound::has_pending);
                assert!(
                    self.deferred_violation.is_none() || is_answering,
                    "a session ends when its publishes are answered"
                );
            }
            Stage::Closed => {
                assert!(!self.flags.has(Flag::HoldsConnection), "a closed session holds no connection of its tenant");
                assert!(!self.flags.has(Flag::Registered), "a closed session has given up its client id");
                assert!(self.will.is_none(), "a closed session has no will left");
            }
            Stage::Fresh(_) | Stage::Connecting(_) => assert!(self.inbox.is_none(), "the inbox comes with CONNACK"),
        }
    }
}

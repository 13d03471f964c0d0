//! Decides whether a will or a delayed message may still be published. Rights may have ended while it waited.
//!
//! A node that may lack a revocation holds such messages, in their order, until it has caught up.

use crate::Broker;
use crate::announce::delayed::Due;
use bifro_core::client::Client;
use bifro_core::ids::TenantIdx;
use bifro_core::message::Message;
use bifro_core::plugin::{Action, Manner, Remnant};
use bifro_core::ports::{InternalState, StoredPublish};
use bifro_core::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Held messages that are decided in one turn.
const RELEASED_PER_TURN: usize = 256;

/// A message that a range keeps until it is decided and published.
#[derive(Debug)]
pub(crate) enum Undecided {
    Will(Client, Arc<Message>, StoredPublish),
    Delayed(Due),
}

/// The held messages, each with the time at which it fell due. Oldest first.
pub(crate) type Held = VecDeque<(Instant, Undecided)>;

impl Broker {
    /// Decides a message that is due, now or when this node has caught up.
    pub(crate) fn decide_or_hold(&mut self, message: Undecided) {
        if self.held.is_empty() && self.clients.authorizer.is_current(Duration::ZERO) {
            self.decide(message);
        } else {
            self.held.push_back((self.now, message));
            self.metrics.publishes_awaiting_rights.set(self.held.len() as u64);
        }
    }

    /// Decides the held messages for which this node has caught up.
    pub(crate) fn release_held(&mut self) {
        for _ in 0..RELEASED_PER_TURN {
            let Some(age) = self.held.front().map(|(since, _)| self.now.since(*since)) else { return };
            let is_current = self.clients.authorizer.is_current(age);
            let Some((_, message)) = self.held.pop_front_if(|_| is_current) else { return };
            self.metrics.publishes_awaiting_rights.set(self.held.len() as u64);
            let stored = match &message {
                Undecided::Will(_, _, stored) => *stored,
                Undecided::Delayed(due) => due.stored,
            };
            // The next leader may have it by now.
            if self.services().internal_state(stored) != InternalState::Gone {
                self.decide(message);
            }
        }
    }

    fn decide(&mut self, message: Undecided) {
        match message {
            Undecided::Will(client, will, stored) => self.decide_will(&client, &will, Some(stored)),
            Undecided::Delayed(due) => self.decide_delayed(due),
        }
    }

    /// The tenant in which a client may publish a message now, or why it may not.
    pub(crate) fn right_to_publish(
        &mut self,
        client: &Client,
        message: &Message,
        remnant: Remnant,
    ) -> Result<TenantIdx, &'static str> {
        if let Some(revocation) = self.clients.authorizer.revocation(client, remnant) {
            return Err(revocation);
        }
        // Delayed messages wait during a suspension. One that had begun before it goes on.
        let is_will = remnant == Remnant::Will;
        let tenant = self.intern_tenant(&client.tenant).filter(|tenant| !(is_will && tenant.settings.suspended));
        let tenant = tenant.ok_or("the tenant is suspended")?.idx;
        let (topic, manner) =
            (self.clients.cx(tenant).target_of(message.topic()), Manner::message(message.qos(), message.retain()));
        let is_allowed = self.clients.authorizer.permits(client, Action::Publish, topic, manner);
        is_allowed.then_some(tenant).ok_or("no permission to publish to the topic")
    }
}

//! A node that may lack a revocation holds wills and delayed messages, in their order, until it has caught up.

use super::{delayed, wills};
use crate::hub::Hub;
use bifro_core::client::Client;
use bifro_core::delayed::DueMessage;
use bifro_core::message::Message;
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
    Delayed(Box<DueMessage>),
}

impl Undecided {
    fn stored(&self) -> StoredPublish {
        match self {
            Self::Will(_, _, stored) => *stored,
            Self::Delayed(due) => due.stored,
        }
    }

    fn decide(self, hub: &mut Hub) {
        match self {
            Self::Will(client, will, stored) => wills::decide(hub, &client, &will, Some(stored)),
            Self::Delayed(due) => delayed::decide(hub, due),
        }
    }
}

/// The held messages, each with the time at which it fell due. Oldest first.
#[derive(Debug, Default)]
pub(crate) struct Held(VecDeque<(Instant, Undecided)>);

impl Held {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Decides a message that is due, now or when this node has caught up.
    pub(crate) fn decide_or_hold(&mut self, hub: &mut Hub, message: Undecided) {
        if self.is_empty() && hub.clients.authorizer.is_current(Duration::ZERO) {
            message.decide(hub);
        } else {
            self.0.push_back((hub.clients.now, message));
            hub.clients.metrics.publishes_awaiting_rights.set(self.0.len() as u64);
        }
    }

    /// Decides the held messages for which this node has caught up.
    pub(crate) fn release(&mut self, hub: &mut Hub) {
        for _ in 0..RELEASED_PER_TURN {
            let is_current = |since: Instant| hub.clients.authorizer.is_current(hub.clients.now.since(since));
            let Some((_, message)) = self.0.pop_front_if(|(since, _)| is_current(*since)) else { return };
            hub.clients.metrics.publishes_awaiting_rights.set(self.0.len() as u64);
            // The next leader may have it by now.
            if hub.services.peek().internal_state(message.stored()) != InternalState::Gone {
                message.decide(hub);
            }
        }
    }
}

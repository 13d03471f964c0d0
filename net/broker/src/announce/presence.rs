//! What a shard adds while the cluster has queues: presence events.
//!
//! A presence event is published like a will. So it waits for a leader instead of being dropped, and a client id is not
//! released before the end of its connection is stored. The events of one client are thus in order, on whichever nodes
//! it connects. If a connection is lost with its node, the range of its client publishes the end.

use crate::Broker;
use crate::clients::Clients;
use crate::publish::{Event, Principal};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::ids::{PublisherKey, ShardId, Slot, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::ports::{ConnectionId, Policy, StoredPublish};
use bifro_core::timing::PRESENCE_WAIT_MAX;
use bifro_mqtt::session::Closed;
use std::sync::Arc;

/// Words the presence events that queues want. It runs on the shards, so it must neither block nor lock.
pub trait QueueHooks: Send + Sync + std::fmt::Debug {
    /// Whether a queue of the tenant takes presence events.
    fn wants_presence(&self, tenant: &str) -> bool;

    /// The topic and the payload that say that a connection has begun, or how it has ended.
    fn presence(&self, client: &ClientInfo, conn: (ShardId, Slot), end: Option<Closed>) -> (String, Vec<u8>);

    /// The same for a connection that was lost with its node.
    fn loss(&self, client: &ClientInfo, connection: ConnectionId) -> (String, Vec<u8>);
}

/// What a shard keeps for queues.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// `None` while there is no queue.
    pub(crate) hooks: Option<Arc<dyn QueueHooks>>,
    /// The node has said whether there are queues.
    is_known: bool,
    /// Connections that were lost before that.
    lost: Vec<(Client, ConnectionId, StoredPublish)>,
}

impl Queues {
    pub(crate) fn wants_presence(&self, tenant: &str) -> bool {
        self.hooks.as_ref().is_some_and(|hooks| hooks.wants_presence(tenant))
    }

    fn presence_hooks(&self, clients: &Clients, slot: Slot) -> Option<Arc<dyn QueueHooks>> {
        let hooks = self.hooks.as_ref()?;
        let client = clients.conns.get(slot).filter(|conn| conn.admitted)?.session.client()?;
        hooks.wants_presence(&client.tenant).then(|| hooks.clone())
    }
}

impl Broker {
    pub(crate) fn set_queue_hooks(&mut self, hooks: Option<Arc<dyn QueueHooks>>) {
        (self.queues.hooks, self.queues.is_known) = (hooks, true);
        self.share_policy();
        for (client, connection, stored) in std::mem::take(&mut self.queues.lost) {
            self.publish_loss(client, connection, stored);
        }
    }

    /// Tells the services what they must know of access rules and queues.
    pub(crate) fn share_policy(&mut self) {
        let hooks = self.queues.hooks.clone();
        self.services.ask().set_policy(Policy {
            nonce: self.settings.nonce,
            authorizer: self.clients.authorizer.clone(),
            wants_presence: Box::new(move |tenant| hooks.as_ref().is_some_and(|hooks| hooks.wants_presence(tenant))),
        });
    }

    /// Keeps the client id of a closing connection until its end is published.
    pub(crate) fn await_presence(&mut self, slot: Slot) {
        if self.queues.presence_hooks(&self.clients, slot).is_some() {
            self.endings.await_word(slot, self.now, PRESENCE_WAIT_MAX);
        }
    }

    pub(crate) fn publish_presence(&mut self, slot: Slot, end: Option<Closed>) {
        let Some(hooks) = self.queues.presence_hooks(&self.clients, slot) else { return };
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let principal = if end.is_some() { Principal::Connection(slot) } else { Principal::Nobody };
        self.announce_presence(tenant, &client, &hooks.presence(&client, (self.shard, slot), end), principal);
    }

    /// Publishes the end of a connection that has never detached from a range of this shard.
    pub(crate) fn publish_loss(&mut self, client: Client, connection: ConnectionId, stored: StoredPublish) {
        let event = self.queues.hooks.as_ref().map(|hooks| hooks.loss(&client, connection));
        match event.filter(|_| self.queues.wants_presence(&client.tenant)).zip(self.intern_tenant(&client.tenant)) {
            Some((event, tenant)) => self.announce_presence(tenant.idx, &client, &event, Principal::Range(stored)),
            None if self.queues.is_known => self.services.skip_internal(self.now, stored),
            None => self.queues.lost.push((client, connection, stored)),
        }
    }

    fn announce_presence(
        &mut self,
        tenant: TenantIdx,
        client: &Client,
        (topic, payload): &(String, Vec<u8>),
        principal: Principal,
    ) {
        let view = MessageView::new(topic, payload, QoS::AtLeastOnce, PublisherKey::PRESENCE);
        self.with_sender((tenant, client), &view, |this, view| {
            this.route(Event::Announce { tenant, view, client, principal })
        });
    }
}

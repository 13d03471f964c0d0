//! What a shard adds while the cluster has queues: presence events.
//!
//! A presence event is published like a will. So it waits for a leader instead of being dropped, and a client id is not
//! released before the end of its connection is stored. The events of one client are thus in order, on whichever nodes
//! it connects. If a connection is lost with its node, the range of its client publishes the end.

use crate::clients::Clients;
use crate::hub::last_words::LastWords;
use crate::hub::port::Port;
use crate::hub::{Hub, Source};
use crate::publish::Principal;
use bifro_core::client::Client;
use bifro_core::ids::{PublisherKey, Slot, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::ports::{ConnectionId, Policy, StoredPublish};
use bifro_core::timing::PRESENCE_WAIT_MAX;
use bifro_mqtt::session::Closed;
use bifro_process::QueueHooks;
use std::sync::Arc;

/// Publishes the presence events of one shard.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    /// `None` while there is no queue.
    hooks: Option<Arc<dyn QueueHooks>>,
    /// The node has said whether there are queues.
    is_known: bool,
    /// Connections that were lost before that.
    lost: Vec<(Client, ConnectionId, StoredPublish)>,
}

impl Presence {
    pub(crate) fn is_wanted(&self, tenant: &str) -> bool {
        self.hooks_for(tenant).is_some()
    }

    fn hooks_for(&self, tenant: &str) -> Option<&dyn QueueHooks> {
        self.hooks.as_deref().filter(|hooks| hooks.wants_presence(tenant))
    }

    /// `None` if the connection has no presence events.
    fn hooks_of(&self, clients: &Clients, slot: Slot) -> Option<&dyn QueueHooks> {
        self.hooks_for(&clients.conns.get(slot).filter(|conn| conn.admitted)?.session.client()?.tenant)
    }

    pub(crate) fn set_hooks(&mut self, hub: &mut Hub, hooks: Option<Arc<dyn QueueHooks>>) {
        hub.senders.has_queues = hooks.is_some();
        (self.hooks, self.is_known) = (hooks, true);
        self.share_policy(&hub.clients, &mut hub.services);
        for (client, connection, stored) in std::mem::take(&mut self.lost) {
            self.publish_loss(hub, client, connection, stored);
        }
    }

    /// Tells the services what they must know of access rules and queues.
    pub(crate) fn share_policy(&self, clients: &Clients, services: &mut Port) {
        let hooks = self.hooks.clone();
        services.ask().set_policy(Policy {
            nonce: clients.settings.nonce,
            authorizer: clients.authorizer.clone(),
            wants_presence: Box::new(move |tenant| hooks.as_ref().is_some_and(|hooks| hooks.wants_presence(tenant))),
        });
    }

    /// Keeps the client id of a closing connection until its end is published.
    pub(crate) fn await_end(&self, clients: &Clients, last_words: &mut LastWords, slot: Slot) {
        if self.hooks_of(clients, slot).is_some() {
            last_words.await_word(slot, clients.now, PRESENCE_WAIT_MAX);
        }
    }

    /// Publishes that a connection has begun, or how it has ended.
    pub(crate) fn publish(&self, hub: &mut Hub, slot: Slot, end: Option<Closed>) {
        let Some(hooks) = self.hooks_of(&hub.clients, slot) else { return };
        let (client, tenant) = hub.clients.identified(slot);
        let principal = if end.is_some() { Principal::Connection(slot) } else { Principal::Nobody };
        let event = hooks.presence(&client, (hub.clients.shard, slot), end);
        announce(hub, tenant, &client, &event, principal);
    }

    /// Publishes the end of a connection that has never detached from a range of this shard.
    pub(crate) fn publish_loss(
        &mut self,
        hub: &mut Hub,
        client: Client,
        connection: ConnectionId,
        stored: StoredPublish,
    ) {
        let tenant = hub.intern_tenant(&client.tenant);
        match self.hooks_for(&client.tenant).map(|hooks| hooks.loss(&client, connection)).zip(tenant) {
            Some((event, tenant)) => announce(hub, tenant.idx, &client, &event, Principal::Range(stored)),
            None if self.is_known => hub.services.skip_internal(hub.clients.now, stored),
            None => self.lost.push((client, connection, stored)),
        }
    }
}

fn announce(hub: &mut Hub, tenant: TenantIdx, client: &Client, event: &(String, Vec<u8>), principal: Principal) {
    let (topic, payload) = event;
    let view = MessageView::new(topic, payload, QoS::AtLeastOnce, PublisherKey::PRESENCE);
    hub.publish(Source::Broker(principal), tenant, client, &view);
}

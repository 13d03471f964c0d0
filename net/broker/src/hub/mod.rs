//! Connects the [`Router`] with everything that a message can go to.
//!
//! A publish enters by [`Hub::publish`], or by [`Hub::route`] if it needs no [sender](senders) and has no delay. The
//! router decides, and [`driver`] carries its effects out:
//!
//! | to | by |
//! |---|---|
//! | connections of this shard | [`Clients`], after [`blobs`] has loaded a large payload |
//! | the services, which store it | [`port`] |
//! | other shards | [`peers`] |
//! | other nodes | [`remotes`] |
//!
//! The answer goes to the publisher's session, to an operator, or to [`last_words`].
//!
//! An operation gets the [`Hub`] if it routes or needs most of these ways. Any other gets only the fields that it uses.

pub(crate) mod blobs;
mod driver;
pub(crate) mod last_words;
pub(crate) mod peers;
pub(crate) mod port;
pub(crate) mod remotes;
pub(crate) mod senders;

use crate::clients::Clients;
use crate::publish::{Event, Principal, PublishRef, Router};
use bifro_core::client::Client;
use bifro_core::delayed::ENVELOPE_PREFIX;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{ReqId, Slot, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_mqtt::session::PublishToken;
use bifro_services::{DelayEnvelope, RangeServices};
use driver::ShardDriver;
use last_words::LastWords;
use peers::{Peers, ShardMessage};
use port::Port;
use remotes::Remotes;
use senders::Senders;
use std::collections::VecDeque;
use std::sync::Arc;

/// Publishers of bulk input pause while blobs of this size wait for other nodes, or a quarter of the shard's budget.
const OFFERED_BYTES_MAX: u64 = 32 << 20;

/// Who publishes a message, and so gets the answer.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// A client. It waits for an answer at QoS 1 and 2.
    Client(Option<(Slot, PublishToken)>),
    /// An operator.
    Operator(ReqId),
    /// The broker, in the name of a client.
    Broker(Principal),
}

/// The router of a shard, its receivers, and those who wait for its answers.
pub(crate) struct Hub {
    pub(crate) router: Router,
    pub(crate) clients: Clients,
    pub(crate) services: Port,
    pub(crate) peers: Peers,
    pub(crate) remotes: Remotes,
    pub(crate) senders: Senders,
    pub(crate) last_words: LastWords,
}

impl Hub {
    pub(crate) fn new(clients: Clients, mut services: RangeServices) -> Self {
        let Clients { shard, settings, metrics, .. } = &clients;
        metrics.memory_budget_bytes.set(settings.shard_budget_bytes);
        services.set_memory_budget(settings.shard_budget_bytes);
        clients.tenants.all().for_each(|tenant| services.set_tenant(tenant.clone()));
        Self {
            router: Router::new(*shard, settings.clone(), metrics.clone(), clients.rng.derive(1)),
            peers: Peers::new(*shard, settings.shards),
            clients,
            services: Port::new(services),
            remotes: Remotes::default(),
            senders: Senders::default(),
            last_words: LastWords::default(),
        }
    }

    /// Passes an event to the router.
    #[inline(always)]
    pub(crate) fn route(&mut self, event: Event<'_>) {
        let Self { router, clients, services, remotes, peers, last_words, .. } = self;
        let mut driver = ShardDriver { clients, services, remotes, peers, last_words, slow_receiver: None };
        router.handle(event, &mut driver);
    }

    /// Whether a message must enter by [`Self::publish`].
    #[inline(always)]
    pub(crate) fn may_need_sender(&self, tenant: TenantIdx, topic: &str) -> bool {
        self.senders.has_queues || self.clients.tenants.ctx(tenant).settings.sender_properties || topic.starts_with('$')
    }

    /// Routes a new message as its receivers need it: in an envelope if it is delayed, and otherwise with its sender.
    /// Returns false, and reports it, if its delay is invalid.
    #[inline(never)]
    pub(crate) fn publish(
        &mut self,
        source: Source,
        tenant: TenantIdx,
        client: &Client,
        view: &MessageView<'_>,
    ) -> bool {
        let now = self.clients.now;
        let today = self.services.calendar().date(now);
        match self.clients.cx(tenant).delay_of(view.topic) {
            None => self.publish_dated(source, tenant, client, view, today),
            Some(Ok((delay, topic))) => {
                let envelope = DelayEnvelope::new(delay, &MessageView { topic, ..*view }, client, now, today);
                self.route_from(source, tenant, client, &envelope.around(view));
            }
            Some(Err(error)) => {
                self.clients.metrics.delayed_refused.add(1);
                self.clients.report(&Report::of(EventKind::InvalidTopic, Some(client), error.text()).on(view.topic));
                return false;
            }
        }
        true
    }

    /// Routes a message with its sender, and with the date at which the broker has received it.
    #[inline]
    pub(crate) fn publish_dated(
        &mut self,
        source: Source,
        tenant: TenantIdx,
        client: &Client,
        view: &MessageView<'_>,
        received_at: Instant,
    ) {
        let mut senders = std::mem::take(&mut self.senders);
        let view = senders.stamp(self.clients.tenants.ctx(tenant), client, received_at, *view);
        self.route_from(source, tenant, client, &view);
        self.senders = senders;
    }

    fn route_from(&mut self, source: Source, tenant: TenantIdx, client: &Client, view: &MessageView<'_>) {
        let retain_for = view.retain.then_some(client);
        match source {
            Source::Client(waiter) => self.route(Event::Publish { tenant, view, retain_for, waiter }),
            Source::Operator(req) => {
                // The answer for a delayed message says that it is stored, whatever its QoS is.
                let is_delayed = view.topic.starts_with(ENVELOPE_PREFIX);
                let qos = if is_delayed { view.qos.max(QoS::AtLeastOnce) } else { view.qos };
                self.route(Event::OperatorPublish { tenant, view: &MessageView { qos, ..*view }, retain_for, req });
            }
            Source::Broker(principal) => self.route(Event::Announce { tenant, view, client, principal }),
        }
    }

    /// Tells the sessions whether `$delayed/` delays, and by which clock.
    pub(crate) fn update_delays(&mut self) {
        self.clients.delays = self.services.peek().can_delay().then(|| self.services.calendar());
    }

    /// Looks up a tenant by name. A new one is first announced to this shard's services and to the other shards.
    pub(crate) fn intern_tenant(&mut self, name: &TenantName) -> Option<Arc<TenantCtx>> {
        if let Some(known) = self.clients.tenants.find(name) {
            return Some(self.clients.tenants.ctx(known).clone());
        }
        let tenant = self.clients.tenants.refresh(name)?;
        self.services.ask().set_tenant(tenant.clone());
        self.peers.broadcast(|| ShardMessage::Tenant(tenant.clone()));
        Some(tenant)
    }

    /// Counts what is on its way against the memory budget. `mesh_bytes` wait for room in the mesh.
    #[inline]
    pub(crate) fn count_memory(&mut self, mesh_bytes: u64) {
        let services = self.services.peek();
        // A staged blob counts in both.
        let moving_bytes = self.router.queued_bytes().max(services.offered_bytes()) + self.remotes.bytes() + mesh_bytes;
        let Clients { budget, metrics, settings, .. } = &mut self.clients;
        budget.observe(moving_bytes, services.storage_bytes(), metrics, &settings.stored);
    }

    /// Whether blobs or large messages are published faster than other nodes take them.
    pub(crate) fn are_blobs_behind(&self) -> bool {
        let bytes = self.services.peek().offered_bytes().max(self.router.crowded_large_bytes());
        bytes > OFFERED_BYTES_MAX.min(self.clients.budget.bytes() / 4)
    }

    /// Releases the publishes whose slow receivers have made room in this turn.
    pub(crate) fn advance_pace(&mut self) {
        let mut at = 0;
        while (!self.clients.slow.is_idle() || self.router.held() > 0)
            && let Some(&slot) = self.clients.dirty.get(at)
        {
            at += 1;
            let is_blocked = self.clients.is_blocked(slot);
            let caught_up = self.clients.take_caught_up(slot);
            self.caught_up(caught_up);
            if is_blocked {
                self.route(Event::Blocked(slot));
            }
        }
        if !self.clients.slow.is_idle() {
            let released = self.clients.expire_slow();
            self.caught_up(released);
        }
        self.clients.metrics.publishes_held.set(self.router.held() as u64);
    }

    pub(crate) fn caught_up(&mut self, publishes: VecDeque<PublishRef>) {
        for publish in publishes {
            self.route(Event::CaughtUp(publish));
        }
    }
}

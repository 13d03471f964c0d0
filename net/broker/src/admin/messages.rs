//! An operator publishes, waits for replies, sets retained messages, and counts receivers.

use super::{Admin, ExpectedReply};
use crate::Broker;
use crate::broker::completions::{Awaited, Requests};
use crate::clients::Clients;
use crate::publish::Event;
use bifro_core::admin::Reply;
use bifro_core::client::Client;
use bifro_core::delayed::ENVELOPE_PREFIX;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{PublisherKey, ReqId, ShardId, TenantIdx};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::origins::group_id;
use bifro_core::plugin::Remnant;
use bifro_core::ports::{Matches, PortError, Receiver};
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::tenant::TenantName;
use bifro_mqtt::session::Published;
use std::sync::Arc;

/// One shard's share of the receivers of a topic.
#[derive(Debug, Default)]
pub struct Receivers {
    /// Its clean sessions with a subscription outside a shared group.
    pub clean: u64,
    /// The same for the persistent sessions of the whole cluster.
    pub persistent: u64,
    /// Ids of shared groups. Other nodes may report the same ones.
    pub groups: Vec<u64>,
}

/// A publish of an operator that has no answer yet.
pub(super) struct OperatorPublish {
    tenant: TenantIdx,
    bytes: u64,
    reply: Reply<Published>,
}

impl Admin {
    pub(crate) fn answer_publish(&mut self, clients: &mut Clients, req: ReqId, outcome: Published) {
        let Some(OperatorPublish { tenant, bytes, reply }) = self.publishes.remove(&req) else { return };
        if matches!(outcome, Published::Done { .. }) {
            let traffic = clients.outboxes.traffic.of(tenant);
            traffic.messages_received.add(1);
            traffic.bytes_received.add(bytes);
        }
        reply.send(outcome);
    }
}

impl Requests<'_> {
    /// Drops the reply while the cluster does not know all receivers, so that requests do not pile up.
    pub(super) fn find_receivers(&mut self, tenant: &TenantName, topic: &str, reply: Reply<Receivers>) {
        let Some(tenant) = self.clients.tenants.find(tenant) else { return reply.send(Receivers::default()) };
        if !self.services.peek().cluster().are_receivers_known() {
            return;
        }
        let matches = self.services.matches(tenant, topic, &mut self.clients.work);
        reply.send(self.count_receivers(&matches));
    }

    /// Each shard counts its own connections. The first also counts what all shards see.
    fn count_receivers(&self, matches: &Matches) -> Receivers {
        let own =
            matches.live.iter().filter(|(shard, _)| *shard == self.clients.shard).flat_map(|(_, places)| places.iter());
        let entries = own.filter_map(|&place| self.clients.fanout().entry(place));
        let clean = distinct(entries.flat_map(|entry| &entry.subscribers).map(|subscriber| subscriber.conn));
        if self.clients.shard != ShardId(0) {
            return Receivers { clean, ..Receivers::default() };
        }
        let persistent =
            matches.inboxes.iter().map(|(_, places)| distinct(places.iter().map(|(inbox, _)| *inbox))).sum();
        let groups = matches.groups.iter().map(|group| group_id(&group.filter, &group.group)).collect();
        Receivers { clean, persistent, groups }
    }
}

/// An operator's request to retain a message.
#[derive(Debug)]
pub(crate) struct Retention {
    tenant: Arc<TenantCtx>,
    client: Client,
    message: Arc<Message>,
    reply: Reply<Result<(), PortError>>,
}

impl Broker {
    pub(super) fn publish_for_operator(&mut self, client: &Client, message: &Message, reply: Reply<Published>) {
        let view = &message.view();
        let bytes = (view.topic.len() + view.payload.len()) as u64;
        let tenant = self.intern_tenant(&client.tenant).filter(|of| of.quota.admits_unpaced(self.now));
        let Some(tenant) = tenant.filter(|of| of.quota.spend(Resource::TotalInboundBytesPerSecond, bytes, self.now))
        else {
            return reply.send(Published::Failed(PortError::QuotaExceeded));
        };
        self.route_for_operator((tenant.idx, client), view, reply);
    }

    /// The tenant's rates do not apply, as for the end of any connection.
    pub(super) fn publish_farewell(&mut self, client: &Client, message: &Message, reply: Reply<Published>) {
        let tenant = if message.publisher() == PublisherKey::PRESENCE {
            self.intern_tenant(&client.tenant).map(|tenant| tenant.idx).ok_or("the tenant is unknown")
        } else {
            self.right_to_publish(client, message, Remnant::Will)
        };
        match tenant {
            Ok(tenant) => self.route_for_operator((tenant, client), &message.view(), reply),
            Err(why) => {
                self.metrics.dropped_wills.add(1);
                self.clients.report(Report::of(EventKind::WillDistError, Some(client), why).on(message.topic()));
                reply.send(Published::Done { matched: false });
            }
        }
    }

    fn route_for_operator(
        &mut self,
        (tenant, client): (TenantIdx, &Client),
        view: &MessageView<'_>,
        reply: Reply<Published>,
    ) {
        let (req, bytes) = (self.services.next_id(), (view.topic.len() + view.payload.len()) as u64);
        self.admin.publishes.insert(req, OperatorPublish { tenant, bytes, reply });
        self.clients.budget.note_publish(tenant, bytes);
        self.clients.observe_message(tenant, Some(client), view);
        let is_routed = self.with_sender((tenant, client), view, |this, view| {
            // The answer for a delayed message says that it is stored, whatever its QoS is.
            let is_delayed = view.topic.starts_with(ENVELOPE_PREFIX);
            let view =
                &MessageView { qos: view.qos.max(if is_delayed { QoS::AtLeastOnce } else { view.qos }), ..*view };
            this.route(Event::OperatorPublish { tenant, view, retain_for: view.retain.then_some(client), req })
        });
        if !is_routed {
            self.admin.answer_publish(&mut self.clients, req, Published::Done { matched: false });
        }
    }

    pub(super) fn expect_reply(
        &mut self,
        expected: &Arc<ExpectedReply>,
        ready: Reply<bool>,
        answer: Reply<Arc<Message>>,
    ) {
        let Some(tenant) = self.intern_tenant(&expected.tenant) else { return };
        if let Some(slot) = self.clients.replies.expect(tenant.idx, expected, ready, answer) {
            let (req, receiver) =
                (self.services.expect(Awaited::ReplyRoute(slot)), Receiver::Live { shard: self.shard, slot });
            self.services.ask().add_route(self.now, req, &tenant, &expected.filter, None, receiver);
        }
    }

    pub(super) fn forget_reply(&mut self, expected: &Arc<ExpectedReply>) {
        let Some(tenant) = self.clients.tenants.find(&expected.tenant) else { return };
        if let Some(slot) = self.clients.replies.forget(tenant, expected) {
            let receiver = Receiver::Live { shard: self.shard, slot };
            self.services.ask().remove_route(self.now, tenant, &expected.filter, None, receiver);
        }
    }

    pub(super) fn retain_for_operator(
        &mut self,
        client: &Client,
        message: &Arc<Message>,
        reply: Reply<Result<(), PortError>>,
    ) {
        let tenant = self.intern_tenant(&client.tenant).filter(|of| of.quota.borrow_retained(message, self.now));
        let Some(tenant) = tenant.filter(|of| message.payload().is_empty() || !self.clients.budget.is_exhausted(of))
        else {
            return reply.send(Err(PortError::QuotaExceeded));
        };
        let retention = Retention { tenant, client: client.clone(), message: message.clone(), reply };
        let Some(blob) = self.services.make_blob(message.payload(), &Matches::default(), true) else {
            return self.set_for_operator(retention);
        };
        let message = message.view().with_blob(&blob);
        let req =
            self.services.expect(Awaited::OperatorBlob(Box::new(Retention { message: message.clone(), ..retention })));
        self.services.ask().stage(self.now, req, &message, &Matches::default(), true);
    }

    pub(crate) fn set_for_operator(&mut self, Retention { tenant, client, message, reply }: Retention) {
        let req = self.services.expect(Awaited::OperatorRetain(reply));
        self.services.ask().set(self.now, req, &tenant, &client, &message);
    }
}

fn distinct<T: Ord>(items: impl Iterator<Item = T>) -> u64 {
    let mut items: Vec<T> = items.collect();
    bifro_core::sort::ascending(&mut items);
    items.dedup();
    items.len() as u64
}

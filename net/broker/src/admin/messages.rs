//! An operator publishes, waits for replies, sets retained messages, and counts receivers.

use crate::announce::rights::right_to_publish;
use crate::announce::wills;
use crate::clients::Clients;
use crate::clients::replies::ExpectedReply;
use crate::hub::port::{Awaited, Port, Retention};
use crate::hub::{Hub, Source};
use bifro_core::admin::Reply;
use bifro_core::client::Client;
use bifro_core::ids::{PublisherKey, ShardId, TenantIdx};
use bifro_core::message::{Message, MessageView};
use bifro_core::origins::group_id;
use bifro_core::plugin::Remnant;
use bifro_core::ports::{Matches, PortError, Receiver, RetainRequest};
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantName;
use bifro_core::time::Instant;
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

/// Drops the reply while the cluster does not know all receivers, so that requests do not pile up.
pub(crate) fn find_receivers(
    clients: &mut Clients,
    services: &mut Port,
    tenant: &TenantName,
    topic: &str,
    reply: Reply<Receivers>,
) {
    let Some(tenant) = clients.tenants.find(tenant) else { return reply.send(Receivers::default()) };
    if !services.peek().cluster().are_receivers_known() {
        return;
    }
    let matches = services.quietly().matches(tenant, topic, &mut clients.work);
    reply.send(count_receivers(clients, &matches));
}

/// Each shard counts its own connections. The first also counts what all shards see.
fn count_receivers(clients: &Clients, matches: &Matches) -> Receivers {
    let own = matches.live.iter().filter(|(shard, _)| *shard == clients.shard).flat_map(|(_, places)| places.iter());
    let entries = own.filter_map(|&place| clients.fanout().entry(place));
    let clean = distinct(entries.flat_map(|entry| &entry.subscribers).map(|subscriber| subscriber.conn));
    if clients.shard != ShardId(0) {
        return Receivers { clean, ..Receivers::default() };
    }
    let persistent = matches.inboxes.iter().map(|(_, places)| distinct(places.iter().map(|(inbox, _)| *inbox))).sum();
    let groups = matches.groups.iter().map(|group| group_id(&group.filter, &group.group)).collect();
    Receivers { clean, persistent, groups }
}

pub(crate) fn publish(hub: &mut Hub, client: &Client, message: &Message, reply: Reply<Published>) {
    let view = &message.view();
    let bytes = (view.topic.len() + view.payload.len()) as u64;
    let tenant = hub.intern_tenant(&client.tenant).filter(|of| of.quota.admits_unpaced(hub.clients.now));
    let Some(tenant) = tenant.filter(|of| of.quota.spend(Resource::TotalInboundBytesPerSecond, bytes, hub.clients.now))
    else {
        return reply.send(Published::Failed(PortError::QuotaExceeded));
    };
    route(hub, tenant.idx, client, view, reply);
}

/// The tenant's rates do not apply, as for the end of any connection.
pub(crate) fn publish_farewell(hub: &mut Hub, client: &Client, message: &Message, reply: Reply<Published>) {
    let tenant = if message.publisher() == PublisherKey::PRESENCE {
        hub.intern_tenant(&client.tenant).map(|tenant| tenant.idx).ok_or("the tenant is unknown")
    } else {
        right_to_publish(hub, client, message, Remnant::Will)
    };
    match tenant {
        Ok(tenant) => route(hub, tenant, client, &message.view(), reply),
        Err(why) => {
            wills::report_drop(&hub.clients, client, message, why);
            reply.send(Published::Done { matched: false });
        }
    }
}

fn route(hub: &mut Hub, tenant: TenantIdx, client: &Client, view: &MessageView<'_>, reply: Reply<Published>) {
    let bytes = (view.topic.len() + view.payload.len()) as u64;
    let req = hub.services.expect(Awaited::OperatorPublish { tenant, bytes, reply });
    hub.clients.budget.note_publish(tenant, bytes);
    hub.clients.observe_message(tenant, Some(client), view);
    let is_routed = hub.publish(Source::Operator(req), tenant, client, view);
    if !is_routed {
        hub.services.answer_operator(&mut hub.clients, req, Published::Done { matched: false });
    }
}

pub(crate) fn expect_reply(
    hub: &mut Hub,
    expected: &Arc<ExpectedReply>,
    ready: Reply<bool>,
    answer: Reply<Arc<Message>>,
) {
    let Some(tenant) = hub.intern_tenant(&expected.tenant) else { return };
    if let Some(slot) = hub.clients.replies.expect(tenant.idx, expected, ready, answer) {
        let req = hub.services.expect(Awaited::ReplyRoute(slot));
        let receiver = Receiver::Live { shard: hub.clients.shard, slot };
        hub.services.ask().add_route(hub.clients.now, req, &tenant, &expected.filter, None, receiver);
    }
}

pub(crate) fn forget_reply(clients: &mut Clients, services: &mut Port, expected: &Arc<ExpectedReply>) {
    let Some(tenant) = clients.tenants.find(&expected.tenant) else { return };
    if let Some(slot) = clients.replies.forget(tenant, expected) {
        let receiver = Receiver::Live { shard: clients.shard, slot };
        services.ask().remove_route(clients.now, tenant, &expected.filter, None, receiver);
    }
}

pub(crate) fn retain(hub: &mut Hub, client: &Client, message: &Arc<Message>, reply: Reply<Result<(), PortError>>) {
    let tenant = hub.intern_tenant(&client.tenant).filter(|of| of.quota.borrow_retained(message, hub.clients.now));
    let Some(tenant) = tenant.filter(|of| message.payload().is_empty() || !hub.clients.budget.is_exhausted(of)) else {
        return reply.send(Err(PortError::QuotaExceeded));
    };
    let retention = Retention { tenant, client: client.clone(), message: message.clone(), reply };
    let Some(blob) = hub.services.quietly().make_blob(message.payload(), &Matches::default(), true) else {
        return set_retained(hub.clients.now, &mut hub.services, retention);
    };
    let message = message.view().with_blob(&blob);
    let req = hub.services.expect(Awaited::OperatorBlob(Box::new(Retention { message: message.clone(), ..retention })));
    hub.services.ask().stage(hub.clients.now, req, &message, &Matches::default(), true);
}

pub(crate) fn set_retained(now: Instant, services: &mut Port, Retention { tenant, client, message, reply }: Retention) {
    let req = services.expect(Awaited::OperatorRetain(reply));
    services.ask().ask_retain(now, req, &tenant, RetainRequest::set(&client, &message));
}

fn distinct<T: Ord>(items: impl Iterator<Item = T>) -> u64 {
    let mut items: Vec<T> = items.collect();
    bifro_core::sort::ascending(&mut items);
    items.dedup();
    items.len() as u64
}

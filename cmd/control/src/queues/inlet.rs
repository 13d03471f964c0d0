//! Publishes what a connector brings in.

use super::readers::{Link, Part};
use super::status::full_queue;
use bifro_api_types::Timestamp;
use bifro_broker::{AdminCommand, TenantPolicy};
use bifro_connect::{Backoff, CONNECTOR_CLIENT_PREFIX, Fault, Inlet};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::queue::{PartitionEntry, PartitionOp, connector_key};
use bifro_core::settings::TenantSettings;
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message;
use bifro_mqtt::session::Published;
use bifro_mqtt::topic::{TopicLimits, check_name};
use futures_util::future::{BoxFuture, join_all};
use std::sync::Arc;

/// Messages that are sent to a shard at once. Its mailbox holds many times as many.
const SENT_AT_ONCE: usize = 512;

pub(super) struct Publisher {
    link: Arc<Link>,
    epoch: u64,
    /// The sender of all messages whose topic does not begin with `$`.
    sender: Client,
}

fn sender(link: &Link, topic: &str) -> Client {
    let client_id = format!("{CONNECTOR_CLIENT_PREFIX}{}", link.partition.id.queue).into();
    Arc::new(ClientInfo { client_id, ..(*message::publisher(&link.partition.tenant, "", topic)).clone() })
}

fn check(entry: &PartitionEntry<'_>, settings: &TenantSettings) -> Result<(), String> {
    if !entry.reason.is_empty() {
        return Err(entry.reason.to_owned());
    }
    check_name(entry.topic, &TopicLimits::of(settings)).map_err(|error| format!("the topic is not valid: {error}"))?;
    if entry.payload.len() > settings.payload_bytes_max as usize {
        return Err(format!("the payload exceeds the tenant's payload_bytes_max of {}", settings.payload_bytes_max));
    }
    Ok(())
}

impl Publisher {
    pub(super) fn new(link: Arc<Link>, epoch: u64) -> Self {
        Self { sender: sender(&link, ""), link, epoch }
    }

    /// The message, or why the tenant cannot take it.
    fn prepare(&self, entry: &PartitionEntry<'_>, settings: &TenantSettings) -> Result<(Client, Arc<Message>), String> {
        let PartitionEntry { topic, properties, payload, .. } = *entry;
        check(entry, settings)?;
        let qos = QoS::from_bits(settings.maximum_qos).map_or(entry.qos, |most| entry.qos.min(most));
        let view = MessageView {
            properties,
            retain: entry.retain && settings.retain_enabled,
            expiry_at: entry.expires_at_us.map(|at| self.link.queues.local.clock.instant(Timestamp(at / 1_000))),
            ..MessageView::new(topic, payload, qos, connector_key(&self.link.partition.id.queue))
        };
        Ok((if topic.starts_with('$') { sender(&self.link, topic) } else { self.sender.clone() }, view.to_message()))
    }

    /// Publishes through one shard, which keeps the order. Returns how many are acknowledged, from the first on.
    async fn send(&self, messages: &[(Client, Arc<Message>)]) -> (usize, Option<Fault>) {
        let (local, partition) = (&self.link.queues.local, &self.link.partition);
        let shard = connector_key(&partition.id.queue).0 as usize % local.shards.all().len();
        let send = |(client, message)| {
            local.shards.ask(shard, WORK_TIMEOUT, |reply| AdminCommand::Publish(client, message, reply))
        };
        let outcomes = join_all(Vec::from_iter(messages.iter().cloned().map(send))).await;
        let done = outcomes.iter().take_while(|outcome| matches!(outcome, Ok(Published::Done { .. }))).count();
        let fault = outcomes.get(done).map(|outcome| match outcome {
            Ok(Published::Failed(error)) => local.refused(&partition.tenant, *error).detail,
            _ => "its receivers have not answered in time".to_owned(),
        });
        (done, fault.map(|cause| Fault::passing(format!("a message that has come in is not accepted yet: {cause}"))))
    }

    /// Why a message would be refused. Queues are asked only after a failure.
    async fn obstacle(&self, topic: &str, has_failed: bool) -> Option<Fault> {
        let Link { queues, partition, .. } = &*self.link;
        if queues.local.policies.policy(&partition.tenant).0.suspended {
            return Some(Fault::Standing("nothing comes in while the tenant is suspended".to_owned()));
        }
        let full = if has_failed { full_queue(queues, &partition.queue(), topic).await } else { None };
        full.map(|name| Fault::passing(format!("what comes in waits, because the queue {name:?} is full")))
    }

    async fn publish_all(&self, entries: &[PartitionEntry<'_>]) {
        let settings = self.link.queues.local.policies.policy(&self.link.partition.tenant).0;
        let mut messages = Vec::with_capacity(entries.len());
        for entry in entries {
            match self.prepare(entry, &settings) {
                Ok(message) => messages.push(message),
                Err(reason) => {
                    let letter = PartitionEntry { reason: &reason, is_incoming: true, ..*entry };
                    let commit = PartitionOp::Commit(self.epoch, None, [letter].into_iter().collect());
                    if bifro_connect::store(&*self.link, commit).await.is_err() {
                        // The reader ends, and its successor gets the message again.
                        return std::future::pending().await;
                    }
                }
            }
        }
        let (mut rest, mut at_once, mut backoff) = (&messages[..], SENT_AT_ONCE, Backoff::default());
        // Other receivers get each attempt. So after a fault, one message is tried, and only when it can pass.
        while let [(_, next), ..] = rest {
            let (done, fault) = match self.obstacle(next.view().topic, at_once == 1).await {
                None => self.send(&rest[..at_once.min(rest.len())]).await,
                obstacle => (0, obstacle),
            };
            (rest, at_once) = (&rest[done..], if fault.is_some() { 1 } else { SENT_AT_ONCE.min(2 * at_once) });
            let pause = fault.as_ref().map(|_| backoff.pause());
            self.link.set_fault(Part::Inlet, fault);
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
        }
    }
}

impl Inlet for Publisher {
    fn check(&self, entry: &PartitionEntry<'_>) -> Result<(), String> {
        let settings = self.link.queues.local.policies.policy(&self.link.partition.tenant).0;
        if entry.retain && !settings.retain_enabled {
            return Err("it cannot be retained: set the tenant's retain_enabled, or remove retain".to_owned());
        }
        check(entry, &settings)
    }

    fn publish<'a>(&'a self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, ()> {
        Box::pin(self.publish_all(entries))
    }
}

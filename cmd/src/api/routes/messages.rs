//! Publishes messages.

use super::{Answer, Shared, routes};
use crate::api::access::{Operator, Principal};
use crate::api::calls::Call;
use crate::api::extract::Body;
use crate::api::message::{NewMessage, publisher};
use crate::api::shards::{SHARD_TIMEOUT, WRITE_TIMEOUT};
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::client::Client;
use bifro_core::message::Message;
use bifro_mqtt::session::Published;
use bifro_net::broker::{AdminCommand, TenantPolicy};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Messages in a batch at most.
const BATCH_MAX: usize = 1_000;

routes! {
    POST "/publish" => publish,
    POST "/publish/batch" => publish_batch,
}

/// Counts the receivers that a node has for some pairs of tenant and topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct CountReceivers(Vec<(String, String)>);

impl Call for CountReceivers {
    const NAME: &str = "count_receivers";
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// For each pair: sessions, and the ids of shared groups.
    type Answer = Vec<(u64, Vec<u64>)>;

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let count = async |(tenant, topic): &(String, String)| {
            let command = |reply| AdminCommand::Receivers(tenant.as_str().into(), topic.as_str().into(), reply);
            let shards = api.ask_all(SHARD_TIMEOUT, command).await?;
            Ok((
                shards.iter().map(|shard| shard.sessions).sum(),
                shards.into_iter().flat_map(|shard| shard.groups).collect(),
            ))
        };
        join_all(self.0.iter().map(count).collect::<Vec<_>>()).await.into_iter().collect()
    }
}

/// What has come of a message.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Receipt {
    /// Sessions and shared groups that subscribed to the topic just before. None if a node has not answered.
    receivers: Option<u64>,
    /// In a batch: why this message has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Problem>,
}

impl Api {
    /// Checks a message, and names its publisher.
    pub(super) fn prepare(&self, who: &Principal, new: NewMessage) -> Result<(Client, Arc<Message>), Problem> {
        let tenant = who.tenant(new.tenant.clone())?;
        let message = new.build(&self.policies.policy(&tenant).0, self.clock.now())?;
        Ok((publisher(&tenant, &who.name, message.view().topic), message))
    }

    /// All go through one shard, which keeps the order within each topic.
    async fn publish(self: &Arc<Self>, messages: &[(Client, Arc<Message>)]) -> Vec<Receipt> {
        let target =
            |(client, message): &(Client, Arc<Message>)| (client.tenant.to_string(), message.view().topic.to_owned());
        let targets: Vec<_> = messages.iter().map(target).collect::<BTreeSet<_>>().into_iter().collect();
        let (nodes, unanswered) = self.call_all(CountReceivers(targets.clone())).await.split();
        let mut receivers: BTreeMap<_, (u64, BTreeSet<u64>)> = BTreeMap::new();
        for (target, (sessions, groups)) in nodes.flat_map(|node| targets.iter().zip(node)) {
            let sum = receivers.entry(target).or_default();
            sum.0 += sessions;
            sum.1.extend(groups);
        }
        let send = |(client, message): (Client, Arc<Message>)| {
            self.ask(0, WRITE_TIMEOUT, |reply| AdminCommand::Publish(client, message, reply))
        };
        let outcomes = join_all(messages.iter().cloned().map(send).collect::<Vec<_>>()).await;
        let receipt = |(message, outcome): (&(Client, _), _)| Receipt {
            receivers: receivers
                .get(&target(message))
                .filter(|_| unanswered.is_empty())
                .map(|(sessions, groups)| sessions + groups.len() as u64),
            problem: match outcome {
                Ok(Published::Done { .. }) => None,
                Ok(Published::Failed(error)) => Some(self.refused(&message.0.tenant, error)),
                Err(_) => {
                    Some(Problem::unavailable("not all receivers have taken the message in time; some may have it"))
                }
            },
        };
        messages.iter().zip(outcomes).map(receipt).collect()
    }
}

/// Publish a message.
///
/// With QoS 1 or 2 the answer means what an acknowledgement means. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    post, path = "/publish", request_body = NewMessage, responses((status = 200, body = Receipt))
))]
async fn publish(State(api): Shared, Operator(who): Operator, Body(new): Body<NewMessage>) -> Answer<Receipt> {
    let mut receipt = api.publish(&[api.prepare(&who, new)?]).await.remove(0);
    receipt.problem.take().map_or(Ok(Json(receipt)), Err)
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Batch {
    #[cfg_attr(test, schema(max_items = 1000))]
    messages: Vec<NewMessage>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Receipts {
    /// How many of them have a problem.
    failed: usize,
    /// In the order of the messages.
    receipts: Vec<Receipt>,
}

/// Publish several messages. Those to one topic keep their order.
///
/// If one is invalid, none is published. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    post, path = "/publish/batch", request_body = Batch, responses((status = 200, body = Receipts))
))]
async fn publish_batch(State(api): Shared, Operator(who): Operator, Body(batch): Body<Batch>) -> Answer<Receipts> {
    if batch.messages.len() > BATCH_MAX {
        return Err(Problem::invalid("messages", format!("a batch has at most {BATCH_MAX} messages: send several")));
    }
    let prepare = |(at, new)| api.prepare(&who, new).map_err(|problem| problem.within(&format!("messages[{at}]")));
    let messages: Vec<_> = batch.messages.into_iter().enumerate().map(prepare).collect::<Result<_, _>>()?;
    let receipts = api.publish(&messages).await;
    Ok(Json(Receipts { failed: receipts.iter().filter(|receipt| receipt.problem.is_some()).count(), receipts }))
}

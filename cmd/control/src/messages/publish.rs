//! Publishes the messages of operators, and counts their receivers.

use super::delayed::walk::can_delay;
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::keys::Permissions;
use crate::local::Local;
use crate::local::tasks::join_all;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::{Batch, NewMessage, Receipt, Receipts};
use bifro_api_types::{Problem, Timestamp};
use bifro_broker::{AdminCommand, TenantPolicy};
use bifro_core::client::Client;
use bifro_core::delayed::{self, Delay};
use bifro_core::message::Message;
use bifro_core::time::Instant;
use bifro_core::timing::api::{SHARD_TIMEOUT, WORK_TIMEOUT};
use bifro_events::clock;
use bifro_events::message::{self, publisher};
use bifro_mqtt::session::Published;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Messages in a batch at most.
const BATCH_MAX: usize = 1_000;

calls! { Local: CountReceivers = "count_all_receivers" }

pub async fn publish(peers: Arc<Peers>, who: Principal, new: NewMessage) -> Answer<Receipt> {
    let mut receipt = deliver(&peers, &[outgoing(&peers.local, &who, new, &mut None).await?]).await.remove(0);
    receipt.problem.take().map_or(Ok(receipt), Err)
}

pub async fn publish_batch(peers: Arc<Peers>, who: Principal, batch: Batch) -> Answer<Receipts> {
    if batch.messages.len() > BATCH_MAX {
        return Err(Problem::invalid("messages", format!("a batch has at most {BATCH_MAX} messages: send several")));
    }
    let (mut messages, mut can_delay) = (Vec::new(), None);
    for (at, new) in batch.messages.into_iter().enumerate() {
        let checked = outgoing(&peers.local, &who, new, &mut can_delay).await;
        messages.push(checked.map_err(|problem| problem.within(&format!("messages[{at}]")))?);
    }
    let receipts = deliver(&peers, &messages).await;
    Ok(Receipts { failed: receipts.iter().filter(|receipt| receipt.problem.is_some()).count(), receipts })
}

/// Counts the receivers that a node has for some pairs of tenant and topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CountReceivers(Vec<(String, String)>);

impl Call for CountReceivers {
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// For each pair, the fields of [`bifro_broker::Receivers`]. The third number is unused, but 0.5 expects it.
    type Answer = Vec<(u64, u64, u64, Vec<u64>)>;

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let count = async |(tenant, topic): &(String, String)| {
            let command = |reply| AdminCommand::Receivers(tenant.as_str().into(), topic.as_str().into(), reply);
            let mut shards = local.shards.ask_all(SHARD_TIMEOUT, command).await?;
            let (clean, first) = (shards.iter().map(|shard| shard.clean).sum(), shards.swap_remove(0));
            Ok((clean, first.persistent, 0, first.groups))
        };
        join_all(self.0.iter().map(count)).await.into_iter().collect()
    }
}

/// Whether all nodes say that a topic has no subscriber.
pub(crate) async fn has_no_receiver(peers: &Peers, tenant: &str, topic: &str) -> bool {
    count_receivers(peers, CountReceivers(vec![(tenant.to_owned(), topic.to_owned())])).await == Some(vec![0])
}

/// The number of receivers for each pair. `None` if a node has not answered.
async fn count_receivers(peers: &Peers, call: CountReceivers) -> Option<Vec<u64>> {
    let mut sums = vec![(0_u64, 0_u64, BTreeSet::<u64>::new()); call.0.len()];
    let (nodes, unanswered) = peers.call_all(call).await.split();
    if !unanswered.is_empty() {
        return None;
    }
    for node in nodes {
        for (sum, (own, persistent, _, groups)) in sums.iter_mut().zip(node) {
            (sum.0, sum.1) = (sum.0 + own, persistent.max(sum.1));
            sum.2.extend(groups);
        }
    }
    Some(sums.into_iter().map(|(own, persistent, groups)| own + persistent + groups.len() as u64).collect())
}

/// Checks a message, and names its publisher.
pub(crate) fn prepare(local: &Local, who: &Principal, new: NewMessage) -> Answer<(Client, Arc<Message>)> {
    let tenant = who.tenant(new.tenant.clone())?;
    let message = message::build(new, &tenant, &local.policies.policy(&tenant).0, local.clock.now())?;
    Ok((publisher(&tenant, &who.name, message.view().topic), message))
}

/// A message that is ready to be published.
struct Outgoing {
    client: Client,
    message: Arc<Message>,
    /// The topic that its receivers subscribe to.
    topic: String,
    due_at: Option<Timestamp>,
}

/// As [`prepare`], and checks the delay of `$delayed/N/TOPIC`. `can` remembers [`can_delay`].
async fn outgoing(local: &Local, who: &Principal, new: NewMessage, can: &mut Option<bool>) -> Answer<Outgoing> {
    let ((client, message), today) = (prepare(local, who, new)?, clock::now());
    let parsed = delayed::parse(message.topic(), Instant::from_micros(today.0 * 1_000));
    let parsed = parsed.filter(|_| local.policies.policy(&client.tenant).0.delayed_publish);
    if parsed.is_some() && can.is_none() {
        *can = Some(can_delay(local).await?);
    }
    let parsed = parsed.map(|parsed| if *can == Some(true) { parsed } else { Err(delayed::DelayError::NoDisk) });
    let parsed = parsed.transpose().map_err(|why| Problem::invalid("topic", why.text()))?;
    let due_at = parsed.map(|(delay, _)| match delay {
        Delay::For(time) => today.after(time),
        Delay::Until(date) => today.max(Timestamp(date.as_micros() / 1_000)),
    });
    let topic = parsed.map_or(message.topic(), |(_, topic)| topic).to_owned();
    Ok(Outgoing { client, message, topic, due_at })
}

/// All go through one shard, which keeps the order within each topic.
async fn deliver(peers: &Peers, messages: &[Outgoing]) -> Vec<Receipt> {
    let target = |one: &Outgoing| (one.client.tenant.to_string(), one.topic.clone());
    let targets: Vec<_> = messages.iter().map(target).collect::<HashSet<_>>().into_iter().collect();
    let counts = count_receivers(peers, CountReceivers(targets.clone())).await.unwrap_or_default();
    let receivers: HashMap<_, _> = targets.into_iter().zip(counts).collect();
    let send = |one: &Outgoing| {
        let (client, message) = (one.client.clone(), one.message.clone());
        peers.local.shards.ask(0, WORK_TIMEOUT, |reply| AdminCommand::Publish(client, message, reply))
    };
    let outcomes = join_all(messages.iter().map(send)).await;
    let receipt = |(message, outcome): (&Outgoing, _)| Receipt {
        due_at: message.due_at,
        receivers: receivers.get(&target(message)).copied(),
        problem: match outcome {
            Ok(Published::Done { .. }) => None,
            Ok(Published::Failed(error)) => Some(peers.local.refused(&message.client.tenant, error)),
            Err(_) => Some(Problem::unavailable("not all receivers have taken the message in time; some may have it")),
        },
    };
    messages.iter().zip(outcomes).map(receipt).collect()
}

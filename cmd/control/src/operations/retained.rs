//! Reads, stores and erases retained messages. None of that is delivered to subscribers.

use super::Answer;
use crate::Control;
use crate::calls::{Call, Member, Peers};
use crate::deletion::Erasure;
use crate::local::Local;
use crate::selector::ANY_TOPIC;
use crate::tasks::join_all;
use crate::walk::{PAGE_BYTES, PAGE_TIME};
use bifro_api_types::Problem;
use bifro_api_types::retained::Retained;
use bifro_broker::AdminCommand;
use bifro_core::admin::{RetainedScan, Slice, StoreCommand, Versioned};
use bifro_core::client::Client;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message;
use bifro_mqtt::topic::check_name;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages that are deleted at once.
pub const DELETED_AT_ONCE: usize = 1_000;

calls! { ReadRetained = "read_retained" }

/// Reads messages in the order of their topics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadRetained {
    pub tenant: String,
    pub filter: Option<String>,
    pub from: String,
    pub limit: usize,
    pub payload_bytes_max: usize,
}

impl Call for ReadRetained {
    const TIMEOUT: Duration = Duration::from_secs(6);
    /// The messages, and the topic at which they go on.
    type Answer = (Vec<Retained>, Option<String>);

    async fn run(self, control: &Arc<Control>) -> Result<Self::Answer, Problem> {
        let (began, mut items, mut bytes, mut next) = (Instant::now(), Vec::new(), 0, Some(self.from.into()));
        while let Some(from) = next.take_if(|_| items.len() < self.limit && began.elapsed() < PAGE_TIME) {
            let slice =
                scan_retained(&control.local, &self.tenant, self.filter.as_deref(), from, self.limit - items.len())
                    .await?;
            next = slice.next;
            for (RetainedMessage { message, publisher }, _) in slice.items {
                let is_late = !items.is_empty() && began.elapsed() >= PAGE_TIME;
                if items.len() == self.limit || bytes >= PAGE_BYTES || is_late {
                    return Ok((items, Some(message.view().topic.to_owned())));
                }
                let message = super::blobs::show(&control.local, message.view(), self.payload_bytes_max).await?;
                bytes += message.text_bytes() + publisher.client_id.len() + publisher.user.len();
                items.push(Retained {
                    message,
                    client_id: publisher.client_id.to_string(),
                    user: publisher.user.to_string(),
                });
            }
        }
        Ok((items, next.map(String::from)))
    }
}

/// One slice of this node's copy, sorted and without gaps.
pub(super) async fn scan_retained(
    local: &Local,
    tenant: &str,
    filter: Option<&str>,
    from: Box<str>,
    limit: usize,
) -> Result<Slice<Versioned, Box<str>>, Problem> {
    let Some(tenant) = local.registry.find(tenant) else { return Ok(Slice { items: Vec::new(), next: None }) };
    local.shards.pace().await;
    let scan = &RetainedScan { tenant: tenant.idx, filter: filter.map(Box::from), from, limit };
    let ask =
        |shard| local.shards.slice(shard, |reply| AdminCommand::Store(StoreCommand::Retained(scan.clone(), reply)));
    let slices =
        join_all(local.shards.all().map(ask).collect::<Vec<_>>()).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let next = slices.iter().filter_map(|slice| slice.next.clone()).min();
    let mut items: Vec<_> = slices.into_iter().flat_map(|slice| slice.items).collect();
    items.retain(|item| next.as_deref().is_none_or(|next| item.0.message.view().topic < next));
    items.sort_unstable_by(|one, other| one.0.message.view().topic.cmp(other.0.message.view().topic));
    Ok(Slice { items, next })
}

/// The live nodes that have a copy of the retained messages, this one first.
pub(super) fn retain_nodes(peers: &Peers) -> Result<Vec<Member>, Problem> {
    let mut retain_nodes: Vec<_> = peers.members().0.into_iter().filter(|member| member.keeps_retained).collect();
    retain_nodes.sort_by_key(|member| member.remote.is_some());
    if retain_nodes.is_empty() {
        Err(Problem::unavailable("no live node has the role retain"))
    } else {
        Ok(retain_nodes)
    }
}

/// Runs a call on the first of them that answers.
pub async fn call_retain_node<C: Call>(control: &Arc<Control>, call: C) -> Result<C::Answer, Problem> {
    let retain_nodes = retain_nodes(&control.peers)?;
    let mut outcome = control.call(&retain_nodes[0], call.clone()).await;
    for retain_node in &retain_nodes[1..] {
        if outcome.as_ref().is_err_and(Problem::is_temporary) {
            outcome = control.call(retain_node, call.clone()).await;
        }
    }
    outcome
}

/// Stores messages, or clears their topics if they are empty.
pub async fn retain(local: &Local, messages: Vec<(Client, Arc<Message>)>) -> Result<(), Problem> {
    let send =
        |(client, message)| local.shards.ask(0, WORK_TIMEOUT, |reply| AdminCommand::Retain(client, message, reply));
    let sent: Vec<_> = messages.iter().cloned().map(send).collect();
    let mut outcomes = join_all(sent).await.into_iter().zip(messages);
    outcomes.try_for_each(|(outcome, (client, _))| outcome?.map_err(|error| local.refused(&client.tenant, error)))
}

pub async fn clear_retained(local: &Local, by: &str, tenant: &str, found: &[Retained]) -> Result<(), Problem> {
    let empty = |topic: &str| (message::publisher(tenant, by, topic), message::plain(topic, &[]));
    retain(local, found.iter().map(|retained| empty(&retained.message.topic)).collect()).await
}

/// Clears all that any node has of a tenant. Returns how many messages it has found.
pub(crate) async fn erase_retained(control: &Arc<Control>, erasure: &Erasure<'_>) -> Answer<usize> {
    let (tenant, mut count) = (erasure.tenant, 0);
    for node in retain_nodes(&control.peers)? {
        let mut next = Some(String::new());
        while let Some(from) = next {
            let read = ReadRetained {
                tenant: tenant.to_owned(),
                filter: None,
                from,
                limit: DELETED_AT_ONCE,
                payload_bytes_max: 0,
            };
            let found;
            (found, next) = control.call(&node, read).await?;
            if !erasure.goes_on().await? {
                return Ok(0);
            }
            clear_retained(&control.local, "", tenant, &found).await?;
            count += found.len();
        }
    }
    Ok(count)
}

pub async fn find_retained(
    control: &Arc<Control>,
    tenant: &str,
    topic: String,
    payload_bytes_max: usize,
) -> Result<Retained, Problem> {
    check_name(&topic, &ANY_TOPIC).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    let missing = Problem::not_found(format!("the tenant {tenant:?} has no retained message for {topic:?}"));
    let read = ReadRetained {
        tenant: tenant.to_owned(),
        filter: Some(topic),
        from: String::new(),
        limit: 1,
        payload_bytes_max,
    };
    call_retain_node(control, read).await?.0.pop().ok_or(missing)
}

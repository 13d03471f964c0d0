//! Retained messages: list, read, set and delete them. None of that is delivered to subscribers.

use super::publish::prepare;
use crate::Answer;
use crate::calls::walk::{PAGE_BYTES, PAGE_TIME};
use crate::calls::{Call, Member, Peers};
use crate::keys::Permissions;
use crate::local::Local;
use crate::local::tasks::join_all;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::NewMessage;
use bifro_api_types::request::Paged;
use bifro_api_types::retained::{DeleteQuery, Deleted, FilterQuery, Retained, TopicQuery};
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::{AdminCommand, TenantPolicy};
use bifro_core::admin::{RetainedScan, Slice, StoreCommand, Versioned};
use bifro_core::client::Client;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message::{self, PREVIEW_BYTES};
use bifro_mqtt::topic::{TopicLimits, check_filter, check_name};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages that are deleted at once.
const DELETED_AT_ONCE: usize = 1_000;

calls! { Local: ReadRetained = "read_retained" }

pub(crate) fn checked(filter: Option<String>) -> Answer<Option<String>> {
    let check = |filter: &str| {
        check_filter(filter, &TopicLimits::HARD).map_err(|error| Problem::invalid("filter", error.to_string()))
    };
    filter.as_deref().map_or(Ok(()), check).map(|()| filter)
}

pub async fn list_retained(
    peers: Arc<Peers>,
    who: Principal,
    Paged(query, paging): Paged<FilterQuery>,
) -> Answer<Page<Retained>> {
    let (tenant, filter) = (who.tenant(query.tenant)?, checked(query.filter)?);
    let from = peers.local.cursors.read("retained", paging.cursor.as_deref())?.unwrap_or_default();
    let read = ReadRetained { tenant, filter, from, limit: paging.limit(), payload_bytes_max: PREVIEW_BYTES };
    let (items, next) = call_retain_node(&peers, read).await?;
    Ok(peers.local.cursors.page("retained", items, next))
}

pub async fn delete_matching(peers: Arc<Peers>, who: Principal, query: DeleteQuery) -> Answer<Deleted> {
    let (tenant, filter, dry_run) =
        (who.tenant(query.tenant)?, checked(Some(query.filter))?, query.dry_run.unwrap_or(true));
    // A dry run's cursor would make the deletion skip what was counted.
    let list = if dry_run { "matching" } else { "deleted" };
    let mut next = Some(peers.local.cursors.read(list, query.cursor.as_deref())?.unwrap_or_default());
    let (began, mut count, mut topics) = (Instant::now(), 0, Vec::new());
    while let Some(from) = next.take_if(|_| began.elapsed() < PAGE_TIME) {
        let found;
        (found, next) = call_retain_node(&peers, ReadRetained::to_delete(&tenant, filter.clone(), from)).await?;
        if !dry_run {
            clear_retained(&peers.local, &who.name, &tenant, &found).await?;
        }
        count += found.len();
        topics.extend(found.into_iter().map(|retained| retained.message.topic).take(10 - topics.len()));
    }
    Ok(Deleted { dry_run, count, topics, next_cursor: next.map(|topic| peers.local.cursors.write(list, &topic)) })
}

pub async fn read_retained(peers: Arc<Peers>, who: Principal, query: TopicQuery) -> Answer<Retained> {
    find_retained(&peers, who.tenant(query.tenant)?, query.topic, usize::MAX).await
}

pub async fn set_retained(local: Arc<Local>, who: Principal, mut new: NewMessage) -> Answer<Changed> {
    new.retain = true;
    let (client, message) = prepare(&local, &who, new)?;
    let may_delay = || local.policies.policy(&client.tenant).0.delayed_publish;
    if message.topic().starts_with(bifro_core::delayed::PREFIX) && may_delay() {
        return Err(Problem::invalid("topic", "this route cannot delay a message: publish it with `retain`"));
    }
    if message.payload().is_empty() {
        return Err(Problem::invalid("payload", "MQTT retains no empty message: use DELETE"));
    }
    retain(&local, vec![(client, message)]).await.map(|()| Changed::of(1, Vec::new()))
}

pub async fn delete_retained(peers: Arc<Peers>, who: Principal, query: TopicQuery) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let found = find_retained(&peers, tenant.clone(), query.topic, 0).await?;
    clear_retained(&peers.local, &who.name, &tenant, &[found]).await.map(|()| Changed::of(1, Vec::new()))
}

/// Reads messages in the order of their topics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadRetained {
    tenant: String,
    filter: Option<String>,
    from: String,
    limit: usize,
    payload_bytes_max: usize,
}

impl ReadRetained {
    /// One step of a deletion, which needs no payloads.
    pub(crate) fn to_delete(tenant: &str, filter: Option<String>, from: String) -> Self {
        Self { tenant: tenant.to_owned(), filter, from, limit: DELETED_AT_ONCE, payload_bytes_max: 0 }
    }
}

impl Call for ReadRetained {
    const TIMEOUT: Duration = Duration::from_secs(6);
    /// The messages, and the topic at which they go on.
    type Answer = (Vec<Retained>, Option<String>);

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let (began, mut items, mut bytes, mut next) = (Instant::now(), Vec::new(), 0, Some(self.from.into()));
        while let Some(from) = next.take_if(|_| items.len() < self.limit && began.elapsed() < PAGE_TIME) {
            let slice =
                scan_retained(local, &self.tenant, self.filter.as_deref(), from, self.limit - items.len()).await?;
            next = slice.next;
            for (RetainedMessage { message, publisher }, _) in slice.items {
                let is_late = !items.is_empty() && began.elapsed() >= PAGE_TIME;
                if items.len() == self.limit || bytes >= PAGE_BYTES || is_late {
                    return Ok((items, Some(message.view().topic.to_owned())));
                }
                let message = super::blobs::show(local, message.view(), self.payload_bytes_max).await?;
                bytes += message.text_bytes() + publisher.client_id.len() + publisher.user.len();
                let (client_id, user) = (publisher.client_id.to_string(), publisher.user.to_string());
                items.push(Retained { message, client_id, user });
            }
        }
        Ok((items, next.map(String::from)))
    }
}

/// One slice of this node's copy, sorted and without gaps.
pub(crate) async fn scan_retained(
    local: &Local,
    tenant: &str,
    filter: Option<&str>,
    from: Box<str>,
    limit: usize,
) -> Answer<Slice<Versioned, Box<str>>> {
    let Some(tenant) = local.registry.find(tenant) else { return Ok(Slice { items: Vec::new(), next: None }) };
    local.shards.pace().await;
    let scan = &RetainedScan { tenant: tenant.idx, filter: filter.map(Box::from), from, limit };
    let ask =
        |shard| local.shards.slice(shard, |reply| AdminCommand::Store(StoreCommand::Retained(scan.clone(), reply)));
    let slices = join_all(local.shards.all().map(ask)).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let next = slices.iter().filter_map(|slice| slice.next.clone()).min();
    let mut items: Vec<_> = slices.into_iter().flat_map(|slice| slice.items).collect();
    items.retain(|item| next.as_deref().is_none_or(|next| item.0.message.view().topic < next));
    bifro_core::sort::by(&mut items, |one, other| one.0.message.view().topic.cmp(other.0.message.view().topic));
    Ok(Slice { items, next })
}

/// The live nodes that have a copy of the retained messages, this one first.
pub(crate) fn retain_nodes(peers: &Peers) -> Answer<Vec<Member>> {
    let mut retain_nodes: Vec<_> = peers.members().0.into_iter().filter(|member| member.keeps_retained).collect();
    bifro_core::sort::by_key(&mut retain_nodes, |member| member.remote.is_some());
    if retain_nodes.is_empty() {
        return Err(Problem::unavailable("no live node has the role retain"));
    }
    Ok(retain_nodes)
}

/// Runs a call on the first of them that answers.
async fn call_retain_node(peers: &Peers, call: ReadRetained) -> Answer<(Vec<Retained>, Option<String>)> {
    let retain_nodes = retain_nodes(peers)?;
    let mut outcome = peers.call(&retain_nodes[0], call.clone()).await;
    for retain_node in &retain_nodes[1..] {
        if outcome.as_ref().is_err_and(Problem::is_temporary) {
            outcome = peers.call(retain_node, call.clone()).await;
        }
    }
    outcome
}

/// Stores messages, or clears their topics if they are empty.
pub(crate) async fn retain(local: &Local, messages: Vec<(Client, Arc<Message>)>) -> Answer<()> {
    let send =
        |(client, message)| local.shards.ask(0, WORK_TIMEOUT, |reply| AdminCommand::Retain(client, message, reply));
    let sent: Vec<_> = messages.iter().cloned().map(send).collect();
    let mut outcomes = join_all(sent).await.into_iter().zip(messages);
    outcomes.try_for_each(|(outcome, (client, _))| outcome?.map_err(|error| local.refused(&client.tenant, error)))
}

pub(crate) async fn clear_retained(local: &Local, by: &str, tenant: &str, found: &[Retained]) -> Answer<()> {
    let empty = |topic: &str| (message::publisher(tenant, by, topic), message::plain(topic, &[]));
    retain(local, found.iter().map(|retained| empty(&retained.message.topic)).collect()).await
}

async fn find_retained(peers: &Peers, tenant: String, topic: String, payload_bytes_max: usize) -> Answer<Retained> {
    check_name(&topic, &TopicLimits::HARD).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    let missing = Problem::not_found(format!("the tenant {tenant:?} has no retained message for {topic:?}"));
    let read = ReadRetained { tenant, filter: Some(topic), from: String::new(), limit: 1, payload_bytes_max };
    call_retain_node(peers, read).await?.0.pop().ok_or(missing)
}

//! Retained messages: list, read, set and delete them. None of that is delivered to subscribers.

use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Operator, Principal, Viewer};
use crate::api::calls::{Call, Member};
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Paged, Params, flag};
use crate::api::join::join_all;
use crate::api::message::{self, NewMessage, PREVIEW_BYTES, ShownMessage};
use crate::api::selector::ANY_TOPIC;
use crate::api::shards::WRITE_TIMEOUT;
use crate::api::walk::{PAGE_BYTES, PAGE_TIME, Page};
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::{RetainedScan, Slice, StoreCommand, Versioned};
use bifro_core::client::Client;
use bifro_core::message::Message;
use bifro_core::ports::RetainedMessage;
use bifro_mqtt::topic::{check_filter, check_name};
use bifro_net::broker::AdminCommand;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages that are deleted at once.
const DELETED_AT_ONCE: usize = 1_000;

routes! {
    GET "/retained" => list_retained,
    DELETE "/retained" => delete_matching,
    GET "/retained/message" => read_retained,
    PUT "/retained/message" => set_retained,
    DELETE "/retained/message" => delete_retained,
}

/// A retained message.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Retained {
    message: ShownMessage,
    /// Who has set it; `$api` for an operator.
    client_id: String,
    /// Its user, or the name of the operator's key.
    user: String,
}

/// Reads messages in the order of their topics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ReadRetained {
    tenant: String,
    filter: Option<String>,
    from: String,
    limit: usize,
    payload_bytes_max: usize,
}

impl Call for ReadRetained {
    const NAME: &str = "read_retained";
    const TIMEOUT: Duration = Duration::from_secs(6);
    /// The messages, and the topic at which they go on.
    type Answer = (Vec<Retained>, Option<String>);

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let (began, mut items, mut bytes, mut next) = (Instant::now(), Vec::new(), 0, Some(self.from.into()));
        while let Some(from) = next.take_if(|_| items.len() < self.limit && began.elapsed() < PAGE_TIME) {
            let slice = api.scan_retained(&self.tenant, self.filter.as_deref(), from, self.limit - items.len()).await?;
            next = slice.next;
            for (RetainedMessage { message, publisher }, _) in slice.items {
                let message = api.show(&message.view(), self.payload_bytes_max);
                if items.len() == self.limit || bytes >= PAGE_BYTES {
                    return Ok((items, Some(message.topic)));
                }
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

impl Api {
    /// One slice of this node's copy, sorted and without gaps.
    pub(super) async fn scan_retained(
        &self,
        tenant: &str,
        filter: Option<&str>,
        from: Box<str>,
        limit: usize,
    ) -> Result<Slice<Versioned, Box<str>>, Problem> {
        let Some(tenant) = self.registry.find(tenant) else { return Ok(Slice { items: Vec::new(), next: None }) };
        self.pace().await;
        let scan = &RetainedScan { tenant: tenant.idx, filter: filter.map(Box::from), from, limit };
        let ask = |shard| self.slice(shard, |reply| AdminCommand::Store(StoreCommand::Retained(scan.clone(), reply)));
        let slices =
            join_all(self.shards().map(ask).collect::<Vec<_>>()).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let next = slices.iter().filter_map(|slice| slice.next.clone()).min();
        let mut items: Vec<_> = slices.into_iter().flat_map(|slice| slice.items).collect();
        items.retain(|item| next.as_deref().is_none_or(|next| item.0.message.view().topic < next));
        items.sort_unstable_by(|one, other| one.0.message.view().topic.cmp(other.0.message.view().topic));
        Ok(Slice { items, next })
    }

    /// The live nodes that have a copy of the retained messages, this one first.
    pub(super) fn keepers(&self) -> Result<Vec<Member>, Problem> {
        let mut keepers: Vec<_> = self.members().0.into_iter().filter(|member| member.keeps_retained).collect();
        keepers.sort_by_key(|member| member.remote.is_some());
        if keepers.is_empty() { Err(Problem::unavailable("no live node has the role retain")) } else { Ok(keepers) }
    }

    /// Runs a call on the first of them that answers.
    async fn call_keeper<C: Call>(self: &Arc<Self>, call: C) -> Result<C::Answer, Problem> {
        let keepers = self.keepers()?;
        let mut outcome = self.call(&keepers[0], call.clone()).await;
        for keeper in &keepers[1..] {
            if outcome.as_ref().is_err_and(Problem::is_temporary) {
                outcome = self.call(keeper, call.clone()).await;
            }
        }
        outcome
    }

    /// Stores messages, or clears their topics if they are empty.
    pub(super) async fn retain(&self, messages: Vec<(Client, Arc<Message>)>) -> Result<(), Problem> {
        let send = |(client, message)| self.ask(0, WRITE_TIMEOUT, |reply| AdminCommand::Retain(client, message, reply));
        let sent: Vec<_> = messages.iter().cloned().map(send).collect();
        let mut outcomes = join_all(sent).await.into_iter().zip(messages);
        outcomes.try_for_each(|(outcome, (client, _))| outcome?.map_err(|error| self.refused(&client.tenant, error)))
    }

    async fn clear_retained(&self, who: &Principal, tenant: &str, found: &[Retained]) -> Result<(), Problem> {
        let empty = |topic: &str| (message::publisher(tenant, &who.name, topic), message::plain(topic, &[]));
        self.retain(found.iter().map(|retained| empty(&retained.message.topic)).collect()).await
    }

    async fn find_retained(
        self: &Arc<Self>,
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
        self.call_keeper(read).await?.0.pop().ok_or(missing)
    }
}

fn checked(filter: Option<String>) -> Result<Option<String>, Problem> {
    let check =
        |filter: &str| check_filter(filter, &ANY_TOPIC).map_err(|error| Problem::invalid("filter", error.to_string()));
    filter.as_deref().map_or(Ok(()), check).map(|()| filter)
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct FilterQuery {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    /// A topic filter; in a URL, write `+` as `%2B` and `#` as `%23`. Default: all, also topics that begin with `$`.
    filter: Option<String>,
}

/// List retained messages in the order of their topics.
#[cfg_attr(test, utoipa::path(
    get, path = "/retained", params(FilterQuery, Paging), responses((status = 200, body = Page<Retained>))
))]
async fn list_retained(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(query, paging): Paged<FilterQuery>,
) -> Answer<Page<Retained>> {
    let (tenant, filter, from) = (
        who.tenant(query.tenant)?,
        checked(query.filter)?,
        api.position("retained", paging.cursor.as_deref())?.unwrap_or_default(),
    );
    let (items, next) = api
        .call_keeper(ReadRetained { tenant, filter, from, limit: paging.limit(), payload_bytes_max: PREVIEW_BYTES })
        .await?;
    Ok(Json(Page { items, next_cursor: next.map(|topic| api.cursor("retained", &topic)), unanswered: Vec::new() }))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct DeleteQuery {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    /// A topic filter.
    filter: String,
    /// Nothing is deleted unless this is false.
    #[cfg_attr(test, param(default = true))]
    #[serde(default, deserialize_with = "flag")]
    dry_run: Option<bool>,
    /// `next_cursor` of the answer before.
    cursor: Option<String>,
}

/// What a deletion by filter has done, or would do.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Deleted {
    dry_run: bool,
    /// Messages that match.
    count: usize,
    /// The first ten of their topics.
    topics: Vec<String>,
    /// If there is one, more may match: repeat the request with it.
    next_cursor: Option<String>,
}

/// Delete the retained messages that a filter matches. By default this only counts them.
///
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    delete, path = "/retained", params(DeleteQuery), responses((status = 200, body = Deleted))
))]
async fn delete_matching(
    State(api): Shared,
    Operator(who): Operator,
    Params(query): Params<DeleteQuery>,
) -> Answer<Deleted> {
    let (tenant, filter, dry_run) =
        (who.tenant(query.tenant)?, checked(Some(query.filter))?, query.dry_run.unwrap_or(true));
    // A dry run's cursor would make the deletion skip what was counted.
    let list = if dry_run { "matching" } else { "deleted" };
    let mut next = Some(api.position(list, query.cursor.as_deref())?.unwrap_or_default());
    let (began, mut count, mut topics) = (Instant::now(), 0, Vec::new());
    while let Some(from) = next.take_if(|_| began.elapsed() < PAGE_TIME) {
        let read = ReadRetained {
            tenant: tenant.clone(),
            filter: filter.clone(),
            from,
            limit: DELETED_AT_ONCE,
            payload_bytes_max: 0,
        };
        let found;
        (found, next) = api.call_keeper(read).await?;
        if !dry_run {
            api.clear_retained(&who, &tenant, &found).await?;
        }
        count += found.len();
        topics.extend(found.into_iter().map(|retained| retained.message.topic).take(10 - topics.len()));
    }
    Ok(Json(Deleted { dry_run, count, topics, next_cursor: next.map(|topic| api.cursor(list, &topic)) }))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct TopicQuery {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    /// The topic.
    topic: String,
}

/// Read one retained message, with its whole payload.
#[cfg_attr(test, utoipa::path(
    get, path = "/retained/message", params(TopicQuery), responses((status = 200, body = Retained))
))]
async fn read_retained(State(api): Shared, Viewer(who): Viewer, Params(query): Params<TopicQuery>) -> Answer<Retained> {
    api.find_retained(&who.tenant(query.tenant)?, query.topic, usize::MAX).await.map(Json)
}

/// Set a retained message without delivering it.
///
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    put, path = "/retained/message", request_body = NewMessage, responses((status = 200, body = Changed))
))]
async fn set_retained(State(api): Shared, Operator(who): Operator, Body(mut new): Body<NewMessage>) -> Answer<Changed> {
    new.retain = true;
    let (client, message) = api.prepare(&who, new)?;
    if message.payload().is_empty() {
        return Err(Problem::invalid("payload", "MQTT retains no empty message: use DELETE"));
    }
    api.retain(vec![(client, message)]).await.map(|()| Changed::of(1, Vec::new()))
}

/// Delete one retained message.
///
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    delete, path = "/retained/message", params(TopicQuery), responses((status = 200, body = Changed))
))]
async fn delete_retained(
    State(api): Shared,
    Operator(who): Operator,
    Params(query): Params<TopicQuery>,
) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let found = api.find_retained(&tenant, query.topic, 0).await?;
    api.clear_retained(&who, &tenant, &[found]).await.map(|()| Changed::of(1, Vec::new()))
}

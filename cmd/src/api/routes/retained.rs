//! Retained messages: list, read, set and delete them. None of that is delivered to subscribers.

use super::{Route, serve};
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::NewMessage;
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::retained::{DeleteQuery, Deleted, FilterQuery, Retained, TopicQuery, route};
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::TenantPolicy;
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::messages::prepare;
use bifro_control::operations::retained::{
    DELETED_AT_ONCE, ReadRetained, call_retain_node, clear_retained, find_retained, retain,
};
use bifro_control::operations::{Answer, can_delay};
use bifro_control::selector::ANY_TOPIC;
use bifro_control::walk::PAGE_TIME;
use bifro_events::message::PREVIEW_BYTES;
use bifro_mqtt::topic::check_filter;
use std::sync::Arc;
use std::time::Instant;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListRetained, list_retained),
        serve(route::DeleteMatching, delete_matching),
        serve(route::ReadRetained, read_retained),
        serve(route::SetRetained, set_retained),
        serve(route::DeleteRetained, delete_retained),
    ]
}

pub(super) fn checked(filter: Option<String>) -> Result<Option<String>, Problem> {
    let check =
        |filter: &str| check_filter(filter, &ANY_TOPIC).map_err(|error| Problem::invalid("filter", error.to_string()));
    filter.as_deref().map_or(Ok(()), check).map(|()| filter)
}

async fn list_retained(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<FilterQuery>,
) -> Answer<Page<Retained>> {
    let (tenant, filter, from) = (
        who.tenant(query.tenant)?,
        checked(query.filter)?,
        control.cursors.read("retained", paging.cursor.as_deref())?.unwrap_or_default(),
    );
    let (items, next) = call_retain_node(
        &control,
        ReadRetained { tenant, filter, from, limit: paging.limit(), payload_bytes_max: PREVIEW_BYTES },
    )
    .await?;
    Ok(Page { items, next_cursor: next.map(|topic| control.cursors.write("retained", &topic)), unanswered: Vec::new() })
}

async fn delete_matching(control: Arc<Control>, who: Principal, Query(query): Query<DeleteQuery>) -> Answer<Deleted> {
    let (tenant, filter, dry_run) =
        (who.tenant(query.tenant)?, checked(Some(query.filter))?, query.dry_run.unwrap_or(true));
    // A dry run's cursor would make the deletion skip what was counted.
    let list = if dry_run { "matching" } else { "deleted" };
    let mut next = Some(control.cursors.read(list, query.cursor.as_deref())?.unwrap_or_default());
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
        (found, next) = call_retain_node(&control, read).await?;
        if !dry_run {
            clear_retained(&control.local, &who.name, &tenant, &found).await?;
        }
        count += found.len();
        topics.extend(found.into_iter().map(|retained| retained.message.topic).take(10 - topics.len()));
    }
    Ok(Deleted { dry_run, count, topics, next_cursor: next.map(|topic| control.cursors.write(list, &topic)) })
}

async fn read_retained(control: Arc<Control>, who: Principal, Query(query): Query<TopicQuery>) -> Answer<Retained> {
    find_retained(&control, &who.tenant(query.tenant)?, query.topic, usize::MAX).await
}

async fn set_retained(control: Arc<Control>, who: Principal, Body(mut new): Body<NewMessage>) -> Answer<Changed> {
    new.retain = true;
    let (client, message) = prepare(&control.local, &who, new)?;
    let may_delay = || control.local.policies.policy(&client.tenant).0.delayed_publish;
    if message.topic().starts_with(bifro_core::delayed::PREFIX) && may_delay() && can_delay(&control.local).await? {
        return Err(Problem::invalid("topic", "this route cannot delay a message: publish it with `retain`"));
    }
    if message.payload().is_empty() {
        return Err(Problem::invalid("payload", "MQTT retains no empty message: use DELETE"));
    }
    retain(&control.local, vec![(client, message)]).await.map(|()| Changed::of(1, Vec::new()))
}

async fn delete_retained(control: Arc<Control>, who: Principal, Query(query): Query<TopicQuery>) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let found = find_retained(&control, &tenant, query.topic, 0).await?;
    clear_retained(&control.local, &who.name, &tenant, &[found]).await.map(|()| Changed::of(1, Vec::new()))
}

//! Queues: declare, list and delete them.

use super::{Route, serve, serve_change};
use bifro_api_types::keys::{Principal, Role};
use bifro_api_types::queues::{Queue, QueueConfig, QueueDeletion, QueueName, QueuesQuery, route};
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::{Changed, Page};
use bifro_config::queues::{Definition, check_queue_name};
use bifro_control::Control;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::operations::queues::{declare, delete, find, invalid, page};
use bifro_control::queues::{Arrival, QueueKey, status};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListQueues, list_queues),
        serve(route::ShowQueue, show_queue),
        serve_change(route::SetQueue, set_queue),
        serve_change(route::DeleteQueue, delete_queue),
    ]
}

pub(super) fn named(who: &Principal, tenant: Option<String>, name: String) -> Answer<QueueKey> {
    check_queue_name(&name).map_err(invalid)?;
    Ok(QueueKey { tenant: who.tenant(tenant)?, name })
}

/// The error of a connector may name its target, which is not for the keys of a tenant. A viewer reads no queue.
pub(super) fn for_key(who: &Principal, mut queue: Queue) -> Queue {
    queue.sample.take_if(|_| who.role < Role::Operator);
    if who.tenant.is_some() && queue.connector.is_some() {
        (queue.problem, queue.notice, queue.sample) = (None, None, None);
        queue.partitions.iter_mut().for_each(|partition| partition.problem = None);
    }
    queue
}

async fn list_queues(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<QueuesQuery>,
) -> Answer<Page<Queue>> {
    page(&control, who.checked_scope(query.tenant)?, &paging, |_, queue| Some(for_key(&who, queue))).await
}

async fn show_queue(control: Arc<Control>, who: Principal, Query(query): Query<QueueName>) -> Answer<Queue> {
    let key = named(&who, query.tenant, query.name)?;
    let (partitions, unanswered) = find(&control, &key).await?;
    Ok(for_key(&who, status::show(&control.queues, &key, &partitions, &unanswered)))
}

async fn set_queue(
    control: Arc<Control>,
    who: Principal,
    arrival: Arrival,
    Body(mut config): Body<QueueConfig>,
) -> Answer<Changed> {
    config.tenant = Some(who.tenant(config.tenant)?);
    declare(&control, &who, &arrival, Definition::Queue(config)).await
}

async fn delete_queue(
    control: Arc<Control>,
    who: Principal,
    arrival: Arrival,
    Query(query): Query<QueueDeletion>,
) -> Answer<Changed> {
    delete(&control, &who, &arrival, &named(&who, query.tenant, query.name)?, query.force).await
}

//! Connectors: declare, list, try and delete them.

use super::queues::{for_key, named};
use super::{Route, serve, serve_change};
use bifro_api_types::connectors::{Connector, ConnectorConfig, ConnectorTrial, TrialResult, route};
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{DeclaredIn, Queue, QueueDeletion, QueueName, QueuesQuery};
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::TenantPolicy;
use bifro_config::queues::Definition;
use bifro_config::secrets;
use bifro_connect::{doubts, made_up_sample};
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::operations::connectors::{TryConnector, check_members, declared, first_entry};
use bifro_control::operations::queues::{check_author, declare, delete, find, invalid, missing, page};
use bifro_control::queues::{self, Arrival, QueueKey, Queues, status};
use bifro_control::{Control, replication};
use bifro_core::queue::{Entries, PartitionEntry};
use bifro_events::{clock, message};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListConnectors, list_connectors),
        serve(route::ShowConnector, show_connector),
        serve_change(route::SetConnector, set_connector),
        serve_change(route::DeleteConnector, delete_connector),
        serve(route::TestConnector, test_connector),
    ]
}

fn shown(queues: &Queues, key: &QueueKey, queue: Queue) -> Option<Connector> {
    Some(Connector { config: secrets::hide(&declared(queues, key)?), queue })
}

async fn list_connectors(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<QueuesQuery>,
) -> Answer<Page<Connector>> {
    page(&control, who.checked_scope(query.tenant)?, &paging, |key, queue| {
        shown(&control.queues, key, for_key(&who, queue))
    })
    .await
}

async fn show_connector(control: Arc<Control>, who: Principal, Query(query): Query<QueueName>) -> Answer<Connector> {
    let key = named(&who, query.tenant, query.name)?;
    declared(&control.queues, &key).ok_or_else(|| missing("connector", &key))?;
    let (partitions, unanswered) = find(&control, &key).await?;
    shown(&control.queues, &key, for_key(&who, status::show(&control.queues, &key, &partitions, &unanswered)))
        .ok_or_else(|| missing("connector", &key))
}

/// Fills in the tenant, and the secrets that are sent as they were shown.
fn complete(queues: &Queues, who: &Principal, mut config: ConnectorConfig) -> Answer<ConnectorConfig> {
    let key = named(who, config.tenant.take(), config.name.clone())?;
    let before = declared(queues, &key);
    before.iter().for_each(|before| secrets::reveal(&mut config, before));
    secrets::check_revealed(&config).map_err(invalid)?;
    // What was accepted once can be declared again, as a pause does.
    let known = before.as_ref().map(doubts).unwrap_or_default();
    match doubts(&config).into_iter().find(|doubt| !known.contains(doubt)) {
        Some(doubt) => Err(invalid(doubt)),
        None => Ok(ConnectorConfig { tenant: Some(key.tenant), ..config }),
    }
}

async fn set_connector(
    control: Arc<Control>,
    who: Principal,
    arrival: Arrival,
    Body(config): Body<ConnectorConfig>,
) -> Answer<Changed> {
    let key = named(&who, config.tenant.clone(), config.name.clone())?;
    let consent = control.directory.missing_consent(&key.tenant, &key.name).filter(|_| !config.paused);
    // In a copy, even the connector of a file must be resumed. That leaves its declaration as it is.
    let only_resumes =
        consent.is_some() && declared(&control.queues, &key).is_some_and(|it| secrets::hide(&it) == config);
    let mut changed = Changed::of(1, Vec::new());
    if !only_resumes {
        check_author(&control.queues, &key)?;
        check_members(&control, &config)?;
        changed =
            declare(&control, &who, &arrival, Definition::Connector(complete(&control.queues, &who, config)?.into()))
                .await?;
    }
    match consent {
        Some(record) => Ok(Changed::of(1, replication::write(&control, vec![record]).await?)),
        None => Ok(changed),
    }
}

async fn delete_connector(
    control: Arc<Control>,
    who: Principal,
    arrival: Arrival,
    Query(query): Query<QueueDeletion>,
) -> Answer<Changed> {
    let key = named(&who, query.tenant, query.name)?;
    // What is left of a connector that is no longer declared may be deleted too.
    if control.queues.catalog().get(&key).is_some_and(|declared| declared.definition.connector().is_none()) {
        return Err(missing("connector", &key));
    }
    delete(&control, &who, &arrival, &key, query.force).await
}

fn just_received(entry: PartitionEntry<'_>) -> PartitionEntry<'_> {
    PartitionEntry { received_at_us: clock::now().0 * 1_000, client_id: "sample-device", ..entry }
}

async fn test_connector(
    control: Arc<Control>,
    who: Principal,
    Body(trial): Body<ConnectorTrial>,
) -> Answer<TrialResult> {
    let (key, config, is_in_file) = match (trial.connector, trial.config) {
        (None, Some(config)) => {
            let config = complete(&control.queues, &who, config)?;
            (QueueKey::of(&Definition::Connector(config.clone().into()).check().map_err(invalid)?), config, false)
        }
        (Some(name), None) => {
            let key = named(&who, name.tenant, name.name)?;
            let is_in_file = control.queues.catalog().get(&key).is_some_and(|it| it.declared_in == DeclaredIn::File);
            let config = declared(&control.queues, &key).ok_or_else(|| missing("connector", &key))?;
            (key, config, is_in_file)
        }
        _ => return Err(Problem::invalid("connector", "give either connector or config")),
    };
    let real = match trial.message {
        Some(new) => {
            let message = message::build(new, &control.local.policies.policy(&key.tenant).0, control.local.clock.now());
            let message = message.map_err(|problem| problem.within("message"))?;
            let view = message.view();
            let entry = just_received(PartitionEntry::new(view.topic, view.payload));
            let entry = PartitionEntry { properties: view.properties, qos: view.qos, retain: view.retain, ..entry };
            let (client_id, user) =
                (trial.client_id.as_deref().unwrap_or(entry.client_id), &trial.user.unwrap_or_default());
            Some(Entries::from_iter([PartitionEntry { client_id, user, ..entry }]))
        }
        // Its data needs a birth, which a trial does not have.
        None if config.is_sparkplug() => None,
        None => first_entry(&control, &key).await,
    };
    let is_sample_made_up = real.is_none();
    let sample = real.unwrap_or_else(|| {
        let made_up = made_up_sample(&config);
        made_up.iter().map(|(topic, payload)| just_received(PartitionEntry::new(topic, payload))).collect()
    });
    let call = TryConnector { key, config: (!is_in_file).then_some(config), sample, is_sample_made_up };
    let mut members = control.peers.members().0;
    members.sort_by_key(|member| member.remote.is_some());
    for member in members {
        if let Some(result) = control.call(&member, call.clone()).await? {
            return Ok(result);
        }
    }
    Err(Problem::conflict(queues::NEEDS_READER))
}

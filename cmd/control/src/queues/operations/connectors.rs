//! Connectors: declare, list, try and delete them.

use super::{check_author, declare, delete, find, for_key, invalid, missing, named, page};
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::keys::Permissions;
use crate::queues::{self, Arrival, QueueKey, Queues, read, status};
use crate::records::{RecordStore, replication};
use bifro_api_types::connectors::{Connector, ConnectorConfig, ConnectorTrial, Resumption, TrialResult};
use bifro_api_types::keys::Principal;
use bifro_api_types::queues::{DeclaredIn, Queue, QueueDeletion, QueueName, QueuesQuery};
use bifro_api_types::request::Paged;
use bifro_api_types::{Changed, Page, Problem, Unanswered};
use bifro_broker::TenantPolicy;
use bifro_config::queues::Definition;
use bifro_config::secrets;
use bifro_connect::{Preview, Trial, group, made_up_sample};
use bifro_core::queue::{Entries, LogKind, PartitionEntry, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::{clock, message};
use bifro_mqtt::topic::filter_matches;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

calls! { Queues: TryConnector = "try_connector" }

fn shown(queues: &Queues, key: &QueueKey, queue: Queue) -> Option<Connector> {
    let awaits_resume = queues.store.directory.awaits_resume(&key.tenant, &key.name);
    Some(Connector { config: secrets::hide(&declared(queues, key)?), queue, awaits_resume })
}

pub async fn list_connectors(
    queues: Arc<Queues>,
    who: Principal,
    Paged(query, paging): Paged<QueuesQuery>,
) -> Answer<Page<Connector>> {
    page(&queues, who.checked_scope(query.tenant)?, &paging, |key, queue| shown(&queues, key, for_key(&who, queue)))
        .await
}

pub async fn show_connector(queues: Arc<Queues>, who: Principal, query: QueueName) -> Answer<Connector> {
    let key = named(&who, query.tenant, query.name)?;
    declared(&queues, &key).ok_or_else(|| missing("connector", &key))?;
    let (partitions, unanswered) = find(&queues, &key).await?;
    shown(&queues, &key, for_key(&who, status::show(&queues, &key, &partitions, &unanswered)))
        .ok_or_else(|| missing("connector", &key))
}

/// Fills in the tenant, the consumer group, and the secrets that are sent as they were shown.
async fn complete(queues: &Queues, who: &Principal, mut config: ConnectorConfig) -> Answer<ConnectorConfig> {
    let key = named(who, config.tenant.take(), config.name.clone())?;
    let before = declared(queues, &key);
    before.iter().for_each(|before| secrets::reveal(&mut config, before));
    secrets::check_revealed(&config).map_err(invalid)?;
    config.tenant = Some(key.tenant.clone());
    if group::is_unnamed(&config) {
        let cluster = queues.cluster_number().await?;
        queues.catalog().name_group(&key, &mut config, Some(cluster));
    }
    Ok(config)
}

pub async fn set_connector(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    config: ConnectorConfig,
) -> Answer<Changed> {
    let key = named(&who, config.tenant.clone(), config.name.clone())?;
    check_author(&queues, &key)?;
    check_members(&queues.peers, &config)?;
    let is_new = queues.catalog().revision(&key) == 0;
    let definition = Definition::Connector(complete(&queues, &who, config).await?.into());
    let mut changed = declare(&queues, &who, &arrival, definition).await?;
    // A connector that is made in a copy has nothing of the original.
    if let Some(consent) = queues.store.directory.consent_in_copy(&key.tenant, &key.name).filter(|_| is_new) {
        changed.unanswered = replication::write(&queues.store, vec![consent]).await?;
    }
    changed.notice = queues.store.directory.awaits_resume(&key.tenant, &key.name).then(|| {
        format!(
            "the connector stays paused until you run `bifroctl connector resume {} --tenant {:?}`",
            key.name, key.tenant
        )
    });
    Ok(changed)
}

pub async fn resume_connectors(queues: Arc<Queues>, who: Principal, which: Resumption) -> Answer<Changed> {
    let keys = match which.name {
        Some(name) => {
            let key = named(&who, which.tenant, name)?;
            declared(&queues, &key).ok_or_else(|| missing("connector", &key))?;
            vec![key]
        }
        None => {
            let only = who.checked_scope(which.tenant)?;
            connectors_of(&queues, |tenant| only.as_deref().is_none_or(|only| only == tenant))
        }
    };
    let waiting =
        Vec::from_iter(keys.iter().filter(|key| queues.store.directory.awaits_resume(&key.tenant, &key.name)));
    let records =
        waiting.iter().flat_map(|key| queues.store.directory.resumption(&key.tenant, &key.name, clock::now()));
    let records = Vec::from_iter(records);
    let unanswered = if records.is_empty() { Vec::new() } else { replication::write(&queues.store, records).await? };
    Ok(Changed::of(waiting.len(), unanswered))
}

/// The declared connectors of some tenants.
pub(crate) fn connectors_of(queues: &Queues, has_tenant: impl Fn(&str) -> bool) -> Vec<QueueKey> {
    let catalog = queues.catalog();
    let connectors = catalog.declared().filter(|(_, declared)| declared.definition.connector().is_some());
    connectors.map(|(key, _)| key).filter(|key| has_tenant(&key.tenant)).cloned().collect()
}

/// Pauses connectors, including those that are declared later, before a restore gives them messages.
pub(crate) async fn pause_for_restore(store: &RecordStore, keys: Vec<QueueKey>) -> Answer<Vec<Unanswered>> {
    let keys = HashSet::<_>::from_iter(keys);
    let records =
        Vec::from_iter(keys.iter().filter_map(|key| store.directory.pause_for_restore(&key.tenant, &key.name)));
    if records.is_empty() { Ok(Vec::new()) } else { replication::write(store, records).await }
}

pub async fn delete_connector(
    queues: Arc<Queues>,
    who: Principal,
    arrival: Arrival,
    query: QueueDeletion,
) -> Answer<Changed> {
    let key = named(&who, query.tenant, query.name)?;
    // What is left of a connector that is no longer declared may be deleted too.
    if queues.catalog().get(&key).is_some_and(|declared| declared.definition.connector().is_none()) {
        return Err(missing("connector", &key));
    }
    delete(&queues, &who, &arrival, &key, query.force).await
}

fn just_received(entry: PartitionEntry<'_>) -> PartitionEntry<'_> {
    PartitionEntry { received_at_us: clock::now().0 * 1_000, client_id: "sample-device", ..entry }
}

pub async fn test_connector(queues: Arc<Queues>, who: Principal, trial: ConnectorTrial) -> Answer<TrialResult> {
    let (key, config, is_in_file) = match (trial.connector, trial.config) {
        (None, Some(config)) => {
            let config = complete(&queues, &who, config).await?;
            (QueueKey::of(&Definition::Connector(config.clone().into()).check().map_err(invalid)?), config, false)
        }
        (Some(name), None) => {
            let key = named(&who, name.tenant, name.name)?;
            let is_in_file = queues.catalog().get(&key).is_some_and(|it| it.declared_in == DeclaredIn::File);
            let config = declared(&queues, &key).ok_or_else(|| missing("connector", &key))?;
            (key, config, is_in_file)
        }
        _ => return Err(Problem::invalid("connector", "give either connector or config")),
    };
    let real = match trial.message {
        Some(new) => {
            let settings = queues.local.policies.policy(&key.tenant).0;
            let message = message::build(new, &key.tenant, &settings, queues.local.clock.now());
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
        None => first_entry(&queues, &key).await,
    };
    let is_sample_made_up = real.is_none();
    let sample = real.unwrap_or_else(|| {
        let made_up = made_up_sample(&config);
        made_up.iter().map(|(topic, payload)| just_received(PartitionEntry::new(topic, payload))).collect()
    });
    let call = TryConnector { key, config: (!is_in_file).then_some(config), sample, is_sample_made_up };
    let mut members = queues.peers.members().0;
    bifro_core::sort::by_key(&mut members, |member| member.remote.is_some());
    for member in members {
        if let Some(result) = queues.peers.call(&member, call.clone()).await? {
            return Ok(result);
        }
    }
    Err(Problem::conflict(queues::NEEDS_READER))
}

/// As it is declared: without secrets if that is in a file.
pub(crate) fn declared(queues: &Queues, key: &QueueKey) -> Option<ConnectorConfig> {
    queues.catalog().get(key)?.definition.connector().cloned()
}

/// A node of 0.5 cannot read a declaration with a newer key, and would stop filling its queue.
fn check_members(peers: &Peers, config: &ConnectorConfig) -> Answer<()> {
    match peers.older_members().filter(|_| config.for_previous_release() != *config) {
        Some(older) => Err(Problem::conflict(format!(
            "deliver_expired, reorder_timeout_ms and accept_any_host_name need 0.6 on all nodes, but {older}"
        ))),
        None => Ok(()),
    }
}

/// Tries a configuration, or else the connector in the node's file. The answer is `None` if the node cannot run it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct TryConnector {
    key: QueueKey,
    config: Option<ConnectorConfig>,
    sample: Entries,
    is_sample_made_up: bool,
}

impl Call for TryConnector {
    const TIMEOUT: Duration = WORK_TIMEOUT.saturating_add(Duration::from_secs(1));
    type Answer = Option<TrialResult>;

    async fn run(self, queues: &Arc<Queues>) -> Answer<Option<TrialResult>> {
        let Self { key, config, sample: entries, is_sample_made_up } = self;
        let config = config.or_else(|| queues.own_file(&key)?.connector().cloned());
        let Some(config) = config.filter(|_| queues.runs_connectors) else { return Ok(None) };
        let target = secrets::check_revealed(&config).and_then(|()| bifro_connect::target(&config)).map_err(invalid)?;
        let node = queues.local.node().to_string();
        let trial = async move {
            let (entry, deadline) = (entries.iter().next(), Instant::now() + WORK_TIMEOUT);
            let target_problem = match timeout_at(deadline, target.probe()).await {
                Ok(outcome) => outcome.err().map(|fault| fault.to_string()),
                Err(_) => Some(format!("the target has not answered within {} s", WORK_TIMEOUT.as_secs())),
            };
            let trial = entry.map(|entry| Trial::new(&config, entry)).transpose().map_err(invalid)?;
            let Preview { records: sample, problem } = trial.as_ref().map_or_default(|it| it.preview(&*target));
            let sample_problem = match entry.zip(trial) {
                Some((entry, _)) if !config.filters.iter().any(|filter| filter_matches(filter, entry.topic)) => {
                    Some(format!("no filter matches the topic {:?}", entry.topic))
                }
                Some((_, trial)) if target_problem.is_none() && problem.is_none() => {
                    timeout_at(deadline, trial.rehearse(&*target)).await.unwrap_or_default()
                }
                _ => problem,
            };
            let is_sample_left_out = entry.is_some() && sample.is_none() && sample_problem.is_none();
            Ok(TrialResult { node, target_problem, sample, sample_problem, is_sample_left_out, is_sample_made_up })
        };
        let outcome = queues.readers.runtime(&queues.local).spawn(trial).await;
        outcome.map_err(|_| Problem::unavailable("the connector has failed: see the log"))?.map(Some)
    }
}

/// The first entry of the backlog, if it can be read.
async fn first_entry(queues: &Queues, key: &QueueKey) -> Option<Entries> {
    let partition = find(queues, key).await.ok()?.0.into_iter().find(|status| status.shown.messages > 0)?;
    let batch = read(&queues.peers, &partition.key, LogKind::Backlog, Position::default()).await.ok()??;
    Some(batch.iter().take(1).map(|(entry, _)| entry).collect())
}

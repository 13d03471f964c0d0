//! Checks a connector, and tries it on a node.

use super::Answer;
use super::queues::{find, invalid};
use crate::Control;
use crate::calls::Call;
use crate::cluster::upgrade::older_member;
use crate::queues::{QueueKey, Queues, read};
use bifro_api_types::Problem;
use bifro_api_types::connectors::{ConnectorConfig, TrialResult};
use bifro_config::secrets;
use bifro_connect::{Preview, Trial};
use bifro_core::queue::{Entries, LogKind, Position};
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_mqtt::topic::filter_matches;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

calls! { TryConnector = "try_connector" }

/// As it is declared: without secrets if that is in a file.
pub fn declared(queues: &Queues, key: &QueueKey) -> Option<ConnectorConfig> {
    queues.catalog().get(key)?.definition.connector().cloned()
}

/// A node of 0.4 cannot read a declaration with these keys, and would stop filling its queue.
pub fn check_members(control: &Control, config: &ConnectorConfig) -> Answer<()> {
    match older_member(control).filter(|_| config.decode.is_some() || config.keep_old_values.is_some()) {
        Some(older) => Err(Problem::conflict(format!("decode and keep_old_values need 0.5 on all nodes, but {older}"))),
        None => Ok(()),
    }
}

/// Tries a configuration, or else the connector in the node's file. The answer is `None` if the node cannot run it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TryConnector {
    pub key: QueueKey,
    pub config: Option<ConnectorConfig>,
    pub sample: Entries,
    pub is_sample_made_up: bool,
}

impl Call for TryConnector {
    const TIMEOUT: Duration = WORK_TIMEOUT.saturating_add(Duration::from_secs(1));
    type Answer = Option<TrialResult>;

    async fn run(self, control: &Arc<Control>) -> Result<Option<TrialResult>, Problem> {
        let Self { key, config, sample, is_sample_made_up } = self;
        let config = config.or_else(|| control.queues.own_file(&key)?.connector().cloned());
        let Some(config) = config.filter(|_| control.queues.runs_connectors) else { return Ok(None) };
        let target = secrets::check_revealed(&config).and_then(|()| bifro_connect::target(&config)).map_err(invalid)?;
        let node = control.local.node().to_string();
        let trial = async move {
            let (entry, deadline) = (sample.iter().next(), Instant::now() + WORK_TIMEOUT);
            let target_problem = match timeout_at(deadline, target.probe()).await {
                Ok(outcome) => outcome.err().map(|fault| fault.to_string()),
                Err(_) => Some(format!("the target has not answered within {} s", WORK_TIMEOUT.as_secs())),
            };
            let trial = entry.map(|entry| Trial::new(&config, entry)).transpose().map_err(invalid)?;
            let Preview { records, problem } = trial.as_ref().map(|it| it.preview(&*target)).unwrap_or_default();
            let sample_problem = match entry.zip(trial) {
                Some((entry, _)) if !config.filters.iter().any(|filter| filter_matches(filter, entry.topic)) => {
                    Some(format!("no filter matches the topic {:?}", entry.topic))
                }
                Some((_, trial)) if target_problem.is_none() && problem.is_none() => {
                    timeout_at(deadline, trial.rehearse(&*target)).await.unwrap_or_default()
                }
                _ => problem,
            };
            let is_sample_left_out = entry.is_some() && records.is_none() && sample_problem.is_none();
            Ok(TrialResult {
                node,
                target_problem,
                sample: records,
                sample_problem,
                is_sample_left_out,
                is_sample_made_up,
            })
        };
        control.queues.on_connector_thread(trial).await?.map(Some)
    }
}

/// The first entry of the backlog, if it can be read.
pub async fn first_entry(control: &Arc<Control>, key: &QueueKey) -> Option<Entries> {
    let partition = find(control, key).await.ok()?.0.into_iter().find(|status| status.shown.messages > 0)?;
    let batch = read(control, &partition.key, LogKind::Backlog, Position::default()).await.ok()??;
    Some(batch.iter().take(1).map(|(entry, _)| entry).collect())
}

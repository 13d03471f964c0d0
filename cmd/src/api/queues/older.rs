//! What queues need while the cluster has a node of release 0.3.

use super::partitions::{OnPartition, PartitionKey};
use crate::api::Api;
use crate::api::calls::{Call, Member};
use crate::api::cluster::upgrade::require_upgrade;
use crate::config::queues::Definition;
use crate::directory::Record;
use bifro_api_types::Problem;
use bifro_core::queue::{Entries, LogKind, PartitionOp, PartitionOutcome, Settlement};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// How often a reader asks a leader of 0.3 for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The keys and the kinds that 0.3 knows.
const QUEUE_KEYS: &str = "name tenant filters partitions partition_by max_mib when_full ack_timeout_s";
const CONNECTOR_KEYS: &str = "name kind url tenant filters incoming paused partitions partition_by max_mib when_full \
    timeout_s user password password_file ca_file cert_file key_file body headers topic qos client_id batch secret \
    secret_file table columns key sasl incoming_topic version local_prefix remote_prefix retain";
const KINDS: &str = "http kafka mqtt postgres";

calls! { OnNewerPartition = "on_partition_2" }

/// What 0.3 could not read in a declaration. It would take the queue for withdrawn, and close its partitions.
fn new_feature(definition: &Definition) -> Option<String> {
    let (config, keys) = match definition {
        Definition::Queue(config) => (json!(config), QUEUE_KEYS),
        Definition::Connector(config) => (json!(config), CONNECTOR_KEYS),
    };
    let lacks = |known: &str, word: &str| known.split(' ').all(|it| it != word);
    let kind = config["kind"].as_str().filter(|kind| lacks(KINDS, kind)).map(|kind| format!("the kind {kind}"));
    kind.or_else(|| config.as_object()?.keys().find(|key| lacks(keys, key)).cloned())
        .or_else(|| has_new_placeholder(&config.to_string()).then(|| "this form of placeholder".to_owned()))
}

/// 0.3 would refuse a new name. It would take a conversion or a quoted key for a part of a JSON key, and find no value.
fn has_new_placeholder(json: &str) -> bool {
    let mut names = json.split("${").skip(1).filter_map(|rest| rest.split('}').next());
    names.any(|name| {
        ["time_ns", "raw.", "json["].iter().any(|start| name.starts_with(start))
            || ["|", "['", "[\\\""].iter().any(|sign| name.contains(sign))
    })
}

/// Refuses a declaration that a member could not read.
pub(in crate::api) fn check(api: &Api, definition: &Definition) -> Result<(), Problem> {
    new_feature(definition).map_or(Ok(()), |feature| require_upgrade(api, &feature))
}

/// Takes such declarations out of the records of a file. Returns the reason if there were any.
pub(super) fn hold_back(api: &Api, records: &mut Vec<Record>) -> Option<Problem> {
    let feature_of = |record: &Record| new_feature(&Definition::deserialize(&record.value).ok()?);
    let problem = require_upgrade(api, &records.iter().find_map(feature_of)?).err()?;
    records.retain(|record| feature_of(record).is_none());
    Some(problem)
}

/// A name that 0.3 does not know, so that it answers that it is older.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct OnNewerPartition(OnPartition);

impl Call for OnNewerPartition {
    const TIMEOUT: Duration = OnPartition::TIMEOUT;
    type Answer = PartitionOutcome;

    async fn run(self, api: &Arc<Api>) -> Result<PartitionOutcome, Problem> {
        self.0.run(api).await
    }
}

/// Runs an operation on a leader of either release. With 0.3, notes are lost, and dead letters can be repeated.
pub(super) async fn run_on(
    api: &Arc<Api>,
    leader: &Member,
    partition: &PartitionKey,
    op: PartitionOp,
) -> Result<PartitionOutcome, Problem> {
    if leader.remote.is_some() {
        match api.call(leader, OnNewerPartition(OnPartition(partition.clone(), op.clone()))).await {
            Err(problem) if problem.older_release => return translate(api, leader, partition, op).await,
            answer => return answer,
        }
    }
    OnPartition(partition.clone(), op).run(api).await
}

async fn translate(
    api: &Arc<Api>,
    leader: &Member,
    partition: &PartitionKey,
    op: PartitionOp,
) -> Result<PartitionOutcome, Problem> {
    let run = |op| api.call(leader, OnPartition(partition.clone(), op));
    Ok(match op {
        PartitionOp::Peek => PartitionOutcome::Resumed(0, Box::default()),
        PartitionOp::Resume => match run(PartitionOp::Claim).await? {
            PartitionOutcome::Claimed(epoch) => PartitionOutcome::Resumed(epoch, Box::default()),
            refusal => refusal,
        },
        // The first call checks the epoch, and waits while the backlog is empty.
        PartitionOp::Ahead(epoch, from) => match run(PartitionOp::Next(epoch)).await? {
            PartitionOutcome::Batch(first) if first.from < from => {
                let outcome = run(PartitionOp::Read(LogKind::Backlog, from)).await?;
                if matches!(&outcome, PartitionOutcome::Batch(batch) if batch.chunks.is_empty()) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                outcome
            }
            outcome => outcome,
        },
        // A commit that does not move the head would drop its dead letters.
        PartitionOp::Settle(settlement) => {
            let Settlement { epoch, upto, dead, .. } = *settlement;
            match run(PartitionOp::Commit(epoch, None, dead)).await? {
                PartitionOutcome::Done(_) => run(PartitionOp::Commit(epoch, Some(upto), Entries::default())).await?,
                refusal => refusal,
            }
        }
        op => run(op).await?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_placeholders_need_the_upgrade() {
        let is_new = |body: &str| has_new_placeholder(&json!(body).to_string());
        for body in ["${json.ts|unix_s}", "${json.a[\"b.c\"]}", "${json[0]}", "${time_ns}", "${raw.payload}"] {
            assert!(is_new(body), "{body}");
        }
        assert!(!is_new("${json.time_ns}|[\"${topic}\"]"));
    }
}

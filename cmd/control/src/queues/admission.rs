//! Checks a queue against its tenant's quota before it is declared. Partitions count their filters as subscriptions,
//! but never refuse them, so a queue exists whole or not at all.

use super::catalog::without_secrets;
use super::partitions::{Led, PartitionKey};
use super::{QueueKey, Queues};
use crate::Answer;
use crate::calls::Call;
use bifro_api_types::Problem;
use bifro_broker::TenantPolicy;
use bifro_config::queues::Definition;
use bifro_core::settings::{QuotaScope, Resource};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::MutexGuard;

const QUOTA: Resource = Resource::TotalPersistentSubscriptions;

calls! { Queues: WeighQueue = "weigh_queue" }

/// Asks a node how many subscriptions the tenant has there, and how many a declaration would add.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct WeighQueue(Definition);

impl Call for WeighQueue {
    const IS_SERVED_EARLY: bool = true;
    type Answer = (u64, u64);

    async fn run(self, queues: &Arc<Queues>) -> Answer<(u64, u64)> {
        let shape = self.0.shape().map_err(|error| Problem::invalid(&error.key, error.problem))?;
        let led = Led::read(queues, QueueKey::of(&shape).into()).await?;
        let partitions = shape.partitions().map(|id| PartitionKey { tenant: shape.tenant.clone(), id });
        let wanted = partitions.filter(|partition| led.is_home_of(partition)).count() * shape.terms.filters.len();
        let present = led.partitions.values().map(|report| report.terms.filters.len()).sum();
        let used = queues.local.registry.find(&shape.tenant).map_or(0, |tenant| tenant.quota.used(QUOTA));
        Ok((used, wanted.saturating_sub(present) as u64))
    }
}

/// Hold the result until the partitions exist, so that the tenant's next declaration counts them.
pub(super) async fn admit<'a>(
    queues: &'a Queues,
    tenant: &str,
    definition: &Definition,
) -> Answer<Option<MutexGuard<'a, ()>>> {
    let (settings, limits) = queues.local.policies.policy(tenant);
    let limit = limits.limit(QUOTA);
    if limit == 0 {
        return Ok(None);
    }
    let turn = queues.declarers.turn(tenant).await;
    let mut weights = Vec::from_iter(queues.peers.call_all(WeighQueue(without_secrets(definition))).await.split().0);
    if settings.quota_scope == QuotaScope::Cluster {
        weights = vec![weights.iter().fold((0, 0), |sum, (used, added)| (sum.0 + used, sum.1 + added))];
    }
    let Some((used, added)) = weights.into_iter().find(|&(used, added)| added > 0 && used + added > limit) else {
        return Ok(Some(turn));
    };
    queues.local.metrics.records_refused.add(1);
    Err(Problem::conflict(format!(
        "the queue needs {added} more subscriptions, and the tenant uses {used} of the {limit} that quota.{} allows: \
         use fewer partitions or filters, or have the quota raised",
        QUOTA.key()
    )))
}

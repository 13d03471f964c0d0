//! Asks `admin.authorization_url` whether a client may use a topic.

use super::Webhooks;
use crate::calls::walk::RETRY_PAUSE;
use crate::cells::Phase;
use crate::local::Local;
use bifro_access::auth::http_client::{CallError, CallQueue, body};
use bifro_access::turns::FairTurns;
use bifro_api_types::clients::Protocol;
use bifro_broker::{AdminCommand, Decisions, TopicService};
use bifro_core::client::Client;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::plugin::Action;
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_events::selection::address_of;
use bifro_mqtt::session::Question;
use reqwest::{Method, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Requests under way for one tenant. Small tenants can have a quarter more. Further ones wait.
const REQUESTS_MAX: u64 = 48;
/// How long a client waits for an answer, its turn included.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long the service may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of an answer at most: enough for the most filters in a packet.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Passes the questions of the shards to the webhook threads.
#[derive(Debug)]
struct Asker {
    authorizer: Arc<Authorizer>,
    runtime: tokio::runtime::Handle,
}

impl TopicService for Asker {
    fn ask(&self, shard: ShardId, slot: Slot, client: Client, question: Question) {
        self.runtime.spawn(self.authorizer.clone().decide(shard, slot, client, question));
    }
}

/// Makes the shards ask, if there is a URL. Returns only when all of them do, so that no client is served without.
pub(crate) async fn start(webhooks: &Arc<Webhooks>) {
    let Some(url) = webhooks.service.authorization_url.clone() else { return };
    let queue = CallQueue::new(FairTurns::new(REQUESTS_MAX), TIMEOUT);
    let authorizer = Authorizer { webhooks: webhooks.clone(), url, queue };
    let asker = Arc::new(Asker { authorizer: Arc::new(authorizer), runtime: webhooks.local.webhook_runtime().clone() });
    let Local { shards, state, .. } = &*webhooks.local;
    while shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Authorize(asker.clone(), reply)).await.is_err() {
        // A shard that has ended is not going to serve anybody.
        if state.readiness.phase() == Phase::Draining {
            return;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Runs on the webhook threads.
#[derive(Debug)]
struct Authorizer {
    webhooks: Arc<Webhooks>,
    url: Url,
    queue: CallQueue,
}

impl Authorizer {
    async fn decide(self: Arc<Self>, shard: ShardId, slot: Slot, client: Client, question: Question) {
        let Local { shards, metrics, .. } = &*self.webhooks.local;
        // The box keeps a question small while it waits.
        let queued = self.queue.run(&client.tenant, async { Box::pin(self.ask(&client, &question)).await });
        let answer = tokio::time::timeout(WAIT_MAX, queued).await.unwrap_or(Err(CallError::Slow(WAIT_MAX)));
        metrics.authorization_requests.add_shared(1);
        metrics.authorization_failures.add_shared(answer.is_err().into());
        let allowed = answer.map_err(|error| format!("admin.authorization_url: {error}").into());
        let valid_for = Duration::from_secs(self.webhooks.config.authorization_cache_s.into());
        let decisions = Decisions { slot, question, allowed, valid_for };
        // The connection waits for it.
        while !shards.tell(shard.index(), AdminCommand::Decisions(decisions.clone())) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn ask(&self, client: &Client, Question { action, topics }: &Question) -> Result<Vec<bool>, CallError> {
        let request = json!({
            "tenant": &*client.tenant, "client_id": client.client_id, "user": client.user, "address": address_of(client),
            "protocol": Protocol::from(client.version), "topics": topics,
            "action": if *action == Action::Publish { "publish" } else { "subscribe" },
        });
        let response =
            self.webhooks.service.send(Method::POST, &self.url, &self.webhooks.next_id(), &request.to_string()).await?;
        let answer: Value = serde_json::from_slice(&body(response, ANSWER_BYTES_MAX).await?).unwrap_or_default();
        match Vec::<bool>::deserialize(&answer["allowed"]) {
            Ok(allowed) if allowed.len() == topics.len() => Ok(allowed),
            _ => Err(CallError::Content("`allowed` must have true or false for each topic".to_owned())),
        }
    }
}

//! Asks `admin.authorization_url` whether a client may use a topic.

use super::selector::{Protocol, address_of};
use super::shards::SHARD_TIMEOUT;
use super::walk::RETRY_PAUSE;
use super::{Api, lock};
use crate::auth::http_client::{CallError, body};
use bifro_cluster::tasks;
use bifro_core::client::Client;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::plugin::Action;
use bifro_core::tenant::TenantName;
use bifro_mqtt::session::Question;
use bifro_net::broker::{AdminCommand, Rulings, TopicService};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Requests under way at most, and of these for one tenant, which must not starve the others. Further ones wait.
const REQUESTS_MAX: usize = 64;
const TENANT_REQUESTS_MAX: usize = 48;
/// How long a client waits for an answer, its turn included.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of an answer at most: enough for the most filters in a packet.
const ANSWER_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
struct Asker {
    api: Arc<Api>,
    runtime: tokio::runtime::Handle,
    turns: Arc<Turns>,
}

/// Used on the admin thread only.
#[derive(Debug)]
struct Turns {
    all: Semaphore,
    by_tenant: Mutex<HashMap<TenantName, Arc<Semaphore>>>,
}

impl TopicService for Asker {
    fn ask(&self, shard: ShardId, slot: Slot, client: Client, question: Question) {
        let (api, turns) = (self.api.clone(), self.turns.clone());
        self.runtime.spawn(tasks::task(async move {
            let asking = async {
                let new = || Arc::new(Semaphore::new(TENANT_REQUESTS_MAX));
                let own = lock(&turns.by_tenant).entry(client.tenant.clone()).or_insert_with(new).clone();
                let _turn = (own.acquire().await, turns.all.acquire().await);
                api.authorize(&client, &question).await
            };
            let answer = tokio::time::timeout(TIMEOUT, asking).await.unwrap_or(Err(CallError::Slow(TIMEOUT)));
            api.metrics.authorization_requests.add(1);
            api.metrics.authorization_failures.add(answer.is_err().into());
            let allowed = answer.map_err(|error| format!("admin.authorization_url: {error}").into());
            let rulings = Rulings {
                slot,
                question,
                allowed,
                valid_for: Duration::from_secs(api.config.authorization_cache_s.into()),
            };
            // The connection waits for it.
            while !api.tell(shard.index(), AdminCommand::Rulings(rulings.clone())) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }));
    }
}

impl Api {
    /// Returns only when all shards ask, so that no client is served without.
    pub(super) async fn start_authorization(self: &Arc<Self>) {
        if self.webhooks.authorization_url.is_none() {
            return;
        }
        let (runtime, turns) = (
            tokio::runtime::Handle::current(),
            Arc::new(Turns { all: Semaphore::new(REQUESTS_MAX), by_tenant: Mutex::default() }),
        );
        let asker = Arc::new(Asker { api: self.clone(), runtime, turns });
        while self.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Authorize(asker.clone(), reply)).await.is_err() {
            // A shard that has ended is not going to serve anybody.
            if self.admin.readiness.phase() == crate::admin::Phase::Draining {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn authorize(&self, client: &Client, Question { action, topics }: &Question) -> Result<Vec<bool>, CallError> {
        let (service, url) =
            self.webhooks.service.as_ref().zip(self.webhooks.authorization_url.as_ref()).expect("it has been started");
        let request = json!({
            "tenant": &*client.tenant, "client_id": client.client_id, "user": client.user, "address": address_of(client),
            "protocol": Protocol::from(client.version), "topics": topics,
            "action": if *action == Action::Publish { "publish" } else { "subscribe" },
        });
        let response = service.send(Method::POST, url, &service.next_id(self), &request.to_string()).await?;
        let answer: Value = serde_json::from_slice(&body(response, ANSWER_BYTES_MAX).await?).unwrap_or_default();
        match Vec::<bool>::deserialize(&answer["allowed"]) {
            Ok(allowed) if allowed.len() == topics.len() => Ok(allowed),
            _ => Err(CallError::Content("`allowed` must have true or false for each topic".to_owned())),
        }
    }
}

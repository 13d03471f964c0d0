//! Fetches the settings of tenants from `admin.tenants_url`.
//!
//! A wrong value costs only itself: its key keeps the value from before. The settings are saved, so that they also hold
//! after a restart while the service is down.

use super::Webhooks;
use crate::local::tasks::spawn;
use crate::policies::{Overrides, flatten};
use crate::records::RecordStore;
use crate::records::enforcement::Enforcer;
use arc_swap::ArcSwap;
use bifro_access::auth::LoadError;
use bifro_access::auth::http_client::body as read_body;
use bifro_access::journal::{Draft, Journal, Journaled};
use reqwest::{Method, Url};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The name of the file in the data directory.
const FILE: &str = "tenants.jsonl";
/// Bytes of the settings of all tenants.
const SETTINGS_BYTES_MAX: usize = 16 << 20;

#[derive(Deserialize)]
struct Answer {
    tenants: BTreeMap<String, Map<String, Value>>,
}

#[derive(Debug)]
pub(crate) struct Fetched {
    webhooks: Arc<Webhooks>,
    enforcer: Arc<Enforcer>,
    url: Url,
    pub(crate) saved: Arc<Saved>,
}

/// The settings in force, and their file.
#[derive(Debug)]
pub(crate) struct Saved {
    current: ArcSwap<BTreeMap<String, Overrides>>,
    /// None on a node without a disk.
    journal: Option<Journal>,
}

impl Saved {
    pub(crate) fn open(data_dir: Option<&Path>) -> Result<Self, LoadError> {
        let mut current = BTreeMap::new();
        let take = |(tenant, overrides)| drop(current.insert(tenant, overrides));
        let journal = data_dir.map(|dir| Journal::open(dir.join(FILE), take)).transpose()?;
        Ok(Self { current: ArcSwap::from_pointee(current), journal })
    }
}

impl Journaled for Saved {
    fn journal(&self) -> Option<&Journal> {
        self.journal.as_ref()
    }

    fn write_all(&self, draft: &mut Draft<'_>) -> io::Result<()> {
        self.current.load_full().iter().try_for_each(|tenant| draft.add(tenant))
    }
}

impl Fetched {
    /// Puts the saved settings in force. `None` if there is no URL.
    pub(crate) fn open(webhooks: &Arc<Webhooks>, store: &RecordStore) -> Result<Option<Arc<Self>>, LoadError> {
        let Some(url) = webhooks.service.tenants_url.clone() else { return Ok(None) };
        let saved = Arc::new(Saved::open(store.local.data_dir.as_deref())?);
        webhooks.local.policies.set_fetched(BTreeMap::clone(&saved.current.load()), &webhooks.local.registry);
        Ok(Some(Arc::new(Self { webhooks: webhooks.clone(), enforcer: store.enforcer.clone(), url, saved })))
    }

    /// Waits a moment for the first answer.
    pub(crate) async fn start(self: &Arc<Self>) {
        let (fetched, first) = oneshot::channel();
        spawn(self.clone().follow(fetched));
        let _ = tokio::time::timeout(crate::local::PATIENCE, first).await;
    }

    async fn follow(self: Arc<Self>, fetched: oneshot::Sender<()>) {
        let (webhooks, mut fetched, mut last) = (self.webhooks.clone(), Some(fetched), Vec::new());
        loop {
            let body = match webhooks.service.send(Method::GET, &self.url, &webhooks.next_id(), "").await {
                Ok(response) => read_body(response, SETTINGS_BYTES_MAX).await,
                Err(error) => Err(error),
            };
            let applied = match body {
                Ok(body) if body == last && self.saved.damage().is_none() => Ok(()),
                Ok(body) => {
                    let applied = self.apply(&body).await;
                    if applied.is_ok() {
                        last = body;
                    }
                    applied
                }
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = applied {
                webhooks.local.metrics.webhook_failures.add_shared(1);
                tracing::warn!(
                    error,
                    "admin.tenants_url returned unusable settings; the current ones stay in their place"
                );
            }
            drop(fetched.take());
            tokio::time::sleep(Duration::from_secs(webhooks.config.tenants_interval_s.into())).await;
        }
    }

    /// Puts all that is right in force. Fails with the first thing that is not.
    async fn apply(&self, body: &[u8]) -> Result<(), String> {
        let Answer { tenants } = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let (mut checked, mut problems) = (BTreeMap::new(), Vec::new());
        for (name, table) in tenants {
            let mut note = |key: &str, problem| problems.push(format!("tenant {name:?}: {key}: {problem}"));
            match bifro_core::tenant::check_name(&name) {
                Ok(()) => drop(checked.insert(name.clone(), self.usable(&name, flatten(table), note))),
                Err(problem) => note("its name", problem),
            }
            // There may be many thousands.
            tokio::task::yield_now().await;
        }
        if checked != *self.saved.current.load_full() || self.saved.damage().is_some() {
            let local = &self.webhooks.local;
            let changed = local.policies.set_fetched(checked.clone(), &local.registry);
            self.enforcer.announce_tenants(changed.into_iter().collect()).await;
            self.saved.current.store(Arc::new(checked));
            self.save().await;
        }
        problems.into_iter().next().map_or(Ok(()), Err)
    }

    /// Replaces each wrong value with the current one, or else leaves it out.
    fn usable(&self, tenant: &str, mut new: Overrides, mut note: impl FnMut(&str, String)) -> Overrides {
        let current = self.saved.current.load().get(tenant).cloned().unwrap_or_default();
        new.retain(|_, value| !value.is_null());
        while let Err((key, problem)) = self.webhooks.local.policies.check_fetched(tenant, &new) {
            note(&key, problem);
            let Some(wrong) = new.remove(&key) else { return current };
            new.extend(current.get(&key).filter(|&value| *value != wrong).map(|value| (key, value.clone())));
        }
        new
    }

    async fn save(&self) {
        let saved = self.saved.clone();
        let write = move || saved.journal().map(|journal| journal.restore(&*saved));
        if let Ok(Some(Err(error))) = tokio::task::spawn_blocking(write).await {
            tracing::error!(%error, "the settings of admin.tenants_url cannot be saved in node.data_dir");
        }
    }
}

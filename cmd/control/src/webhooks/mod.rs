//! Calls to a web service of the operator, and the events that go to it in batches.

pub(crate) mod authorization;
pub(crate) mod fetched;

use crate::local::Local;
use crate::local::tasks::spawn;
use crate::streams::{Spec, Stamped, Streams, Tap};
use bifro_access::auth::LoadError;
use bifro_access::auth::http_client::{CallError, Caller, parse_proxy, parse_url};
use bifro_api_types::streams::StreamEvent;
use bifro_connect::Signer;
use bifro_core::config::AdminConfig;
use bifro_core::event::EventKind;
use bifro_events::clock;
use reqwest::{Method, Response, Url};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

/// How long the service may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Events in one request at most, and how long the first waits for more.
const BATCH_MAX: usize = 500;
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// The first and the longest pause before a request is repeated.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));
const SECRET_FILE_BYTES_MAX: usize = 4_096;

/// The web service.
#[derive(Debug)]
pub(crate) struct Service {
    caller: Caller,
    signer: Signer,
    pub(crate) authorization_url: Option<Url>,
    events_url: Option<Url>,
    pub(crate) tenants_url: Option<Url>,
}

impl Service {
    /// None if `[admin]` has no URL.
    pub(crate) fn load(config: &AdminConfig) -> Result<Option<Self>, LoadError> {
        let url = |key, text: &str| (!text.is_empty()).then(|| parse_url(key, text)).transpose();
        let events_url = url("admin.events_url", &config.events_url)?;
        let tenants_url = url("admin.tenants_url", &config.tenants_url)?;
        let authorization_url = url("admin.authorization_url", &config.authorization_url)?;
        if events_url.is_none() && tenants_url.is_none() && authorization_url.is_none() {
            return Ok(None);
        }
        let signer = load_signer(&config.webhook_secret_file)?;
        let ca_file = (!config.webhook_ca_file.is_empty()).then(|| Path::new(&config.webhook_ca_file));
        let proxy_url = Some(config.webhook_proxy_url.as_str()).filter(|url| !url.is_empty());
        let proxy = parse_proxy("admin.webhook_proxy_url", proxy_url)?;
        let caller = Caller::new(proxy.as_ref(), "admin.webhook_ca_file", ca_file, TIMEOUT)?;
        Ok(Some(Self { caller, signer, authorization_url, events_url, tenants_url }))
    }

    /// A repetition has the same `id`.
    pub(crate) async fn send(&self, method: Method, url: &Url, id: &str, body: &str) -> Result<Response, CallError> {
        let time = (clock::now().0 / 1_000).to_string();
        let signature = self.signer.sign(id, &time, body.as_bytes());
        let request = |client: &reqwest::Client| {
            let request = client.request(method.clone(), url.clone()).header("content-type", "application/json");
            let request = request.header("webhook-id", id).header("webhook-timestamp", &time);
            request.header("webhook-signature", &signature).body(body.to_owned())
        };
        let response = self.caller.send(request).await?;
        if response.status().is_success() { Ok(response) } else { Err(CallError::Status(response.status().as_u16())) }
    }
}

fn load_signer(file: &str) -> Result<Signer, LoadError> {
    const SETTING: &str = "admin.webhook_secret_file";
    let text = bifro_transport::files::read_text(Path::new(file), SECRET_FILE_BYTES_MAX)
        .map_err(|fault| LoadError::setting(SETTING, format!("{file}: {}", fault.problem)))?;
    let signer = Signer::parse(&text).map_err(|problem| LoadError::setting(SETTING, format!("{file} {problem}")))?;
    signer.warn_of_text(SETTING);
    Ok(signer)
}

/// Sends events to the service.
#[derive(Debug)]
pub(crate) struct Webhooks {
    pub(crate) local: Arc<Local>,
    pub(crate) service: Service,
    pub(crate) config: AdminConfig,
    is_sending: AtomicBool,
    requests: AtomicU64,
}

impl Webhooks {
    pub(crate) fn new(local: Arc<Local>, service: Service, config: &AdminConfig) -> Self {
        let (is_sending, requests) = Default::default();
        Self { local, service, config: config.clone(), is_sending, requests }
    }

    pub(crate) fn start(self: &Arc<Self>, streams: &Streams) {
        if let Some(url) = self.service.events_url.clone() {
            let (tap, events) = streams.lasting_tap(Spec::Presence { tenant: None });
            let is_wanted = |kind: &EventKind| self.config.events.iter().any(|name| name == kind.name());
            let kinds = EventKind::ALL.iter().copied().filter(is_wanted).collect();
            self.local.reporter.webhook.set((tap, kinds)).expect("a node starts once");
            spawn(self.clone().send_events(url, events));
        }
    }

    pub(crate) fn next_id(&self) -> String {
        format!("{:016x}-{}", self.local.nonce(), self.requests.fetch_add(1, Ordering::Relaxed))
    }

    fn tap(&self) -> Option<&Tap> {
        self.local.reporter.webhook.get().map(|(tap, _)| &**tap)
    }

    /// Returns when no event waits.
    pub(crate) async fn flush(&self) {
        let has_events = |tap: &Tap| !tap.is_empty() || self.is_sending.load(Ordering::Relaxed);
        while self.tap().is_some_and(has_events) {
            tokio::time::sleep(BATCH_DELAY / 10).await;
        }
    }

    /// Sends one batch at a time, each until it is accepted, so events arrive in order and at least once.
    async fn send_events(self: Arc<Self>, url: Url, mut queue: mpsc::Receiver<Box<Stamped>>) {
        while let Some(first) = queue.recv().await {
            self.is_sending.store(true, Ordering::Relaxed);
            if queue.len() < BATCH_MAX {
                tokio::time::sleep(BATCH_DELAY).await;
            }
            let waiting = std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())).take(BATCH_MAX);
            let is_wanted = |stamped: &Stamped| {
                stamped.event.kind.is_some() || self.config.events.iter().any(|name| name == stamped.event.event.name())
            };
            let events: Vec<_> = waiting.filter(|stamped| is_wanted(stamped)).map(|stamped| stamped.event).collect();
            let dropped = self.tap().map_or(0, |tap| tap.take_dropped());
            self.local.metrics.webhook_events_dropped.add(dropped);
            if !events.is_empty() || dropped > 0 {
                let (webhooks, url) = (self.clone(), url.clone());
                let delivery = async move { webhooks.deliver(&url, &events, dropped).await };
                // A panic has been reported already.
                let _ = self.local.webhook_runtime().spawn(delivery).await;
            }
            self.is_sending.store(false, Ordering::Relaxed);
        }
    }

    /// Sends events in as many requests as the service needs. One that is too large by itself is dropped.
    async fn deliver(&self, url: &Url, mut events: &[StreamEvent], mut dropped: u64) {
        let mut most = events.len();
        while !events.is_empty() || dropped > 0 {
            let (part, rest) = events.split_at(most.min(events.len()));
            let body = json!({ "node": self.local.node().to_string(), "dropped": dropped, "events": part });
            if self.post(url, &body.to_string()).await || part.is_empty() {
                self.local.metrics.webhook_events_sent.add(part.len() as u64);
                (events, dropped) = (rest, 0);
            } else if part.len() > 1 {
                most = part.len() / 2;
            } else {
                self.local.metrics.webhook_events_dropped.add(1);
                (events, dropped) = (rest, dropped + 1);
            }
        }
    }

    /// Repeats a request until it is taken. Returns false if it is too large for the service.
    async fn post(&self, url: &Url, body: &str) -> bool {
        let (id, mut pause) = (self.next_id(), RETRY_PAUSES.0);
        while let Err(error) = self.service.send(Method::POST, url, &id, body).await {
            self.local.metrics.webhook_failures.add_shared(1);
            if matches!(error, CallError::Status(413)) {
                return false;
            }
            tracing::warn!(%error, ?pause, "admin.events_url did not accept a batch of events; the batch is sent again");
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSES.1.min(2 * pause);
        }
        true
    }
}

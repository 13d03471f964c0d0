//! A key set behind a URL: fetched by a background task, at intervals and when a token names an unknown key.
//! With `issuer_url`, each fetch first asks the issuer where the set is, so a set that moves is followed.
//!
//! Invariants: fetched keys stay in use until a later fetch succeeds. Tokens trigger at most one fetch per
//! `jwks_refetch_min_s`, and those that arrive during it wait for it. The task ends when the keys are dropped.

use super::discovery;
use super::keys::{KEYS_BYTES_MAX, KeySet};
use crate::auth::config::JwtConfig;
use crate::auth::error::LoadError;
use crate::auth::http_client::{self, CallError, Caller, FailureLog};
use reqwest::Url;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, Semaphore, watch};

/// Maximum tokens waiting for a fetch. Further ones are checked against the current keys.
const WAITERS_MAX: usize = 4_096;

/// Pause after a failed fetch, doubled with each further one up to the scheduled interval.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The keys and the task that keeps them fresh.
pub(super) struct RemoteKeys {
    state: watch::Receiver<Fetched>,
    demand: Mutex<Demand>,
    wanted: Arc<Notify>,
    waiters: Arc<Semaphore>,
    refetch_min: Duration,
    wait_max: Duration,
}

/// A snapshot of the key set.
#[derive(Clone, Default)]
pub(super) struct Fetched {
    /// `None` until a fetch has succeeded.
    pub(super) keys: Option<Arc<KeySet>>,
    /// Number of completed fetches, including failed ones.
    pub(super) finished: u64,
}

/// The last fetch that a token caused.
#[derive(Default)]
struct Demand {
    at: Option<Instant>,
    /// [`Fetched::finished`] at that time. The fetch is in progress until that count changes.
    finished: u64,
}

struct Fetcher {
    caller: Caller,
    /// Of the key set, or of the discovery document if there is an `issuer`.
    url: Url,
    issuer: Option<String>,
    interval: Duration,
    state: watch::Sender<Fetched>,
    wanted: Arc<Notify>,
    failures: FailureLog,
}

/// Whether both configurations mean the same keys, fetched in the same way.
pub(super) fn is_same(a: &JwtConfig, b: &JwtConfig) -> bool {
    let place = |config: &JwtConfig| {
        let times = (config.jwks_refresh_s, config.jwks_refetch_min_s, config.jwks_timeout_ms);
        (config.jwks_url.clone(), config.issuer_url.clone(), config.ca_file.clone(), config.proxy_url.clone(), times)
    };
    place(a) == place(b)
}

impl RemoteKeys {
    /// Starts fetching from `url`, which is the `jwks_url` or the `issuer_url` of `config`.
    ///
    /// # Errors
    /// [`LoadError`] if the URL or the CA file is unusable. An unreachable server is not an error.
    pub(super) fn start(config: &JwtConfig, url: &str, runtime: &tokio::runtime::Handle) -> Result<Self, LoadError> {
        let key = &config.key(config.url_key());
        let timeout = Duration::from_millis(config.jwks_timeout_ms.into());
        let (sender, state) = watch::channel(Fetched::default());
        let wanted = Arc::new(Notify::new());
        let proxy = http_client::parse_proxy(&config.key("proxy_url"), config.proxy_url.as_deref())?;
        let caller = Caller::new(proxy.as_ref(), key, config.ca_file.as_deref(), timeout)?;
        let url = http_client::parse_url(key, url)?;
        let fetcher = Fetcher {
            caller,
            url: if config.issuer_url.is_some() { discovery::document_url(&url) } else { url },
            issuer: config.issuer_url.clone(),
            interval: Duration::from_secs(config.jwks_refresh_s.into()),
            state: sender,
            wanted: Arc::clone(&wanted),
            failures: FailureLog::default(),
        };
        // The task is not joined: it ends when `state`, its only reader, is dropped.
        drop(runtime.spawn(fetcher.run()));
        Ok(Self {
            state,
            demand: Mutex::default(),
            wanted,
            waiters: Arc::new(Semaphore::new(WAITERS_MAX)),
            refetch_min: Duration::from_secs(config.jwks_refetch_min_s.into()),
            wait_max: timeout * 2,
        })
    }

    /// The current keys, with the fetch count to pass to [`Self::refetch`].
    pub(super) fn snapshot(&self) -> Fetched {
        self.state.borrow().clone()
    }

    /// Requests a newer key set than that of the caller's snapshot, which was taken after `seen` fetches. Returns a
    /// future for the keys, or `None` if a token caused a fetch too recently or too many are waiting.
    pub(super) fn refetch(&self, seen: u64) -> Option<impl Future<Output = Option<Arc<KeySet>>> + Send + use<>> {
        let permit = Arc::clone(&self.waiters).try_acquire_owned().ok()?;
        if !self.ensure_fetch_after(seen) {
            return None;
        }
        let (mut state, wait_max) = (self.state.clone(), self.wait_max);
        Some(async move {
            let _permit = permit;
            // After a timeout, fall back to the current keys.
            let _ = tokio::time::timeout(wait_max, state.wait_for(|fetched| fetched.finished > seen)).await;
            state.borrow().keys.clone()
        })
    }

    /// Starts a fetch unless one after the first `seen` is running or complete. Returns false if it is too early.
    fn ensure_fetch_after(&self, seen: u64) -> bool {
        let mut demand = crate::lock(&self.demand);
        let finished = self.state.borrow().finished;
        if finished > seen {
            // The caller has not tried the newest keys yet. Do not refuse it or spend the next fetch on it.
            return true;
        }
        let is_under_way = finished == 0 || (demand.at.is_some() && demand.finished == finished);
        if is_under_way {
            return true;
        }
        if demand.at.is_some_and(|at| at.elapsed() < self.refetch_min) {
            return false;
        }
        *demand = Demand { at: Some(Instant::now()), finished };
        self.wanted.notify_one();
        true
    }
}

impl Fetcher {
    async fn run(self) {
        let mut pause = RETRY_PAUSE;
        loop {
            let fetched = self.fetch().await;
            let delay = if fetched.is_some() { self.interval } else { pause.min(self.interval) };
            pause = if fetched.is_some() { RETRY_PAUSE } else { pause.saturating_mul(2).min(self.interval) };
            self.state.send_modify(|state| {
                state.finished += 1;
                if let Some(keys) = fetched {
                    state.keys = Some(Arc::new(keys));
                }
            });
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                () = self.wanted.notified() => {}
                () = self.state.closed() => return,
            }
        }
    }

    async fn fetch(&self) -> Option<KeySet> {
        let url = match &self.issuer {
            Some(issuer) => self.read(&self.url, |body| discovery::key_set_url(issuer, &self.url, body)).await?,
            None => self.url.clone(),
        };
        let keys = self.read(&url, |body| KeySet::from_jwks(body, false)).await?;
        keys.log_skipped(http_client::redacted(&url), self.state.borrow().keys.as_deref());
        Some(keys)
    }

    /// Downloads and parses one document. A failure is counted, and logged with the URL that has failed.
    async fn read<T>(&self, url: &Url, parse: impl FnOnce(&[u8]) -> Result<T, String>) -> Option<T> {
        let parsed = self.download(url).await.and_then(|body| parse(&body).map_err(CallError::Content));
        if let Err(error) = &parsed {
            let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.failures.note(since_epoch.as_secs(), http_client::redacted(url), error);
        }
        parsed.ok()
    }

    async fn download(&self, url: &Url) -> Result<Vec<u8>, CallError> {
        let response = self.caller.send(|client| client.get(url.clone())).await?;
        http_client::body(response, KEYS_BYTES_MAX).await
    }
}

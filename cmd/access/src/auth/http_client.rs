//! Outgoing HTTP, for webhooks and key sets. It never runs on a shard.
//!
//! No redirects, and no proxies from the environment: credentials go where the configuration says, and nowhere else.

use super::error::LoadError;
use crate::turns::FairTurns;
use bifro_core::tenant::TenantName;
use bifro_transport::stage::tls::PemFile;
use reqwest::{Client, Proxy, RequestBuilder, Response, Url};
use rustls::client::WantsClientCert;
use rustls::{CertificateError, ClientConfig, ConfigBuilder, RootCertStore};
use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::timeout;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No connection, or no complete answer.
    #[error("{}", cause(.0))]
    Transport(#[from] reqwest::Error),
    /// No connection to the proxy, or none from there to the service.
    #[error("no connection through the proxy: {}", cause(.0))]
    Proxy(reqwest::Error),
    /// The request timed out.
    #[error("no answer within {} ms", .0.as_millis())]
    Slow(Duration),
    /// The request was not sent.
    #[error("the client has left")]
    Abandoned,
    /// An unexpected status.
    #[error("answered with status {0}")]
    Status(u16),
    /// A body beyond the limit.
    #[error("answered with more than {0} bytes")]
    TooLarge(usize),
    /// An invalid body.
    #[error("sent an unexpected answer: {0}")]
    Content(String),
    /// A query has failed.
    #[error("{0}")]
    Database(String),
}

/// Describes the innermost error. The outer ones only say that a request failed.
pub fn cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".to_owned();
    }
    let cause = innermost(error);
    match tls_error(cause) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            format!("{cause}; name the CA of its certificate in ca_file")
        }
        _ => cause.to_string(),
    }
}

/// Whether TLS has failed. With TLS 1.3, a client learns only after the handshake that its certificate is refused.
pub fn is_tls_failure(error: &reqwest::Error) -> bool {
    tls_error(innermost(error)).is_some()
}

/// An I/O error does not give the error that it wraps as its source.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    error.downcast_ref().or_else(|| tls_error(error.downcast_ref::<io::Error>()?.get_ref()?))
}

fn innermost<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, innermost)
}

/// The HTTP client for one service. Connections are pooled. If the service closes one just as a request is sent, the
/// request is retried once on a new connection.
#[derive(Debug)]
pub struct Caller {
    pooled: Client,
    fresh: Client,
    has_proxy: bool,
}

impl Caller {
    /// Trusts the CAs in `ca_file`, or else the public web CAs. All requests go through `proxy` if there is one.
    ///
    /// # Errors
    /// [`LoadError`] about the file, or about `key` if no client can be made.
    pub fn new(proxy: Option<&Proxy>, key: &str, ca_file: Option<&Path>, timeout: Duration) -> Result<Self, LoadError> {
        Self::with_tls(proxy, key, &trusting(key, ca_file)?.with_no_client_auth(), timeout)
    }

    /// Like [`Self::new`], with a client certificate.
    ///
    /// # Errors
    /// [`LoadError`] about one of the files.
    pub fn with_certificate(
        ca_file: Option<&Path>,
        cert_file: &Path,
        key_file: &Path,
        timeout: Duration,
    ) -> Result<Self, LoadError> {
        let (chain, key) = (PemFile::read(cert_file)?.certificates()?, PemFile::read(key_file)?.private_key()?);
        let misfit = |error| {
            LoadError::setting(
                "key_file",
                format!("{} is not the key of {} ({error})", key_file.display(), cert_file.display()),
            )
        };
        let tls = trusting("ca_file", ca_file)?.with_client_auth_cert(chain, key).map_err(misfit)?;
        Self::with_tls(None, "cert_file", &tls, timeout)
    }

    fn with_tls(proxy: Option<&Proxy>, key: &str, tls: &ClientConfig, timeout: Duration) -> Result<Self, LoadError> {
        let client = |idle_max: usize| {
            let direct = Client::builder().no_proxy();
            let builder = if let Some(proxy) = proxy { direct.proxy(proxy.clone()) } else { direct };
            builder
                .tls_backend_preconfigured(tls.clone())
                .redirect(reqwest::redirect::Policy::none())
                .timeout(timeout)
                .pool_max_idle_per_host(idle_max)
                .user_agent("bifro-uring")
                .build()
                .map_err(|error| LoadError::setting(key, error.to_string()))
        };
        Ok(Self { pooled: client(usize::MAX)?, fresh: client(0)?, has_proxy: proxy.is_some() })
    }

    /// Sends the request that `request` builds.
    ///
    /// # Errors
    /// [`CallError::Transport`] or [`CallError::Proxy`].
    pub async fn send(&self, request: impl Fn(&Client) -> RequestBuilder) -> Result<Response, CallError> {
        match request(&self.pooled).send().await {
            Err(error) if was_closed(&error) => Ok(request(&self.fresh).send().await?),
            Err(error) if self.has_proxy && error.is_connect() => Err(CallError::Proxy(error)),
            sent => Ok(sent?),
        }
    }

    /// As [`Self::send`], for a request that must not run twice. It takes a new connection, which cannot be stale.
    ///
    /// # Errors
    /// [`CallError::Transport`] or [`CallError::Proxy`].
    pub async fn send_once(&self, request: impl Fn(&Client) -> RequestBuilder) -> Result<Response, CallError> {
        match request(&self.fresh).send().await {
            Err(error) if self.has_proxy && error.is_connect() => Err(CallError::Proxy(error)),
            sent => Ok(sent?),
        }
    }
}

/// The calls that wait for one service. A service that is only busy makes them slower, and fails none.
#[derive(Debug)]
pub struct CallQueue {
    turns: FairTurns,
    timeout: Duration,
    answers: AtomicU64,
}

impl CallQueue {
    pub const fn new(turns: FairTurns, timeout: Duration) -> Self {
        Self { turns, timeout, answers: AtomicU64::new(0) }
    }

    /// Runs `call` in its turn.
    ///
    /// # Errors
    /// Its own, or [`CallError::Slow`] if it exceeds the timeout, or if no call at all succeeds for that long.
    pub async fn run<T>(
        &self,
        tenant: &TenantName,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let mut queued = std::pin::pin!(async {
            let _turn = self.turns.take(tenant, 1).await;
            let answer = timeout(self.timeout, call).await.map_err(|_| CallError::Slow(self.timeout))??;
            self.answers.fetch_add(1, Ordering::Relaxed);
            Ok(answer)
        });
        loop {
            let answers = self.answers.load(Ordering::Relaxed);
            match timeout(self.timeout, &mut queued).await {
                Ok(outcome) => return outcome,
                Err(_) if self.answers.load(Ordering::Relaxed) == answers => return Err(CallError::Slow(self.timeout)),
                Err(_) => {}
            }
        }
    }
}

/// Whether an established connection was closed before the response.
fn was_closed(error: &reqwest::Error) -> bool {
    let cause = innermost(error);
    let is_broken = |error: &io::Error| {
        matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof)
    };
    !error.is_connect()
        && (cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_incomplete_message)
            || cause.downcast_ref().is_some_and(is_broken))
}

/// Parses an `http` or `https` URL. Rejects credentials, which would appear in logs.
///
/// # Errors
/// [`LoadError::Setting`] for `key`.
pub fn parse_url(key: &str, text: &str) -> Result<Url, LoadError> {
    let url = Url::parse(text).map_err(|error| LoadError::setting(key, format!("not a URL ({error})")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(LoadError::setting(key, format!("has the scheme {:?}, but must be http or https", url.scheme())));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(LoadError::setting(key, "holds credentials; put them into a header"));
    }
    Ok(url)
}

/// Parses the URL of an HTTP proxy, if there is one. Rejects credentials, which `--print-config` would show.
pub fn parse_proxy(key: &str, text: Option<&str>) -> Result<Option<Proxy>, LoadError> {
    let Some(text) = text else { return Ok(None) };
    let is_valid = |url: &Url| url.scheme() == "http" && url.username().is_empty() && url.password().is_none();
    match Url::parse(text).ok().filter(is_valid).and_then(|url| Proxy::all(url).ok()) {
        Some(proxy) => Ok(Some(proxy)),
        None => Err(LoadError::setting(key, "must be http://HOST:PORT, without credentials")),
    }
}

/// The URL for the log, without its query, which may hold a secret.
pub(super) fn redacted(url: &Url) -> &str {
    url.as_str().split('?').next().unwrap_or_default()
}

/// Reads the body of a 2xx response, up to `bytes_max`.
///
/// # Errors
/// [`CallError`].
pub async fn body(response: Response, bytes_max: usize) -> Result<Vec<u8>, CallError> {
    if !response.status().is_success() {
        return Err(CallError::Status(response.status().as_u16()));
    }
    any_body(response, bytes_max).await
}

/// As [`body`], whatever the status.
pub(super) async fn any_body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, CallError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(CallError::TooLarge(bytes_max));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn trusting(key: &str, ca_file: Option<&Path>) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, LoadError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(bifro_transport::stage::tls::classical_provider()));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| LoadError::setting(key, error.to_string()))?;
    Ok(builder.with_root_certificates(roots(ca_file)?))
}

/// The CAs in `ca_file`, or else the public web CAs.
pub fn roots(ca_file: Option<&Path>) -> Result<RootCertStore, LoadError> {
    match ca_file {
        Some(path) => Ok(PemFile::read(path)?.authorities()?),
        None => Ok(webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect()),
    }
}

/// Minimum seconds between log lines about a failing service.
const LOG_INTERVAL_S: u64 = 10;

/// Counts failures, and logs them at a limited rate.
#[derive(Default)]
pub(super) struct FailureLog {
    count: AtomicU64,
    logged_at_s: AtomicU64,
}

impl FailureLog {
    /// Counts a failure of `service` at `unix_s`.
    pub(super) fn note(&self, unix_s: u64, service: &str, error: &CallError) {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        let logged_at_s = self.logged_at_s.load(Ordering::Relaxed);
        let is_due = unix_s.abs_diff(logged_at_s) >= LOG_INTERVAL_S;
        if is_due
            && self.logged_at_s.compare_exchange(logged_at_s, unix_s, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        {
            tracing::warn!(url = service, count, %error, "authentication service failed; clients are refused meanwhile");
        }
    }

    /// Failures since the start.
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn a_call_waits_beyond_its_timeout_only_while_the_service_answers() {
        const TIMEOUT: Duration = Duration::from_millis(10);
        let (turns, loud, quiet) = (FairTurns::new(4), "loud".into(), "quiet".into());
        let queue = CallQueue::new(turns.clone(), TIMEOUT);
        let call = |tenant| Box::pin(queue.run(tenant, async { Ok(()) }));
        let (held, mut waiting) = (turns.take(&loud, 4).await, call(&loud));
        for _ in 0..3 {
            assert!(waiting.as_mut().now_or_never().is_none());
            call(&quiet).await.expect("a small tenant has room");
            tokio::time::sleep(TIMEOUT).await;
        }
        assert!(matches!(call(&loud).await, Err(CallError::Slow(_))));
        drop(held);
        waiting.await.expect("it has kept its place");
    }
}

//! Authentication by an HTTP service.
//!
//! The broker POSTs JSON: `listener` (index), `protocol_version` (3, 4, 5), `transport`, `peer` (address and port, or
//! null), `client_id`, `username` (or null), `password` (or null) or, if that is not UTF-8, `password_base64`,
//! `certificate` (DER in Base64, or null), and any `user_properties`. The service answers with status 200 and at most
//! 64 KiB of JSON:
//! ```json
//! {"result": "allow", "tenant": "acme", "user": "alice", "expires_at": 1767225600,
//!  "acl": [{"permission": "allow", "action": "publish", "topic": "devices/%c/#"}]}
//! ```
//! `result` is `allow`, `deny` or `ignore` (ask the next provider); the rest counts for `allow` only. Without `user`
//! the client's user name is used. `expires_at` is in seconds since the epoch. Where `acl` is present it is complete:
//! what it does not allow is denied; see `permissions`. `claims` has the values of `${claim.NAME}` in rules.
//!
//! Services written for EMQX may answer with `expire_at`, `client_attrs` and `is_superuser` (which allows `#`),
//! or without a body: status 204 allows, 401 and 403 deny.
//!
//! Any other status, a missing or unknown field, or a timeout refuses the client as `Unavailable`. An unknown field is
//! not ignored because it might be a restriction.

use super::cache::{AnswerCache, CacheKey};
use super::chain::{Answer, Attempt, Call, Provider};
use super::config::HttpConfig;
use super::error::LoadError;
use super::grant::{close_rules, push_rule};
use super::http_client::{self, CallError, CallQueue, Caller, FailureLog};
use super::jwt::Token;
use super::name::check_user;
use super::permissions::{self, Permission};
use super::terms::Terms;
use crate::turns::FairTurns;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::messages::UserProperty;
use bifro_core::plugin::{Attributes, AuthRequest, ClientCertificate, Effect, Grant, Refusal};
use bifro_core::tenant::{TenantName, check_name, claimed_by};
use bifro_core::time::Instant as Date;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Response, StatusCode, Url};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Largest answer, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The provider.
pub(super) struct Webhook {
    caller: Caller,
    url: Url,
    headers: HeaderMap,
    /// Calls under way or waiting.
    admitted: FairTurns,
    queue: CallQueue,
    capacity: usize,
    cache: AnswerCache<Arc<Decision>>,
    ttl: Duration,
    negative_ttl: Duration,
    failures: FailureLog,
}

/// What the service decided.
#[derive(Debug)]
enum Decision {
    Allow(Box<Grant>),
    /// Holds the HTTP status if the denial came from the status and not from the body.
    Deny(Option<u16>),
    Ignore,
}

#[derive(Serialize)]
struct Question<'a> {
    listener: u16,
    protocol_version: u8,
    transport: &'static str,
    peer: Option<String>,
    client_id: &'a str,
    username: Option<&'a str>,
    password: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password_base64: Option<String>,
    certificate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cert_common_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Allow,
    Deny,
    Ignore,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reply {
    result: Outcome,
    tenant: Option<String>,
    user: Option<String>,
    acl: Option<Vec<Permission>>,
    #[serde(alias = "expire_at")]
    expires_at: Option<u64>,
    is_superuser: Option<bool>,
    claims: Option<serde_json::Map<String, serde_json::Value>>,
    /// Ignored: a service that was written for EMQX does not know the rules that name claims here.
    #[serde(rename = "client_attrs")]
    _attributes: Option<IgnoredAny>,
}

impl Webhook {
    /// Prepares calls; makes none.
    ///
    /// # Errors
    /// [`LoadError`], with the key.
    pub(super) fn new(config: &HttpConfig) -> Result<Self, LoadError> {
        let timeout = Duration::from_millis(config.timeout_ms.into());
        let capacity = config.concurrency_max as usize + config.queue_max as usize;
        let proxy = http_client::parse_proxy("auth.http.proxy_url", config.proxy_url.as_deref())?;
        Ok(Self {
            caller: Caller::new(proxy.as_ref(), "auth.http.url", config.ca_file.as_deref(), timeout)?,
            url: http_client::parse_url("auth.http.url", &config.url)?,
            headers: headers(config)?,
            admitted: FairTurns::new(capacity as u64),
            queue: CallQueue::new(FairTurns::capped(config.concurrency_max.into()), timeout),
            capacity,
            cache: AnswerCache::new(config.cache_entries_max)?,
            ttl: Duration::from_secs(config.cache_ttl_s.into()),
            negative_ttl: Duration::from_secs(config.negative_cache_ttl_s.into()),
            failures: FailureLog::default(),
        })
    }

    /// Calls under way or waiting.
    pub(super) fn pending(&self) -> usize {
        self.admitted.taken() as usize
    }

    async fn ask(&self, call: &Call, key: CacheKey) -> Answer {
        let asked = async {
            // The box keeps a call small while it waits.
            if call.is_abandoned() { Err(CallError::Abandoned) } else { Box::pin(self.call(&call.request)).await }
        };
        match self.queue.run(&claimed_tenant(&call.request), asked).await {
            Ok(decision) => {
                let decision = Arc::new(decision);
                self.cache.remember(key, Arc::clone(&decision), self.ttl_of(&decision), call.now());
                decision.to_answer(call)
            }
            Err(CallError::Abandoned) => Answer::Refused(Refusal::Unavailable),
            Err(error) => {
                let place = http_client::redacted(&self.url);
                self.failures.note(call.now().as_unix_secs(), place, &error);
                call.refuse(Refusal::Unavailable, format!("{place}: {error}"))
            }
        }
    }

    async fn call(&self, request: &AuthRequest) -> Result<Decision, CallError> {
        let question = Question::of(request);
        let post =
            |client: &reqwest::Client| client.post(self.url.clone()).headers(self.headers.clone()).json(&question);
        Decision::read(self.caller.send(post).await?, request).await
    }

    fn ttl_of(&self, decision: &Decision) -> Duration {
        match decision {
            Decision::Allow(_) => self.ttl,
            Decision::Deny(_) | Decision::Ignore => self.negative_ttl,
        }
    }

    /// The cache key: everything sent to the service except the port, which changes with each connection.
    fn key(&self, request: &AuthRequest) -> CacheKey {
        let address = request.peer.map(|peer| peer.ip().to_string());
        let properties =
            Vec::from_iter(request.user_properties.iter().flat_map(|(name, value)| [&**name, value])).join("\0");
        self.cache.key(&[
            Some(&request.listener.to_be_bytes()),
            Some(&[request.version as u8]),
            Some(request.transport.name().as_bytes()),
            address.as_deref().map(str::as_bytes),
            Some(request.client_id.as_bytes()),
            request.username.as_deref().map(str::as_bytes),
            request.password.as_deref(),
            request.certificate.as_ref().map(ClientCertificate::as_bytes),
            request.tenant.as_deref().map(str::as_bytes),
            Some(properties.as_bytes()),
        ])
    }
}

/// Calls are shared by the tenant of the listener, or else by that in the user name. All others count as one.
fn claimed_tenant(request: &AuthRequest) -> TenantName {
    request.tenant.as_deref().or_else(|| claimed_by(request.username.as_deref()?)).unwrap_or_default().into()
}

impl Provider for Webhook {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        if call.request.enhanced.is_some() {
            return Attempt::Now(Answer::NotMine);
        }
        let key = self.key(&call.request);
        if let Some(decision) = self.cache.answer(&key, call.now()) {
            return Attempt::Now(decision.to_answer(call));
        }
        let Some(permit) = self.admitted.try_take_many(&claimed_tenant(&call.request), call.places()) else {
            let why = format!("{} calls are waiting already: see auth.http.queue_max", self.capacity);
            return Attempt::Now(call.refuse(Refusal::Unavailable, why));
        };
        let call = Arc::clone(call);
        Attempt::Wait(Box::pin(async move {
            let _permit = permit;
            self.ask(&call, key).await
        }))
    }
}

impl<'a> Question<'a> {
    fn of(request: &'a AuthRequest) -> Self {
        let password = request.password.as_deref();
        let text = password.and_then(|bytes| std::str::from_utf8(bytes).ok());
        let property =
            |(name, value): &(Box<str>, Box<str>)| UserProperty { name: name.to_string(), value: value.to_string() };
        Self {
            listener: request.listener,
            protocol_version: request.version as u8,
            transport: request.transport.name(),
            peer: request.peer.map(|peer| peer.to_string()),
            client_id: &request.client_id,
            username: request.username.as_deref(),
            password: text,
            password_base64: password.filter(|_| text.is_none()).map(|bytes| STANDARD.encode(bytes)),
            certificate: request.certificate.as_ref().and_then(ClientCertificate::der).map(|der| STANDARD.encode(der)),
            cert_common_name: super::certificate::field(request, "cert_common_name"),
            tenant: request.tenant.as_deref(),
            user_properties: request.user_properties.iter().map(property).collect(),
        }
    }
}

impl Decision {
    async fn read(response: Response, request: &AuthRequest) -> Result<Self, CallError> {
        match response.status() {
            StatusCode::NO_CONTENT => return Ok(Self::Allow(plain_grant(request))),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                return Ok(Self::Deny(Some(status.as_u16())));
            }
            _ => {}
        }
        let body = http_client::body(response, ANSWER_BYTES_MAX).await?;
        if body.is_empty() {
            return Err(CallError::Content("nothing; to allow a client without a body, use status 204".to_owned()));
        }
        let reply: Reply = serde_json::from_slice(&body).map_err(|error| CallError::Content(error.to_string()))?;
        Self::of(reply, request).map_err(CallError::Content)
    }

    fn of(reply: Reply, request: &AuthRequest) -> Result<Self, String> {
        match reply.result {
            Outcome::Deny => return Ok(Self::Deny(None)),
            Outcome::Ignore => return Ok(Self::Ignore),
            Outcome::Allow => {}
        }
        let mut grant = plain_grant(request);
        if let Some(tenant) = reply.tenant {
            check_name(&tenant)?;
            grant.tenant = Some(TenantName::from(tenant));
        }
        if let Some(user) = reply.user {
            check_user(&user)?;
            grant.user = user.into();
        }
        if reply.is_superuser == Some(true) {
            push_rule(&mut grant.rules, Effect::Allow, None, Terms::default(), "#")?;
            close_rules(&mut grant.rules);
        } else if let Some(list) = reply.acl {
            grant.rules = permissions::rules(&list)?;
        }
        grant.expires_at = reply.expires_at.map(|s| Date::from_micros(s.saturating_mul(1_000_000)));
        grant.attributes.extend(reply.claims.map(|claims| Arc::new(Token::of_service(claims)) as Arc<dyn Attributes>));
        Ok(Self::Allow(grant))
    }

    fn to_answer(&self, call: &Call) -> Answer {
        match self {
            Self::Allow(grant) if grant.expires_at.is_some_and(|at| at <= call.date()) => {
                call.refuse(Refusal::BadCredentials, "the service allows the client until a time in the past")
            }
            Self::Allow(grant) => Answer::Granted(grant.clone()),
            Self::Deny(None) => call.refuse(Refusal::BadCredentials, "the service denies the client"),
            Self::Deny(Some(status)) => {
                call.refuse(Refusal::BadCredentials, format!("the service denies the client by status {status}"))
            }
            Self::Ignore => call.pass("the service ignores the client"),
        }
    }
}

/// Grants the client's own user name, with permissions from the ACL file.
fn plain_grant(request: &AuthRequest) -> Box<Grant> {
    Box::new(Grant { user: request.username.clone().unwrap_or_default(), ..Grant::default() })
}

fn headers(config: &HttpConfig) -> Result<HeaderMap, LoadError> {
    let mut headers = HeaderMap::new();
    for (name, value) in &config.headers {
        let bad = |problem: &str| LoadError::setting("auth.http.headers", format!("{name:?} {problem}"));
        let header = HeaderName::from_bytes(name.as_bytes()).map_err(|_| bad("is no header name"))?;
        let mut value =
            HeaderValue::from_bytes(value.0.as_bytes()).map_err(|_| bad("has a value that cannot be sent"))?;
        value.set_sensitive(true);
        headers.insert(header, value);
    }
    Ok(headers)
}

#[cfg(test)]
#[path = "webhook_tests.rs"]
pub(super) mod tests;

//! Sends requests, and classifies what comes of them.
//!
//! No redirects, and no proxies from the environment: credentials go where the configuration says, and nowhere else.

use super::excerpt::Secrets;
use super::request::Request;
use super::{Address, Service};
use crate::{Fault, Outcome, Signer, credentials};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use std::error::Error;
use std::time::{Duration, Instant, SystemTime};

/// A connection is used again only if its answer was read to the end. A longer answer is not worth that.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// After this time, names are resolved and files are read again even without a fault.
const LIFETIME: Duration = Duration::from_secs(300);

/// A client is kept this long although requests fail, so that one failing key does not cost a connection each time.
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// A refusal may be caused by the request's URL or content. With an error, any other request would have failed too.
pub(super) type Answer = Result<Outcome, Fault>;

/// Connections to a service, with the credentials as they were when it was made.
pub(super) struct Client {
    pool: reqwest::Client,
    basic: Option<(String, Option<String>)>,
    signer: Option<Signer>,
    has_constant_head: bool,
    /// The URL has the id of its record. So a conflict shows that the service has the record.
    has_id_in_url: bool,
    secrets: Secrets,
    made_at: Instant,
}

impl Client {
    pub(super) fn new(service: &Service) -> Result<Self, Fault> {
        let pool = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_backend_preconfigured(credentials::tls(&service.config)?)
            .timeout(crate::target::timeout(&service.config))
            .user_agent("bifro-uring")
            .build()
            .map_err(|error| Fault::Standing(format!("no HTTP client can be made: {error}")))?;
        let password = credentials::password(&service.config)?.or_else(|| service.address.password.clone());
        let basic = service.user().map(|user| (user.to_owned(), password));
        let (signer, has_constant_head) = (signer(service)?, service.has_constant_head());
        let mut secrets = service.address.secrets();
        let headers = service.headers.iter().filter(|(name, _)| name != CONTENT_TYPE);
        secrets.extend(headers.map(|(_, value)| value.outline(" ")));
        if let Some((user, password)) = &basic {
            let password = password.clone().unwrap_or_default();
            secrets.extend([STANDARD.encode(format!("{user}:{password}")), password]);
        }
        let secrets = Secrets::new(secrets.iter().map(String::as_str));
        let has_id_in_url = service.address.has_id();
        Ok(Self { pool, basic, signer, has_constant_head, has_id_in_url, secrets, made_at: Instant::now() })
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.made_at.elapsed() < LIFETIME
    }

    pub(super) fn is_new(&self) -> bool {
        self.made_at.elapsed() < LIFETIME_MIN
    }

    /// Any answer will do. Only a POST could show more, and the service would take that for a message.
    pub(super) async fn probe(&self, address: &Address) -> Result<(), Fault> {
        self.pool.head(&address.origin).send().await.map(drop).map_err(failure)
    }

    pub(super) async fn post(&self, Request { id, url, headers, body }: Request) -> Answer {
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
        let mut post = self.pool.post(url).headers(headers).header("idempotency-key", &id);
        post = post.header("webhook-id", &id).header("webhook-timestamp", &time);
        if let Some(signer) = &self.signer {
            post = post.header("webhook-signature", signer.sign(&id, &time, &body));
        }
        if let Some((user, password)) = &self.basic {
            post = post.basic_auth(user, password.as_ref());
        }
        let mut answer = match post.body(body).send().await.map_err(|error| (error.is_connect(), failure(error))) {
            Ok(answer) => answer,
            Err((true, fault) | (_, fault @ Fault::Standing(_))) => return Err(fault),
            Err((false, fault)) => return Ok(Outcome::Refused(fault)),
        };
        let mut text = Vec::new();
        while text.len() < ANSWER_BYTES_MAX
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            text.extend_from_slice(&chunk);
        }
        let pause = answer.headers().get(RETRY_AFTER).and_then(|value| pause(value.to_str().ok()?, SystemTime::now()));
        let is_repetition = answer.status() == StatusCode::CONFLICT && self.has_id_in_url && pause.is_none();
        if answer.status().is_success() || is_repetition {
            return Ok(Outcome::Written);
        }
        verdict(answer.status(), &self.secrets.excerpt(&text), pause, self.has_constant_head)
    }
}

fn signer(service: &Service) -> Result<Option<Signer>, Fault> {
    let (source, text) = match (&service.config.secret_file, &service.config.secret) {
        (Some(file), _) => (format!("secret_file: {file}"), credentials::read("secret_file", file)?),
        (None, Some(secret)) => ("secret".to_owned(), secret.clone()),
        (None, None) => return Ok(None),
    };
    let signer = Signer::parse(&text).map_err(|problem| Fault::Standing(format!("{source} {problem}")))?;
    service.warning.call_once(|| signer.warn_of_text(&format!("connector {}", service.config.name)));
    Ok(Some(signer))
}

/// `Retry-After` has seconds or a date (RFC 9110, 10.2.3).
fn pause(value: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

fn verdict(status: StatusCode, excerpt: &str, pause: Option<Duration>, has_constant_head: bool) -> Answer {
    let quoted = if excerpt.is_empty() { String::new() } else { format!(" ({excerpt})") };
    let answered = format!("the service has answered {status}{quoted}");
    let standing = |remedy| Fault::Standing(format!("{answered}: {remedy}"));
    match status.as_u16() {
        408 | 429 | 503 => Err(Fault::Passing(answered, pause)),
        500..600 if pause.is_some() => Err(Fault::Passing(answered, pause)),
        500..600 => Ok(Outcome::Refused(Fault::passing(answered))),
        // The service still works on the first request with this id.
        409 if pause.is_some() => Ok(Outcome::Refused(Fault::Passing(answered, pause))),
        400 | 409 | 413 | 415 | 422 => Ok(Outcome::Refused(Fault::Bad(answered))),
        // The URL or a header is too long.
        414 | 431 if !has_constant_head => Ok(Outcome::Refused(Fault::Bad(answered))),
        401 if has_constant_head => Err(standing("check user, password, secret and headers")),
        401 | 403 => Ok(Outcome::Refused(standing("check user, password, secret and headers"))),
        300..400 => Ok(Outcome::Refused(standing("redirects are not followed, so put the final address into url"))),
        _ => Ok(Outcome::Refused(standing("check url, and that the service takes POST there"))),
    }
}

/// Describes the innermost error. The outer ones only say that a request has failed.
fn failure(error: reqwest::Error) -> Fault {
    let error = error.without_url();
    let mut cause: &(dyn Error + 'static) = &error;
    while let Some(inner) = inner(cause) {
        cause = inner;
    }
    match cause.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(_)) => Fault::Standing(format!(
            "the service's certificate is refused ({cause}): check ca_file and the host in url"
        )),
        Some(_) => Fault::Standing(format!("TLS has failed ({cause}): check url, cert_file and key_file")),
        None if error.is_builder() => Fault::Bad(format!("no request can be made of it: {cause}")),
        None if error.is_timeout() => Fault::passing("the service has not answered within timeout_s"),
        None if error.is_connect() => Fault::passing(format!("no connection to the service: {cause}")),
        None => Fault::passing(format!("no answer from the service: {cause}")),
    }
}

/// An I/O error does not give the error that it wraps as its source.
fn inner<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<std::io::Error>() {
        Some(error) => Some(error.get_ref()?),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_has_its_kind_of_fault() {
        let kind = |status, has_constant_head| match verdict(
            StatusCode::from_u16(status).unwrap(),
            "",
            None,
            has_constant_head,
        ) {
            Err(Fault::Passing(..)) => "all wait",
            Err(_) => "all are held",
            Ok(Outcome::Refused(Fault::Passing(..))) => "passing",
            Ok(Outcome::Refused(Fault::Standing(_))) => "standing",
            Ok(Outcome::Refused(_)) => "bad",
            Ok(_) => "no fault",
        };
        for (expected, statuses) in [
            ("all wait", &[408, 429, 503][..]),
            ("all are held", &[401]),
            ("passing", &[500, 502, 504]),
            ("standing", &[301, 307, 403, 404, 405, 414, 431]),
            ("bad", &[400, 409, 413, 415, 422]),
        ] {
            assert!(statuses.iter().all(|&status| kind(status, true) == expected), "{expected}");
        }
        assert_eq!([kind(414, false), kind(431, false)], ["bad"; 2]);
    }

    #[test]
    fn retry_after_has_two_forms() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        let values = ["7", "Thu, 01 Jan 1970 00:01:30 GMT", "Thu, 01 Jan 1970 00:00:30 GMT", "-1", "soon"];
        assert_eq!(values.map(|value| Some(pause(value, now)?.as_secs())), [Some(7), Some(30), None, None, None]);
    }
}

//! The kind `http`: one POST for each record, or for each batch of them.

mod address;
mod batches;
mod client;
mod excerpt;
mod request;
mod sink;
mod stragglers;

use crate::template::{Body, Points, Template};
use crate::{Attempt, ConfigError, Context, Record, Signer, Sink, Target};
use address::Address;
use bifro_api_types::connectors::ConnectorConfig;
use client::Client;
use reqwest::header::{AUTHORIZATION, HeaderName, HeaderValue};
use std::sync::{Arc, Once};

/// Records in one request at most.
const BATCH_MAX: u32 = 10_000;

/// The longest time that a record may wait for its batch to fill.
const LINGER_MS_MAX: u32 = 60_000;

/// Headers that the connector or its HTTP client sets.
const OWN_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "host",
    "idempotency-key",
    "transfer-encoding",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];

/// What is sent for a record.
enum Content {
    /// A JSON object with all that is known of it.
    Envelope,
    Body(Body),
    Points(Points),
}

/// A web service, and what it is sent.
pub(crate) struct Service {
    config: ConnectorConfig,
    address: Address,
    headers: Vec<(HeaderName, Template)>,
    content: Content,
    /// Each record ends with a line end. Otherwise a batch is a JSON array.
    has_lines: bool,
    batch: usize,
    /// See [`Share::key_level`](bifro_core::queue::Share::key_level).
    key_level: u8,
    /// Secrets are read again after each fault, but their form deserves only one warning.
    warning: Once,
}

impl Service {
    pub(crate) fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let (tenant, batch) = (crate::target::tenant(config), config.batch.unwrap_or(1));
        if !(1..=BATCH_MAX).contains(&batch) {
            return Err(ConfigError::new("batch", format!("allowed is 1 to {BATCH_MAX}")));
        }
        if let Some(secret) = &config.secret {
            if config.secret_file.is_some() {
                return Err(ConfigError::new("secret_file", "give secret or secret_file, not both"));
            }
            Signer::parse(secret).map_err(|problem| ConfigError::new("secret", format!("it {problem}")))?;
        }
        match config.linger_ms {
            Some(_) if batch == 1 => return Err(ConfigError::new("linger_ms", "it needs a batch of more than 1")),
            Some(..=LINGER_MS_MAX) | None => {}
            Some(_) => return Err(ConfigError::new("linger_ms", format!("allowed is 0 to {LINGER_MS_MAX}"))),
        }
        let content = match (config.format.as_deref(), config.body.as_deref()) {
            (Some("influx"), body) => Content::Points(Points::parse(body.unwrap_or_default(), &config.url, tenant)?),
            (Some("lines") | None, Some(body)) => Content::Body(Body::parse(body, tenant)?),
            (Some("lines") | None, None) => Content::Envelope,
            (Some(_), _) => return Err(ConfigError::new("format", "allowed are \"lines\" and \"influx\"")),
        };
        let is_text = matches!(&content, Content::Body(body) if !body.may_be_json());
        let headers = config.headers.iter().map(|(name, value)| header(name, value, tenant));
        let service = Self {
            config: config.clone(),
            address: Address::parse(&config.url, tenant)?,
            headers: headers.collect::<Result<_, _>>()?,
            content,
            has_lines: config.format.is_some() || batch > 1 && is_text,
            batch: batch as usize,
            key_level: config.queue().partition_by.and_then(|by| by.strip_prefix("topic.")?.parse().ok()).unwrap_or(0),
            warning: Once::new(),
        };
        if batch > 1 && !service.has_constant_head() {
            return Err(ConfigError::new("batch", "with more than 1, url and headers cannot have placeholders"));
        }
        match service.user() {
            Some(user) if user.contains(':') => Err(ConfigError::new("user", "HTTP allows no colon in a user name")),
            Some(_) if service.headers.iter().any(|(name, _)| name == AUTHORIZATION) => {
                Err(ConfigError::new("headers.authorization", "give this header or user and password, not both"))
            }
            _ => Ok(service),
        }
    }

    /// Whether URL and headers are the same for all messages.
    fn has_constant_head(&self) -> bool {
        self.address.is_constant() && self.headers.iter().all(|(_, value)| value.is_constant())
    }

    /// The user for Basic authentication. It is empty if there is only a password.
    fn user(&self) -> Option<&str> {
        let Self { config, address, .. } = self;
        let has_password = config.password.is_some() || config.password_file.is_some() || address.password.is_some();
        config.user.as_deref().or(address.user.as_deref()).or(has_password.then_some(""))
    }
}

fn header(name: &str, value: &str, tenant: &str) -> Result<(HeaderName, Template), ConfigError> {
    let key = &format!("headers.{name}");
    let name = HeaderName::try_from(name).map_err(|_| ConfigError::new(key, "this is not the name of a header"))?;
    if OWN_HEADERS.contains(&name.as_str()) {
        return Err(ConfigError::new(key, "the connector sets this header itself: remove it"));
    }
    HeaderValue::from_bytes(value.as_bytes())
        .map_err(|_| ConfigError::new(key, "a header cannot have control characters"))?;
    Ok((name, Template::parse(key, value, tenant)?))
}

impl Target for Service {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        Box::new(sink::Poster::new(self, context))
    }

    fn probe(&self) -> Attempt<'_> {
        Box::pin(async { Client::new(self)?.probe(&self.address).await })
    }

    fn sample(&self, record: &Record<'_>) -> Result<String, String> {
        Ok(self.request(record)?.describe(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// A service with these keys besides the required ones.
    pub(super) fn service(mut keys: Value) -> Result<Service, ConfigError> {
        (keys["name"], keys["kind"]) = ("hook".into(), "http".into());
        keys.as_object_mut().unwrap().entry("url").or_insert("http://service.test/in".into());
        Service::new(&serde_json::from_value(keys).unwrap())
    }

    #[test]
    fn mistakes_name_their_key_and_no_secret() {
        for (keys, key) in [
            (json!({ "url": "service.test/?hush" }), "url"),
            (json!({ "url": "ftp://u:hush@service.test" }), "url"),
            (json!({ "url": "http://${topic.1}.test/" }), "url"),
            (json!({ "url": "http://service.test${topic}" }), "url"),
            (json!({ "url": "http://service.test/a/../b?hush" }), "url"),
            (json!({ "batch": 0 }), "batch"),
            (json!({ "linger_ms": 5 }), "linger_ms"),
            (json!({ "batch": 2, "linger_ms": 60_001 }), "linger_ms"),
            (json!({ "format": "yaml" }), "format"),
            (json!({ "format": "influx" }), "body"),
            (json!({ "format": "influx", "body": "air,room=${topic}" }), "body"),
            (json!({ "batch": 2, "url": "http://service.test/${topic}" }), "batch"),
            (json!({ "batch": 2, "headers": { "a": "${topic}" } }), "batch"),
            (json!({ "headers": { "a b": "hush" } }), "headers.a b"),
            (json!({ "headers": { "a": "hush\n" } }), "headers.a"),
            (json!({ "headers": { "Host": "hush" } }), "headers.Host"),
            (json!({ "headers": { "Authorization": "hush" }, "password": "hush" }), "headers.authorization"),
            (json!({ "user": "a:b" }), "user"),
            (json!({ "secret": "hush" }), "secret"),
            (json!({ "secret": "hush", "secret_file": "a" }), "secret_file"),
        ] {
            let error = service(keys.clone()).err().unwrap_or_else(|| panic!("{keys} is accepted"));
            assert!(error.key == key && !error.problem.contains("hush"), "{keys}: {error}");
        }
    }
}

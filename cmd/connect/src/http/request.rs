//! Turns entries into a request. Errors are the reasons of dead letters.

use super::Service;
use crate::{HIDDEN, hide_in_path};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::messages::{MessageProperties, UserProperty};
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::Properties;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use reqwest::Url;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::time::{Duration, UNIX_EPOCH};

/// Bytes of a batch at most, unless one message is larger. Common web servers take this much by default.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// What is encoded in the values within a header, besides all that is not ASCII.
const ENCODED_IN_HEADERS: &AsciiSet = &CONTROLS.add(b'%').add(b'"').add(b'\\');

/// A POST without credentials and signature.
pub(super) struct Request {
    /// The same when the same entries are sent again.
    pub(super) id: String,
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
    /// How many entries it carries.
    pub(super) entries: usize,
}

/// Properties as the API and the default body show them.
pub fn read_properties(properties: Properties<'_>) -> MessageProperties {
    let pair = |(name, value): (&str, &str)| UserProperty { name: name.to_owned(), value: value.to_owned() };
    MessageProperties {
        payload_is_utf8: properties.payload_format() == Some(1),
        content_type: properties.content_type().map(str::to_owned),
        response_topic: properties.response_topic().map(str::to_owned),
        correlation_data_base64: properties.correlation_data().map(|data| STANDARD.encode(data)),
        user_properties: properties.user_properties().map(pair).collect(),
    }
}

/// The default body.
#[derive(Serialize)]
struct Message<'a> {
    id: String,
    time: String,
    tenant: &'a str,
    client_id: &'a str,
    user: &'a str,
    topic: &'a str,
    qos: u8,
    retain: bool,
    properties: MessageProperties,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

impl<'a> Message<'a> {
    fn new(entry: &PartitionEntry<'a>, tenant: &'a str) -> Self {
        // As in the API: JSON would spend six bytes on each control character.
        let is_text = |text: &&str| text.bytes().all(|byte| byte >= b' ' || b"\t\n\r".contains(&byte));
        let payload = str::from_utf8(entry.payload).ok().filter(is_text);
        Self {
            id: entry.id.to_string(),
            time: humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(entry.received_at_us))
                .to_string(),
            tenant,
            client_id: entry.client_id,
            user: entry.user,
            topic: entry.topic,
            qos: entry.qos as u8,
            retain: entry.retain,
            properties: read_properties(Properties::new(entry.properties)),
            payload,
            payload_base64: payload.is_none().then(|| STANDARD.encode(entry.payload)),
        }
    }
}

impl Service {
    /// The request for the first entry, and for as many of the next ones as fit into a batch.
    pub(super) fn request(&self, entries: &[PartitionEntry<'_>]) -> Result<Request, String> {
        let first = &entries[0];
        let (url, headers) = (self.address.render(first)?, self.headers(first)?);
        if self.batch == 1 {
            let body = self.body(first)?.into_owned();
            return Ok(Request { id: first.id.to_string(), url, headers, body, entries: 1 });
        }
        let (mut body, mut count) = ([b"[", &*self.item(first)?].concat(), 1);
        // An entry that cannot be rendered ends the batch, and then is the first of the next one.
        for item in entries.iter().take(self.batch).skip(1).map_while(|entry| self.item(entry).ok()) {
            if body.len() + item.len() + ",]".len() > BATCH_BYTES_MAX {
                break;
            }
            body.push(b',');
            body.extend_from_slice(&item);
            count += 1;
        }
        body.push(b']');
        Ok(Request { id: format!("{}_{}", first.id, entries[count - 1].id), url, headers, body, entries: count })
    }

    fn body<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Cow<'a, [u8]>, String> {
        let Some(body) = &self.body else {
            let message = Message::new(entry, crate::target::tenant(&self.config));
            return Ok(serde_json::to_vec(&message).expect("it has only texts and numbers").into());
        };
        body.render(entry)
    }

    fn has_json_body(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.is_json())
    }

    /// The body as one item of a JSON array.
    fn item<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Cow<'a, [u8]>, String> {
        let body = self.body(entry)?;
        if !self.has_json_body() {
            serde_json::from_slice::<&RawValue>(&body)
                .map_err(|error| format!("the body is not JSON, which a batch needs: {error}"))?;
        }
        Ok(body)
    }

    fn headers(&self, entry: &PartitionEntry<'_>) -> Result<HeaderMap, String> {
        let is_json = self.batch > 1 || self.has_json_body();
        let content_type = if is_json { "application/json" } else { "application/octet-stream" };
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        for (name, template) in &self.headers {
            let mut text = Vec::new();
            template.render(entry, &mut text, |value, out| {
                out.extend(percent_encode(value.as_bytes(), ENCODED_IN_HEADERS).flat_map(str::bytes));
                Ok(())
            })?;
            headers.insert(name, HeaderValue::try_from(text).expect("the text was checked, and values are encoded"));
        }
        Ok(headers)
    }
}

impl Request {
    /// The request for people. The path, the query and the values of configured headers may be secrets.
    pub(super) fn describe(&self, service: &Service) -> String {
        let mut url = self.url.clone();
        url.set_path(&hide_in_path(self.url.path()));
        url.set_query(self.url.query().map(|_| HIDDEN));
        let mut lines = vec![format!("POST {url}"), format!("idempotency-key: {}", self.id)];
        for (name, value) in &self.headers {
            let is_configured = service.headers.iter().any(|(configured, _)| configured == name);
            lines.push(format!("{name}: {}", value.to_str().ok().filter(|_| !is_configured).unwrap_or(HIDDEN)));
        }
        format!("{}\n\n{}", lines.join("\n"), String::from_utf8_lossy(&self.body))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::service;
    use super::*;
    use bifro_core::queue::EntryId;
    use serde_json::json;

    fn entries<'a>(payloads: &[&'a [u8]]) -> Vec<PartitionEntry<'a>> {
        let entry = |(number, payload)| PartitionEntry {
            id: EntryId { incarnation: 1, number },
            ..PartitionEntry::new("t", payload)
        };
        (0..).zip(payloads.iter().copied()).map(entry).collect()
    }

    #[test]
    fn a_batch_ends_at_its_limits_and_before_a_bad_entry() {
        let service = service(json!({ "batch": 3, "body": "${payload}" })).unwrap();
        let large = vec![b'1'; BATCH_BYTES_MAX];
        let entries = entries(&[b"1", b"{}", b"3", b"4", b"5,6", b"7", &large, b"9"]);
        let request = |from: usize| service.request(&entries[from..]);
        let first = request(0).unwrap();
        assert_eq!((&*first.body, first.id), (&b"[1,{},3]"[..], format!("{}_{}", entries[0].id, entries[2].id)));
        assert_eq!([3, 5, 6].map(|from| request(from).unwrap().entries), [1; 3]);
        assert!(request(4).is_err_and(|reason| reason.contains("not JSON")));
    }

    #[test]
    fn a_sample_shows_no_secret() {
        let keys =
            json!({ "url": "http://u:hush@a.test/${topic}?k=hush", "headers": { "k": "hush" }, "body": "${payload}" });
        let service = service(keys).unwrap();
        let expected = "POST http://a.test/t?********\nidempotency-key: 0000000000000001-0000000000000000\n\
                        content-type: application/octet-stream\nk: ********\n\n21.5";
        assert_eq!(service.request(&entries(&[b"21.5"])).unwrap().describe(&service), expected);
        let chat = super::super::tests::service(json!({ "url": "http://a.test/hooks/hushhushhushhushhush" })).unwrap();
        let sample = chat.request(&entries(&[b"1"])).unwrap().describe(&chat);
        assert!(sample.starts_with("POST http://a.test/hooks/********\n"), "{sample}");
    }
}

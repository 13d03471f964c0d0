//! Turns records into a request. Errors are the reasons of dead letters.

use super::{Content, Service};
use crate::{Fault, HIDDEN, Outcome, Record, hide_in_path};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::messages::MessageProperties;
use percent_encoding::{AsciiSet, CONTROLS};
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
    /// The same when the same records are sent again.
    pub(super) id: String,
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    pub(super) body: Vec<u8>,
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
    fn new(record: &Record<'a>, tenant: &'a str) -> Self {
        // As in the API: JSON would spend six bytes on each control character.
        let is_text = |text: &&str| text.bytes().all(|byte| byte >= b' ' || b"\t\n\r".contains(&byte));
        let payload = str::from_utf8(record.payload).ok().filter(is_text);
        Self {
            id: record.id.to_string(),
            time: humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(record.received_at_us))
                .to_string(),
            tenant,
            client_id: record.client_id,
            user: record.user,
            topic: record.topic,
            qos: record.qos as u8,
            retain: record.retain,
            properties: record.trusted_properties().into(),
            payload,
            payload_base64: payload.is_none().then(|| STANDARD.encode(record.payload)),
        }
    }
}

impl Service {
    /// The request for one record.
    pub(super) fn request(&self, record: &Record<'_>) -> Result<Request, String> {
        let (url, headers, item) = (self.address.render(record)?, self.headers(record)?, self.item(record)?);
        let id = if self.batch == 1 { record.id.to_string() } else { format!("{0}_{0}", record.id) };
        let body = if self.has_arrays() { [b"[", &*item, b"]"].concat() } else { item.into_owned() };
        Ok(Request { id, url, headers, body })
    }

    /// The request for as many records as fit into a batch, and their indexes. Refuses those that cannot be rendered.
    pub(super) fn batch_request(
        &self,
        records: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Option<(Request, Vec<usize>)> {
        let mut refuse = |at: usize, reason| outcomes[at] = Outcome::Refused(Fault::Bad(reason));
        let mut rest = records.iter().enumerate();
        let (first, mut request) =
            rest.find_map(|(at, it)| Some((at, self.request(it).map_err(|why| refuse(at, why)).ok()?)))?;
        let items = rest.filter_map(|(at, it)| Some((at, self.item(it).map_err(|why| refuse(at, why)).ok()?)));
        let (mut members, body) = (vec![first], &mut request.body);
        for (at, item) in items.take(self.batch - 1) {
            if body.len() + item.len() >= BATCH_BYTES_MAX {
                break;
            }
            let bracket = body.pop_if(|_| self.has_arrays());
            body.extend(bracket.map(|_| b','));
            body.extend_from_slice(&item);
            body.extend(bracket);
            members.push(at);
        }
        request.id = format!("{}_{}", records[first].id, records[*members.last()?].id);
        Some((request, members))
    }

    const fn has_arrays(&self) -> bool {
        self.batch > 1 && !self.has_lines
    }

    const fn has_json_body(&self) -> bool {
        match &self.content {
            Content::Envelope => true,
            Content::Body(body) => body.is_json(),
            Content::Points(_) => false,
        }
    }

    /// What a record adds to a request.
    fn item<'a>(&'a self, record: &Record<'a>) -> Result<Cow<'a, [u8]>, String> {
        let mut item = match &self.content {
            Content::Envelope => {
                let message = Message::new(record, crate::target::tenant(&self.config));
                serde_json::to_vec(&message).expect("it has only texts and numbers").into()
            }
            Content::Body(body) => body.render(record)?,
            Content::Points(points) => return points.render(record).map(Cow::Owned),
        };
        let check_json = |bytes: &[u8]| serde_json::from_slice::<&RawValue>(bytes).map(drop);
        if self.has_lines {
            let (line, is_line_end) = (item.to_mut(), |byte: &u8| b"\r\n".contains(byte));
            line.pop_if(|last| *last == b'\n');
            // In JSON, a line end is only white space.
            if line.iter().any(is_line_end) && check_json(line).is_ok() {
                line.retain(|byte| !is_line_end(byte));
            }
            line.push(b'\n');
        } else if self.has_arrays() && !self.has_json_body() {
            check_json(&item)
                .map_err(|error| format!("the body is not JSON ({error}): for text, set format = \"lines\""))?;
        }
        Ok(item)
    }

    fn headers(&self, record: &Record<'_>) -> Result<HeaderMap, String> {
        let content_type = match (self.has_lines, self.has_arrays() || self.has_json_body()) {
            (true, true) => "application/x-ndjson",
            (true, false) => "text/plain; charset=utf-8",
            (false, true) => "application/json",
            (false, false) => "application/octet-stream",
        };
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))]);
        for (name, template) in &self.headers {
            let text = template.render_encoded(record, ENCODED_IN_HEADERS)?;
            // A header that is made from a string must be ASCII, and the fixed text need not be.
            let value = HeaderValue::try_from(text.into_bytes());
            headers.insert(name, value.expect("the text was checked, and values are encoded"));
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
    use crate::Decoded;
    use bifro_core::queue::{EntryId, PartitionEntry};
    use serde_json::json;

    fn entries<'a>(payloads: &[&'a [u8]]) -> Vec<Decoded<'a>> {
        let entry = |(number, payload)| PartitionEntry {
            id: EntryId { incarnation: 1, number },
            ..PartitionEntry::new("t", payload)
        };
        (0..).zip(payloads.iter().copied()).map(entry).map(Decoded::new).collect()
    }

    #[test]
    fn a_batch_ends_at_its_limits_and_leaves_out_bad_records() {
        let service = service(json!({ "batch": 3, "body": "${payload}" })).unwrap();
        let large = vec![b'1'; BATCH_BYTES_MAX];
        let entries = entries(&[b"1", b"{}", b"3", b"4", b"5,6", b"7", &large, b"9"]);
        let (records, mut outcomes) = (Vec::from_iter(entries.iter().map(Decoded::whole)), vec![Outcome::Open; 8]);
        let mut request = |from: usize| service.batch_request(&records[from..], &mut outcomes[from..]).unwrap();
        let (first, _) = request(0);
        assert_eq!((&*first.body, first.id), (&b"[1,{},3]"[..], format!("{}_{}", records[0].id, records[2].id)));
        assert_eq!([3, 4, 6].map(|from| request(from).1), [vec![0, 2], vec![1], vec![0]]);
        assert!(matches!(&outcomes[4], Outcome::Refused(Fault::Bad(reason)) if reason.contains("not JSON")));
    }

    #[test]
    fn each_record_is_one_line() {
        let entries = entries(&[b"{\r\n\"v\":1}\n", b"{\"v\":2}"]);
        let records = Vec::from_iter(entries.iter().map(Decoded::whole));
        for (keys, expected) in [
            (json!({ "batch": 9, "body": "${payload}", "format": "lines" }), "{\"v\":1}\n{\"v\":2}\n"),
            (json!({ "batch": 9, "body": "air v=${json.v}" }), "air v=1\nair v=2\n"),
        ] {
            let (request, _) = service(keys).unwrap().batch_request(&records, &mut []).unwrap();
            assert_eq!(request.body, expected.as_bytes());
        }
    }

    #[test]
    fn the_fixed_text_of_a_header_need_not_be_ascii() {
        let service = service(json!({ "headers": { "site": "Zürich ${topic}" } })).unwrap();
        let request = service.request(&entries(&[b"1"])[0].whole()).unwrap();
        assert_eq!(request.headers["site"].as_bytes(), "Zürich t".as_bytes());
    }

    #[test]
    fn a_sample_shows_no_secret() {
        let keys =
            json!({ "url": "http://u:hush@a.test/${topic}?k=hush", "headers": { "k": "hush" }, "body": "${payload}" });
        let service = service(keys).unwrap();
        let expected = "POST http://a.test/t?********\nidempotency-key: 0000000000000001-0000000000000000\n\
                        content-type: application/octet-stream\nk: ********\n\n21.5";
        assert_eq!(service.request(&entries(&[b"21.5"])[0].whole()).unwrap().describe(&service), expected);
        let chat = super::super::tests::service(json!({ "url": "http://a.test/hooks/hushhushhushhushhush" })).unwrap();
        let sample = chat.request(&entries(&[b"1"])[0].whole()).unwrap().describe(&chat);
        assert!(sample.starts_with("POST http://a.test/hooks/********\n"), "{sample}");
    }
}

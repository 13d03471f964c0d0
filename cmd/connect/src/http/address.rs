//! The URL of a service. Its path and query are a template, so no message can choose the host.

use crate::template::{ENCODED_IN_URLS, Field, Template};
use crate::{ConfigError, HIDDEN, Record, hide_in_path};
use percent_encoding::percent_decode_str;
use reqwest::Url;

pub(super) struct Address {
    /// Scheme, host and port.
    pub(super) origin: String,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    rest: Template,
}

impl Address {
    pub(super) fn parse(text: &str, tenant: &str) -> Result<Self, ConfigError> {
        let wrong = |problem: &str| ConfigError::new("url", problem);
        let after_scheme = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let after_scheme = after_scheme.ok_or_else(|| wrong("it must begin with http:// or https://"))?;
        let rest = after_scheme.trim_start_matches(|character| !"/\\?#".contains(character));
        let base = &text[..text.len() - rest.len()];
        if base.contains("${") {
            return Err(wrong("only its path and its query can have placeholders"));
        }
        if has_dot_segment(rest) {
            return Err(wrong("write its path without `.` and `..`"));
        }
        let base = Url::parse(base).map_err(|error| wrong(&format!("it is not a URL ({error})")))?;
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Ok(Self {
            origin: base.origin().ascii_serialization(),
            user: Some(base.username()).filter(|user| !user.is_empty()).map(decode),
            password: base.password().map(decode),
            rest: Template::parse("url", rest, tenant)?,
        })
    }

    pub(super) fn is_constant(&self) -> bool {
        self.rest.is_constant()
    }

    pub(super) fn has_id(&self) -> bool {
        self.rest.fields().any(|(_, field)| *field == Field::Id)
    }

    /// The parts that may be secrets: the user, long segments of the path, and the values in the query.
    pub(super) fn secrets(&self) -> Vec<String> {
        let rest = self.rest.outline(" ");
        let (path, query) = rest.split_once('?').unwrap_or((&rest, ""));
        let tokens = path.split('/').filter(|segment| hide_in_path(&format!("/{segment}")).contains(HIDDEN));
        let values = query.split('&').map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
        let decoded = tokens.chain(values).map(|text| percent_decode_str(text).decode_utf8_lossy().into_owned());
        decoded.chain(self.user.clone()).collect()
    }

    /// The URL for a record, without credentials.
    pub(super) fn render(&self, record: &Record<'_>) -> Result<Url, String> {
        let rest = self.rest.render_encoded(record, ENCODED_IN_URLS)?;
        if has_dot_segment(&rest) {
            return Err("a value would put `.` or `..` into the path of the URL".to_owned());
        }
        Url::parse(&format!("{}{rest}", self.origin)).map_err(|error| format!("its values make no URL: {error}"))
    }
}

/// No encoding protects such a segment: clients and servers resolve `%2E%2E` too.
fn has_dot_segment(rest: &str) -> bool {
    let path = rest.split(['?', '#']).next().unwrap_or_default();
    path.split(['/', '\\']).any(|segment| matches!(&*percent_decode_str(segment).decode_utf8_lossy(), "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decoded;
    use bifro_core::queue::PartitionEntry;

    fn url(template: &str, topic: &str, payload: &[u8]) -> Result<String, String> {
        Address::parse(template, "t")
            .unwrap()
            .render(&Decoded::new(PartitionEntry::new(topic, payload)).whole())
            .map(String::from)
    }

    #[test]
    fn values_stay_within_their_segment_or_parameter() {
        let rendered = url("https://a.test:8/in/${topic}?p=${payload}&q", "../b?c\\%2e", b"\0\xff&#\r\n");
        assert_eq!(rendered.unwrap(), "https://a.test:8/in/..%2Fb%3Fc%5C%252e?p=%00%FF%26%23%0D%0A&q");
        assert_eq!(url("http://[::1]?t=${topic}", "..", b"").unwrap(), "http://[::1]/?t=..");
    }

    #[test]
    fn dots_do_not_change_the_path() {
        for (path, topic) in
            [("${topic}/b", ".."), ("${topic}", "."), ("${topic.1}${topic.2}", "./."), ("%2e${topic}", ".")]
        {
            assert!(url(&format!("http://a.test/in/{path}"), topic, b"").unwrap_err().contains("`..`"), "{path}");
        }
    }

    #[test]
    fn credentials_are_taken_out() {
        let Address { origin, user, password, .. } = Address::parse("http://a%40b:c%2Fd@e.test/in", "t").unwrap();
        assert_eq!((&*origin, user.as_deref(), password.as_deref()), ("http://e.test", Some("a@b"), Some("c/d")));
    }
}

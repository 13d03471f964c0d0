//! Notices a declaration that does not fit the messages: its condition never holds, or a field is always missing.

use crate::Record;
use crate::template::Field;
use serde::{Deserialize, Serialize};

/// Characters of the sample's payload.
const SAMPLE_CHARACTERS_MAX: usize = 500;

/// What has never happened since a reader began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// Whether `when` has held for a record.
    has_matched: bool,
    /// The fields that the condition names, and that no record has had.
    missing_in_when: Vec<String>,
    /// The same for templates, of the records that have matched.
    missing_in_templates: Vec<String>,
    /// The topic and the beginning of the payload of a record that shows it.
    pub sample: (String, String),
}

impl Findings {
    /// What the readers of two partitions agree on.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let (mut first, second) = if self.has_matched { (self, other) } else { (other, self) };
        first.missing_in_when.retain(|name| second.missing_in_when.contains(name));
        first.missing_in_templates.retain(|name| second.missing_in_templates.contains(name));
        first
    }

    /// For operators. `None` if all is well.
    pub fn notice(&self) -> Option<String> {
        let mut missing = self.missing_in_when.clone();
        missing.extend(self.missing_in_templates.iter().filter(|_| self.has_matched).cloned());
        bifro_core::sort::ascending(&mut missing);
        missing.dedup();
        let parts = [
            (!self.has_matched).then(|| "`when` has matched no message".to_owned()),
            (!missing.is_empty()).then(|| format!("no message has had {}", missing.join(" or "))),
        ];
        let parts = Vec::from_iter(parts.into_iter().flatten());
        (!parts.is_empty()).then(|| format!("since the connector's last start, {}", parts.join(", and ")))
    }
}

/// A field costs nothing once a record has had it.
#[derive(Default)]
pub(crate) struct Watch {
    pub(super) in_when: Vec<(String, Field)>,
    pub(super) in_templates: Vec<(String, Field)>,
    has_matched: bool,
    sample: Option<(String, String)>,
    is_changed: bool,
}

impl Watch {
    pub(super) fn see(&mut self, record: &Record<'_>, has_matched: bool) {
        let before = (self.in_when.len(), self.in_templates.len(), self.has_matched);
        let is_missing = |(_, field): &(String, Field)| !matches!(field.value(record), Ok(Some(_)));
        self.in_when.retain(is_missing);
        if has_matched {
            self.in_templates.retain(is_missing);
            self.has_matched = true;
        }
        if self.sample.is_none() || before != (self.in_when.len(), self.in_templates.len(), self.has_matched) {
            let payload = &record.payload[..record.payload.len().min(4 * SAMPLE_CHARACTERS_MAX)];
            let payload = String::from_utf8_lossy(payload).chars().take(SAMPLE_CHARACTERS_MAX).collect();
            (self.sample, self.is_changed) = (Some((record.topic.to_owned(), payload)), true);
        }
    }

    /// The findings, if they have changed since the last call.
    pub(crate) fn take_news(&mut self) -> Option<Findings> {
        let names = |fields: &[(String, Field)]| fields.iter().map(|(name, _)| name.clone()).collect();
        std::mem::take(&mut self.is_changed).then(|| Findings {
            has_matched: self.has_matched,
            missing_in_when: names(&self.in_when),
            missing_in_templates: names(&self.in_templates),
            sample: self.sample.clone().unwrap_or_default(),
        })
    }
}

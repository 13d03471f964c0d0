//! What a connector would do with a sample.

use crate::decode::{Decoder, Place};
use crate::select::{Selected, Watch};
use crate::{ConfigError, Decoded, Selection, Target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::{Batch, PartitionEntry};
use std::collections::BTreeSet;

/// Records of a sample that are shown, and tried at the target.
const SHOWN_MAX: usize = 20;

/// If it has neither records nor a problem, the message is left out.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Preview {
    /// The records as they would be written, without secrets.
    pub records: Option<String>,
    /// Why the message would become a dead letter.
    pub problem: Option<String>,
}

/// A sample, as a new reader would decode it.
pub struct Trial<'a> {
    selection: Selection,
    message: Decoded<'a>,
    only: Option<BTreeSet<u32>>,
}

impl<'a> Trial<'a> {
    /// # Errors
    /// If the declaration or its schema is wrong.
    pub fn new(config: &ConnectorConfig, entry: PartitionEntry<'a>) -> Result<Self, ConfigError> {
        let (selection, mut decoder) = (Selection::new(config)?, Decoder::new(config));
        decoder.prepare().map_err(|fault| ConfigError::new("decode", fault.to_string()))?;
        let (entry, only) = selection.unmark(entry);
        let place = Place { batch: &Batch::default(), ordinal: 0, oldest_open: 0, now_us: 0 };
        let message = decoder.decode(entry, place).expect("without a birth, nothing is awaited");
        Ok(Self { selection, message, only })
    }

    pub(crate) fn records(&self) -> Vec<Selected<'_>> {
        let mut selected = Vec::new();
        self.selection.select(&self.message, self.only.as_ref(), &mut Watch::default(), &mut selected);
        selected
    }

    /// Renders its records.
    pub fn preview(&self, target: &dyn Target) -> Preview {
        let (mut shown, mut hidden, mut problem) = (Vec::new(), 0, None);
        for (record, verdict) in self.records() {
            match (verdict.and_then(|()| target.sample(&record)), record.id.item) {
                (Ok(text), _) if shown.len() < SHOWN_MAX => shown.push(text),
                (Ok(_), _) => hidden += 1,
                (Err(reason), Some(index)) => problem = problem.or(Some(format!("element {index}: {reason}"))),
                (Err(reason), None) => problem = Some(reason),
            }
        }
        shown.extend((hidden > 0).then(|| format!("and {hidden} more")));
        Preview { records: (!shown.is_empty()).then(|| shown.join("\n\n")), problem }
    }

    /// Why the target would refuse one of its first records.
    pub async fn rehearse(&self, target: &dyn Target) -> Option<String> {
        for (record, _) in self.records().iter().take(SHOWN_MAX) {
            if let Some(problem) = target.rehearse(record).await {
                return Some(problem);
            }
        }
        None
    }
}

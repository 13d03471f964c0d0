//! What a connector would do with a sample.

use crate::{Selection, Target};
use bifro_core::queue::PartitionEntry;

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

/// Renders the records of a sample.
pub fn preview(target: &dyn Target, selection: &Selection, entry: PartitionEntry<'_>) -> Preview {
    let ((message, only), mut selected) = (selection.unmark(entry), Vec::new());
    selection.select(&message, only.as_ref(), &mut selected);
    let (mut shown, mut hidden, mut problem) = (Vec::new(), 0, None);
    for (record, verdict) in selected {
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

/// Why the target would refuse one of the sample's first records.
pub async fn rehearse(target: &dyn Target, selection: &Selection, entry: PartitionEntry<'_>) -> Option<String> {
    let ((message, only), mut selected) = (selection.unmark(entry), Vec::new());
    selection.select(&message, only.as_ref(), &mut selected);
    for (record, _) in selected.iter().take(SHOWN_MAX) {
        if let Some(problem) = target.rehearse(record).await {
            return Some(problem);
        }
    }
    None
}

//! Finds the entries that one node lacks, without sending those that both have.
//!
//! The node that asks cuts its entries into runs, and sends a digest of each. The other node answers with its entries
//! in the runs whose digests differ. A question and an answer are both bounded, so a comparison may take many.

use super::{AccountEntry, Snapshot};
use serde::{Deserialize, Serialize};

/// Entries in a run, and runs in a question.
const RUN_ENTRIES: usize = if cfg!(test) { 4 } else { 128 };
const RUNS_MAX: usize = if cfg!(test) { 3 } else { 256 };
/// Bytes of the entries in an answer, roughly.
const ANSWER_BYTES: usize = if cfg!(test) { 400 } else { 512 << 10 };

/// The digests of consecutive runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Runs {
    from: String,
    /// For each run: the key before which it ends, unless it is the last of all, and its digest.
    runs: Vec<(Option<String>, u64)>,
}

/// The entries of the runs that differ.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Differences {
    pub entries: Vec<AccountEntry>,
    /// The key at which the comparison goes on.
    pub next: Option<String>,
}

impl Snapshot {
    pub fn runs(&self, from: &str) -> Runs {
        let (mut entries, mut runs) = (self.starting_at(from).peekable(), Vec::new());
        while runs.len() < RUNS_MAX && (runs.is_empty() || entries.peek().is_some()) {
            let digest = entries.by_ref().take(RUN_ENTRIES).fold(0, |digest, entry| digest ^ entry.digest());
            runs.push((entries.peek().map(|next| next.text().to_owned()), digest));
        }
        Runs { from: from.to_owned(), runs }
    }

    pub fn differences(&self, Runs { from, runs }: &Runs) -> Differences {
        let (mut own, mut found, mut bytes) = (self.starting_at(from).peekable(), Differences::default(), 0);
        for (end, theirs) in runs {
            let (before, mut digest) = ((found.entries.len(), bytes), 0);
            while let Some(entry) = own.next_if(|entry| end.as_deref().is_none_or(|end| entry.text() < end)) {
                // A run that fills an answer by itself counts as different. Any other is compared in the next answer.
                if bytes >= ANSWER_BYTES && before.0 > 0 {
                    found.next = Some(found.entries[before.0..].first().unwrap_or(entry).text().to_owned());
                    found.entries.truncate(before.0);
                    return found;
                } else if bytes >= ANSWER_BYTES {
                    return Differences { next: Some(entry.text().to_owned()), ..found };
                }
                (digest, bytes) = (digest ^ entry.digest(), bytes + entry.bytes());
                found.entries.push(entry.clone());
            }
            if digest == *theirs {
                found.entries.truncate(before.0);
                bytes = before.1;
            }
            found.next.clone_from(end);
        }
        found
    }
}

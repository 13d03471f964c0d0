//! Finds the records that one node lacks, without sending those that both have.
//!
//! The node that asks sends the digest of its table. If that differs, it cuts its records into runs, and sends a digest
//! of each. The other node answers with its records in the runs whose digests differ. A question and an answer are both
//! bounded, so a comparison may take many.

use super::{Record, Table};
use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Records in a run, and runs in a question.
const RUN_RECORDS: usize = if cfg!(test) { 4 } else { 128 };
const RUNS_MAX: usize = if cfg!(test) { 3 } else { 256 };
/// Bytes of the records in an answer, roughly.
const ANSWER_BYTES: usize = if cfg!(test) { 400 } else { 512 << 10 };
/// Bytes of a record in an answer, besides its key and value.
const FIELDS_BYTES: usize = 64;

/// One step of a comparison.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Question {
    /// The first question: the digest of the whole table.
    Digest(u64),
    /// All further questions.
    Runs(Runs),
}

/// The digests of consecutive runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Runs {
    /// The key at which the first run begins.
    pub from: String,
    /// For each run: the key before which it ends, unless it is the last of all, and its digest.
    runs: Vec<(Option<String>, u64)>,
}

/// The answer to a question.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Differences {
    /// The records of the runs that differ.
    pub entries: Vec<Record>,
    /// The key at which the comparison goes on.
    pub next: Option<String>,
}

impl Table {
    /// The question that follows an answer with this [`Differences::next`].
    pub fn question(&self, from: String) -> Question {
        let mut runs = Vec::new();
        let mut records = self.below("", &from).peekable();
        while runs.len() < RUNS_MAX && (runs.is_empty() || records.peek().is_some()) {
            let digest = records.by_ref().take(RUN_RECORDS).fold(0, |digest, record| digest ^ record.digest());
            runs.push((records.peek().map(|next| next.key().to_owned()), digest));
        }
        drop(records);
        Question::Runs(Runs { from, runs })
    }

    /// Answers the question of another node.
    pub fn answer(&self, question: &Question) -> Differences {
        match question {
            Question::Digest(digest) => {
                Differences { entries: Vec::new(), next: (*digest != self.digest()).then(String::new) }
            }
            Question::Runs(runs) => self.differences(runs),
        }
    }

    fn differences(&self, Runs { from, runs }: &Runs) -> Differences {
        let (mut own, mut found, mut bytes) = (self.below("", from).peekable(), Differences::default(), 0);
        for (end, theirs) in runs {
            let (count_before, bytes_before, mut digest) = (found.entries.len(), bytes, 0);
            while let Some(record) = own.next_if(|record| end.as_deref().is_none_or(|end| record.key() < end)) {
                // A run that fills an answer by itself counts as different. Any other is compared in the next answer.
                if bytes >= ANSWER_BYTES && count_before > 0 {
                    found.next = Some(found.entries[count_before..].first().unwrap_or(record).key().to_owned());
                    found.entries.truncate(count_before);
                    return found;
                } else if bytes >= ANSWER_BYTES {
                    return Differences { next: Some(record.key().to_owned()), ..found };
                }
                digest ^= record.digest();
                bytes += record.bytes() + FIELDS_BYTES;
                found.entries.push(record.clone());
            }
            if digest == *theirs {
                found.entries.truncate(count_before);
                bytes = bytes_before;
            }
            found.next.clone_from(end);
        }
        found
    }
}

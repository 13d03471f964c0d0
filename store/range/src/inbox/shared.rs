//! Counts the sessions that have queued a *shared message*, whose payload is stored once for all of them.
//!
//! The readers that have it paged out are counted in a record. So the message needs memory only while some session
//! has it there. A load counts those sessions again.

use super::accounts::{Kind, key};
use super::summaries::key_of_readers;
use crate::record::Writer;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::{Arc, Weak};
use bifro_core::changes::Changes;
use bifro_core::message::Message;
use hashbrown::HashMap;

/// This bit is set in the number of a message that has a blob, and so a reference.
pub(super) const HAS_BLOB: u64 = 1 << 63;

/// Sessions that have a message in their queue, or a change of their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Readers {
    pub(super) in_memory: i32,
    pub(super) paged_out: i32,
}

impl Readers {
    pub(super) const NONE: Self = Self::new(0, 0);

    pub(super) const fn new(in_memory: i32, paged_out: i32) -> Self {
        Self { in_memory, paged_out }
    }
}

#[derive(Debug)]
struct Entry {
    readers: Readers,
    /// Lets the readers share one copy.
    message: Weak<Message>,
    /// The newest fetch that may have read an outdated count.
    outdated_for: u64,
}

/// The shared messages of a table that are in use.
#[derive(Debug, Default)]
pub(super) struct SharedMessages {
    entries: HashMap<u64, Entry>,
    /// No message has a higher number, apart from [`HAS_BLOB`].
    pub(super) last: u64,
    /// Those whose record of readers must be written.
    changed: BTreeSet<u64>,
    /// Those that only wait for the end of the fetches up to `outdated_for`, with that value. Oldest first.
    idle: VecDeque<(u64, u64)>,
}

impl SharedMessages {
    /// Notes how many readers have a message paged out, unless that is known. Memory is never older than the record.
    pub(super) fn restore(&mut self, number: u64, paged_out: i32) {
        let readers = Readers::new(0, paged_out);
        self.entries.entry(number).or_insert(Entry { readers, message: Weak::new(), outdated_for: 0 });
    }

    pub(super) fn readers(&self, number: u64) -> Option<Readers> {
        self.entries.get(&number).map(|entry| entry.readers)
    }

    /// The copy of a message that other readers have, or else this one.
    pub(super) fn intern(&mut self, number: u64, message: Arc<Message>) -> Arc<Message> {
        let Some(entry) = self.entries.get_mut(&number) else { return message };
        entry.message.upgrade().unwrap_or_else(|| {
            entry.message = Arc::downgrade(&message);
            message
        })
    }

    /// Changes the readers of a message, and deletes it if it has none then.
    pub(super) fn count(&mut self, number: u64, by: Readers, last_fetch: u64, changes: &mut Changes) {
        let entry = self.entries.get_mut(&number).expect("a message in use is counted");
        entry.readers = Readers::new(entry.readers.in_memory + by.in_memory, entry.readers.paged_out + by.paged_out);
        if by.paged_out != 0 {
            self.changed.insert(number);
        }
        if entry.readers == Readers::NONE {
            self.entries.remove(&number);
            let key = key(Kind::Message, None, &number.to_be_bytes());
            changes.delete(&key);
            if number & HAS_BLOB != 0 {
                changes.delete_reference(&key);
            }
        } else if entry.readers.in_memory == 0 && !self.changed.contains(&number) {
            entry.outdated_for = last_fetch;
            self.idle.push_back((last_fetch, number));
        }
    }

    /// Has the record of readers written again.
    pub(super) fn rewrite(&mut self, number: u64) {
        self.changed.insert(number);
    }

    #[inline]
    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Writes the changed counts. Forgets the messages that no session has in memory, once the fetches that may read
    /// an older count have ended: `open` is the oldest that has not.
    pub(super) fn seal(&mut self, last_fetch: u64, open: Option<u64>, changes: &mut Changes) {
        while let Some(number) = self.changed.pop_first() {
            let Some(entry) = self.entries.get_mut(&number).filter(|entry| entry.readers.paged_out > 0) else {
                changes.delete(&key_of_readers(number));
                continue;
            };
            let Readers { in_memory, paged_out } = entry.readers;
            changes.put(&key_of_readers(number), false, |out| Writer::begin(out).u32(paged_out.unsigned_abs()));
            if in_memory == 0 {
                entry.outdated_for = last_fetch;
                self.idle.push_back((last_fetch, number));
            }
        }
        while let Some((fetch, number)) = self.idle.pop_front_if(|(fetch, _)| open.is_none_or(|open| *fetch < open)) {
            if self.entries.get(&number).is_some_and(|it| it.readers.in_memory == 0 && it.outdated_for == fetch) {
                self.entries.remove(&number);
            }
        }
        if self.entries.capacity() > 8 * self.entries.len() + SPARE_ENTRIES {
            self.entries.shrink_to_fit();
            self.idle.shrink_to_fit();
        }
    }

    /// The readers that have each message in memory.
    pub(super) fn in_memory(&self) -> impl Iterator<Item = (u64, i32)> {
        self.entries.iter().map(|(number, entry)| (*number, entry.readers.in_memory)).filter(|(_, count)| *count != 0)
    }

    /// Frees up to `most` entries, and returns their number.
    pub(super) fn free_some(&mut self, most: usize) -> usize {
        self.entries.extract_if(|_, _| true).take(most).count()
    }
}

/// Room that the table keeps after a burst.
const SPARE_ENTRIES: usize = 1_024;

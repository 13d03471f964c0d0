//! Plays the storage for a table: reads its records, and checks them against what it has in memory.

use super::*;
use crate::inbox::accounts::{Kind, key, place_of_queued};
use crate::inbox::paging::read_readers;
use crate::inbox::queue::Stored;
use crate::inbox::queued_record::Envelope;
use crate::inbox::summaries::{PREFIX, READERS, key_of, key_of_readers};
use crate::limits::INBOX_FETCH_MESSAGES_MAX;
use crate::record::{Reader, read_message};
use alloc::collections::BTreeMap;
use bifro_core::span::{Pair, Span};
use core::ops::Bound;

pub(super) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn scan<'a>(records: &'a Records, span: &Span) -> impl Iterator<Item = Pair> + use<'a> {
    let bounds = (Bound::Included(span.from.clone()), span.to.clone().map_or(Bound::Unbounded, Bound::Excluded));
    records.range(bounds).map(|(key, value)| (key.as_slice().into(), value.as_slice().into()))
}

/// Runs all steps of a load. Returns how many records of messages it has read.
pub(super) fn load(loader: &mut Loader, records: &Records, tenant: &Arc<TenantCtx>) -> usize {
    let mut messages = 0;
    loop {
        let spans = loader.next_keys().expect("written by the table");
        assert!(spans.is_sorted_by(|one, next| one.to.as_ref().is_some_and(|to| *to <= next.from)), "{spans:?}");
        if spans.is_empty() {
            return messages;
        }
        for (key, value) in spans.iter().flat_map(|span| scan(records, span)) {
            messages += usize::from([Kind::Message, Kind::Queued].iter().any(|kind| *kind as u8 == key[0]));
            loader.load(&key, &value, |_| tenant.clone()).expect("written by the table");
        }
    }
}

/// What a fetch has read.
pub(super) struct Page {
    records: Vec<Pair>,
    next: Option<Box<[u8]>>,
    referenced: Vec<Pair>,
}

impl Page {
    pub(super) fn read(all: &Records, span: &Span) -> Self {
        Self::read_all(all, core::slice::from_ref(span))
    }

    pub(super) fn read_all(all: &Records, spans: &[Span]) -> Self {
        let mut rest = spans.iter().flat_map(|span| scan(all, span));
        let (records, mut spans) = (Vec::from_iter(rest.by_ref().take(INBOX_FETCH_MESSAGES_MAX)), vec![]);
        records.iter().for_each(|(key, value)| referenced_by(key, value, &mut spans));
        // As if the limit of bytes were reached after two shared messages.
        let referenced = spans.iter().take(4).flat_map(|span| scan(all, span)).collect();
        Self { records, next: rest.next().map(|(key, _)| key), referenced }
    }

    pub(super) fn fetched(&self) -> Fetched<'_> {
        Fetched { records: &self.records, next: self.next.as_deref(), referenced: &self.referenced }
    }
}

/// The stored messages of a session, with where their payloads are.
pub(super) fn queue_of(records: &Records, slot: Slot) -> Vec<(InboxSeq, Stored, InboxMessage)> {
    let decode = |(place, value): Pair| {
        let seq = place_of_queued(slot, &place).unwrap();
        let (envelope, message) = Envelope::read_whole(&mut Reader::new(&value).unwrap()).unwrap();
        let stored = envelope.stored;
        let shared = |number: u64| &records[&*key(Kind::Message, None, &number.to_be_bytes())];
        let shared = || read_message(&mut Reader::new(shared(stored.shared_number().unwrap())).unwrap()).unwrap();
        (seq, stored, envelope.with(seq, message.unwrap_or_else(shared)).message)
    };
    scan(records, &queued_keys(slot, InboxSeq(0)..InboxSeq(u64::MAX))).map(decode).collect()
}

/// Every record of a message is in memory or counted as paged out, and every shared message has its readers.
pub(super) fn check(table: &InboxTable, records: &Records) {
    let (mut all, mut readers) = (0, BTreeMap::<u64, i32>::new());
    for inbox in table.inboxes.iter() {
        let (paged_out, mut counted) = (inbox.queue.paged_out(), (0, 0));
        for (seq, stored, queued) in queue_of(records, inbox.slot) {
            let is_paged_out = paged_out.contains(seq);
            assert_ne!(is_paged_out, inbox.queue.entry(seq).is_some(), "{seq:?} of {paged_out:?}");
            if is_paged_out {
                counted = (counted.0 + 1, counted.1 + queued_bytes(&queued.message));
                let (earliest, expiry_at) = (paged_out.expiries.earliest, queued.message.expiry_at());
                assert!(expiry_at.is_none() || earliest.is_some() && earliest <= expiry_at, "{seq:?} of {paged_out:?}");
            }
            stored
                .shared_number()
                .into_iter()
                .for_each(|it| *readers.entry(it).or_default() += i32::from(is_paged_out));
            all += 1;
        }
        assert_eq!(counted, (paged_out.messages, paged_out.bytes));
    }
    assert_eq!(scan(records, &Kind::Queued.keys()).count(), all, "no message is left behind");
    assert_eq!(scan(records, &Kind::Message.keys()).count(), readers.len(), "no shared message is left behind");
    readers.retain(|_, count| *count > 0);
    let recorded = scan(records, &Span::new(&key_of(READERS, &[]), &key_of(READERS + 1, &[])));
    let recorded =
        recorded.map(|(key, value)| (key.into_vec(), read_readers(&mut Reader::new(&value).unwrap()).unwrap()));
    let counted = readers.into_iter().map(|(number, count)| (key_of_readers(number).to_vec(), count));
    assert_eq!(Vec::from_iter(recorded), Vec::from_iter(counted));
}

/// Whether release 0.3 knows nothing of this key.
pub(super) fn is_summary(key: &[u8]) -> bool {
    key.starts_with(&PREFIX)
}

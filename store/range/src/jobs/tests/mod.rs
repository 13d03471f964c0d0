//! The exact effects of dispatchers and crews, and the encoding of their messages.

mod crew;
mod dispatcher;

use super::*;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::ShardId;
use bifro_core::jobs::{Failure, Fate, JobTerms, Offer};
use bifro_core::queue::{Entries, PartitionEntry, Share};
use bifro_core::time::Instant;
use core::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const TERMS: JobTerms =
    JobTerms { ack_timeout: SECOND, deliveries_max: 3, retry_delay: SECOND, window: 64, is_paced: false };
const SHARE: Share = Share { partitions: 2, key_level: 0, index: 0 };
const REFUSED: Fate = Fate::Failed(Failure::Refused(0x80));
const NOTHING: [&str; 0] = [];

const fn at(ms: u64) -> Instant {
    Instant::from_micros(1_000_000 + ms * 1_000)
}

const fn id(ordinal: u64, delivery: u32) -> JobRef {
    JobRef { ordinal, stamp: 0, delivery }
}

#[test]
fn messages_are_read_as_they_were_written_and_parts_of_them_are_refused() {
    let from = DispatcherRef { term: 1, number: 2, shard: ShardId(3) };
    let entry = Entries::from_iter([PartitionEntry::new("t", b"p")]).as_bytes().into();
    let job = Job { id: id(4, 5), is_suspect: true, is_on_trial: true, goes_first: false, entry };
    let addressed = |order| ToWorker { worker: 6, from, share: SHARE, order };
    let damaged = addressed(Order::Take(vec![Job { entry: job.entry[1..].into(), ..job.clone() }]));
    assert!(ToWorker::decode(&damaged.encode()).is_err());
    for message in [Order::Greet, Order::Take(vec![job]), Order::Recall, Order::Forget(vec![id(4, 5)])].map(addressed) {
        let bytes = message.encode();
        assert!((0..bytes.len()).all(|end| ToWorker::decode(&bytes[..end]).is_err()));
        assert_eq!(ToWorker::decode(&bytes), Ok(message));
    }
    let failures = [Failure::Overdue, Failure::Crashed, Failure::Left, Failure::TooLarge].map(Fate::Failed);
    let fates = [Fate::Done, Fate::Expired, Fate::Returned, Fate::Interrupted, Fate::Suspected, REFUSED];
    let reports =
        Vec::from_iter(fates.into_iter().chain(failures).map(Some).chain([None]).map(|fate| (id(4, 5), fate)));
    let offer = FromWorker::Offers(Offer { queue: "q".into(), window: 7, acknowledges: true });
    for message in [offer, FromWorker::Gone("q".into()), FromWorker::Reports { to: from, are_all: true, reports }] {
        let bytes = message.encode();
        assert!((0..bytes.len()).all(|end| FromWorker::decode(&bytes[..end]).is_err()));
        assert_eq!(FromWorker::decode(&bytes), Ok(message));
    }
}

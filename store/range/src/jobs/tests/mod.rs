//! The exact effects of dispatchers and supervisors, and the encoding of their messages.

mod dispatcher;
mod supervisor;

use super::*;
use alloc::vec::Vec;
use alloc::{format, vec};
use bifro_core::ids::ShardId;
use bifro_core::jobs::{Failure, Fate, JobTerms, Offer};
use bifro_core::queue::{Entries, PartitionEntry, Share};
use bifro_core::time::Instant;
use core::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const TERMS: JobTerms = JobTerms {
    ack_timeout: SECOND,
    deliveries_max: 3,
    retry_delay: SECOND,
    window: 64,
    is_paced: false,
    keeps_order: true,
};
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
fn messages_are_as_recorded_and_parts_of_them_are_refused() {
    let from = DispatcherRef { term: 1, number: 2, shard: ShardId(3) };
    let dated = PartitionEntry { received_at_us: 10, expires_at_us: Some(11), ..PartitionEntry::new("t", b"p") };
    let entry = Entries::from_iter([PartitionEntry { client_id: "c", user: "u", properties: &[1, 1], ..dated }])
        .as_bytes()
        .into();
    let job = Job { id: id(4, 5), is_suspect: true, is_on_trial: true, goes_first: false, entry };
    let addressed = |order| ToWorker { worker: 6, from, share: Share { partitions: 9, key_level: 8, index: 7 }, order };
    let damaged = addressed(Order::Take(vec![Job { entry: job.entry[1..].into(), ..job.clone() }]));
    assert!(ToWorker::decode(&damaged.encode()).is_err());
    let jobs = vec![Job { is_on_trial: false, goes_first: true, ..job.clone() }, job];
    let orders = [Order::Greet, Order::Take(jobs), Order::Recall, Order::Forget(vec![id(4, 5)])].map(addressed);
    crate::recorded::check("to-workers", &orders.each_ref().map(ToWorker::encode), |bytes| {
        ToWorker::decode(bytes).ok().map(|message| (format!("{message:?}"), message.encode()))
    });
    for message in orders {
        let bytes = message.encode();
        assert!((0..bytes.len()).all(|end| ToWorker::decode(&bytes[..end]).is_err()));
        assert_eq!(ToWorker::decode(&bytes), Ok(message));
    }
    let failures = [Failure::Overdue, Failure::Crashed, Failure::Left, Failure::TooLarge].map(Fate::Failed);
    let fates = [Fate::Done, Fate::Expired, Fate::Returned, Fate::Interrupted, Fate::Suspected, REFUSED];
    let reports =
        Vec::from_iter(fates.into_iter().chain(failures).map(Some).chain([None]).map(|fate| (id(4, 5), fate)));
    let offer = FromWorker::Offers(Offer { queue: "q".into(), window: 7 });
    let messages = [offer, FromWorker::Gone("q".into()), FromWorker::Reports { to: from, are_all: true, reports }];
    crate::recorded::check("from-workers", &messages.each_ref().map(FromWorker::encode), |bytes| {
        FromWorker::decode(bytes).ok().map(|message| (format!("{message:?}"), message.encode()))
    });
    for message in messages {
        let bytes = message.encode();
        assert!((0..bytes.len()).all(|end| FromWorker::decode(&bytes[..end]).is_err()));
        assert_eq!(FromWorker::decode(&bytes), Ok(message));
    }
}

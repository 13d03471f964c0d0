//! Tests and recordings of the messages between services, in the formats of this release and of 0.5.

mod inbox;

use super::*;
use crate::absences::Report;
use crate::blobs::Need;
use crate::dict::Claimant;
use crate::dist::Digest;
use crate::links::Peer;
use bifro_core::blob::BlobId;
use bifro_core::ids::{ConnRef, NodeId, NodeIdx, PublisherKey, RangeIdx, ShardId, Slot, TenantIdx};
use bifro_core::ports::{Flush, PortError, RetainWrite};
use bifro_core::queue::Share;
use bifro_range::dist::RouteFilter;
use bifro_range::jobs::{DispatcherRef, Order};
use bifro_range::named_client;
use bifro_range::retain::{Replica, Version};
use inbox::{SENT_AT, retained};
use std::sync::Arc;
use std::time::Duration;

const PEER: Peer = Peer { node: NodeIdx(3), shard: ShardId(5) };

/// A message as a node of this release gets it.
pub(crate) fn encoded(message: &Remote) -> Vec<u8> {
    message.encode(LinkVersion::NEWEST, Some(SENT_AT)).expect("the newest link carries everything")
}

/// A message from some peer, for some tenant.
pub(crate) fn decoded(bytes: &[u8]) -> Option<Remote> {
    Remote::decode(bytes, Arrival { now: SENT_AT, via: PEER.via(), tenant: Some(TenantIdx(6)), tenant_name: None })
}

fn text(message: &Remote) -> String {
    format!("{message:?}")
}

fn late_will(now: Instant) -> Remote {
    let lost_at = Some(now - Duration::from_micros(29));
    let write = RetainWrite { retained: retained(b"value", now), flush: Flush::Awaited, lost_at };
    Remote::RetainRequest { req: ReqId(28), request: RetainRequest::Set(write) }
}

fn claimant(client_id: &str) -> Claimant {
    Claimant(named_client("".into(), "", client_id))
}

fn order() -> ToWorker {
    let from = DispatcherRef { term: 1, number: 2, shard: ShardId(3) };
    ToWorker { worker: 4, from, share: Share { partitions: 2, key_level: 0, index: 1 }, order: Order::Recall }
}

const CONN: ConnRef = ConnRef { node: PEER.node, shard: ShardId(1), slot: Slot { index: 7, generation: 9 } };

/// One message of each kind, in the order of the recording of 0.5. The notes about ranges have their own recording.
fn every_message() -> Vec<Remote> {
    let route = Arc::new(RouteFilter::parse("$oshare/g/a/+/#"));
    let (conn, tenant, token, req, range, term) = (CONN, TenantIdx(6), 3, ReqId(4), RangeIdx(5), 6);
    let offers = vec![("t".to_owned(), Version { at: 8, node: NodeId(2) })];
    let write = RetainWrite { retained: retained(b"value", SENT_AT), flush: Flush::Awaited, lost_at: None };
    let client = claimant("a client of some length");
    let mut messages = vec![
        Remote::FromExporter(FromExporter::Add { token: Some(token), route: route.clone(), nth: 2 }),
        Remote::FromImporter(FromImporter::Added { token }),
        Remote::FromExporter(FromExporter::Remove { route, nth: 2 }),
        Remote::FromExporter(FromExporter::RoutesSynced),
        Remote::ReplicaRequest(ReplicaRequest::Retain { token: None, replica: b"a replica".to_vec() }),
        Remote::ReplicaAnswer(ReplicaAnswer::Retained { token }),
        Remote::ReplicaRequest(ReplicaRequest::Offer { offers }),
        Remote::ReplicaAnswer(ReplicaAnswer::Want { topics: vec!["t".to_owned()] }),
        Remote::RetainRequest { req, request: RetainRequest::Set(write) },
        Remote::RetainAnswer { req, answer: RetainAnswer::Set(Err(PortError::QuotaExceeded)) },
        Remote::RetainRequest { req, request: RetainRequest::Find { filter: "a/#".into(), rest: None } },
        Remote::RetainedChunk { req, key: 11, messages: vec![retained(b"value", SENT_AT)] },
        Remote::FindOn { key: 11 },
        Remote::Announcement(Announcement::Leads { range, term }),
        Remote::Announcement(Announcement::Ends { range, term }),
        Remote::DictRequest(DictRequest::Register { req: Some(req), conn, tenant, client }),
        Remote::DictAnswer(DictAnswer::Registered { conn, req }),
        Remote::DictAnswer(DictAnswer::Kick { conn }),
        Remote::DictRequest(DictRequest::Unregister { conn, tenant, client: claimant("c") }),
    ];
    messages.extend(inbox::all(PEER.node, PEER.node, SENT_AT));
    messages.extend(later_messages());
    messages
}

fn later_messages() -> Vec<Remote> {
    let (range, token, id) = (RangeIdx(5), 23, BlobId::of([24, 25], b"a payload"));
    let report = Report { sent_at: 20, filters: Some(vec![21]), missed_at: 19, clients: None, passed_until: Some(22) };
    vec![
        Remote::FromImporter(FromImporter::RenewLease { at: 12 }),
        Remote::FromExporter(FromExporter::LeaseGranted { at: 12 }),
        Remote::Notice(Notice::Follows),
        Remote::ReplicaRequest(ReplicaRequest::Digests { range: 5, digests: vec![13, u64::MAX] }),
        Remote::ReplicaAnswer(ReplicaAnswer::Differing { range: 5, buckets: vec![0, 14] }),
        Remote::ReplicaRequest(ReplicaRequest::StepSent),
        Remote::ReplicaAnswer(ReplicaAnswer::StepAnswered),
        Remote::ReplicaRequest(ReplicaRequest::RetainedSynced),
        Remote::Notice(Notice::FansOut),
        Remote::Notice(Notice::Cold),
        Remote::Announcement(Announcement::Hold { range, round: 15 }),
        Remote::Notice(Notice::Settled { range, round: 15 }),
        Remote::Announcement(Announcement::Release { range }),
        Remote::Notice(Notice::Stops),
        Remote::DictRequest(DictRequest::Synced { peer: PEER, kicked: [CONN].into() }),
        Remote::FromWorker { number: 16, message: FromWorker::Gone("q".into()) },
        Remote::ToWorker(order()),
        Remote::Notice(Notice::Distances { round_trips_ms: vec![(17, 150)] }),
        Remote::FromExporter(FromExporter::RouteDigests {
            seed: 17,
            digests: vec![(64, Digest { routes: 2, hash: 18 })],
        }),
        Remote::FromImporter(FromImporter::FetchRoutes { buckets: vec![0, 64], was_complete: true }),
        Remote::FromExporter(FromExporter::Routes { routes: vec![(Arc::new(RouteFilter::parse("$oshare/g/a/+")), 1)] }),
        Remote::FromImporter(FromImporter::RoutesCopied),
        Remote::FromExporter(FromExporter::Missed(report)),
        Remote::FromImporter(FromImporter::MissedNoted),
        Remote::ReplicaRequest(ReplicaRequest::RetainLazily { token: 3, replica: b"a replica".to_vec() }),
        Remote::PageSent((range, 27)),
        Remote::PageReceived((range, 27)),
        Remote::BlobRequest(BlobRequest::Offer { token, id, need: Need::Disk, publisher: PublisherKey(26) }),
        Remote::BlobAnswer(BlobAnswer::Taken { token }),
        Remote::BlobRequest(BlobRequest::Read { token, id, offset: 2, bytes: 3 }),
        Remote::BlobAnswer(BlobAnswer::Piece { token, bytes: b"pay".to_vec() }),
        Remote::BlobAnswer(BlobAnswer::Absent { token }),
        Remote::ReplicaAnswer(ReplicaAnswer::Deleted {
            offers: vec![("t".to_owned(), Version { at: 30, node: NodeId(31) })],
        }),
    ]
}

/// The recording of 0.5 has a few words in place of each nested encoding. Those have their own recordings.
fn with_placeholders(mut frame: Vec<u8>) -> Vec<u8> {
    let replica = Replica { retained: retained(b"value", SENT_AT), version: Version::OLDEST };
    let nested = [
        (replica.encode(SENT_AT), "a replica"),
        (FromWorker::Gone("q".into()).encode(), "a report"),
        (order().encode(), "an order"),
        (b"a client of some length\0".to_vec(), "a client of some length"),
        (b"c\0".to_vec(), "c"),
    ];
    let listed = |bytes: &[u8]| postcard::to_vec(bytes).expect("bytes can be serialised");
    for (encoding, words) in nested {
        if let Some(head) = frame.strip_suffix(&*listed(&encoding)) {
            frame = [head, &listed(words.as_bytes())].concat();
        }
    }
    frame
}

/// Compares messages with their recordings: `name` for a link of 0.5, and `name-17` for the newest one.
pub(crate) fn check_recorded(name: &str, messages: &[Remote]) {
    let (mut old, mut descriptions) = (Vec::new(), Vec::new());
    for frame in messages.iter().filter_map(|message| message.encode(LinkVersion::V0_5, Some(SENT_AT))) {
        let read = decoded(&frame).expect("it was just written");
        assert_eq!(read.encode(LinkVersion::V0_5, Some(SENT_AT)).as_ref(), Some(&frame), "{read:?}");
        old.push(with_placeholders(frame));
        descriptions.push(text(&read));
    }
    crate::recorded::check(name, &old, |frame| {
        Some((descriptions[old.iter().position(|known| known == frame)?].clone(), frame.to_vec()))
    });
    crate::recorded::check(&format!("{name}-17"), &Vec::from_iter(messages.iter().map(encoded)), |frame| {
        decoded(frame).map(|message| (text(&message), encoded(&message)))
    });
}

#[test]
fn messages_are_as_recorded() {
    check_recorded("services", &every_message());
}

#[test]
fn messages_are_read_as_they_were_written_and_nothing_may_be_missing_or_follow() {
    let found = RetainAnswer::Found { messages: vec![retained(b"value", SENT_AT)], rest: None };
    let answers = [found, RetainAnswer::Set(Ok(()))].map(|answer| Remote::RetainAnswer { req: ReqId(4), answer });
    for message in every_message().into_iter().chain(answers) {
        for bytes in LinkVersion::SPOKEN.iter().filter_map(|&version| message.encode(version, Some(SENT_AT))) {
            assert_eq!(decoded(&bytes).as_ref().map(text), Some(text(&message)));
            assert!(decoded(&[&bytes[..], &[0]].concat()).is_none(), "{message:?}");
            for length in 0..bytes.len() {
                assert!(decoded(&bytes[..length]).is_none(), "{length} bytes of {message:?}");
            }
        }
    }
}

#[test]
fn a_small_message_takes_a_few_bytes() {
    assert_eq!(encoded(&Remote::FromImporter(FromImporter::Added { token: 300 })).len(), 4);
}

#[test]
fn a_number_that_is_too_large_for_its_field_is_refused() {
    let head = &encoded(&Remote::FromImporter(FromImporter::Added { token: 0 }))[..2];
    assert!(decoded(&[head, &[0xff, 0xff, 0xff, 0xff, 0x0f]].concat()).is_some());
    assert!(decoded(&[head, &[0xff, 0xff, 0xff, 0xff, 0x10]].concat()).is_none());
    let head = &encoded(&Remote::FindOn { key: 0 })[..1];
    assert!(decoded(&[head, &[0xff; 9], &[1]].concat()).is_some());
    assert!(decoded(&[head, &[0xff; 9], &[2]].concat()).is_none());
}

#[test]
fn a_node_of_0_5_gets_no_newer_variant_and_no_newer_field() {
    let deleted = Remote::ReplicaAnswer(ReplicaAnswer::Deleted { offers: Vec::new() });
    assert_eq!(deleted.encode(LinkVersion::V0_5, None), None);
    let bytes = late_will(SENT_AT).encode(LinkVersion::V0_5, Some(SENT_AT)).expect("0.5 sets retained messages");
    let Some(Remote::RetainRequest { request: RetainRequest::Set(write), .. }) = decoded(&bytes) else { panic!() };
    assert_eq!(write.lost_at, None);
}

#[test]
fn a_time_arrives_by_the_clock_of_the_reader() {
    let now = SENT_AT + Duration::from_secs(1_000);
    let arrival = Arrival { now, via: PEER.via(), tenant: None, tenant_name: None };
    let read = Remote::decode(&encoded(&late_will(SENT_AT)), arrival);
    assert_eq!(read.as_ref().map(text), Some(text(&late_will(now))));
}

//! Tests and recordings of the messages between services.

use super::*;

#[test]
fn messages_are_read_as_they_were_written_and_what_is_cut_short_is_refused() {
    let group = Some(GroupName { name: "g".into(), ordered: true });
    let route = RouteFilter { filter: "a/+/#".into(), group };
    let conn = ConnRef { node: NodeIdx(3), shard: ShardId(1), slot: Slot { index: 7, generation: 9 } };
    assert_eq!(RouteFilter::from(Route::from(&route)), route);
    assert_eq!(Conn::from(conn).of(NodeIdx(3)), conn);
    let messages = [
        Remote::Add { token: Some(1), route: Route::from(&route), nth: 2 },
        Remote::RoutesSynced,
        Remote::Register { req: None, conn: conn.into(), client_id: "a client of some length".into() },
    ];
    for message in &messages {
        let bytes = message.encode();
        assert_eq!(Remote::decode(&bytes).as_ref(), Some(message));
        assert_eq!(Remote::decode(&bytes[..bytes.len() - 1]), None);
    }
}

#[test]
fn a_small_message_takes_a_few_bytes_and_nothing_may_follow_it() {
    let bytes = Remote::Added { token: 300 }.encode();
    assert_eq!(bytes.len(), 3);
    assert_eq!(Remote::decode(&[&bytes[..], &[0]].concat()), None);
}

/// One message of each kind, including each inbox message. The notes about ranges have their own recording.
fn every_message() -> Vec<Remote> {
    let group = Some(GroupName { name: "g".into(), ordered: true });
    let route = Route::from(&RouteFilter { filter: "a/+/#".into(), group });
    let conn = Conn { shard: 1, index: 7, generation: 9 };
    let (token, req, range, term) = (3, 4, 5, 6);
    let replica = b"a replica".to_vec();
    let offers = vec![Offer::new("t", Version { at: 8, node: NodeId(2) })];
    let mut messages = vec![
        Remote::Add { token: Some(token), route: route.clone(), nth: 2 },
        Remote::Added { token },
        Remote::Remove { route, nth: 2 },
        Remote::RoutesSynced,
        Remote::Retain { token: None, replica: replica.clone() },
        Remote::Retained { token },
        Remote::Offer { offers },
        Remote::Want { topics: vec!["t".to_owned()] },
        Remote::SetRetained { req, replica: replica.clone() },
        Remote::RetainedSet { req, is_refused: true },
        Remote::FindRetained { req, filter: "a/#".to_owned() },
        Remote::FoundRetained { req, more: Some(11), replicas: vec![replica] },
        Remote::FindOn { key: 11 },
        Remote::Leads { range, term },
        Remote::Ends { range, term },
        Remote::Register { req: Some(req), conn, client_id: "a client of some length".to_owned() },
        Remote::Registered { conn, req },
        Remote::Kick { conn },
        Remote::Unregister { conn, client_id: "c".to_owned() },
    ];
    messages.extend(inbox::tests::all().into_iter().map(Remote::Inbox));
    messages.extend([
        Remote::RenewLease { at: 12 },
        Remote::LeaseGranted { at: 12 },
        Remote::Follows,
        Remote::Digests { range, digests: vec![13, u64::MAX] },
        Remote::Differing { range, buckets: vec![0, 14] },
        Remote::StepSent,
        Remote::StepAnswered,
        Remote::RetainedSynced,
        Remote::FansOut,
        Remote::Cold,
        Remote::Hold { range, round: 15 },
        Remote::Settled { range, round: 15 },
        Remote::Release { range },
        Remote::Stops,
        Remote::ClientIdsSynced { kicked: vec![conn] },
        Remote::FromWorker { number: 16, bytes: b"a report".to_vec() },
        Remote::ToWorker { bytes: b"an order".to_vec() },
        Remote::Distances { round_trips_ms: vec![(17, 150)] },
        Remote::RouteDigests { seed: 17, digests: vec![(64, Digest { routes: 2, hash: 18 })] },
        Remote::FetchRoutes { buckets: vec![0, 64], was_complete: true },
        Remote::Routes { routes: vec![(Route { filter: "a/+".into(), group: Some(("g".into(), true)) }, 1)] },
        Remote::RoutesCopied,
        Remote::Missed(Report {
            sent_at: 20,
            filters: Some(vec![21]),
            missed_at: 19,
            clients: None,
            passed_until: Some(22),
        }),
        Remote::MissedNoted,
        Remote::RetainLazily { token, replica: b"a replica".to_vec() },
        Remote::PageSent { range, fetch: 27 },
        Remote::PageReceived { range, fetch: 27 },
    ]);
    messages.extend(blob_messages().map(Remote::Blob));
    messages
}

fn blob_messages() -> [RemoteBlob; 5] {
    let (token, id) = (23, bifro_core::blob::BlobId::of([24, 25], b"a payload"));
    [
        RemoteBlob::Offer { token, id, need: crate::blobs::Need::Disk, publisher: 26 },
        RemoteBlob::Taken { token },
        RemoteBlob::Read { token, id, offset: 2, bytes: 3 },
        RemoteBlob::Piece { token, bytes: b"pay".to_vec() },
        RemoteBlob::Absent { token },
    ]
}

/// Compares messages with their recordings.
pub(crate) fn check_recorded(name: &str, messages: &[Remote]) {
    crate::recorded::check(name, &Vec::from_iter(messages.iter().map(Remote::encode)), |bytes| {
        Remote::decode(bytes).map(|message| (format!("{message:?}"), message.encode()))
    });
}

#[test]
fn messages_are_as_recorded() {
    check_recorded("services", &every_message());
}

#[test]
fn messages_of_late_wills_are_as_recorded() {
    let will = Remote::SetLateWill { req: 28, replica: b"a replica".to_vec(), lost_for_us: 29 };
    check_recorded("late-wills", &[will, Remote::WillOutdated { req: 28 }]);
}

#[test]
fn the_answer_about_deleted_messages_is_as_recorded() {
    let offer = Offer { topic: "t".to_owned(), at: 30, node: 31 };
    check_recorded("deleted-retained", &[Remote::Deleted { offers: vec![offer] }]);
}

//! Frames are read as they were written, and nothing else is read.

use super::*;
use crate::host::peers::Outbox;
use bifro_core::ids::NodeId;
use bifro_raft::{EntryKind, Membership, SnapshotMeta};
use bifro_raft::{Index, Round, Term};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

fn log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, index)| LogId::new(term, index))
}

fn index() -> impl Strategy<Value = Index> {
    any::<u64>().prop_map(Index)
}

fn round() -> impl Strategy<Value = Round> {
    any::<u64>().prop_map(Round)
}

fn membership() -> impl Strategy<Value = Membership> {
    let nodes = |first: u64| btree_set(first..first + 8, 0..4);
    (btree_set(0..8_u64, 1..4), nodes(0), nodes(8)).prop_map(|(voters, outgoing, learners)| Membership {
        outgoing: outgoing.into_iter().map(NodeId).collect(),
        ..Membership::new(voters.into_iter().map(NodeId), learners.into_iter().map(NodeId))
    })
}

fn entry() -> impl Strategy<Value = Entry> {
    let kind = prop_oneof![
        Just(EntryKind::Noop),
        vec(any::<u8>(), 0..40).prop_map(|data| EntryKind::Data(data.into())),
        membership().prop_map(|members| EntryKind::Membership(members.into())),
    ];
    (log_id(), kind).prop_map(|(id, kind)| Entry { id, kind })
}

fn body() -> impl Strategy<Value = Body> {
    prop_oneof![
        log_id().prop_map(|last| Body::PreVote { last }),
        (any::<u64>(), any::<bool>()).prop_map(|(term, granted)| Body::PreVoteReply { asked_in: Term(term), granted }),
        (log_id(), any::<bool>()).prop_map(|(last, transfer)| Body::Vote { last, transfer }),
        any::<bool>().prop_map(|granted| Body::VoteReply { granted }),
        (log_id(), vec(entry(), 0..4), index(), round()).prop_map(|(prev, entries, commit, round)| Body::Append {
            prev,
            entries: entries.into(),
            commit,
            round
        }),
        (index(), round()).prop_map(|(matched, round)| Body::Accepted { matched, round }),
        (index(), log_id(), round()).prop_map(|(at, hint, round)| Body::Rejected { at, hint, round }),
        (index(), round(), any::<bool>()).prop_map(|(commit, round, quiesce)| Body::Heartbeat {
            commit,
            round,
            quiesce
        }),
        round().prop_map(|round| Body::HeartbeatReply { round }),
        (log_id(), membership(), round()).prop_map(|(last, membership, round)| Body::SnapshotOffer {
            meta: SnapshotMeta { last, membership },
            round
        }),
        round().prop_map(|round| Body::SnapshotPending { round }),
        log_id().prop_map(|last| Body::SnapshotFailed { last }),
        Just(Body::TimeoutNow),
        Just(Body::TermIsOver),
    ]
}

fn part() -> impl Strategy<Value = Part> {
    let key = || vec(any::<u8>(), 0..9);
    let pair = (key(), key()).prop_map(|(key, value)| (key.into_boxed_slice(), value.into_boxed_slice()));
    prop_oneof![
        8 => (any::<u64>(), body()).prop_map(|(term, body)| Part::Raft(Message { term: Term(term), body })),
        1 => (log_id(), key()).prop_map(|(last, from)| Part::Fetch { last, from }),
        1 => (log_id(), key(), vec(pair, 0..4), proptest::option::of(key()))
            .prop_map(|(last, from, pairs, next)| Part::Chunk { last, from, pairs, next }),
        1 => log_id().prop_map(|last| Part::NoSnapshot { last }),
        1 => Just(Part::IsMember),
        1 => (log_id(), log_id()).prop_map(|(since, as_of)| Part::NotMember { since, as_of }),
    ]
}

fn parts() -> impl Strategy<Value = Vec<(RangeId, Part)>> {
    vec(((0..9_u64).prop_map(RangeId), part()), 1..6)
}

fn encode(frame: &Frame) -> Vec<u8> {
    postcard::to_vec(frame).expect("plain values")
}

fn decode(bytes: &[u8]) -> Option<Frame> {
    postcard::from_bytes(bytes).ok()
}

proptest! {
    #[test]
    fn a_frame_is_read_as_it_was_written_and_no_part_of_it_is_one(parts in parts()) {
        let bytes = encode(&Frame(parts.clone()));
        prop_assert_eq!(decode(&bytes), Some(Frame(parts)));
        for cut in 0..bytes.len() {
            prop_assert_eq!(decode(&bytes[..cut]), None, "cut at {}", cut);
        }
    }

    #[test]
    fn no_bytes_do_harm(bytes in vec(any::<u8>(), 0..200), parts in parts(), at in any::<prop::sample::Index>(), byte: u8) {
        let mut damaged = encode(&Frame(parts));
        let at = at.index(damaged.len());
        damaged[at] = byte;
        for bytes in [[&[1], &bytes[..]].concat(), bytes, damaged] {
            let _may_be_anything = decode(&bytes).map(|frame| frame.split(|_| 0));
        }
    }

    #[test]
    fn shards_get_all_parts_of_their_ranges_in_order(parts in parts()) {
        let home = |range: RangeId| (range.0 % 3) as u16;
        let shares = Frame(parts.clone()).split(home).expect("a frame");
        let mut seen = 0;
        for (shard, Frame(share)) in shares {
            seen += share.len();
            let expected: Vec<_> = parts.iter().filter(|(range, _)| home(*range) == shard).cloned().collect();
            prop_assert_eq!(share, expected);
        }
        prop_assert_eq!(seen, parts.len());
    }
}

fn append(entries: Vec<Entry>) -> Part {
    let body = Body::Append { prev: LogId::ZERO, entries: entries.into(), commit: Index(0), round: Round(0) };
    Part::Raft(Message { term: Term(1), body })
}

#[test]
fn frames_are_closed_when_they_are_large() {
    let mut frames = Outbox::default();
    let entry = Entry { id: LogId::new(1, 1), kind: EntryKind::Data(vec![7; 300 << 10].into()) };
    (0..9).for_each(|_| frames.send(NodeId(1), RangeId(1), append(vec![entry.clone()])));
    assert_eq!(frames.take().map(|(.., Frame(parts))| parts.len()).collect::<Vec<_>>(), [4, 4, 1]);
}

#[test]
fn a_frame_beyond_the_limits_is_rejected_as_a_whole() {
    let (last, noop) = (LogId::new(1, 1), Entry { id: LogId::new(1, 1), kind: EntryKind::Noop });
    let twice = Membership { voters: vec![NodeId(1); 2], ..Membership::default() };
    let malformed = [
        append(vec![noop; MESSAGE_ENTRIES_MAX + 1]),
        append(vec![Entry { id: last, kind: EntryKind::Membership(twice.into()) }]),
        Part::Fetch { last, from: vec![0; KEY_BYTES_MAX + 1] },
        Part::Chunk { last, from: Vec::new(), pairs: Vec::new(), next: Some(vec![0; KEY_BYTES_MAX + 1]) },
    ];
    for part in malformed {
        assert_eq!(Frame(vec![(RangeId(1), Part::IsMember), (RangeId(2), part)]).split(|_| 0), None);
    }
    assert_eq!(Frame::default().split(|_| 0), None, "a frame says something");
}

/// One of each kind.
fn every_part() -> Vec<Part> {
    let (last, round, commit) = (LogId::new(3, 9), Round(5), Index(8));
    let membership =
        Membership { outgoing: [NodeId(4)].into(), ..Membership::new([NodeId(1), NodeId(2)], [NodeId(3)]) };
    let kinds =
        [EntryKind::Noop, EntryKind::Data(b"changes"[..].into()), EntryKind::Membership(membership.clone().into())];
    let entries = (10..).zip(kinds).map(|(index, kind)| Entry { id: LogId::new(3, index), kind }).collect();
    let bodies = [
        Body::PreVote { last },
        Body::PreVoteReply { asked_in: Term(2), granted: true },
        Body::Vote { last, transfer: true },
        Body::VoteReply { granted: false },
        Body::Append { prev: last, entries, commit, round },
        Body::Accepted { matched: commit, round },
        Body::Rejected { at: commit, hint: last, round },
        Body::Heartbeat { commit, round, quiesce: true },
        Body::HeartbeatReply { round },
        Body::SnapshotOffer { meta: SnapshotMeta { last, membership }, round },
        Body::SnapshotPending { round },
        Body::SnapshotFailed { last },
        Body::TimeoutNow,
        Body::TermIsOver,
    ];
    let mut parts: Vec<Part> = bodies.map(|body| Part::Raft(Message { term: Term(4), body })).into();
    let pairs: Vec<Pair> = vec![(b"key".as_slice().into(), b"value".as_slice().into())];
    parts.extend([
        Part::Fetch { last, from: b"key".to_vec() },
        Part::Chunk { last, from: b"key".to_vec(), pairs, next: Some(b"next".to_vec()) },
        Part::NoSnapshot { last },
        Part::NotMember { since: last, as_of: LogId::new(3, 10) },
        Part::IsMember,
    ]);
    parts
}

#[test]
fn frames_are_as_recorded() {
    let frames = every_part().into_iter().map(|part| encode(&Frame(vec![(RangeId(7), part)])));
    crate::recorded::check("hosts", &Vec::from_iter(frames), |bytes| {
        decode(bytes).map(|frame| (format!("{frame:?}"), encode(&frame)))
    });
}

//! The choice of a way, in virtual time.

use super::*;
use bifro_core::ids::{NodeId, NodeIdx};
use std::time::Duration;

const PEER: Place = place(1);

const fn place(nonce: u64) -> Place {
    Place { nonce, shard: 0 }
}

fn nodes(count: u16) -> Vec<Node> {
    let node = |n: u16| Node {
        idx: NodeIdx(n),
        id: NodeId(n.into()),
        nonce: n.into(),
        address: ([127, 0, 0, 1], 10 * n).into(),
        shards: 1,
        duties: Default::default(),
        is_well: true,
    };
    (1..=count).map(node).collect()
}

struct Bench {
    ways: Ways,
    now: Instant,
    blocked: usize,
}

impl Bench {
    /// A shard with so many peers that misses acknowledgements from the first.
    fn overdue(peers: u16) -> Self {
        let (mut ways, now) = (Ways::new(place(0), Prng::new(1)), Instant::default());
        ways.set_nodes(&nodes(peers));
        ways.handle_overdue(now, PEER);
        Self { ways, now, blocked: 0 }
    }

    /// Answers the probes on the ways that work, the direct one last. Returns each new way.
    fn run(&mut self, time: Duration, mut works: impl FnMut(Option<Place>) -> bool) -> Vec<Option<Place>> {
        let (end, mut changes) = (self.now + time, Vec::new());
        while let Some(now) = self.ways.next_timeout().filter(|due| *due <= end) {
            self.ways.handle_timeout(now);
            while let Some(effect) = self.ways.effects.pop_back() {
                match effect {
                    Effect::Send(probe, token) if works(probe.via) => {
                        self.ways.handle_answer(now, probe.reply(Kind::Answer), token)
                    }
                    Effect::Send(..) => {}
                    Effect::Blocked(_) => self.blocked += 1,
                    Effect::Changed(peer) => changes.push(self.ways.relay_to(peer)),
                }
            }
        }
        self.now = end;
        changes
    }
}

#[test]
fn a_peer_that_answers_on_all_ways_or_on_none_keeps_its_way() {
    for answers in [true, false] {
        let mut bench = Bench::overdue(4);
        assert_eq!(bench.run(LINK_IDLE, |_| answers), []);
        assert_eq!(bench.ways.next_timeout(), None, "the search ends");
    }
}

#[test]
fn a_relay_takes_over_after_one_round_and_until_the_direct_way_is_steady() {
    let mut bench = Bench::overdue(2);
    assert_eq!(bench.run(RELAY_SEARCH_ROUND, |via| via.is_some()), [Some(place(2))]);
    let mut lossy = (1..).map(|nth| nth % DIRECT_ANSWERS != 0);
    assert_eq!(bench.run(DIRECT_PROBE_INTERVAL * DIRECT_ANSWERS * 3, |_| lossy.next() == Some(true)), []);
    assert_eq!(bench.run(DIRECT_PROBE_INTERVAL * DIRECT_ANSWERS, |_| true), [None]);
}

#[test]
fn the_one_relay_that_works_is_found_and_is_replaced_when_it_fails() {
    let mut bench = Bench::overdue(9);
    for relay in [3, 9].map(place) {
        bench.ways.handle_overdue(bench.now, PEER);
        assert_eq!(bench.run(LINK_IDLE, |via| via == Some(relay)), [Some(relay)]);
    }
    bench.ways.set_nodes(&nodes(8));
    assert_eq!((bench.ways.pop_effect(), bench.ways.relay_to(PEER)), (Some(Effect::Changed(PEER)), None));
}

#[test]
fn an_answer_with_another_token_changes_nothing() {
    let mut bench = Bench::overdue(2);
    let answer = Header { kind: Kind::Answer, from: PEER, via: Some(place(2)), to: place(0) };
    bench.ways.handle_answer(bench.now, answer, 0);
    assert_eq!(bench.run(LINK_IDLE, |_| false), []);
}

#[test]
fn an_alarm_begins_a_search_that_raises_no_alarm() {
    for (kind, sent) in [(Kind::Probe, &[Kind::Answer][..]), (Kind::Alarm, &[Kind::Answer, Kind::Probe, Kind::Probe])] {
        let (mut ways, now) = (Ways::new(place(0), Prng::new(1)), Instant::default());
        ways.set_nodes(&nodes(2));
        ways.handle_probe(now, Header { kind, from: PEER, via: None, to: place(0) }, 7);
        ways.handle_timeout(now);
        for kind in sent {
            assert!(matches!(ways.pop_effect(), Some(Effect::Send(header, _)) if header.kind == *kind));
        }
        assert_eq!(ways.pop_effect(), None);
    }
}

#[test]
fn a_full_path_that_loses_probes_keeps_its_way_while_acknowledgements_come() {
    let mut bench = Bench::overdue(2);
    assert_eq!(bench.run(RELAY_SEARCH_ROUND / 2, |via| via.is_some()), []);
    bench.ways.handle_acknowledgement(PEER);
    assert_eq!(bench.run(LINK_IDLE, |via| via.is_some()), []);
}

#[test]
fn only_a_direct_way_that_answers_nothing_is_reported_and_only_once() {
    for (answers, reports) in [([false, false], 1), ([false, true], 0)] {
        let (mut bench, mut answers) = (Bench::overdue(2), answers.into_iter().cycle());
        bench.run(RELAY_SEARCH_ROUND, |via| via.is_some());
        bench.run(3 * LINK_IDLE, |_| answers.next() == Some(true));
        assert_eq!(bench.blocked, reports);
    }
}

//! Three endpoints, of which the first two reach each other only over a wire that the test can cut.

use super::*;
use crate::links::relay::{Header, Kind, Place};
use bifro_core::ids::NodeIdx;
use bifro_core::nodes::Node;
use bifro_core::timing::{LINK_IDLE, LINK_OVERDUE, RELAY_SEARCH_ROUND, ROUTE_LEASE, ROUTE_LEASE_RENEWAL};
use std::net::UdpSocket;

const TURN: Duration = Duration::from_millis(1);

struct Triangle {
    ends: [End; 3],
    /// For each of the first two ends, the socket that it takes for the other.
    wire: [UdpSocket; 2],
    /// Whether the wire passes on what that end sends.
    is_heard: [bool; 2],
    /// This end takes no turns.
    stalled: Option<usize>,
}

impl Triangle {
    fn new() -> Self {
        let mut ends = [1, 2, 3].map(|node| End::new(config(node, "secret")));
        let wire = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").expect("a port"));
        wire.iter().for_each(|socket| socket.set_nonblocking(true).expect("a socket"));
        for at in 0..3 {
            let node = |other: usize| {
                let end = &ends[other];
                let mut address =
                    if at + other == 1 { wire[at].local_addr().expect("bound") } else { end.links.local_addr() };
                address.set_port(address.port() - 1);
                let Hello { node: id, nonce, shards, .. } = end.me;
                Node {
                    idx: NodeIdx(other as u16 + 1),
                    id,
                    nonce,
                    address,
                    shards,
                    duties: Default::default(),
                    is_well: true,
                }
            };
            let others: Vec<_> = (0..3).filter(|other| *other != at).map(node).collect();
            ends[at].links.set_nodes(&others);
            ends[at].pace(TURN);
        }
        Self { ends, wire, is_heard: [true; 2], stalled: None }
    }

    fn link(&mut self) -> [LinkId; 2] {
        self.ends[0].dial(self.wire[0].local_addr().expect("bound"));
        self.until(|ends| ends[..2].iter().all(|end| end.ups().len() == 1));
        [0, 1].map(|at| self.ends[at].ups()[0].0)
    }

    /// Takes turns until `done`, and returns the virtual time that has passed.
    fn until(&mut self, done: impl Fn(&[End; 3]) -> bool) -> Duration {
        let (mut took, mut buffer) = (Duration::ZERO, vec![0; 1 << 16]);
        while !done(&self.ends) {
            took += TURN;
            assert!(took < PATIENCE, "waited in vain");
            for (at, end) in self.ends.iter_mut().enumerate() {
                if self.stalled == Some(at) { end.advance() } else { end.turn() }
            }
            for (from, to) in [(0, 1), (1, 0)] {
                while let Ok(bytes) = self.wire[from].recv(&mut buffer) {
                    if self.is_heard[from] {
                        self.wire[to].send_to(&buffer[..bytes], self.ends[to].links.local_addr()).expect("sent");
                    }
                }
            }
        }
        took
    }

    fn pass(&mut self, time: Duration) {
        let end = self.ends[0].now() + time;
        self.until(|ends| ends[0].now() >= end);
    }
}

/// A node with one shard.
fn config(node: u64, secret: &str) -> LinksConfig {
    let config = super::config(node, secret);
    LinksConfig { me: Hello { shard: ShardId(0), shards: 1, ..config.me }, ..config }
}

#[test]
fn a_link_moves_to_a_relay_within_a_lease_and_back_and_loses_nothing() {
    let cuts = [[false, false], [true, false], [false, true]];
    for (is_heard, backlog) in cuts.into_iter().flat_map(|cut| [(cut, 1), (cut, 300)]) {
        let mut net = Triangle::new();
        let links = net.link();
        net.pass(ROUTE_LEASE);
        net.is_heard = is_heard;
        let messages: Vec<_> = (0..backlog).map(|nth| Bytes::from(vec![nth as u8; 3_000])).collect();
        messages.iter().for_each(|message| net.ends[0].links.send(links[0], Lane::Control, message).expect("up"));
        let mut took = Duration::ZERO;
        for (from, to) in [(1, 0), (0, 1)] {
            net.ends[from].links.send(links[from], Lane::Urgent, b"lease").expect("up");
            took += net.until(|ends| !ends[to].received(Lane::Urgent).is_empty());
        }
        assert!(took < ROUTE_LEASE - ROUTE_LEASE_RENEWAL, "{took:?} with {is_heard:?} and {backlog} messages");
        net.pass(2 * LINK_IDLE);
        assert!(net.ends[1].received(Lane::Control) == messages);
        assert_eq!(net.ends.each_ref().map(|end| end.links.counters().shards_relayed), [1, 1, 0]);
        net.is_heard = [true; 2];
        net.until(|ends| ends.iter().all(|end| end.links.counters().shards_relayed == 0));
        net.pass(2 * LINK_IDLE);
        assert!(net.ends.iter().all(|end| end.downs().is_empty()));
    }
}

/// The end that finds a relay first sends its acknowledgements there. They say nothing about the direct way.
#[test]
fn both_ends_move_to_a_relay_whichever_node_is_late() {
    let moments = (0..RELAY_SEARCH_ROUND.as_millis() as u32 / 4).map(|turns| LINK_OVERDUE + turns * TURN);
    for (late, late_from) in moments.flat_map(|moment| [0, 1, 2].map(|end| (end, moment))) {
        let mut net = Triangle::new();
        let links = net.link();
        net.pass(ROUTE_LEASE);
        net.is_heard = [true, false];
        net.ends[1].links.send(links[1], Lane::Control, b"publish").expect("up");
        net.pass(late_from);
        net.stalled = Some(late);
        net.pass(RELAY_SEARCH_ROUND / 2);
        net.stalled = None;
        net.pass(ROUTE_LEASE);
        let relayed = net.ends.each_ref().map(|end| end.links.counters().shards_relayed);
        assert_eq!(relayed, [1, 1, 0], "end {late} is late from {late_from:?} on");
    }
}

#[test]
fn a_link_that_begins_through_a_relay_negotiates_the_newest_version() {
    let mut net = Triangle::new();
    net.is_heard = [false; 2];
    net.link();
    for end in &net.ends[..2] {
        assert!(matches!(end.events[..], [LinkEvent::Up { version: LinkVersion::NEWEST, .. }]), "{:?}", end.events);
    }
}

#[test]
fn a_relay_forwards_only_between_shards_of_live_nodes() {
    let mut net = Triangle::new();
    let [from, to, relay] = net.ends.each_ref().map(|end| Place { nonce: end.me.nonce, shard: 0 });
    let (good, stranger) = (Header { kind: Kind::Answer, from, via: Some(relay), to }, Place { nonce: 7, shard: 0 });
    let headers = [
        Header { from: stranger, ..good },
        Header { via: Some(stranger), ..good },
        Header { to: stranger, ..good },
        Header { to: Place { shard: 1, ..to }, ..good },
        good,
    ];
    for header in headers {
        net.wire[0].send_to(&header.encode(), net.ends[2].links.local_addr()).expect("sent");
    }
    net.until(|ends| ends[2].links.counters().datagrams_received == 5);
    let counters = net.ends[2].links.counters();
    assert_eq!((counters.datagrams_ignored, counters.datagrams_sent), (4, 1));
}

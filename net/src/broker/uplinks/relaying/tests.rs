//! A node that relays a path from node 1 to node 2.

use super::*;
use crate::links::{Hello, LinkCounters, LinkEvent, SendError};
use bifro_core::nodes::{Node, Nodes};
use std::net::SocketAddr;
use std::sync::Arc;

/// The links to the two ends, and the paths that they carry.
const REQUESTER: (LinkId, Via) = (LinkId::new(1, 0), Via::From(NodeIdx(1), ShardId(0)));
const PEER: (LinkId, Via) = (LinkId::new(2, 0), Via::To(NodeIdx(2)));

/// Records the envelopes that are sent.
#[derive(Default)]
struct Recorder {
    sent: Vec<(LinkId, Kind)>,
    full: Option<LinkId>,
}

impl Transport for Recorder {
    fn send(&mut self, link: LinkId, _: Lane, message: &[u8]) -> Result<(), SendError> {
        if self.full == Some(link) {
            return Err(SendError::QueueFull { queued: 1, most: 1 });
        }
        self.sent.push((link, Envelope::open(message).expect("only envelopes are sent").0.kind));
        Ok(())
    }

    fn send_run(&mut self, _: LinkId, _: Lane, _: &Bytes) -> Result<(), SendError> {
        unreachable!("a relay sends single envelopes")
    }

    fn dial(&mut self, _: Instant, _: SocketAddr) -> LinkId {
        unreachable!("the links are up")
    }

    fn close(&mut self, _: Instant, _: LinkId, _: &str) {}

    fn hold(&mut self, _: bool) {}

    fn read(&mut self, _: Instant, _: &mut Vec<LinkEvent>) {}

    fn transmit(&mut self, _: Instant) {}

    fn next_timeout(&self) -> Option<Instant> {
        None
    }

    fn has_more(&self) -> bool {
        false
    }

    fn counters(&self) -> LinkCounters {
        LinkCounters::default()
    }
}

fn relay() -> Uplinks<Recorder> {
    let me = Hello { cluster: None, node: NodeId(9), starts: 1, nonce: 0, shard: ShardId(0), shards: 1 };
    let node = |n: u16| Node {
        idx: NodeIdx(n),
        id: NodeId(n.into()),
        nonce: 0,
        address: ([127, 0, 0, 1], n).into(),
        shards: 1,
        duties: Default::default(),
        is_well: true,
    };
    let mut relay = Uplinks::new(Recorder::default(), me);
    relay.nodes = Arc::new(Nodes { others: vec![node(1), node(2)], ..Nodes::alone(me.node) });
    relay.carriers.extend([REQUESTER, PEER].map(|(link, via)| (via, Carrier::Link(link))));
    relay
}

/// One end sends an envelope to the other. Returns what the relay sends.
fn send(relay: &mut Uplinks<Recorder>, (link, via): (LinkId, Via), kind: Kind) -> Vec<(LinkId, Kind)> {
    let peer = (NodeId(if link == REQUESTER.0 { 2 } else { 1 }), 0);
    relay.forward(link, via, Envelope { hop: Hop::First, kind, shard: ShardId(0), session: 1, peer }, &[]);
    std::mem::take(&mut relay.links.sent)
}

#[test]
fn nothing_passes_after_a_batch_that_found_no_room() {
    for (from, to) in [(REQUESTER, PEER), (PEER, REQUESTER)] {
        let mut relay = relay();
        assert_eq!(send(&mut relay, REQUESTER, Kind::Open), [(PEER.0, Kind::Open)]);
        assert_eq!(send(&mut relay, from, Kind::Data), [(to.0, Kind::Data)]);
        relay.links.full = Some(to.0);
        assert_eq!(send(&mut relay, from, Kind::Data), [(from.0, Kind::Close)]);
        relay.links.full = None;
        assert_eq!(send(&mut relay, from, Kind::Data), [(from.0, Kind::Close)]);
        assert_eq!(send(&mut relay, to, Kind::Data), [(to.0, Kind::Close)]);
    }
}

#[test]
fn a_closed_path_is_forgotten() {
    let mut relay = relay();
    send(&mut relay, REQUESTER, Kind::Open);
    assert_eq!(send(&mut relay, PEER, Kind::Close), [(REQUESTER.0, Kind::Close)]);
    assert!(relay.relayed.is_empty());
}

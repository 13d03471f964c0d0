//! What overtakes the backlog of a link.

use super::nodes::{Cluster, idx};
use super::*;
use crate::hub::Hub;
use crate::shard::TURN_WORK;
use crate::{Uplinks, frames};
use bifro_core::ports::{RemoteSend, Via};
use bifro_core::timing::{LAZY_SEND_MAX, ROUTE_LEASE_RENEWAL};
use bifro_transport::links::{Blocks, Hello, Lane, LinkCounters, LinkEvent, LinkId, SendError};
use bytes::Bytes;
use std::net::SocketAddr;

const LINK: LinkId = LinkId::new(1, 1);

/// A transport with one link, whose events the test writes.
#[derive(Default)]
struct Script {
    events: Vec<LinkEvent>,
    sent: Vec<Lane>,
    is_closed: bool,
}

impl bifro_transport::links::Transport for Script {
    fn set_nodes(&mut self, _: &[bifro_core::nodes::Node]) {}

    fn dial(&mut self, _: Instant, _: SocketAddr) -> LinkId {
        LINK
    }

    fn send(&mut self, link: LinkId, lane: Lane, _: &[u8]) -> Result<(), SendError> {
        self.send_run(link, lane, &Bytes::new())
    }

    fn send_run(&mut self, _: LinkId, lane: Lane, _: &Bytes) -> Result<(), SendError> {
        self.sent.push(lane);
        Ok(())
    }

    fn close(&mut self, _: Instant, _: LinkId, _: &str) {
        self.is_closed = true;
    }

    fn hold(&mut self, _: bool) {}

    fn read(&mut self, _: Instant, events: &mut Vec<LinkEvent>) {
        events.append(&mut self.events);
    }

    fn transmit(&mut self, _: Instant) {}

    fn next_timeout(&self) -> Option<Instant> {
        None
    }

    fn has_more(&self) -> bool {
        !self.events.is_empty()
    }

    fn counters(&self) -> LinkCounters {
        LinkCounters::default()
    }
}

/// The request with which node 1 renews its lease on the routes of node 0, and the lane that it takes.
fn renewal(cluster: &mut Cluster) -> (Lane, Bytes) {
    cluster.nodes[1].advance(ROUTE_LEASE_RENEWAL);
    let mut found = None;
    let hub = &mut cluster.nodes[1].brokers[0].hub;
    hub.remotes.flush(hub.clients.now, |via, lane, batch| {
        if matches!(via, Via::From(..)) {
            found = Some((lane, batch.clone()));
        }
        true
    });
    found.expect("it is due")
}

/// Runs one turn of node 0 in which these batches arrive from node 1.
fn turn_with(cluster: &mut Cluster, batches: Vec<(Lane, Bytes)>) -> Uplinks<Script> {
    let hello = |node| Hello { cluster: None, node: NodeId(node), starts: 1, nonce: 0, shard: ShardId(0), shards: 1 };
    let (mut uplinks, broker) = (Uplinks::new(Script::default(), hello(0)), &mut cluster.nodes[0].brokers[0]);
    let up = LinkEvent::Up { link: LINK, peer: hello(1), dialled: true, version: cluster.version };
    let batches = batches.into_iter().map(|(lane, run)| LinkEvent::Messages { link: LINK, lane, run });
    uplinks.follow_nodes(broker);
    for events in [Vec::new(), vec![up], batches.collect()] {
        *uplinks.transport_mut() = Script { events, ..Script::default() };
        broker.begin_turn(broker.now());
        uplinks.turn(broker);
        uplinks.flush(broker);
        uplinks.validate();
    }
    // A lease is granted at the beginning of the turn after its request.
    broker.begin_turn(broker.now());
    uplinks.flush(broker);
    uplinks
}

/// So many replies, to a publish that is over.
fn replies(count: usize) -> Bytes {
    let (mut blocks, mut run) = (Blocks::default(), Vec::new());
    (0..count).for_each(|_| frames::put_progress(1, &mut blocks));
    blocks.hand_over(|block| {
        run.extend_from_slice(block);
        true
    });
    run.into()
}

#[test]
fn a_lease_is_granted_while_earlier_messages_still_wait() {
    let mut cluster = Cluster::new(2);
    let batches = vec![(Lane::Control, replies(TURN_WORK)), renewal(&mut cluster)];
    let uplinks = turn_with(&mut cluster, batches);
    assert!(uplinks.has_more());
    assert_eq!(uplinks.transport().sent, [Lane::Urgent]);
}

#[test]
fn the_urgent_lane_carries_only_messages_of_the_services() {
    assert!(turn_with(&mut Cluster::new(2), vec![(Lane::Urgent, replies(1))]).transport().is_closed);
}

#[test]
fn a_bulk_message_arrives_in_parts_on_its_own_lane() {
    let mut cluster = Cluster::new(2);
    let (_, request) = renewal(&mut cluster);
    let Hub { remotes, clients, .. } = &mut cluster.nodes[1].brokers[0].hub;
    let frame = frames::next(&mut &request[..], clients.now, &mut frames::Last::of(&[]));
    let Some(frames::Frame::Service { bytes, .. }) = frame else { panic!("{frame:?}") };
    let (via, bytes) = (Via::From(idx(0), ShardId(0)), bytes.to_vec());
    let send = RemoteSend { via, tenant: None, bytes, lane: Lane::Bulk, is_lazy: false };
    remotes.send_service(clients.now, &send, &clients.tenants);
    let mut batches = Vec::new();
    remotes.flush(clients.now, |_, lane, batch| {
        assert_eq!(lane, Lane::Bulk);
        batches.push((lane, batch.clone()));
        true
    });
    assert_eq!(turn_with(&mut cluster, batches).transport().sent, [Lane::Urgent], "the lease is granted");
}

#[test]
fn a_lazy_message_leaves_with_the_next_one_or_when_its_time_is_over() {
    let mut cluster = Cluster::new(2);
    let Hub { remotes, clients, .. } = &mut cluster.nodes[1].brokers[0].hub;
    let (start, via) = (clients.now, Via::To(idx(0)));
    let mut turn = |now, sends: &[(Lane, bool)]| {
        for &(lane, is_lazy) in sends {
            remotes.send_service(
                now,
                &RemoteSend { via, tenant: None, bytes: vec![0xAB; 200], lane, is_lazy },
                &clients.tenants,
            );
        }
        let mut bytes = 0;
        remotes.flush(now, |_, _, batch| {
            bytes += batch.iter().filter(|byte| **byte == 0xAB).count();
            true
        });
        (bytes / 200, remotes.next_timeout())
    };
    let (lazy, end) = ((Lane::Control, true), start + LAZY_SEND_MAX);
    for lane in Lane::ALL {
        assert_eq!(turn(start, &[lazy]), (0, Some(end)));
        assert_eq!(turn(start, &[(lane, false), lazy]), (3, None));
    }
    assert_eq!(turn(start, &[lazy; 4]), (4, None), "they fill a datagram");
    assert_eq!(turn(start, &[lazy]), (0, Some(end)));
    assert_eq!(turn(start + LAZY_SEND_MAX / 2, &[lazy]), (0, Some(end)), "the first one sets the time");
    assert_eq!(turn(end, &[]), (2, None));
}

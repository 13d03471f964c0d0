//! Clients that come and go on all nodes in service.
//!
//! On each *visit*, a new client connects with a will, and subscribes to a new topic. It exchanges a message of each
//! QoS with a resident, in both directions. Then its connection breaks, and the resident gets the will.

use super::residents::{LEVELS, topic_of};
use super::{TICK, Traffic};
use crate::connect::{ConnectError, log_in, open, subscribe};
use crate::fleet::ledger::Group;
use crate::fleet::peer::{Peer, Role};
use crate::frames::{Identity, Stamp};
use crate::transport::Transport;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Will;
use bifro_mqtt::property::Properties;
use monoio::time::{sleep, timeout};
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Two for each combination of protocol version, kind of session and QoS of the will.
const VISITORS: u32 = 24;

/// A visit begins once in so many rounds of messages.
const VISIT_ROUNDS: u32 = 4;

/// A visitor gives a step up after this time.
const STEP_MAX: Duration = Duration::from_secs(10);

/// One visitor: its place among the peers, and its flows.
#[derive(Debug)]
pub(super) struct Visitor {
    peer: usize,
    resident: usize,
    clean: bool,
    will_qos: QoS,
    connects: usize,
    subscribes: usize,
    wills: usize,
    incoming: [usize; 3],
    outgoing: [usize; 3],
    /// Where its present visit takes place.
    node: Cell<Option<usize>>,
}

impl Traffic {
    pub(super) fn add_visitors(&mut self, residents: Range<usize>) {
        for nth in 0..VISITORS as usize {
            let (peer, resident) = (self.peers.len(), residents.start + nth * 5 / 2 % residents.len());
            self.peers.push(Peer::new(String::new(), Role::Visitor).alternating(nth));
            let mut flow = |group, from, to: usize| self.add_route(group, &topic_of(resident), from, to..to + 1);
            let visitor = Visitor {
                peer,
                resident,
                clean: nth % 4 < 2,
                will_qos: [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][nth % 3],
                connects: flow(Group::Connect, peer, peer),
                subscribes: flow(Group::Subscribe, peer, peer),
                wills: flow(Group::Wills, peer, resident),
                incoming: LEVELS.map(|group| flow(group, resident, peer)),
                outgoing: LEVELS.map(|group| flow(group, peer, resident)),
                node: Cell::default(),
            };
            self.visitors.push(visitor);
        }
    }

    pub(super) fn start_visits(self: &Rc<Self>) {
        for nth in 0..self.visitors.len() {
            let traffic = self.clone();
            monoio::spawn(async move { traffic.visitors[nth].run(&traffic, nth).await });
        }
    }

    /// Whether a visit is under way on one of the nodes that are `meant`.
    pub(in crate::fleet) fn has_visit(&self, meant: impl Fn(usize) -> bool) -> bool {
        self.visitors.iter().filter_map(|visitor| visitor.node.get()).any(meant)
    }

    /// Enters a request in the ledger. `None` if it has failed.
    async fn request<T>(&self, flow: usize, request: impl Future<Output = Result<T, ConnectError>>) -> Option<T> {
        let message = self.ledger.borrow_mut().add_message(flow, self.now());
        let answer = timeout(STEP_MAX, request).await.ok()?.ok();
        match answer {
            Some(_) => self.ledger.borrow_mut().arrive(message, self.now()),
            None => self.ledger.borrow_mut().refuse(message),
        }
        answer
    }

    async fn await_done(&self, messages: &[usize]) {
        let deadline = self.now() + STEP_MAX;
        while self.now() < deadline && !messages.iter().all(|&message| self.ledger.borrow().is_done(message)) {
            sleep(TICK).await;
        }
    }
}

impl Visitor {
    async fn run(&self, traffic: &Traffic, nth: usize) {
        let interval = Duration::from_secs(VISIT_ROUNDS.into()) / traffic.options.rate;
        for visit in 0..u32::MAX {
            sleep((interval * (visit * VISITORS + nth as u32)).saturating_sub(traffic.now())).await;
            if traffic.is_ending.get() {
                return;
            }
            let node = traffic.node_in_service(nth + visit as usize);
            self.node.set(Some(node));
            if self.visit(traffic, node, visit.into()).await.is_none() {
                traffic.failed_visits.borrow_mut().insert((self.wills, visit.into()));
            }
            self.node.set(None);
        }
    }

    /// `None` if the visit has ended early. The ledger has the reason.
    async fn visit(&self, traffic: &Traffic, node: usize, visit: u64) -> Option<()> {
        let (peer, client_id) = (&traffic.peers[self.peer], format!("visitor-{}-{visit}", self.peer));
        let filters = [format!("visitors/{client_id}")];
        let identity =
            Identity { version: peer.version, client_id, clean: self.clean, keep_alive_s: 0, credentials: None };
        let topic = &topic_of(self.resident);
        let payload = &Stamp { publisher: self.wills as u32, sequence: visit, intended_ns: 0 }.to_payload();
        let will = Will { topic, payload, qos: self.will_qos, retain: false, properties: Properties::new(&[]) };
        let connect = async {
            let mut stream = open(&Transport::default(), traffic.address(node), 0).await?;
            let accepted = log_in(&mut stream, &identity, Some(will)).await?;
            Ok((stream, accepted))
        };
        let (mut stream, mut accepted) = traffic.request(self.connects, connect).await?;
        let subscription = subscribe(&mut stream, peer.version, &filters, QoS::ExactlyOnce, &mut accepted.held);
        traffic.request(self.subscribes, subscription).await?;

        peer.reset();
        for flow in self.incoming {
            let route = &traffic.routes[flow];
            route.image.replace(traffic.image(flow, route.from, &filters[0], route.qos, false));
        }
        let flows = self.incoming.into_iter().chain(self.outgoing);
        let messages: Vec<_> = flows.map(|flow| traffic.publish(flow, traffic.now())).collect();
        monoio::select! {
            _ = peer.converse(traffic, stream, accepted) => traffic.count_disconnect(peer, node),
            () = traffic.await_done(&messages) => {}
        }

        let will = traffic.ledger.borrow_mut().add_message(self.wills, traffic.now());
        traffic.wills.borrow_mut().insert((self.wills, visit), will);
        traffic.await_done(&[will]).await;
        Some(())
    }
}

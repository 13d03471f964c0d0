//! Who sends what to whom, and when.

mod residents;
mod visitors;
mod wills;

pub(super) use wills::WILL_TOPIC;

use super::ledger::{Group, Ledger, Noticed};
use super::options::{Effect, FleetOptions};
use super::peer::{Peer, Role};
use super::sessions::{RETRY_AFTER, device_id};
use crate::frames::{PublishImage, Stamp};
use bifro_core::message::QoS;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};
use visitors::Visitor;

/// Members of the shared group that takes the telemetry.
pub(super) const MEMBERS: u32 = 4;

/// Clients that send commands. Many, so that commands which wait for one range do not fill a window and hold up others.
const COMMANDERS: usize = 50;

/// Pairs of bystanders for each QoS. Several, so that they are not all on one shard.
const PAIRS: usize = 4;

const PAYLOAD_BYTES: usize = 64;

/// How often due messages are sent. A silence is too long by at most this.
const TICK: Duration = Duration::from_millis(5);

/// A device leaves a node that is out of service when one of its messages has waited this long. A frozen node closes
/// no connection.
const LEAVE_AFTER: Duration = Duration::from_secs(2);

pub(super) fn member_session(member: u32) -> (String, Vec<String>) {
    (format!("fleet-member-{member}"), vec!["$share/fleet/telemetry/+".to_owned()])
}

/// The two ends of a flow, as indices of peers.
#[derive(Debug)]
struct Route {
    from: usize,
    to: Range<usize>,
    group: Group,
    image: RefCell<PublishImage>,
    qos: QoS,
    /// The end that is a device, if any.
    device: Option<usize>,
}

/// The connected clients and their messages.
#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) ledger: RefCell<Ledger>,
    /// Nodes that an event has taken out of service.
    pub(super) down: RefCell<BTreeSet<usize>>,
    /// Those of them that only pause, and are to keep their clients.
    pub(super) paused: RefCell<Vec<usize>>,
    /// When the will of each peer has arrived during the present event.
    pub(super) arrived_wills: RefCell<BTreeMap<usize, Duration>>,
    /// Set at the end: only retries are still sent.
    pub(super) is_ending: Cell<bool>,
    pub(super) disconnects: Cell<u64>,
    /// Of the whole run, on nodes that are in service or pause.
    pub(super) unplanned_disconnects: Cell<u64>,
    /// Messages that this run did not send to their receiver.
    pub(super) strays: Cell<u64>,
    /// The most that a tick was late: a silence up to this may be the generator's own.
    pub(super) lag: Cell<Duration>,
    options: Rc<FleetOptions>,
    begin: Cell<Instant>,
    peers: Vec<Peer>,
    visitors: Vec<Visitor>,
    idler_connects: futures_util::lock::Mutex<()>,
    /// The message of each will that is due, by its flow and the number of the visit.
    wills: RefCell<BTreeMap<(usize, u64), usize>>,
    /// The visits that have ended early, by the same key. Their wills may come or not.
    failed_visits: RefCell<BTreeSet<(usize, u64)>>,
    /// By flow.
    routes: Vec<Route>,
    /// The flows of each group, which take turns.
    turns: BTreeMap<Group, Vec<usize>>,
    /// Messages that were not accepted, each with the time to try again.
    retries: RefCell<VecDeque<(Duration, usize)>>,
}

impl Traffic {
    pub(super) fn new(options: &Rc<FleetOptions>) -> Self {
        let mut traffic = Self {
            ledger: RefCell::default(),
            down: RefCell::default(),
            paused: RefCell::default(),
            arrived_wills: RefCell::default(),
            is_ending: Cell::default(),
            disconnects: Cell::default(),
            unplanned_disconnects: Cell::default(),
            strays: Cell::default(),
            lag: Cell::default(),
            options: options.clone(),
            begin: Cell::new(Instant::now()),
            peers: Vec::new(),
            visitors: Vec::new(),
            idler_connects: Default::default(),
            wills: RefCell::default(),
            failed_visits: RefCell::default(),
            routes: Vec::new(),
            turns: Default::default(),
            retries: RefCell::default(),
        };
        traffic.add_devices();
        traffic.add_bystanders(Group::BystandersQos0);
        traffic.add_bystanders(Group::BystandersQos1);
        if options.has_all_kinds() {
            let residents = traffic.add_residents();
            traffic.add_visitors(residents);
        }
        if options.all_kinds {
            traffic.add_will_clients();
        }
        traffic.add_subscriptions();
        traffic
    }

    fn add_devices(&mut self) {
        self.peers.extend((0..MEMBERS).map(|member| Peer::new(member_session(member).0, Role::Member)));
        let members = 0..self.peers.len();
        let commander = |number| Peer::new(format!("fleet-commander-{number}"), Role::Clean(Vec::new()));
        self.peers.extend((0..COMMANDERS).map(commander));
        let connected = self.options.connected.min(self.options.devices);
        for number in 0..connected {
            let id = device_id(number * (self.options.devices / connected));
            let (device, commander) = (self.peers.len(), members.end + number as usize % COMMANDERS);
            let (commands, telemetry) = (format!("devices/{id}/cmd"), format!("telemetry/{id}"));
            let peer = Peer::new(id, Role::Device);
            self.peers.push(if self.options.has_all_kinds() {
                peer.alternating(device / self.options.targets.len())
            } else {
                peer
            });
            self.add_flow(Group::Commands, &commands, commander, device..device + 1);
            self.add_flow(Group::Telemetry, &telemetry, device, members.clone());
        }
    }

    fn add_bystanders(&mut self, group: Group) {
        for _ in 0..PAIRS {
            let from = self.peers.len();
            let topic = format!("bystanders/{from}");
            self.peers.push(Peer::new(format!("fleet-talker-{from}"), Role::Clean(Vec::new())));
            self.add_flow(group, &topic, from, from + 1..from + 2);
            self.peers.push(Peer::new(format!("fleet-listener-{from}"), Role::Clean(vec![topic])));
        }
    }

    /// Adds a flow that takes turns with the others of its group.
    fn add_flow(&mut self, group: Group, topic: &str, from: usize, to: Range<usize>) {
        let flow = self.add_route(group, topic, from, to);
        self.turns.entry(group).or_default().push(flow);
    }

    /// Adds a flow that sends nothing by itself, and returns its number.
    fn add_route(&mut self, group: Group, topic: &str, from: usize, to: Range<usize>) -> usize {
        let flow = self.ledger.get_mut().add_flow(group);
        let (qos, device) = match group {
            Group::BystandersQos0 | Group::Qos0 | Group::Connect | Group::Subscribe | Group::Wills => {
                (QoS::AtMostOnce, None)
            }
            Group::BystandersQos1 | Group::Qos1 | Group::Retained | Group::Broadcasts => (QoS::AtLeastOnce, None),
            Group::Qos2 | Group::Shared => (QoS::ExactlyOnce, None),
            Group::Commands => (QoS::AtLeastOnce, Some(to.start)),
            Group::Telemetry => (QoS::AtLeastOnce, Some(from)),
        };
        let image = self.image(flow, from, topic, qos, group == Group::Retained).into();
        self.routes.push(Route { from, to, group, image, qos, device });
        flow
    }

    fn image(&self, flow: usize, from: usize, topic: &str, qos: QoS, retain: bool) -> PublishImage {
        PublishImage::new(self.peers[from].version, topic, qos, retain, PAYLOAD_BYTES, flow as u32)
    }

    pub(super) fn connect(self: &Rc<Self>) {
        for number in 0..self.peers.len() {
            let traffic = self.clone();
            monoio::spawn(async move { traffic.peers[number].run(&traffic, number).await });
        }
    }

    pub(super) fn unconnected(&self) -> usize {
        self.peers.iter().filter(|peer| peer.node().is_none() && !matches!(peer.role, Role::Visitor)).count()
    }

    /// Sets the clock to zero, and sends from now on.
    pub(super) fn start(self: &Rc<Self>) {
        self.begin.set(Instant::now());
        let traffic = self.clone();
        monoio::spawn(async move { traffic.pace().await });
        self.start_visits();
    }

    async fn pace(&self) {
        let mut round = 0_usize;
        loop {
            let before = self.now();
            monoio::time::sleep(TICK).await;
            let now = self.now();
            self.lag.set(self.lag.get().max((now - before).saturating_sub(TICK)));
            while let due = Duration::from_secs(round as u64) / self.options.rate
                && due <= now
                && !self.is_ending.get()
            {
                for (group, flows) in &self.turns {
                    let every = if *group == Group::Broadcasts { residents::BROADCAST_ROUNDS } else { 1 };
                    if round.is_multiple_of(every) {
                        self.publish(flows[round % flows.len()], due);
                    }
                }
                round += 1;
            }
            self.send_retries(now);
        }
    }

    fn publish(&self, flow: usize, due: Duration) -> usize {
        let (mut ledger, route) = (self.ledger.borrow_mut(), &self.routes[flow]);
        let message = ledger.add_message(flow, due);
        if route.group == Group::Broadcasts {
            // Each further receiver has the next flow, and the next message.
            (1..route.to.len()).for_each(|nth| _ = ledger.add_message(flow + nth, due));
        }
        self.peers[route.from].publish(message);
        message
    }

    /// Notes that `message` was refused, or that its connection ended without an answer.
    pub(super) fn retry(&self, message: usize) {
        self.retries.borrow_mut().push_back((self.now() + RETRY_AFTER, message));
    }

    /// A retry is a new message, so that every duplicate and every swap is the broker's.
    fn send_retries(&self, now: Duration) {
        let mut retries = self.retries.borrow_mut();
        let due = retries.partition_point(|(at, _)| *at <= now);
        for (_, message) in retries.drain(..due) {
            if self.ledger.borrow().is_last_waiting(message) {
                self.publish(self.origin(message).0, now);
            }
        }
    }

    fn origin(&self, message: usize) -> (usize, Duration) {
        self.ledger.borrow().origin(message).expect("the number is from the ledger")
    }

    /// Appends the PUBLISH of `message`. Returns whether it needs an answer.
    pub(super) fn put_publish(&self, message: usize, out: &mut Vec<u8>) -> bool {
        let (flow, due) = self.origin(message);
        self.routes[flow].image.borrow().put(message as u64, due.as_nanos() as u64, out);
        let needs_answer = self.routes[flow].qos != QoS::AtMostOnce;
        if needs_answer {
            self.ledger.borrow_mut().set_answered(message, None);
        }
        needs_answer
    }

    pub(super) fn arrive(&self, receiver: &Peer, stamp: Option<Stamp>) {
        let is_of_failed_visit =
            |it: Stamp| self.failed_visits.borrow().contains(&(it.publisher as usize, it.sequence));
        match stamp.and_then(|stamp| self.expected(receiver, stamp)) {
            Some(message) => self.ledger.borrow_mut().arrive(message, self.now()),
            None if stamp.is_some_and(|stamp| self.note_will(stamp) || is_of_failed_visit(stamp)) => {}
            None => self.strays.update(|strays| strays + 1),
        }
    }

    /// The message with this stamp, if it was sent to `receiver`.
    fn expected(&self, receiver: &Peer, stamp: Stamp) -> Option<usize> {
        let (flow, message) = (stamp.publisher as usize, stamp.sequence as usize);
        let route = self.routes.get(flow)?;
        let nth = self.peers[route.to.clone()].iter().position(|peer| std::ptr::eq(peer, receiver))?;
        let is_sent = self.ledger.borrow().origin(message) == Some((flow, Duration::from_nanos(stamp.intended_ns)));
        match route.group {
            Group::Wills => self.wills.borrow().get(&(flow, stamp.sequence)).copied(),
            Group::Broadcasts => is_sent.then(|| message + nth),
            _ => is_sent.then_some(message),
        }
    }

    /// Call it when [`Self::down`] has changed.
    pub(super) fn follow_nodes(&self) {
        self.peers.iter().for_each(|peer| self.follow_service(peer));
    }

    /// Notes whether a peer is connected to a node in service.
    pub(super) fn follow_service(&self, peer: &Peer) {
        match peer.node().map(|node| self.down.borrow().contains(&node)) {
            // Messages that are not late yet may still be on their way.
            Some(true) => {
                peer.begin_absence(self.now().saturating_sub(Duration::from_millis(self.options.wait_max.into())))
            }
            Some(false) => peer.end_absence(self.now()),
            None => {}
        }
    }

    /// What the clients of nodes in service have noticed of each group, among the messages that were due in `window`.
    pub(super) fn noticed(&self, window: &Range<Duration>) -> BTreeMap<Group, Noticed> {
        let are_served = |flow: usize, at| {
            [self.routes[flow].from, self.routes[flow].to.start].map(|peer| self.peers[peer].was_served(at))
        };
        let groups = Group::ALL.into_iter().chain(Group::ADDED);
        groups.map(|group| (group, self.ledger.borrow().noticed(group, window, are_served))).collect()
    }

    /// For each flow, whether its device is on a node that is out of service.
    pub(super) fn stranded(&self) -> Vec<bool> {
        self.routes.iter().map(|route| self.stranded_device(route).is_some()).collect()
    }

    fn stranded_device(&self, route: &Route) -> Option<&Peer> {
        let device = &self.peers[route.device?];
        self.down.borrow().contains(&device.node()?).then_some(device)
    }

    /// Has the stranded devices leave that have waited for [`LEAVE_AFTER`].
    pub(super) fn move_stranded(&self) {
        if self.down.borrow().is_empty() || !self.paused.borrow().is_empty() {
            return;
        }
        let (ledger, now) = (self.ledger.borrow(), self.now());
        for (flow, route) in self.routes.iter().enumerate() {
            if let Some(device) = self.stranded_device(route)
                && ledger.wait(flow, now) >= LEAVE_AFTER
            {
                device.leave();
            }
        }
    }

    /// The node whose turn it is, as a load balancer would choose it. Without a choice, it is node 1.
    pub(super) fn node_in_service(&self, turn: usize) -> usize {
        let down = self.down.borrow();
        let falls_sick = |node: &usize| {
            self.options.events.iter().any(|event| matches!(&event.effect, Effect::Fault(sick) if sick.contains(node)))
        };
        let nodes: Vec<usize> =
            (1..=self.options.targets.len()).filter(|node| !down.contains(node) && !falls_sick(node)).collect();
        turn.checked_rem(nodes.len()).map_or(1, |nth| nodes[nth])
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        self.options.targets[node - 1]
    }

    pub(super) fn count_disconnect(&self, peer: &Peer, node: usize) {
        let is_expected = if self.paused.borrow().contains(&node) {
            // Only these clean sessions get messages from other nodes, and so can miss one.
            matches!(peer.role, Role::Resident { clean: true, .. })
        } else {
            self.down.borrow().contains(&node)
        };
        self.unplanned_disconnects.update(|count| count + u64::from(!is_expected));
        self.disconnects.update(|count| count + 1);
    }

    pub(super) fn now(&self) -> Duration {
        self.begin.get().elapsed()
    }
}

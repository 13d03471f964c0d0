//! Who sends what to whom, and when.

use super::ledger::{Group, Ledger};
use super::options::{Effect, FleetOptions};
use super::peer::{Peer, Role, VERSION};
use super::sessions::{RETRY_AFTER, device_id};
use crate::frames::{PublishImage, Stamp};
use bifro_core::message::QoS;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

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
    image: PublishImage,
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
    /// Set at the end: only retries are still sent.
    pub(super) is_ending: Cell<bool>,
    pub(super) disconnects: Cell<u64>,
    /// Messages that this run did not send to their receiver.
    pub(super) strays: Cell<u64>,
    /// The most that a tick was late: a silence up to this may be the generator's own.
    pub(super) lag: Cell<Duration>,
    options: Rc<FleetOptions>,
    begin: Cell<Instant>,
    peers: Vec<Peer>,
    /// By flow.
    routes: Vec<Route>,
    /// The flows of each group, which take turns.
    turns: [Vec<usize>; Group::ALL.len()],
    /// Messages that were not accepted, each with the time to try again.
    retries: RefCell<VecDeque<(Duration, usize)>>,
}

impl Traffic {
    pub(super) fn new(options: &Rc<FleetOptions>) -> Self {
        let mut traffic = Self {
            ledger: RefCell::default(),
            down: RefCell::default(),
            is_ending: Cell::default(),
            disconnects: Cell::default(),
            strays: Cell::default(),
            lag: Cell::default(),
            options: options.clone(),
            begin: Cell::new(Instant::now()),
            peers: Vec::new(),
            routes: Vec::new(),
            turns: Default::default(),
            retries: RefCell::default(),
        };
        traffic.add_devices();
        traffic.add_bystanders(Group::BystandersQos0);
        traffic.add_bystanders(Group::BystandersQos1);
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
            self.add_flow(Group::Commands, &format!("devices/{id}/cmd"), commander, device..device + 1);
            self.add_flow(Group::Telemetry, &format!("telemetry/{id}"), device, members.clone());
            self.peers.push(Peer::new(id, Role::Device));
        }
    }

    fn add_bystanders(&mut self, group: Group) {
        for _ in 0..PAIRS {
            let from = self.peers.len();
            let topic = format!("bystanders/{from}");
            self.add_flow(group, &topic, from, from + 1..from + 2);
            self.peers.push(Peer::new(format!("fleet-talker-{from}"), Role::Clean(Vec::new())));
            self.peers.push(Peer::new(format!("fleet-listener-{from}"), Role::Clean(vec![topic])));
        }
    }

    fn add_flow(&mut self, group: Group, topic: &str, from: usize, to: Range<usize>) {
        let flow = self.ledger.get_mut().add_flow(group);
        let (qos, device) = match group {
            Group::BystandersQos0 => (QoS::AtMostOnce, None),
            Group::BystandersQos1 => (QoS::AtLeastOnce, None),
            Group::Commands => (QoS::AtLeastOnce, Some(to.start)),
            Group::Telemetry => (QoS::AtLeastOnce, Some(from)),
        };
        let image = PublishImage::new(VERSION, topic, qos, false, PAYLOAD_BYTES, flow as u32);
        self.routes.push(Route { from, to, image, qos, device });
        self.turns[group as usize].push(flow);
    }

    pub(super) fn connect(self: &Rc<Self>) {
        for number in 0..self.peers.len() {
            let traffic = self.clone();
            monoio::spawn(async move { traffic.peers[number].run(&traffic, number).await });
        }
    }

    pub(super) fn unconnected(&self) -> usize {
        self.peers.iter().filter(|peer| peer.node().is_none()).count()
    }

    /// Sets the clock to zero, and sends from now on.
    pub(super) fn start(self: &Rc<Self>) {
        self.begin.set(Instant::now());
        let traffic = self.clone();
        monoio::spawn(async move { traffic.pace().await });
    }

    async fn pace(&self) {
        let mut round = 0;
        loop {
            let before = self.now();
            monoio::time::sleep(TICK).await;
            let now = self.now();
            self.lag.set(self.lag.get().max((now - before).saturating_sub(TICK)));
            while let due = Duration::from_secs(round as u64) / self.options.rate
                && due <= now
                && !self.is_ending.get()
            {
                self.turns.iter().for_each(|flows| self.publish(flows[round % flows.len()], due));
                round += 1;
            }
            self.send_retries(now);
        }
    }

    fn publish(&self, flow: usize, due: Duration) {
        let message = self.ledger.borrow_mut().add_message(flow, due);
        self.peers[self.routes[flow].from].publish(message);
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

    /// Appends the PUBLISH of `message`. Returns whether it needs a PUBACK.
    pub(super) fn put_publish(&self, message: usize, out: &mut Vec<u8>) -> bool {
        let (flow, due) = self.origin(message);
        self.routes[flow].image.put(message as u64, due.as_nanos() as u64, out);
        self.routes[flow].qos != QoS::AtMostOnce
    }

    pub(super) fn arrive(&self, receiver: &Peer, stamp: Option<Stamp>) {
        let mut ledger = self.ledger.borrow_mut();
        let is_expected = |stamp: &Stamp| {
            let flow = stamp.publisher as usize;
            ledger.origin(stamp.sequence as usize) == Some((flow, Duration::from_nanos(stamp.intended_ns)))
                && self.peers[self.routes[flow].to.clone()].iter().any(|peer| std::ptr::eq(peer, receiver))
        };
        match stamp.filter(is_expected) {
            Some(stamp) => ledger.arrive(stamp.sequence as usize, self.now()),
            None => self.strays.update(|strays| strays + 1),
        }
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
        let (ledger, now) = (self.ledger.borrow(), self.now());
        for (flow, route) in self.routes.iter().enumerate() {
            if let Some(device) = self.stranded_device(route)
                && ledger.wait(flow, now) >= LEAVE_AFTER
            {
                device.leave();
            }
        }
    }

    /// The node whose turn it is, as a load balancer would choose it. Node 1 is always in service.
    pub(super) fn node_in_service(&self, turn: usize) -> usize {
        let down = self.down.borrow();
        let falls_sick = |node: &usize| {
            self.options.events.iter().any(|event| matches!(&event.effect, Effect::Fault(sick) if sick.contains(node)))
        };
        let nodes: Vec<usize> =
            (1..=self.options.targets.len()).filter(|node| !down.contains(node) && !falls_sick(node)).collect();
        nodes[turn % nodes.len()]
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        self.options.targets[node - 1]
    }

    pub(super) fn count_disconnect(&self) {
        self.disconnects.update(|count| count + 1);
    }

    pub(super) fn now(&self) -> Duration {
        self.begin.get().elapsed()
    }
}

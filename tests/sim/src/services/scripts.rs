//! Scripted scenarios for routing. Their clients do only what the script says, so no other route hides a missing one.

use super::cluster::Simulation;
use super::connections::ClientKey;
use super::messages::{ConnId, FILTERS, Login, Mark, TOPICS, ToClient, ToServer};
use super::options::{Options, Settings};
use super::queues::Bound;
use crate::options::within;
use crate::queue::Moment;
use bifro_broker::Command;
use bifro_core::client::Version;
use bifro_core::nodes::Nodes;
use std::sync::Arc;
use std::time::Duration;

/// Long enough for a healthy cluster to elect its leaders and to sync.
pub(super) const STABILISATION: Duration = Duration::from_secs(6);
/// The publisher in a mark whose message no client of a script acknowledges.
pub(super) const IGNORED: u32 = u32::MAX;

/// Time between two publishes of a client.
pub(super) const PACE: Duration = Duration::from_millis(50);

/// A cut that ends before any lease does.
const HICCUP: Duration = Duration::from_millis(150);

/// How long a publish may wait for nodes that it does not need: until they are declared dead.
const BYSTANDERS_WAIT_MAX: Duration = Duration::from_secs(2);

/// A scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// Five nodes lose two. Publishes go on unless they are for a session that has lost its majority, and routes stay.
    TwoOfFive,
    /// The leader of several ranges dies. Sessions in all of them must get all that is acknowledged.
    OneOfThree,
    /// Nodes stop and start in turn. No CONNECT, SUBSCRIBE or PUBLISH on another node waits long.
    Restarts,
    /// Some nodes are cut off. A session subscribes on either side, and then clients publish on every node. The session
    /// must get all that is acknowledged.
    BeyondACut,
    /// As [`Self::BeyondACut`], but the client has no session, and the cut is too short for any node to seem dead.
    BeyondAHiccup,
    /// A client subscribes while a machine is paused. It gets what the clients of that machine publish afterwards.
    BeyondAPause,
    /// A machine pauses with a stopped clock. Much later it becomes a leader, and publishes delayed wills on time.
    AfterAPause,
    /// Random episodes in which machines pause for a few seconds. Only clients that miss a message are disconnected.
    ShortPauses,
    /// A split lasts about as long as a publish may wait. Publishers repeat their messages elsewhere, and order holds.
    LongSplit,
    /// A node is cut off, and takes its peers for dead at once. Only its own subscriber is disconnected.
    TakenForDead,
    /// Nothing fails. Packets take effect in order, and retained and live messages are one sequence.
    InOrder,
    /// All nodes are killed while messages go ahead of the disk. None is lost, and no older one comes last.
    AheadOfTheDisk,
    /// One node has a closed port, a stuck shard, packet loss or a slow disk. The others go on while that lasts.
    SickNode,
    /// All disks stall, cables are full, or two nodes need a relay. No leader changes, and no lease ends.
    Scarcity,
    /// Leaders move all the time, and a node drains or restarts. Nothing is lost, repeated, reordered, refused or late.
    Maintenance,
    /// A node is cut off during a QoS 2 publish, and returns before the client repeats it elsewhere. It comes once.
    LateSteps,
    /// A node dies while its member of a shared group is offered QoS 2 messages. Only one member gets each.
    DyingMember,
    /// A node loses its links with messages under way. All nodes stay alive, and the subscriber gets every message.
    BrokenLink,
    /// Leaders move between nodes that keep the summaries of queues and nodes that do not. Backlogs stay whole.
    Upgrade,
    /// Random episodes with the workers of a queue. Some jobs are refused, never answered, or end their worker.
    Workers,
    /// Leaders move while workers have jobs. No job is repeated, and each bad one keeps its count of deliveries.
    WorkersInMaintenance,
    /// Random episodes in which all messages are delayed. None comes early, whichever node has a wrong clock.
    Delays,
    /// As [`Self::Maintenance`], with delayed messages. Each comes on time, and only once.
    DelaysInMaintenance,
    /// Absent sessions become full while nodes fail. Each acknowledged message reaches them, unless they have ended.
    FullSessions,
    /// An MQTT 3 publisher has more in flight than a queue holds. Each time that it resends, it gets further.
    RefusingQueue,
    /// A node retries messages that a full queue has dropped. Those that are sent once stay in order.
    DroppingQueue,
    /// Workers drain a long backlog with few keys in time, although some jobs end their workers.
    Backlog,
    /// A node's links break, and then it loses its leaderships, with messages under way. None is lost or overtaken.
    Retries,
    /// Two of five nodes are cut off with the majority of some ranges. No SUBACK promises what the others do not know.
    BeyondACoalition,
}

impl Script {
    /// Every script, with its name on the command line.
    pub const ALL: [(Self, &'static str); 29] = [
        (Self::OneOfThree, "one-of-three"),
        (Self::Restarts, "restarts"),
        (Self::TwoOfFive, "two-of-five"),
        (Self::BeyondACut, "beyond-a-cut"),
        (Self::BeyondAHiccup, "beyond-a-hiccup"),
        (Self::BeyondAPause, "beyond-a-pause"),
        (Self::AfterAPause, "after-a-pause"),
        (Self::ShortPauses, "short-pauses"),
        (Self::LongSplit, "long-split"),
        (Self::TakenForDead, "taken-for-dead"),
        (Self::InOrder, "in-order"),
        (Self::AheadOfTheDisk, "ahead-of-the-disk"),
        (Self::SickNode, "sick-node"),
        (Self::Scarcity, "scarcity"),
        (Self::Maintenance, "maintenance"),
        (Self::LateSteps, "late-steps"),
        (Self::DyingMember, "dying-member"),
        (Self::BrokenLink, "broken-link"),
        (Self::Upgrade, "upgrade"),
        (Self::Workers, "workers"),
        (Self::WorkersInMaintenance, "workers-in-maintenance"),
        (Self::Delays, "delays"),
        (Self::DelaysInMaintenance, "delays-in-maintenance"),
        (Self::FullSessions, "full-sessions"),
        (Self::RefusingQueue, "refusing-queue"),
        (Self::DroppingQueue, "dropping-queue"),
        (Self::Backlog, "backlog"),
        (Self::Retries, "retries"),
        (Self::BeyondACoalition, "beyond-a-coalition"),
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(script, _)| *script == self).expect("every script has a name").1
    }

    /// The bound of its queue, if it has a queue.
    pub(super) const fn bound(self) -> Bound {
        match self {
            Self::RefusingQueue => Bound::Refuses,
            Self::DroppingQueue => Bound::DropsOldest,
            _ => Bound::Roomy,
        }
    }

    /// The cluster of the script. Most scripts make their own clients.
    pub(super) fn cluster(self, seed: u64, options: &Options) -> Simulation {
        let (nodes, ranges) = match self {
            Self::Restarts => [(3, 6), (4, 12), (3, 1), (3, 96)][seed as usize % 4],
            Self::Workers => ([3, 3, 4, 1][seed as usize % 4], 3),
            Self::WorkersInMaintenance | Self::Retries => (3, 6),
            Self::RefusingQueue | Self::DroppingQueue | Self::Backlog => (3, 3),
            Self::TwoOfFive => (5, 40),
            Self::BeyondACoalition => (5, 20),
            Self::OneOfThree | Self::Scarcity => (3, 12),
            Self::Delays => return super::delays::cluster(seed, options),
            Self::Maintenance | Self::DelaysInMaintenance => (3 + seed as usize % 2, 6),
            // With one range, a node that is cut off may lead all there are.
            Self::BeyondACut if seed.is_multiple_of(2) => (3, 1),
            Self::BeyondACut => (5, 10),
            Self::BeyondAHiccup => (3, 1),
            Self::ShortPauses => return super::pauses::cluster(seed, options),
            Self::BeyondAPause | Self::LongSplit => (3, 3),
            Self::SickNode => (if seed.is_multiple_of(2) { 3 } else { 5 }, 10),
            Self::TakenForDead | Self::InOrder | Self::BrokenLink | Self::Upgrade => (3, 6),
            Self::LateSteps | Self::DyingMember | Self::AfterAPause | Self::FullSessions => (3, 6),
            Self::AheadOfTheDisk => (if seed % 4 == 3 { 1 } else { 3 }, 3),
        };
        let has_one_clock =
            matches!(self, Self::AfterAPause | Self::DelaysInMaintenance) || self == Self::Maintenance && seed % 3 != 2;
        let publishers = if self == Self::Workers { 2 } else { 0 };
        let settings =
            Settings { has_one_clock, publishers, has_endings: false, ..Settings::without_clients(seed, ranges) };
        let has_workers = matches!(self, Self::Workers | Self::WorkersInMaintenance | Self::Backlog);
        let is_narrow = self.bound() != Bound::Roomy;
        let has_queue = has_workers || is_narrow;
        let mut simulation = Simulation::with_settings(seed, Options { nodes, has_queue, ..options.clone() }, settings);
        if is_narrow {
            simulation.narrow_queue();
        }
        if has_workers {
            simulation.add_workers(self == Self::WorkersInMaintenance);
        }
        if self == Self::DelaysInMaintenance {
            simulation.begin_delays();
        }
        simulation
    }

    pub(super) fn run(self, seed: u64, simulation: &mut Simulation) {
        simulation.run_for(STABILISATION);
        match self {
            Self::Restarts => super::restarts::nobody_waits(simulation),
            Self::OneOfThree => leader_of_several_ranges_dies(simulation),
            Self::TwoOfFive => two_of_five_nodes_die(simulation),
            Self::BeyondACut => subscribe_beyond_a_cut(simulation, persistent(seed), 2 * STABILISATION),
            Self::BeyondAHiccup => subscribe_beyond_a_cut(simulation, Login::transient(ConnId(0)), HICCUP),
            Self::Scarcity => super::scarcity::leaders_and_leases_stay(simulation, seed),
            Self::SickNode => super::sick::healthy_nodes_go_on(simulation, seed),
            Self::BeyondAPause => super::pauses::subscribe_during_a_pause(simulation, seed),
            Self::AfterAPause => super::pauses::wills_keep_their_delay(simulation),
            Self::LongSplit => super::splits::repeated_messages_keep_their_order(simulation),
            Self::ShortPauses => super::pauses::clients_stay(simulation),
            Self::TakenForDead => nodes_take_each_other_for_dead(simulation),
            Self::Maintenance | Self::DelaysInMaintenance => {
                super::maintenance::nobody_notices(simulation, seed % 4 == 2)
            }
            Self::LateSteps => super::exactly_once::steps_of_an_earlier_connection_come_late(simulation),
            Self::DyingMember => super::exactly_once::a_member_dies_with_its_node(simulation),
            Self::FullSessions => super::full::acknowledged_messages_reach_full_sessions(simulation),
            Self::RefusingQueue => simulation.refused_publisher_does_not_starve(),
            Self::DroppingQueue => simulation.dropped_messages_are_retried(),
            Self::Backlog => simulation.crashes_do_not_stall_a_backlog(),
            Self::Retries => super::retries::nothing_is_lost_or_overtaken(simulation),
            Self::BeyondACoalition => subscribe_beyond_a_coalition(simulation),
            Self::BrokenLink => link_breaks_under_messages(simulation),
            Self::Upgrade => super::upgrade::backlogs_stay_whole(simulation),
            Self::Workers | Self::Delays => simulation.run(),
            Self::WorkersInMaintenance => simulation.workers_notice_no_maintenance(seed % 2 == 1),
            Self::InOrder => super::order::packets_take_effect_in_order(simulation),
            Self::AheadOfTheDisk => super::ahead::acknowledged_messages_outlive_a_kill(simulation),
        }
    }
}

/// A topic, with the filter that matches it alone.
#[derive(Clone, Copy)]
pub(super) struct Channel {
    pub(super) topic: u32,
    pub(super) filter: usize,
}

impl Channel {
    pub(super) fn of(name: &str) -> Self {
        let position = |names: &[&str]| names.iter().position(|other| *other == name).expect("both lists have it");
        Self { topic: position(&TOPICS) as u32, filter: position(&FILTERS) }
    }
}

/// A client that publishes with QoS 1, and notes when.
pub(super) struct Sender {
    pub(super) conn: ConnId,
    pub(super) topic: u32,
    pub(super) sent: Vec<(Mark, Moment)>,
}

fn two_of_five_nodes_die(simulation: &mut Simulation) {
    let first = simulation.world.rng.below(3) as usize;
    let dying = [first, first + 1 + simulation.world.rng.below(3 - first as u64) as usize];
    let (led, unled) = simulation.find_sessions_with_and_without_majority(dying);
    let channels = ["a/1", "c", "b/x/y"].map(Channel::of);
    let listeners = [persistent(led), persistent(unled), Login::transient(ConnId(0))];
    let listeners = [0, 1, 2].map(|at| simulation.subscribe(4, listeners[at].clone(), channels[at]));
    // These two also want the messages for the session that will lose its majority.
    for at in [0, 2] {
        simulation.send_to_server(listeners[at], ToServer::Subscribe(channels[1].filter));
    }
    let node = (0..4).find(|node| !dying.contains(node)).expect("two of four are left");
    let mut senders = channels.map(|channel| simulation.sender(node, channel));
    simulation.run_for(Duration::from_secs(1));
    let routes = simulation.routes_of(node);
    dying.into_iter().for_each(|node| simulation.kill(node));
    simulation.publish_for(&mut senders[2..], 2 * BYSTANDERS_WAIT_MAX);
    simulation.publish_for(&mut senders, Duration::from_secs(1));
    simulation.run_for(BYSTANDERS_WAIT_MAX);
    assert_eq!(simulation.routes_of(node), routes, "routes outlive their leaders");
    for at in [0, 2] {
        for &(mark, sent_at) in &senders[at].sent {
            let waited = simulation.acknowledged_at(senders[at].conn, mark).map(|at| at.since(sent_at));
            assert!(waited.is_some_and(|waited| waited < BYSTANDERS_WAIT_MAX), "{mark:?} has waited {waited:?}");
            assert!(simulation.has_received(listeners[at], mark), "{mark:?} has not arrived");
            simulation.world.report.acknowledged += 1;
        }
        for &(mark, sent_at) in &senders[1].sent {
            let conn = listeners[at];
            assert!(simulation.has_received(conn, mark), "another's range keeps {mark:?} of {sent_at} from {conn:?}");
        }
    }
    let is_acknowledged = |&(mark, _): &(Mark, Moment)| simulation.acknowledged_at(senders[1].conn, mark).is_some();
    assert!(!senders[1].sent.iter().any(is_acknowledged), "a range without a majority has stored a message");
    dying.into_iter().for_each(|node| simulation.start(node));
    simulation.run_for(STABILISATION);
    let again = simulation.log_in(4, persistent(unled));
    simulation.run_for(Duration::from_secs(1));
    for &(mark, _) in &senders[1].sent {
        let has_it = simulation.has_received(listeners[1], mark) || simulation.has_received(again, mark);
        assert!(has_it, "{mark:?} has waited for a leader in vain");
    }
}

fn leader_of_several_ranges_dies(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let sessions: Vec<_> = (0..24).map(|number| simulation.subscribe(0, persistent(number), channel)).collect();
    let mut senders = [simulation.sender(0, channel)];
    simulation.run_for(Duration::from_secs(1));
    simulation.publish_for(&mut senders, 2 * PACE);
    simulation.kill(1);
    simulation.publish_for(&mut senders, BYSTANDERS_WAIT_MAX);
    simulation.run_for(STABILISATION);
    let [Sender { conn, sent, .. }] = senders;
    for (mark, _) in sent {
        assert!(simulation.acknowledged_at(conn, mark).is_some(), "{mark:?} is not acknowledged");
        assert!(sessions.iter().all(|&session| simulation.has_received(session, mark)), "a session misses {mark:?}");
        simulation.world.report.acknowledged += 1;
    }
}

fn link_breaks_under_messages(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let subscriber = simulation.subscribe(1, Login::transient(ConnId(0)), channel);
    let mut senders = [simulation.sender(0, channel)];
    simulation.run_for(Duration::from_secs(1));
    let until = simulation.now() + 4 * PACE;
    (1..3).for_each(|to| simulation.world.network.cut(0, to, until));
    simulation.publish_for(&mut senders, 2 * PACE);
    simulation.close_links_of(0);
    simulation.publish_for(&mut senders, 4 * PACE);
    simulation.run_for(STABILISATION);
    let [Sender { conn, sent, .. }] = senders;
    for (mark, _) in sent {
        assert!(simulation.acknowledged_at(conn, mark).is_some(), "{mark:?} is not acknowledged");
        assert!(simulation.has_received(subscriber, mark), "{mark:?} was acknowledged, and never came");
        simulation.world.report.acknowledged += 1;
    }
}

fn subscribe_beyond_a_cut(simulation: &mut Simulation, login: Login, lasts: Duration) {
    let (channel, nodes) = (Channel::of("c"), simulation.nodes.len());
    let mut senders: Vec<_> = (0..nodes).map(|node| simulation.sender(node, channel)).collect();
    let [home, first] = [0; 2].map(|_| simulation.world.rng.below(nodes as u64) as usize);
    let subscriber = simulation.log_in(home, login.clone());
    simulation.run_for(STABILISATION);
    let is_cut_off = |node: usize| (node + nodes - first) % nodes < nodes / 2;
    let until = simulation.now() + lasts;
    let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    for (from, to) in pairs.filter(|&(from, to)| is_cut_off(from) != is_cut_off(to)) {
        simulation.world.network.cut(from, to, until);
    }
    let delay = within(&mut simulation.world.rng, lasts / 6);
    simulation.run_for(delay);
    simulation.send_to_server(subscriber, ToServer::Subscribe(channel.filter));
    let is_subscribed = |packet: &ToClient| matches!(packet, ToClient::Subscribed(_, true));
    let deadline = simulation.now() + STABILISATION;
    while simulation.now() < deadline && simulation.heard_at(subscriber, is_subscribed).is_none() {
        simulation.run_for(Duration::from_millis(1));
    }
    let has_suback = simulation.heard_at(subscriber, is_subscribed).is_some();
    simulation.publish_for(&mut senders, Duration::from_secs(1));
    simulation.world.network.heal();
    simulation.run_for(super::options::LED_WITHIN);
    let again = simulation.log_in(home, login);
    simulation.run_for(Duration::from_secs(1));
    for sender in senders.iter().filter(|_| has_suback) {
        for &(mark, _) in &sender.sent {
            if simulation.acknowledged_at(sender.conn, mark).is_none() {
                continue;
            }
            let has_it = simulation.has_received(subscriber, mark) || simulation.has_received(again, mark);
            assert!(has_it, "{mark:?} was published after the SUBACK and acknowledged, and never came");
            simulation.world.report.acknowledged += 1;
        }
    }
}

fn subscribe_beyond_a_coalition(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let mut senders = [simulation.sender(2, channel)];
    // So many that some are in a range with voters on both nodes that are cut off.
    let sessions = Vec::from_iter((0..24).map(|number| simulation.log_in(0, persistent(number))));
    simulation.run_for(Duration::from_secs(1));
    let until = simulation.now() + 2 * STABILISATION;
    for (near, far) in (0..2).flat_map(|near| (2..5).map(move |far| (near, far))) {
        simulation.world.network.cut(near, far, until);
        simulation.world.network.cut(far, near, until);
    }
    sessions.iter().for_each(|&conn| simulation.send_to_server(conn, ToServer::Subscribe(channel.filter)));
    simulation.run_for(STABILISATION);
    let is_subscribed = |packet: &ToClient| matches!(packet, ToClient::Subscribed(_, true));
    let subscribed = sessions.iter().filter(|conn| simulation.heard_at(**conn, is_subscribed).is_some()).count();
    simulation.publish_for(&mut senders, 4 * PACE);
    simulation.run_for(Duration::from_secs(1));
    let [Sender { conn, sent, .. }] = senders;
    for (mark, _) in sent {
        assert!(simulation.acknowledged_at(conn, mark).is_some(), "the larger side does not acknowledge {mark:?}");
        simulation.world.report.acknowledged += 1;
    }
    // The cut still holds, so no session of the smaller side can have these messages.
    assert_eq!(subscribed, 0, "sessions have a SUBACK, and the larger side has acknowledged past them");
}

fn nodes_take_each_other_for_dead(simulation: &mut Simulation) {
    let channel = Channel::of("c");
    let login = |node| Login { client_id: format!("listener {node}"), ..Login::transient(ConnId(0)) };
    let [healthy, cut_off] = [1, 2].map(|node| simulation.subscribe(node, login(node), channel));
    let mut senders = [0, 2].map(|node| simulation.sender(node, channel));
    simulation.run_for(Duration::from_secs(1));
    let until = simulation.now() + STABILISATION / 2;
    for (from, to) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        simulation.world.network.cut(from, to, until);
    }
    // Its leases are still valid then.
    let process = simulation.nodes[2].process.as_mut().expect("the node runs");
    let alone = Arc::new(Nodes { others: Vec::new(), ..process.sent.as_deref().expect("it has peers").clone() });
    process.shards.iter_mut().for_each(|shard| shard.inputs.commands.push_back(Command::Nodes(alone.clone())));
    simulation.publish_for(&mut senders, STABILISATION);
    simulation.run_for(super::options::LED_WITHIN);
    let is_closed = |conn| simulation.heard_at(conn, |packet| matches!(packet, ToClient::Closed)).is_some();
    assert_eq!([healthy, cut_off].map(is_closed), [false, true], "only the subscriber with a gap is disconnected");
    for Sender { conn, sent, .. } in senders {
        for (mark, _) in sent {
            if simulation.acknowledged_at(conn, mark).is_some() {
                assert!(simulation.has_received(healthy, mark), "{mark:?} was acknowledged, and never came");
                simulation.world.report.acknowledged += 1;
            }
        }
    }
}

pub(super) fn persistent(number: u64) -> Login {
    Login::persistent(format!("session {number}"), Version::V5)
}

impl Simulation {
    /// Records a packet for a client of a script, and acknowledges a message.
    pub(super) fn script_receives(&mut self, conn: ConnId, what: ToClient) {
        if let ToClient::Message { packet_id: packet_id @ 1.., mark } = what
            && mark.publisher != IGNORED
        {
            self.send_to_server(conn, ToServer::Acknowledge { packet_id, once: mark.once });
        }
        match what {
            ToClient::Released { packet_id } => self.send_to_server(conn, ToServer::Complete { packet_id }),
            ToClient::Received { packet_id, taken: true } => self.send_to_server(conn, ToServer::Release { packet_id }),
            _ => {}
        }
        let now = self.now();
        self.heard.entry(conn).or_default().push((now, what));
    }

    pub(super) fn heard_at(&self, conn: ConnId, is_it: impl Fn(&ToClient) -> bool) -> Option<Moment> {
        self.heard.get(&conn)?.iter().find(|(_, packet)| is_it(packet)).map(|(at, _)| *at)
    }

    pub(super) fn acknowledged_at(&self, conn: ConnId, mark: Mark) -> Option<Moment> {
        self.heard_at(conn, |packet| matches!(packet, ToClient::Published(of, true) if *of == mark))
    }

    pub(super) fn has_received(&self, conn: ConnId, mark: Mark) -> bool {
        self.heard_at(conn, |packet| matches!(packet, ToClient::Message { mark: of, .. } if *of == mark)).is_some()
    }

    pub(super) fn log_in(&mut self, node: usize, login: Login) -> ConnId {
        let conn = self.connect_to(node, ClientKey::Script).expect("the node runs");
        self.send_to_server(conn, ToServer::Connect(login));
        conn
    }

    pub(super) fn subscribe(&mut self, node: usize, login: Login, channel: Channel) -> ConnId {
        let conn = self.log_in(node, login);
        self.send_to_server(conn, ToServer::Subscribe(channel.filter));
        conn
    }

    pub(super) fn sender(&mut self, node: usize, channel: Channel) -> Sender {
        let login = Login { client_id: format!("sender {}", self.conns.len()), ..Login::transient(ConnId(0)) };
        Sender { conn: self.log_in(node, login), topic: channel.topic, sent: Vec::new() }
    }

    pub(super) fn publish_for(&mut self, senders: &mut [Sender], time: Duration) {
        for _ in 0..time.as_millis() / PACE.as_millis() {
            for Sender { conn, topic, sent } in senders.iter_mut() {
                let mark = Mark { publisher: conn.0 as u32, topic: *topic, seq: sent.len() as u32, once: false };
                sent.push((mark, self.now()));
                self.send_to_server(*conn, ToServer::Publish(mark));
            }
            self.run_for(PACE);
        }
    }

    fn routes_of(&self, node: usize) -> u64 {
        let shards = self.nodes[node].process.iter().flat_map(|process| &process.shards);
        shards.map(|shard| shard.metrics.routes.read()).sum()
    }

    /// The numbers of two sessions. Only the first can be served while these nodes are dead.
    fn find_sessions_with_and_without_majority(&mut self, dying: [usize; 2]) -> (u64, u64) {
        dying.into_iter().for_each(|node| self.kill(node));
        self.run_for(STABILISATION);
        let conns: Vec<_> = (0..48).map(|number| self.log_in(4, persistent(number))).collect();
        self.run_for(Duration::from_secs(1));
        let is_served = |conn| self.heard_at(conn, |packet| matches!(packet, ToClient::Accepted { .. })).is_some();
        let find = |wanted| (0..).zip(&conns).find(|(_, conn)| is_served(**conn) == wanted).map(|(number, _)| number);
        let found = find(true).zip(find(false)).expect("some ranges have a majority, and some have none");
        conns.into_iter().for_each(|conn| self.send_to_server(conn, ToServer::Broken));
        dying.into_iter().for_each(|node| self.start(node));
        self.run_for(2 * STABILISATION);
        found
    }
}

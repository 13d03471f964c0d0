//! One shard: the real [`Broker`] and [`Uplinks`], with sockets and queues in place of the kernel and the mesh.

use super::endpoint::Endpoint;
use super::messages::{ConnId, FILTERS, Mark, ToClient, ToServer};
use super::mqtt::Mqtt;
use bifro_broker::{Broker, BrokerParts, BrokerSettings, Command, HEARTBEAT, RingOp, ShardMessage, Uplinks};
use bifro_core::ids::{ShardId, Slot};
use bifro_core::metrics::ShardMetrics;
use bifro_core::pause::{PauseDetector, Reading};
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_mqtt::session::Session;
use bifro_mqtt::wire::Wire;
use bifro_transport::links::{Hello, LinkVersion};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Input that waits for the next turn.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    pub(crate) clients: VecDeque<(ConnId, ToServer)>,
    pub(crate) mesh: VecDeque<(ShardId, ShardMessage)>,
    pub(crate) commands: VecDeque<Command>,
    /// Sends that have completed.
    sent: Vec<(Slot, Wire)>,
}

/// What a turn has produced, besides the output of the links.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    pub(crate) clients: Vec<(ConnId, ToClient)>,
    pub(crate) mesh: Vec<(ShardId, ShardMessage)>,
    /// Publishes whose refusal was sent, whether or not their client reads it.
    pub(crate) given_up: Vec<Mark>,
    /// The packets, frames and deliveries that the turn has handled.
    pub(crate) work: usize,
}

#[derive(Debug)]
struct Socket {
    conn: ConnId,
    mqtt: Mqtt,
    is_paused: bool,
}

/// A publish that the broker has read and not answered.
#[derive(Debug)]
struct Unanswered {
    conn: ConnId,
    mark: Mark,
    /// Set for QoS 2.
    packet_id: Option<u16>,
}

pub(crate) struct Shard {
    pub(crate) broker: Broker,
    pub(crate) uplinks: Uplinks<Endpoint>,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) inputs: Inputs,
    /// The shard has been drained and runs no more turns.
    pub(crate) has_stopped: bool,
    settings: Arc<BrokerSettings>,
    pauses: PauseDetector,
    is_listening: bool,
    sockets: BTreeMap<Slot, Socket>,
    unanswered: Vec<Unanswered>,
    outputs: Outputs,
}

impl Shard {
    pub(crate) fn new(parts: BrokerParts, me: Hello, version: LinkVersion, reading: Reading) -> Self {
        let now = reading.now;
        Self {
            metrics: parts.metrics.clone(),
            settings: parts.settings.clone(),
            broker: Broker::new(parts, now),
            uplinks: Uplinks::new(Endpoint::new(me, version, now), me),
            inputs: Inputs::default(),
            has_stopped: false,
            pauses: PauseDetector::new(reading),
            is_listening: true,
            sockets: BTreeMap::new(),
            unanswered: Vec::new(),
            outputs: Outputs::default(),
        }
    }

    /// Its open connections.
    pub(crate) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.sockets.values().map(|socket| socket.conn)
    }

    /// One turn, in the order that [`Broker`] prescribes.
    pub(crate) fn turn(&mut self, reading: Reading) -> Outputs {
        let now = reading.now;
        if let Some(pause) = self.pauses.check(reading) {
            self.broker.handle_pause(pause);
        }
        self.broker.begin_turn(now);
        if self.inputs.clients.is_empty() && self.inputs.mesh.is_empty() {
            self.broker.note_idle();
        }
        if self.broker.is_clock_due() {
            self.broker.set_clock(Calendar::ahead_by(reading.wall_ahead_us));
        }
        self.broker.poll_services();
        for (slot, wire) in self.inputs.sent.drain(..) {
            self.broker.handle_sent(slot, wire, None);
        }
        for (conn, request) in std::mem::take(&mut self.inputs.clients) {
            self.read(now, conn, request);
        }
        for (from, message) in self.inputs.mesh.drain(..) {
            self.broker.handle_peer(from, message);
        }
        for command in self.inputs.commands.drain(..) {
            self.broker.handle_command(command);
            self.uplinks.follow_nodes(&mut self.broker);
        }
        self.uplinks.turn(&mut self.broker);
        let is_of = |slot, conn: &ConnId| self.sockets.get(&slot).is_some_and(|socket| socket.conn == *conn);
        self.broker.end_read_empty(|slot| self.inputs.clients.iter().any(|(conn, _)| is_of(slot, conn)));
        if self.broker.flush_ahead() {
            self.carry_out_ring_ops();
        }
        if self.broker.services().is_recovered() {
            self.broker.publish_early();
        }
        self.has_stopped = self.broker.continue_shutdown();
        self.broker.end_turn(0);
        self.uplinks.flush(&mut self.broker);
        self.outputs.mesh.extend(self.broker.drain_to_peers());
        self.carry_out_ring_ops();
        while let Some((slot, wire)) = self.inputs.sent.pop_if(|(slot, wire)| self.broker.is_last_send(*slot, wire)) {
            self.broker.finish_last_send(slot, wire);
        }
        self.outputs.work += self.broker.work();
        std::mem::take(&mut self.outputs)
    }

    /// Checks the invariants after a turn.
    pub(crate) fn validate(&self) {
        self.broker.validate();
        self.uplinks.validate();
        self.broker.services().validate();
        assert_eq!(self.broker.services().overlooked(), None, "a turn has left work undone");
    }

    fn carry_out_ring_ops(&mut self) {
        while let Some(op) = self.broker.next_ring_op() {
            self.carry_out(op);
        }
    }

    /// When the next turn is due without new input.
    pub(crate) fn next_turn(&mut self, now: Instant) -> Instant {
        let is_readable = |conn| self.slot_of(conn).is_none_or(|slot| !self.sockets[&slot].is_paused);
        let has_input = !self.inputs.sent.is_empty() || self.inputs.clients.iter().any(|(conn, _)| is_readable(*conn));
        if has_input || self.broker.has_more() || self.uplinks.has_more() {
            return now;
        }
        let next = earlier(self.broker.next_deadline(), self.uplinks.next_timeout())
            .into_iter()
            .fold(now + HEARTBEAT, Ord::min);
        self.pauses.sleep_until(next);
        next
    }

    fn slot_of(&self, conn: ConnId) -> Option<Slot> {
        self.sockets.iter().find(|(_, socket)| socket.conn == conn).map(|(slot, _)| *slot)
    }

    fn read(&mut self, now: Instant, conn: ConnId, request: ToServer) {
        if let ToServer::Connect(login) = &request {
            self.accept(now, conn, Mqtt::new(login));
        }
        let Some((&slot, socket)) = self.sockets.iter_mut().find(|(_, socket)| socket.conn == conn) else { return };
        if socket.is_paused {
            return self.inputs.clients.push_back((conn, request));
        }
        self.outputs.work += 1;
        match socket.mqtt.encode(&request) {
            Some(bytes) => self.broker.receive(slot, &bytes),
            None => self.broker.handle_broken(slot),
        }
        let (mark, packet_id) = match request {
            ToServer::Publish(mark) => (mark, None),
            ToServer::PublishOnce { mark, packet_id, .. } => (mark, Some(packet_id)),
            _ => return,
        };
        self.unanswered.push(Unanswered { conn, mark, packet_id });
    }

    fn accept(&mut self, now: Instant, conn: ConnId, mqtt: Mqtt) {
        if !self.is_listening {
            return self.outputs.clients.push((conn, ToClient::Closed));
        }
        // The lowest free index, so that indexes are reused as soon as in the ring.
        let index = self.sockets.keys().zip(0..).take_while(|(slot, index)| slot.index == *index).count() as u32;
        let slot = Slot { index, generation: conn.0 as u32 };
        let permit = self.settings.listeners[0].limiter.admit(None, now).expect("the listener has no limits");
        self.sockets.insert(slot, Socket { conn, mqtt, is_paused: false });
        self.broker.open(slot, 0, None, permit);
    }

    fn carry_out(&mut self, op: RingOp) {
        match op {
            RingOp::Send(slot, wire) => {
                self.write(slot, &wire.pieces().collect::<Vec<_>>().concat());
                self.inputs.sent.push((slot, wire));
            }
            RingOp::Pause(slot) | RingOp::Resume(slot) => {
                self.sockets.get_mut(&slot).expect("the socket is open").is_paused = matches!(op, RingOp::Pause(_));
            }
            RingOp::Close(slot) | RingOp::Abort(slot) => {
                let socket = self.sockets.remove(&slot).expect("a socket is closed once");
                self.outputs.clients.push((socket.conn, ToClient::Closed));
            }
            // The simulated network takes every byte at once.
            RingOp::Measure(slot) => self.broker.handle_outflow(slot, bifro_transport::ring::Outflow::default()),
            RingOp::LimitUnsent(..) => {}
            RingOp::Limit(..) => unreachable!("no simulated tenant has a bandwidth limit"),
            RingOp::StopListening => self.is_listening = false,
        }
    }

    fn write(&mut self, slot: Slot, mut bytes: &[u8]) {
        let Socket { conn, mqtt, .. } = self.sockets.get_mut(&slot).expect("the socket is open");
        while !bytes.is_empty() {
            let Some(mut packet) = mqtt.decode(&mut bytes) else { continue };
            let mut answer = |matches: &dyn Fn(&Unanswered) -> bool, is_taken: bool| {
                let answered = self.unanswered.extract_if(.., |open| open.conn == *conn && matches(open));
                self.outputs.given_up.extend(answered.filter(|_| !is_taken).map(|open| open.mark));
            };
            match packet {
                ToClient::Accepted { ref mut filters, .. } => *filters = self.broker.session(slot).and_then(filters_of),
                ToClient::Published(mark, taken) => answer(&|open| open.mark == mark, taken),
                ToClient::Received { packet_id, taken } => answer(&|open| open.packet_id == Some(packet_id), taken),
                _ => {}
            }
            self.outputs.clients.push((*conn, packet));
        }
    }
}

/// The subscriptions of a session, unless it has ended already.
fn filters_of(session: &Session) -> Option<Vec<usize>> {
    let index = |(full, _)| FILTERS.iter().position(|filter| *filter == full).expect("clients use no other filter");
    session.is_connected().then(|| session.subscriptions().map(index).collect())
}

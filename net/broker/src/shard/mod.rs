//! The event loop of one shard, which connects the ring, the mesh and the [`Broker`].
//!
//! A turn handles input from each source up to a budget ([`TURN_WORK`]) and leaves the rest, in order, for the next
//! turn. Newly received bytes come first, then bytes that have [waited](shares), then messages from other shards, and
//! last new TLS [`handshakes`].
//! [`uplinks`] drives the links to other nodes, and [`opening`] decides when the listeners open.

pub(crate) mod handshakes;
pub(crate) mod opening;
mod shares;
pub(crate) mod uplinks;

use crate::broker::commands::Command;
use crate::broker::{Broker, BrokerParts};
use crate::clients::conn::RingOp;
use crate::hub::peers::ShardMessage;
use bifro_core::event::{Event, EventKind, Setting, Unauthenticated};
use bifro_core::ids::{ShardId, Slot};
use bifro_core::pause::{PauseDetector, Reading};
use bifro_core::time::{Instant, earlier};
use bifro_process::BrokerSettings;
use bifro_transport::clock::Clock;
use bifro_transport::links::{Hello, Links};
use bifro_transport::mesh::{Inlet, MeshEnd};
use bifro_transport::ring::{ACCEPTS_MANY, Event as RingEvent, Ring};
use bifro_transport::stage::proxy::ProxyError;
use futures_lite::future::BoxedLocal;
use handshakes::Handshakes;
use opening::Gate;
use shares::{BULK_WORK, Shares};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use uplinks::Uplinks;

/// Messages taken from the mesh at a time. The remaining backlog shows the sender that this shard is behind.
const MESH_CHUNK: usize = 64;
/// Commands taken per turn.
const COMMANDS_PER_TURN: usize = 1_024;
/// The work budget of a turn, in deliveries: a few milliseconds. Output goes to the ring at the end of the turn.
pub(super) const TURN_WORK: usize = 32_768;
/// Minimum number of waiting messages from other shards that a turn handles, unless they use half its budget first.
const PEER_MESSAGES: usize = 128;
/// The cost of a new connection, in deliveries.
const ACCEPT_WORK: usize = 64;
/// Maximum number of closed connections handled in a turn, at about 20 µs each. When thousands close at once, the open
/// connections have priority.
const ENDS_PER_TURN: usize = 256;
/// Maximum number of close events that a turn collects to reach the events behind them.
const ENDS_SKIPPED_MAX: usize = 4_096;
/// How long a listener that cannot accept waits.
const ACCEPT_BACK_OFF: Duration = Duration::from_millis(200);
/// After a turn with less work, new input is unlikely. So the shard does not look for any before it parks.
const BRIEF_WORK: usize = 256;
/// A shard runs a turn at least this often, so that the admin thread sees that it is alive.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// How often a shard checks whether the others have recovered.
const RECOVERY_POLL: Duration = Duration::from_millis(2);

/// The token under which the ring watches the links' socket.
const UPLINKS: u16 = 0;

/// The inputs of [`Shard::new`].
pub struct ShardParts {
    /// The parts of its broker.
    pub broker: BrokerParts,
    /// Called with the time of each turn, to show that the shard is alive.
    pub beat: Box<dyn Fn(Instant)>,
    /// Its end of the mesh.
    pub mesh: MeshEnd<ShardMessage>,
    /// Commands from other threads.
    pub inlet: Inlet<Command>,
    /// Its endpoint for links to other nodes, and its handshake message. `None` on a standalone node.
    pub links: Option<(Links, Hello)>,
    /// Its network ring, with listeners not yet added.
    pub ring: Ring,
    /// Listening sockets, by listener.
    pub listeners: Vec<(u16, OwnedFd)>,
    /// The clock.
    pub clock: Clock,
    /// Tells when to accept clients.
    pub gate: Arc<Gate>,
}

/// One shard. See [`super`].
pub struct Shard {
    broker: Broker,
    ring: Ring,
    mesh: MeshEnd<ShardMessage>,
    uplinks: Option<Uplinks<Links>>,
    inlet: Inlet<Command>,
    clock: Clock,
    beat: Box<dyn Fn(Instant)>,
    pauses: PauseDetector,
    /// The shard has been without input since its last turn.
    was_idle: bool,
    /// Number of the turn.
    turn: u32,
    ring_events: Vec<RingEvent>,
    /// Ring events not yet handled.
    events: VecDeque<RingEvent>,
    /// Closed connections not yet handled, and whether each closed with an error.
    ended: VecDeque<(Slot, bool)>,
    shares: Shares,
    handshakes: Handshakes,
    peer_scratch: Vec<(ShardId, ShardMessage)>,
    /// Messages from other shards not yet handled.
    from_peers: VecDeque<(ShardId, ShardMessage)>,
    /// Bytes of the messages that wait for room in the mesh, roughly.
    overflow_bytes: u64,
    /// Listeners that could not accept, and when to try again.
    accept_retries: Vec<(Instant, u16)>,
    /// Listeners that wait for the recovery.
    listeners: Vec<(u16, OwnedFd)>,
    /// `None` once this shard has passed it.
    gate: Option<Arc<Gate>>,
    is_recovered: bool,
}

/// The outcome of a turn.
enum Turn {
    /// There is more to do, or probably will be.
    Busy,
    /// Nothing is left to do.
    Done,
    /// The shard has shut down: this was the last turn.
    Stopped,
}

impl Shard {
    /// A shard that is ready to run, on the thread that made its ring.
    ///
    /// # Errors
    /// If there is no descriptor left with which to watch the links' socket.
    pub fn new(parts: ShardParts) -> io::Result<Self> {
        let reading = read(parts.clock, parts.links.is_some());
        let mut ring = parts.ring;
        let uplinks = parts.links.map(|(links, me)| Uplinks::new(links, me));
        if let Some(uplinks) = &uplinks {
            ring.watch(uplinks.transport().as_fd(), UPLINKS)?;
        }
        parts.mesh.set_waker(ring.waker());
        parts.inlet.attach(parts.mesh.bell());
        Ok(Self {
            broker: Broker::new(parts.broker, reading.now),
            ring,
            mesh: parts.mesh,
            uplinks,
            inlet: parts.inlet,
            clock: parts.clock,
            beat: parts.beat,
            pauses: PauseDetector::new(reading),
            was_idle: false,
            turn: 0,
            ring_events: Vec::new(),
            events: VecDeque::new(),
            ended: VecDeque::new(),
            shares: Shares::default(),
            handshakes: Handshakes::default(),
            peer_scratch: Vec::new(),
            from_peers: VecDeque::new(),
            overflow_bytes: 0,
            accept_retries: Vec::new(),
            listeners: parts.listeners,
            gate: Some(parts.gate),
            is_recovered: false,
        })
    }

    /// Runs until the shard has shut down.
    ///
    /// An `async fn` or an inlined function would be compiled in the caller's crate, which is less optimised.
    ///
    /// # Errors
    /// If the ring fails, which leaves the shard without a network.
    #[inline(never)]
    pub fn run(self) -> BoxedLocal<io::Result<()>> {
        Box::pin(self.run_turns())
    }

    async fn run_turns(mut self) -> io::Result<()> {
        loop {
            match self.turn()? {
                // Other tasks of the executor get their turn here, once a millisecond.
                Turn::Busy => _ = self.ring.park(Some(Duration::ZERO)).await?,
                Turn::Done => self.park().await?,
                Turn::Stopped => {
                    self.ring.turn(&mut self.ring_events)?;
                    return Ok(());
                }
            }
        }
    }

    fn turn(&mut self) -> io::Result<Turn> {
        self.turn_ring()?;
        self.turn = self.turn.wrapping_add(1);
        // Read the clock after receiving, so that no input is handled at a time earlier than it was sent.
        let now = self.read_clock();
        (self.beat)(now);
        self.broker.begin_turn(now);
        if std::mem::take(&mut self.was_idle) {
            self.broker.note_idle();
        }
        if self.broker.is_clock_due() {
            self.broker.set_clock(self.clock.calendar());
        }
        self.end_reset_newcomers();
        if self.events.is_empty() {
            let emptied = std::mem::replace(&mut self.events, std::mem::take(&mut self.ring_events).into());
            self.ring_events = emptied.into();
        } else {
            self.events.extend(self.ring_events.drain(..));
        }
        let worked = !self.events.is_empty() || !self.ended.is_empty() || self.shares.unfinished.is_some();
        let worked = self.broker.poll_services() || worked;
        self.handle_ring_events();
        let handled = self.handle_postponed() | self.handle_peers() | self.handle_commands() | self.handle_uplinks();
        let worked = self.handle_hellos(worked || handled) || worked || handled;
        // Events that wait may be any connection's input.
        let is_behind = !self.events.is_empty() || self.shares.unfinished.is_some();
        self.broker.end_read_empty(|slot| is_behind || self.ring.has_unread(slot));
        self.broker.hear_unread(|slot| {
            let is_input = |event: &RingEvent| matches!(event, RingEvent::Received { slot: of, .. } if *of == slot);
            self.shares.has_unfinished(slot) || self.events.iter().any(is_input) || self.ring.has_unread(slot)
        });
        if worked && self.broker.flush_ahead() {
            self.queue_ring_ops();
            self.submit_sends()?;
        }
        self.retry_accepts();
        self.open_when_recovered();
        let has_stopped = self.broker.continue_shutdown();
        let has_sends = self.finish_turn();
        let is_brief = self.broker.work() < BRIEF_WORK;
        if is_brief && has_sends {
            self.submit_sends()?;
        }
        let metrics = self.broker.metrics();
        metrics.turns.add(u64::from(worked));
        metrics.mesh_overflow.set(self.mesh.overflow_len() as u64);
        metrics.ring_enters.set(self.ring.counters().enters);
        self.was_idle = !worked;
        let has_more = self.broker.has_more() || self.uplinks.as_ref().is_some_and(Uplinks::has_more);
        let is_busy = has_more || !self.ring_events.is_empty() || worked && (!is_brief || self.has_input());
        Ok(match (has_stopped, is_busy) {
            (true, _) => Turn::Stopped,
            (false, true) => Turn::Busy,
            (false, false) => Turn::Done,
        })
    }

    /// Whether input waits here for a later turn.
    fn has_input(&self) -> bool {
        let has_events = !self.events.is_empty() || !self.ended.is_empty();
        has_events || !self.from_peers.is_empty() || !self.shares.is_empty() || !self.handshakes.is_empty()
    }

    /// Submits the sends now, and takes those that complete at once, so that they need no turn of their own.
    fn submit_sends(&mut self) -> io::Result<()> {
        self.ring.submit(&mut self.ring_events)?;
        let needs_no_turn = |broker: &Broker, event: &RingEvent| matches!(event, RingEvent::Sent { slot, wire, error: None } if broker.is_last_send(*slot, wire));
        while let Some(RingEvent::Sent { slot, wire, .. }) =
            self.ring_events.pop_if(|event| needs_no_turn(&self.broker, event))
        {
            self.broker.finish_last_send(slot, wire);
        }
        Ok(())
    }

    /// The time. The broker first learns of a pause that has ended.
    fn read_clock(&mut self) -> Instant {
        let reading = read(self.clock, self.uplinks.is_some());
        if let Some(pause) = self.pauses.check(reading) {
            self.broker.handle_pause(pause);
        }
        reading.now
    }

    /// Collects ring events. io_uring reports about 20 at a time. Close events can wait, so collecting continues while
    /// a batch contains nothing else.
    fn turn_ring(&mut self) -> io::Result<()> {
        loop {
            let before = self.ring_events.len();
            self.ring.turn(&mut self.ring_events)?;
            let new = &self.ring_events[before..];
            let are_ends = new.len() > 1 && new.iter().all(|event| matches!(event, RingEvent::Closed { .. }));
            if !are_ends || before >= ENDS_SKIPPED_MAX {
                return Ok(());
            }
        }
    }

    /// Closes connections that were reset before their CONNECT was read. The client may have reconnected by now, and
    /// the stale CONNECT would take over its new connection.
    fn end_reset_newcomers(&mut self) {
        for event in &self.ring_events {
            if let RingEvent::Closed { slot, error: Some(_) } = *event
                && self.broker.hub.clients.conns.get(slot).is_some_and(|conn| !conn.admitted)
            {
                self.broker.handle_broken(slot);
            }
        }
    }

    /// Hands everything that was produced to the mesh and the ring. Returns true if the ring has got anything.
    fn finish_turn(&mut self) -> bool {
        self.broker.end_turn(self.overflow_bytes);
        if let Some(uplinks) = &mut self.uplinks {
            uplinks.flush(&mut self.broker);
        }
        if self.broker.has_for_peers() || self.mesh.overflow_len() > 0 {
            self.send_to_peers();
        }
        let has_ops = self.broker.has_ring_ops();
        if has_ops {
            self.queue_ring_ops();
        }
        has_ops
    }

    fn queue_ring_ops(&mut self) {
        while let Some(op) = self.broker.next_ring_op() {
            match op {
                RingOp::Send(slot, wire) => self.ring.send(slot, wire),
                RingOp::Pause(slot) => self.ring.pause_recv(slot),
                RingOp::Resume(slot) => self.ring.resume_recv(slot),
                RingOp::Limit(slot, bytes) => self.ring.limit_recv(slot, bytes),
                RingOp::LimitUnsent(slot, is_limited) => self.ring.limit_unsent(slot, is_limited),
                RingOp::Measure(slot) => self.broker.handle_outflow(slot, self.ring.outflow(slot).unwrap_or_default()),
                RingOp::Close(slot) => self.ring.close(slot),
                RingOp::Abort(slot) => self.ring.abort(slot),
                RingOp::StopListening => {
                    self.listeners.clear();
                    self.ring.stop_listening();
                }
            }
        }
    }

    fn handle_ring_events(&mut self) {
        // Reserve a part of the budget for the bulk queue, so that it does not starve.
        let most = if self.shares.bulk.is_empty() { TURN_WORK } else { TURN_WORK - BULK_WORK };
        let mut ends = 0;
        while self.broker.work() < most {
            while ends < ENDS_PER_TURN
                && let Some((slot, is_broken)) = self.ended.pop_front()
            {
                ends += 1;
                if is_broken { self.broker.handle_broken(slot) } else { self.broker.handle_peer_ended(slot) }
            }
            if let Some(input) = self.shares.unfinished.take() {
                self.shares.unfinished = self.serve(input, most);
                continue;
            }
            let Some(event) = self.events.pop_front() else { return };
            match event {
                RingEvent::Accepted { listener, fd, peer } => self.accept(listener, fd, peer),
                RingEvent::AcceptFailed { listener, error } => {
                    self.wait_to_accept(listener, format!("connections cannot be accepted ({error})"));
                }
                RingEvent::Received { slot, buffer, len } => self.received(slot, buffer, len, most),
                RingEvent::Closed { slot, error } => self.ended.push_back((slot, error.is_some())),
                RingEvent::Readable { token: _ } => {
                    if let Some(uplinks) = &mut self.uplinks {
                        uplinks.set_readable();
                    }
                }
                RingEvent::Sent { slot, wire, error } => self.broker.handle_sent(slot, wire, error.as_ref()),
            }
        }
    }

    /// Handles messages from other shards. Returns true if there were any.
    fn handle_peers(&mut self) -> bool {
        if self.from_peers.is_empty() && !self.mesh.has_messages() {
            return false;
        }
        let own = self.broker.work();
        let mut handled = 0;
        // Other shards get half as much work as the local connections, however busy those are.
        while self.broker.work() < own + TURN_WORK / 2
            && (handled < PEER_MESSAGES || self.broker.work() < own + own / 2)
        {
            if self.from_peers.is_empty() {
                self.mesh.drain(MESH_CHUNK, &mut self.peer_scratch);
                if self.peer_scratch.is_empty() {
                    break;
                }
                self.from_peers.extend(self.peer_scratch.drain(..));
                // Refresh the time: a message stamped later than `now` would outlive its expiry interval.
                let now = self.read_clock();
                self.broker.set_now(now);
            }
            let Some((from, message)) = self.from_peers.pop_front() else { break };
            self.broker.handle_peer(from, message);
            handled += 1;
        }
        handled > 0
    }

    /// Handles commands from other threads. Returns true if there were any.
    fn handle_commands(&mut self) -> bool {
        if self.inlet.is_empty() {
            return false;
        }
        for handled in 0..COMMANDS_PER_TURN {
            let Some(command) = self.inlet.pop() else { return handled > 0 };
            self.broker.handle_command(command);
            if let Some(uplinks) = &mut self.uplinks {
                uplinks.follow_nodes(&mut self.broker);
            }
        }
        true
    }

    /// Drives the links to other nodes. Returns true if there was work.
    fn handle_uplinks(&mut self) -> bool {
        let Some(uplinks) = &mut self.uplinks else { return false };
        if !self.events.is_empty() {
            // The event that says so may wait behind many turns of client input, and heartbeats must not.
            uplinks.set_readable();
        }
        uplinks.turn(&mut self.broker)
    }

    fn send_to_peers(&mut self) {
        for (shard, message) in self.broker.drain_to_peers() {
            let (before, bytes) = (self.mesh.overflow_len(), message.footprint_bytes());
            self.mesh.send(shard, message);
            if self.mesh.overflow_len() > before {
                self.overflow_bytes += bytes as u64;
            }
        }
        let before = self.mesh.overflow_len() as u64;
        self.mesh.flush();
        // The mesh does not report which messages it flushed, so assume the average size.
        let left = self.mesh.overflow_len() as u64;
        self.overflow_bytes = (self.overflow_bytes / before.max(1)).saturating_mul(left);
    }

    fn accept(&mut self, listener: u16, fd: OwnedFd, peer: Option<SocketAddr>) {
        self.broker.hub.clients.work += ACCEPT_WORK;
        if self.broker.is_shutting_down() {
            // Accepted just before the listeners closed. The shutdown would miss this connection, so drop it.
            return;
        }
        let settings = &self.broker.hub.clients.settings.listeners[usize::from(listener)];
        let proxy = settings.stages.proxy.as_ref();
        // Behind a proxy the client's address is known only later.
        let address = peer.filter(|_| proxy.is_none()).map(|peer| peer.ip());
        let admitted = match proxy.is_some_and(|proxy| proxy.refuses(peer.map(|peer| peer.ip()))) {
            true => Err((ProxyError::Untrusted.to_string(), &Setting::Listener("proxy_trusted"))),
            false => {
                let admitted = settings.limiter.admit(address, self.broker.now());
                admitted.map_err(|refusal| (refusal.to_string(), refusal.setting()))
            }
        };
        match admitted {
            Err((why, setting)) => {
                self.broker.metrics().connections_refused.add(1);
                let event = Event::of(EventKind::ConnectionRefused, None, why).because_of(setting);
                let client = Unauthenticated { peer, listener, ..Unauthenticated::default() };
                self.broker.hub.clients.report(&event.by(client));
            }
            Ok(permit) => {
                let slot = self.ring.add(fd);
                self.broker.open(slot, listener, peer, permit);
                self.ring.recv(slot);
                self.keep_reserve(listener);
            }
        }
    }

    /// Pauses the listener once connections use up their share of descriptors. New clients wait in its backlog.
    fn keep_reserve(&mut self, listener: u16) {
        let BrokerSettings { shards, listeners, .. } = &*self.broker.hub.clients.settings;
        let settings = &listeners[usize::from(listener)];
        let descriptors = settings.limiter.descriptors();
        // The reserve covers only small batches. A TLS connection needs memory while its hello waits for its turn.
        let under_way = 2 * u64::from(ACCEPTS_MANY) * u64::from(*shards) * listeners.len() as u64;
        self.ring.accept_many(listener, descriptors.free() > under_way && settings.stages.tls.is_none());
        if !descriptors.has_room() && self.ring.pause_accept(listener) {
            let detail =
                format!("{} connections are open, as many as the limit of open files allows", descriptors.most());
            self.wait_to_accept(listener, detail);
        }
    }

    fn wait_to_accept(&mut self, listener: u16, why: String) {
        let detail = why + ": clients wait. Raise the limit (systemd LimitNOFILE, Docker --ulimit nofile, ulimit -n)";
        let event = Event::of(EventKind::ListenerPaused, None, detail);
        self.broker.hub.clients.report(&event.by(Unauthenticated { listener, ..Unauthenticated::default() }));
        self.accept_retries.push((self.broker.now() + ACCEPT_BACK_OFF, listener));
    }

    /// Starts listening once every shard has recovered its stored state. Until then clients wait in the listeners'
    /// backlogs, and publishes that became due at startup are held back.
    fn open_when_recovered(&mut self) {
        let Some(gate) = &self.gate else { return };
        if !self.is_recovered && self.broker.services().is_recovered() {
            gate.note_recovered();
            self.is_recovered = true;
        }
        if self.is_recovered && gate.is_open() {
            self.gate = None;
            self.broker.publish_early();
            for (listener, fd) in self.listeners.drain(..) {
                self.ring.listen(fd, listener);
            }
        }
    }

    /// Resumes paused listeners after their back-off.
    fn retry_accepts(&mut self) {
        if self.accept_retries.is_empty() {
            return;
        }
        let (now, ring, listeners) = (self.broker.now(), &mut self.ring, &self.broker.hub.clients.settings.listeners);
        self.accept_retries.retain_mut(|(at, listener)| {
            if *at > now {
                return true;
            }
            let has_room = listeners[usize::from(*listener)].limiter.descriptors().has_room();
            if has_room {
                ring.resume_accept(*listener);
            }
            *at = now + ACCEPT_BACK_OFF;
            !has_room
        });
    }

    async fn park(&mut self) -> io::Result<()> {
        if !self.mesh.prepare_park(self.shares.awaited) {
            return Ok(());
        }
        if self.inlet.is_empty() && self.broker.services().is_quiet() {
            let accept = self.accept_retries.iter().map(|&(at, _)| at).min();
            let next = earlier(self.broker.next_deadline(), accept);
            let next = earlier(next, self.uplinks.as_ref().and_then(Uplinks::next_timeout));
            let most = if self.gate.is_none() { HEARTBEAT } else { RECOVERY_POLL };
            let until = next.unwrap_or(Instant::NEVER).min(self.broker.now() + most);
            self.broker.metrics().parks.add(1);
            self.pauses.sleep_until(until);
            self.was_idle |= self.ring.park(Some(until.since(self.broker.now()))).await?;
        }
        self.mesh.unpark();
        Ok(())
    }
}

/// A standalone node holds no leases, so its turns need only the monotonic clock.
fn read(clock: Clock, is_clustered: bool) -> Reading {
    if is_clustered { clock.read() } else { Reading::at(clock.now()) }
}

//! The endpoint: drives the socket, the QUIC endpoint and all links in each turn. See [`super`].
//!
//! Invariants:
//! - a link's index in `links` is its QUIC connection handle, so QUIC maps datagrams to links;
//! - a touched link is polled before `read` returns, and a dirty one by the next `transmit` that is not blocked.

mod relaying;

use super::congestion::control_congestion;
use super::echo::Echo;
use super::lane::{Blocks, PREFIX_BYTES, STREAMS};
use super::limits::{
    BLOCKED, CONNECTION_ID_BYTES, DATAGRAM_BYTES, INITIAL_RTT, LINK_QUEUE, READ_BYTES_PER_TURN, SEND_BATCHES_PER_TURN,
    SEND_WINDOW_BYTES, STREAM_WINDOW_BYTES, UNACKNOWLEDGED_PACKETS, UNPROVEN_WINDOW_BYTES, UNVALIDATED_LINKS,
};
use super::link::{CloseCause, Context, Link};
use super::relay::{HEADER_BYTES, Header, Place, Ways};
use super::socket::{Arrival, Socket, Source, datagrams};
use super::{Lane, LinkCounters, LinkEvent, LinkId, LinksConfig, SendError, Transport, tls};
use bifro_core::ids::ClusterId;
use bifro_core::nodes::Node;
use bifro_core::rng::Prng;
use bifro_core::time::{Instant, earlier};
use bytes::{Bytes, BytesMut};
use quinn_proto::{
    AckFrequencyConfig, ClientConfig, ConnectError, Connection, ConnectionHandle, DatagramEvent, Endpoint,
    EndpointConfig, IdleTimeout, Incoming, MtuDiscoveryConfig, RandomConnectionIdGenerator, ServerConfig, Transmit,
    TransportConfig, VarInt,
};
use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

/// After this long without a read, buffered datagrams do not prove that a peer is alive. Timeouts are then handled
/// first, because QUIC would restart its idle timer with the first datagram.
const STALE: std::time::Duration = std::time::Duration::from_secs(1);

/// One shard's links to other nodes.
pub struct Links {
    config: LinksConfig,
    address: SocketAddr,
    socket: Socket,
    endpoint: Endpoint,
    client: ClientConfig,
    /// Indexed by connection handle.
    links: Vec<Option<Link>>,
    /// The next timeout of each link.
    timeouts: Vec<Option<std::time::Instant>>,
    /// The first of them, or of `blocked`, after the last transmit. Whatever moves one makes its link dirty.
    due_at: Option<Instant>,
    /// The time of the last read.
    read_at: Option<Instant>,
    /// Generation of the next link.
    generation: u32,
    /// Incoming connections that have not proven the secret.
    unproven: usize,
    /// Links to poll for events.
    touched: Vec<usize>,
    /// Links that may have something to transmit.
    dirty: VecDeque<usize>,
    /// Events to return from the next read.
    events: Vec<LinkEvent>,
    arrivals: Vec<Arrival>,
    /// Buffer for outgoing datagrams.
    buffer: Vec<u8>,
    /// Takes turns with `buffer` when datagrams get the header for a relay.
    spare_buffer: Vec<u8>,
    ways: Ways,
    /// See [`Links::share_port`].
    on_answer: Box<dyn Fn(Echo) + Send>,
    /// Reading has stopped at its bound.
    more_to_read: bool,
    /// See [`Links::hold`].
    is_held: bool,
    /// When to retry after the socket's send buffer was full.
    blocked: Option<std::time::Instant>,
    counters: LinkCounters,
    /// The last foreign cluster that was logged.
    logged_cluster: Option<ClusterId>,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links")
            .field("address", &self.address)
            .field("counters", &self.counters)
            .finish_non_exhaustive()
    }
}

impl Links {
    /// Binds an endpoint that both accepts and dials.
    ///
    /// # Errors
    /// If binding fails or no random numbers are available for a certificate. `InvalidInput` for an idle timeout above
    /// 2^62 ms.
    pub fn bind(config: LinksConfig) -> io::Result<Self> {
        let transport = Arc::new(transport(&config)?);
        let protocols: Vec<_> = config.versions.iter().copied().map(super::version::alpn).collect();
        let mut server = ServerConfig::with_crypto(Arc::new(tls::server(&protocols, config.certificates.as_ref())?));
        server.transport_config(transport.clone()).migration(false);
        let mut client = ClientConfig::new(Arc::new(tls::client(&protocols, config.certificates.as_ref())?));
        client.transport_config(transport);
        let mut quic = EndpointConfig::default();
        quic.max_udp_payload_size(DATAGRAM_BYTES).expect("at least the 1200 bytes QUIC asks for");
        quic.cid_generator(|| Box::new(RandomConnectionIdGenerator::new(CONNECTION_ID_BYTES)));
        // Peers must always set QUIC's fixed bit, so that the first byte tells other datagrams apart.
        quic.grease_quic_bit(false);
        // Tests in virtual time must repeat exactly.
        #[cfg(test)]
        quic.rng_seed(Some([config.me.node.0 as u8; 32]));
        let me = Place { nonce: config.me.nonce, shard: config.me.shard.0 };
        let ways = Ways::new(me, Prng::new(me.nonce).derive(me.shard.into()));
        let socket = Socket::bind(config.bind)?;
        Ok(Self {
            address: socket.udp().local_addr()?,
            endpoint: Endpoint::new(Arc::new(quic), Some(Arc::new(server)), !socket.may_fragment(), None),
            config,
            socket,
            client,
            links: Vec::new(),
            timeouts: Vec::new(),
            due_at: None,
            read_at: None,
            generation: 0,
            unproven: 0,
            touched: Vec::new(),
            dirty: VecDeque::new(),
            events: Vec::new(),
            arrivals: Vec::new(),
            buffer: Vec::new(),
            spare_buffer: Vec::new(),
            ways,
            on_answer: Box::new(drop),
            more_to_read: false,
            is_held: false,
            blocked: None,
            counters: LinkCounters::default(),
            logged_cluster: None,
        })
    }

    /// Sets the cluster id, which is not yet known when the port is bound. Call it before any link is dialled or
    /// accepted.
    pub const fn set_cluster(&mut self, cluster: ClusterId) {
        self.config.me.cluster = Some(cluster);
    }

    /// Where it listens.
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn queue(
        &mut self,
        link: LinkId,
        lane: Lane,
        bytes: usize,
        push: impl FnOnce(&mut Blocks),
    ) -> Result<(), SendError> {
        let most = self.config.limits.queued_bytes;
        let link = self.find(link).filter(|link| link.is_up()).ok_or(SendError::NotUp)?;
        let queued = link.queued(lane);
        if queued + bytes > most {
            return Err(SendError::QueueFull { queued, most });
        }
        push(link.outgoing(lane));
        let (index, dirty) = (link.id.index as usize, std::mem::replace(&mut link.dirty, true));
        if !dirty {
            self.dirty.push_back(index);
        }
        self.counters.bytes_sent += bytes as u64;
        Ok(())
    }

    /// Bytes queued in a lane, lengths included, that QUIC has not taken over yet. 0 for a link that is gone.
    pub fn queued_bytes(&self, link: LinkId, lane: Lane) -> usize {
        let known = self.links.get(link.index as usize).and_then(Option::as_ref).filter(|known| known.id == link);
        known.map_or(0, |known| known.queued(lane))
    }

    /// Handles the timeouts that are due.
    fn expire(&mut self, now: std::time::Instant) {
        for index in 0..self.timeouts.len() {
            if self.timeouts[index].is_some_and(|due| due <= now) {
                self.with(index, now, Link::expire);
                if let Some(peer) = self.links[index].as_mut().and_then(|link| link.take_overdue(now)) {
                    self.ways.handle_overdue(self.config.clock.moment(now), peer);
                }
                self.touch(index);
            }
        }
    }

    /// Converts an address to this socket's family. An IPv6 socket reaches IPv4 through mapped addresses; an IPv4
    /// socket cannot reach IPv6.
    fn in_own_family(&self, address: SocketAddr) -> Option<SocketAddr> {
        match (self.address, address) {
            (SocketAddr::V6(_), SocketAddr::V4(four)) => Some((four.ip().to_ipv6_mapped(), four.port()).into()),
            (SocketAddr::V4(_), SocketAddr::V6(_)) => None,
            _ => Some(address),
        }
    }

    fn find(&mut self, id: LinkId) -> Option<&mut Link> {
        self.links.get_mut(id.index as usize)?.as_mut().filter(|link| link.id == id)
    }

    fn next_id(&mut self, index: usize) -> LinkId {
        let generation = self.generation;
        self.generation = generation.wrapping_add(1);
        LinkId { index: u32::try_from(index).unwrap_or(u32::MAX), generation }
    }

    fn insert(&mut self, now: std::time::Instant, handle: ConnectionHandle, connection: Connection) -> LinkId {
        let index = handle.0;
        let id = self.next_id(index);
        if self.links.len() <= index {
            self.links.resize_with(index + 1, || None);
            self.timeouts.resize(index + 1, None);
        }
        debug_assert!(self.links[index].is_none(), "QUIC gives a number again once its link is forgotten");
        let mut link = Link::new(id, connection, now, now + self.config.limits.handshake);
        link.peer = self.ways.place_at(link.connection.remote_address());
        self.unproven += usize::from(link.is_unproven_incoming());
        self.links[index] = Some(link);
        self.mark_dirty(index);
        id
    }

    /// Calls `work` with a link and its context.
    fn with(&mut self, index: usize, now: std::time::Instant, work: impl FnOnce(&mut Link, &mut Context<'_>)) {
        let Some(link) = self.links[index].as_mut() else { return };
        let was_unproven = link.is_unproven_incoming();
        let (config, counters, events) = (&self.config, &mut self.counters, &mut self.events);
        work(
            link,
            &mut Context {
                now,
                config,
                counters,
                events,
                ways: &mut self.ways,
                logged_cluster: &mut self.logged_cluster,
                is_held: self.is_held,
            },
        );
        self.unproven -= usize::from(was_unproven && !link.is_unproven_incoming());
    }

    fn touch(&mut self, index: usize) {
        if let Some(link) = self.links[index].as_mut()
            && !std::mem::replace(&mut link.touched, true)
        {
            self.touched.push(index);
        }
    }

    fn mark_dirty(&mut self, index: usize) {
        if let Some(link) = self.links[index].as_mut()
            && !std::mem::replace(&mut link.dirty, true)
        {
            self.dirty.push_back(index);
        }
    }

    /// Passes a connection's events to the QUIC endpoint. Removes the link if it has drained, else updates its timeout.
    fn sync_endpoint(&mut self, index: usize) {
        let Some(link) = self.links[index].as_mut() else { return };
        while let Some(event) = link.connection.poll_endpoint_events() {
            let drained = event.is_drained();
            if let Some(event) = self.endpoint.handle_event(ConnectionHandle(index), event) {
                link.connection.handle_event(event);
            }
            if drained {
                self.unproven -= usize::from(link.is_unproven_incoming());
                self.links[index] = None;
                self.timeouts[index] = None;
                return;
            }
        }
        self.timeouts[index] = link.timeout(self.config.limits.idle);
    }

    fn receive(&mut self, now: std::time::Instant) {
        let mut arrivals = std::mem::take(&mut self.arrivals);
        let mut taken = 0;
        self.more_to_read = true;
        while self.more_to_read && taken < READ_BYTES_PER_TURN {
            self.more_to_read = self.socket.receive(&mut arrivals).unwrap_or_else(|error| {
                tracing::debug!(address = %self.address, %error, "receiving from other nodes");
                false
            });
            for mut arrival in arrivals.drain(..) {
                taken += arrival.bytes.len();
                while !arrival.bytes.is_empty() {
                    self.handle_datagram(now, &mut arrival);
                }
            }
        }
        self.arrivals = arrivals;
    }

    /// Returns a socket with which another thread can send probes from this port. Their answers go to `on_answer`.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn share_port(&mut self, on_answer: impl Fn(Echo) + Send + 'static) -> io::Result<UdpSocket> {
        self.on_answer = Box::new(on_answer);
        Ok(self.as_fd().try_clone_to_owned()?.into())
    }

    /// Takes the next datagram of an arrival.
    fn handle_datagram(&mut self, now: std::time::Instant, arrival: &mut Arrival) {
        let is_last = arrival.bytes.len() <= arrival.stride;
        let mut datagram =
            if is_last { std::mem::take(&mut arrival.bytes) } else { arrival.bytes.split_to(arrival.stride) };
        self.counters.datagrams_received += 1;
        if Echo::decode(Echo::PROBE, &datagram).is_some_and(|echo| echo.nonce == self.config.me.nonce) {
            datagram[..Echo::ANSWER.len()].copy_from_slice(&Echo::ANSWER);
            return self.socket.reply(arrival.source, &datagram);
        }
        if let Some(echo) = Echo::decode(Echo::ANSWER, &datagram) {
            return (self.on_answer)(echo);
        }
        let Some((hop, header)) = Header::decode(&datagram) else {
            return self.handle_quic(now, arrival.source, None, datagram);
        };
        if self.handle_wrapped(now, hop, header, datagram).is_none() {
            self.counters.datagrams_ignored += 1;
        }
    }

    /// Passes a datagram to QUIC. If it came through a relay, `back` is the header for a response.
    fn handle_quic(&mut self, now: std::time::Instant, source: Source, back: Option<Header>, datagram: BytesMut) {
        self.buffer.clear();
        match self.endpoint.handle(now, source.remote, source.local_ip, source.ecn, datagram, &mut self.buffer) {
            Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                if let Some(link) = self.links.get_mut(handle.0).and_then(Option::as_mut) {
                    link.connection.handle_event(event);
                    link.is_heard_by_relay = back.is_some();
                    self.touch(handle.0);
                }
            }
            Some(DatagramEvent::NewConnection(incoming)) => self.accept(now, incoming, back),
            Some(DatagramEvent::Response(transmit)) => self.answer(transmit, back),
            None => self.counters.datagrams_ignored += 1,
        }
    }

    /// Accepts an incoming connection, unless too many are unproven.
    fn accept(&mut self, now: std::time::Instant, incoming: Incoming, back: Option<Header>) {
        self.buffer.clear();
        if self.unproven >= self.config.limits.unproven_links {
            self.counters.callers_refused += 1;
            let refusal = self.endpoint.refuse(incoming, &mut self.buffer);
            return self.answer(refusal, back);
        }
        if self.unproven >= UNVALIDATED_LINKS && !incoming.remote_address_validated() && incoming.may_retry() {
            if let Ok(retry) = self.endpoint.retry(incoming, &mut self.buffer) {
                self.answer(retry, back);
            }
            return;
        }
        match self.endpoint.accept(incoming, now, &mut self.buffer, None) {
            Ok((handle, connection)) => {
                self.insert(now, handle, connection);
                self.touch(handle.0);
            }
            Err(error) => {
                self.counters.handshakes_failed += 1;
                if let Some(response) = error.response {
                    self.answer(response, back);
                }
            }
        }
    }

    /// Sends what QUIC's endpoint has written to the buffer.
    fn answer(&mut self, transmit: Transmit, back: Option<Header>) {
        let transmit = self.wrap(transmit, back);
        self.counters.count_sent(&transmit);
        self.socket.answer(&transmit, &self.buffer);
    }

    /// Transmits for one link, up to a bound. The link stays dirty if it has more or the socket is blocked.
    fn transmit_link(&mut self, index: usize, now: std::time::Instant) {
        self.with(index, now, Link::flush);
        let header = self.header_for(index);
        for _ in 0..SEND_BATCHES_PER_TURN {
            let Some(link) = self.links[index].as_mut() else { return };
            let batch = self.socket.batch(link.connection.current_mtu() + header.map_or(0, |_| HEADER_BYTES as u16));
            self.buffer.clear();
            let Some(transmit) = link.connection.poll_transmit(now, batch, &mut self.buffer) else { return };
            link.record_sending(now, transmit.size);
            let transmit = self.wrap(transmit, header);
            self.counters.count_sent(&transmit);
            if !self.socket.send(transmit, &self.buffer) {
                self.blocked = Some(now + BLOCKED);
                break;
            }
        }
        self.mark_dirty(index);
    }
}

impl LinkCounters {
    fn count_sent(&mut self, transmit: &Transmit) {
        self.datagrams_sent += datagrams(transmit);
        self.datagram_bytes_sent += transmit.size as u64;
    }
}

impl AsFd for Links {
    /// The UDP socket, to wait until it is readable.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.udp().as_fd()
    }
}

fn transport(config: &LinksConfig) -> io::Result<TransportConfig> {
    let idle = IdleTimeout::try_from(config.limits.idle);
    let idle = idle.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("idle timeout: {error}")))?;
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(DATAGRAM_BYTES);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS));
    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(config.limits.keep_alive))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS as u32))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(UNPROVEN_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .mtu_discovery_config(Some(mtu_discovery))
        .datagram_receive_buffer_size(None);
    control_congestion(&mut transport, LINK_QUEUE);
    Ok(transport)
}

impl Transport for Links {
    fn set_nodes(&mut self, nodes: &[Node]) {
        self.ways.set_nodes(nodes);
    }

    fn dial(&mut self, now: Instant, address: SocketAddr) -> LinkId {
        let now = self.config.clock.monotonic(now);
        let connected = match self.in_own_family(address) {
            Some(address) => self.endpoint.connect(now, self.client.clone(), address, tls::SERVER_NAME),
            None => Err(ConnectError::InvalidRemoteAddress(address)),
        };
        match connected {
            Ok((handle, connection)) => self.insert(now, handle, connection),
            Err(error) => {
                let link = self.next_id(usize::MAX);
                self.counters.handshakes_failed += 1;
                let reason = format!("{address} cannot be called from {}: {error}", self.address);
                self.events.push(LinkEvent::Down { link, was_up: false, reason });
                link
            }
        }
    }

    fn send(&mut self, link: LinkId, lane: Lane, message: &[u8]) -> Result<(), SendError> {
        let most = self.config.limits.message_bytes;
        if message.len() > most {
            return Err(SendError::TooLong { bytes: message.len(), most });
        }
        self.queue(link, lane, PREFIX_BYTES + message.len(), |blocks| blocks.push(message))
    }

    fn send_run(&mut self, link: LinkId, lane: Lane, run: &Bytes) -> Result<(), SendError> {
        self.queue(link, lane, run.len(), |blocks| blocks.push_run(run.clone()))
    }

    fn close(&mut self, now: Instant, link: LinkId, reason: &str) {
        let now = self.config.clock.monotonic(now);
        if self.find(link).is_some() {
            let index = link.index as usize;
            self.with(index, now, |link, context| link.fail(context, &CloseCause::Closed(reason.to_owned())));
            self.mark_dirty(index);
        }
    }

    fn hold(&mut self, held: bool) {
        let was_held = std::mem::replace(&mut self.is_held, held);
        if was_held && !held {
            for index in 0..self.links.len() {
                if self.links[index].as_ref().is_some_and(Link::has_unread) {
                    self.touch(index);
                }
            }
        }
    }

    fn read(&mut self, moment: Instant, events: &mut Vec<LinkEvent>) {
        let is_stale = self.read_at.replace(moment).is_some_and(|before| before + STALE < moment);
        let now = self.config.clock.monotonic(moment);
        if is_stale {
            self.expire(now);
        }
        self.receive(now);
        self.expire(now);
        self.follow_ways(moment);
        for at in 0..self.touched.len() {
            let index = self.touched[at];
            self.with(index, now, |link, context| {
                link.touched = false;
                link.progress(context);
            });
            self.mark_dirty(index);
            self.sync_endpoint(index);
        }
        self.touched.clear();
        events.append(&mut self.events);
    }

    fn transmit(&mut self, now: Instant) {
        if self.dirty.is_empty() && self.blocked.is_none() {
            return;
        }
        let now = self.config.clock.monotonic(now);
        self.blocked = (!self.socket.unblock()).then(|| now + BLOCKED);
        // A link that has more is listed again, behind those that are not reached.
        for _ in 0..self.dirty.len() {
            let Some(index) = self.dirty.pop_front_if(|_| self.blocked.is_none()) else { break };
            if let Some(link) = self.links[index].as_mut() {
                link.dirty = false;
                self.transmit_link(index, now);
                self.sync_endpoint(index);
            }
        }
        let soonest = self.timeouts.iter().flatten().chain(&self.blocked).min();
        self.due_at = soonest.map(|at| self.config.clock.moment(*at));
    }

    #[inline]
    fn next_timeout(&self) -> Option<Instant> {
        earlier(self.due_at, self.ways.next_timeout())
    }

    #[inline]
    fn has_more(&self) -> bool {
        self.more_to_read
            || !self.events.is_empty()
            || !self.touched.is_empty()
            || (!self.dirty.is_empty() && self.blocked.is_none())
    }

    #[inline]
    fn counters(&self) -> LinkCounters {
        LinkCounters { shards_relayed: self.ways.relayed() as u64, ..self.counters }
    }
}

//! QUIC connections to other nodes, one per address. They are opened on demand, authenticated before use, and closed
//! when idle.

mod questions;

pub(crate) use questions::Asked;

use crate::calls::Calls;
use crate::error::UnderlayError;
use crate::frame::{self, Kind};
use crate::hello::{Hello, Relation, Standing};
use crate::probing::{Arrival, SharedSocket};
use crate::repeats::Repeats;
use crate::view::UnderlayMetrics;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_genesis::ClusterGenesis;
use bifro_swim::{Message, wire};
use bifro_transport::links::limits::BULK_QUEUE;
use bifro_transport::links::{Certificates, End, Secret, control_congestion, tls};
use bytes::Bytes;
use quinn::{Connection, ConnectionError, Endpoint, EndpointConfig, IdleTimeout, Incoming, TransportConfig, VarInt};
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// The timeout for connecting and authenticating.
const HANDSHAKE: Duration = Duration::from_secs(3);
/// A connection that is idle for this long is closed.
const IDLE: Duration = Duration::from_secs(30);
/// The initial round-trip estimate. Nodes are close together, and a lost handshake packet should not cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// How long a table may take to be sent or received.
const BULK: Duration = Duration::from_secs(10);
/// Most messages queued while a connection is being opened.
const QUEUE: usize = 64;
/// Streams one peer may have open at a time.
const STREAMS: u32 = 64;
/// Bytes of the largest message: a table of [`bifro_swim::limits::MEMBERS`] with records of usual length.
pub(crate) const BULK_BYTES: usize = bifro_swim::limits::MEMBERS * (2 * bifro_swim::limits::RUMOUR_BYTES + 256);
/// Most foreign clusters that are logged, once each.
const FOREIGN_CLUSTERS_LOGGED: usize = 64;
/// Bytes of the greeting: a proof, a cluster and an address.
const HELLO_BYTES: usize = 256;
/// Most incoming connections that are not yet authenticated.
const HANDSHAKES_MAX: usize = 256;
/// Close code: the peer did not prove the secret.
const REFUSED: u32 = 1;
/// Close code: the peer belongs to another cluster.
const FOREIGN_CLUSTER: u32 = 2;

/// A message to send.
struct Outgoing {
    frame: Bytes,
    /// Send it on its own stream, not as a datagram.
    bulk: bool,
}

/// Why there is no connection to a node.
pub(crate) enum NoLink {
    /// One end rejects the other's certificate. Retrying does not help.
    Refused(String),
    /// The two ends have no version in common.
    OtherVersion,
    /// The peer is not a member of this cluster, so any older connection to its address is stale.
    NoMember(&'static str),
    /// Anything else.
    Other(String),
}

impl NoLink {
    fn into_text(self) -> String {
        match self {
            Self::Refused(problem) | Self::Other(problem) => problem,
            Self::NoMember(problem) => problem.to_owned(),
            Self::OtherVersion => tls::OTHER_VERSION.to_owned(),
        }
    }

    fn lost(error: &ConnectionError) -> Self {
        if tls::is_other_version(error) {
            return Self::OtherVersion;
        }
        tls::refusal(error).map_or_else(|| Self::Other(error.to_string()), Self::Refused)
    }
}

/// An authenticated incoming connection.
enum Accepted {
    Member(SocketAddr, Connection),
    Asker(Connection),
}

/// The connection state for one address.
#[derive(Default)]
struct Link {
    open: Option<Connection>,
    /// A connection is being made.
    dialling: bool,
    queue: Vec<Outgoing>,
}

/// The QUIC endpoint and its connections. Clones share their state.
#[derive(Clone)]
pub(crate) struct Links(Arc<Inner>);

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Links").field(&self.0.me).finish()
    }
}

struct Inner {
    endpoint: Endpoint,
    /// Replaces the handshake of `endpoint` when the previous release is refused.
    newest_only: Handshake,
    refuses_previous_release: AtomicBool,
    socket: Arc<SharedSocket>,
    me: NodeId,
    secret: Secret,
    /// Where others reach this node.
    advertised: SocketAddr,
    standing: Mutex<Standing>,
    links: Mutex<HashMap<SocketAddr, Link>>,
    handshakes: Arc<Semaphore>,
    logged: Mutex<HashSet<ClusterId>>,
    /// Rate-limits warnings about failed handshakes, by peer and reason.
    refusals: Repeats<(IpAddr, String)>,
    ports: Ports,
    calls: Calls,
    metrics: Arc<UnderlayMetrics>,
}

/// The channels for received messages.
pub(crate) struct Ports {
    /// Messages about membership and health.
    pub(crate) messages: mpsc::Sender<Arrival>,
    /// Genesis requests. Closed if this node has no storage.
    pub(crate) questions: mpsc::Sender<Asked>,
    /// The clusters of members that call this node. Closed unless it is founding one.
    pub(crate) callers: mpsc::Sender<ClusterGenesis>,
}

impl Links {
    /// Starts accepting genesis requests. Membership messages are accepted once this node is a [member](Self::enter).
    /// Spawns its tasks on the current runtime.
    pub(crate) fn start(
        me: NodeId,
        socket: UdpSocket,
        advertised: SocketAddr,
        secret: Secret,
        certificates: Option<&Certificates>,
        ports: Ports,
        metrics: Arc<UnderlayMetrics>,
    ) -> Result<Self, UnderlayError> {
        let Handshake { server, client } = Handshake::new(&frame::PROTOCOLS, certificates)?;
        let runtime = Arc::new(quinn::TokioRuntime);
        let socket = SharedSocket::new(socket, ports.messages.clone())?;
        let mut endpoint =
            Endpoint::new_with_abstract_socket(EndpointConfig::default(), Some(server), socket.clone(), runtime)?;
        endpoint.set_default_client_config(client);
        let links = Self(Arc::new(Inner {
            endpoint,
            newest_only: Handshake::new(&frame::PROTOCOLS[..1], certificates)?,
            refuses_previous_release: false.into(),
            socket,
            me,
            secret,
            advertised,
            standing: Mutex::new(Standing::Asks),
            links: Mutex::default(),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            logged: Mutex::default(),
            refusals: Repeats::default(),
            ports,
            calls: Calls::default(),
            metrics,
        }));
        tokio::spawn(links.clone().accept());
        Ok(links)
    }

    /// Makes this node a member.
    pub(crate) fn enter(&self, standing: Standing) {
        *self.0.standing.lock().unwrap_or_else(PoisonError::into_inner) = standing;
    }

    /// New connections need the protocol of this release from now on.
    pub(crate) fn refuse_previous_release(&self) {
        if !self.0.refuses_previous_release.swap(true, Ordering::Relaxed) {
            self.0.endpoint.set_server_config(Some(self.0.newest_only.server.clone()));
        }
    }

    pub(crate) fn socket(&self) -> &SharedSocket {
        &self.0.socket
    }

    pub(crate) fn calls(&self) -> &Calls {
        &self.0.calls
    }

    pub(crate) fn standing(&self) -> Standing {
        *self.0.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's cluster, if known.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        match self.standing() {
            Standing::Of(cluster) => Some(cluster),
            Standing::Asks | Standing::Any => None,
        }
    }

    /// Sends a message, or drops it. The membership protocol tolerates loss.
    pub(crate) fn send(&self, address: SocketAddr, message: &Message) {
        self.post(address, Kind::Membership, &wire::encode(message), message.is_bulk());
    }

    pub(crate) fn send_health(&self, address: SocketAddr, message: &bifro_health::Message) {
        self.post(address, Kind::Health, &message.encode(), false);
    }

    pub(crate) fn report_full_network(&self, address: SocketAddr, nonce: u64) {
        self.post(address, Kind::FullNetwork, &nonce.to_le_bytes(), false);
    }

    fn post(&self, address: SocketAddr, kind: Kind, message: &[u8], bulk: bool) {
        let outgoing = Outgoing { frame: frame::wrap(kind, message).into(), bulk };
        let mut links = self.links();
        let link = links.entry(address).or_default();
        if let Some(connection) = link.open.as_ref().filter(|open| open.close_reason().is_none()) {
            self.transmit(connection.clone(), outgoing);
            return;
        }
        if link.queue.len() < QUEUE {
            link.queue.push(outgoing);
        } else {
            self.0.metrics.messages_dropped.add(1);
        }
        self.start_to_dial(address, link);
    }

    pub(crate) fn is_open(&self, address: SocketAddr) -> bool {
        self.links().get(&address).is_some_and(|link| link.open.is_some())
    }

    /// Replaces the connection to `address`, which may lead to a dead process.
    pub(crate) fn renew(&self, address: SocketAddr) {
        self.start_to_dial(address, self.links().entry(address).or_default());
    }

    fn start_to_dial(&self, address: SocketAddr, link: &mut Link) {
        if !link.dialling {
            link.dialling = true;
            tokio::spawn(self.clone().dial(address));
        }
    }

    /// Closes all connections, and waits briefly for the peers to be notified.
    pub(crate) async fn close(&self) {
        self.0.endpoint.close(VarInt::from_u32(0), b"the node ends");
        let _ = timeout(Duration::from_secs(1), self.0.endpoint.wait_idle()).await;
    }

    fn links(&self) -> MutexGuard<'_, HashMap<SocketAddr, Link>> {
        self.0.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn transmit(&self, connection: Connection, Outgoing { frame, bulk }: Outgoing) {
        let metrics = self.0.metrics.clone();
        metrics.messages_sent.add(1);
        metrics.sent_bytes.add(frame.len() as u64);
        if !bulk {
            if connection.send_datagram(frame).is_err() {
                metrics.messages_dropped.add(1);
            }
            return;
        }
        tokio::spawn(async move {
            let sent = timeout(BULK, async {
                let mut stream = connection.open_uni().await.ok()?;
                stream.write_all(&frame).await.ok()?;
                stream.finish().ok()
            });
            if !matches!(sent.await, Ok(Some(()))) {
                metrics.messages_dropped.add(1);
            }
        });
    }

    async fn dial(self, address: SocketAddr) {
        let made = timeout(HANDSHAKE, self.connect_to_member(address));
        match made.await.unwrap_or_else(|_| Err(NoLink::Other("no answer".to_owned()))) {
            Ok(connection) => {
                self.register(address, &connection);
                self.receive(address, connection).await;
            }
            Err(problem) => {
                self.0.metrics.connects_failed.add(1);
                let is_replaced = matches!(problem, NoLink::NoMember(_));
                let is_refused = matches!(problem, NoLink::Refused(_) | NoLink::OtherVersion);
                let problem = problem.into_text();
                let to_log = is_refused.then(|| self.0.refusals.count((address.ip(), problem.clone()))).flatten();
                if let Some(times) = to_log {
                    tracing::warn!(%address, problem, times, "no connection to another node");
                } else {
                    tracing::debug!(%address, problem, "no connection to another node");
                }
                let mut links = self.links();
                let Some(link) = links.get_mut(&address) else { return };
                if is_replaced {
                    link.open = None;
                }
                link.dialling = false;
                self.0.metrics.messages_dropped.add(link.queue.len() as u64);
                link.queue.clear();
                if link.open.is_none() {
                    links.remove(&address);
                }
            }
        }
    }

    async fn connect_to_member(&self, address: SocketAddr) -> Result<Connection, NoLink> {
        let ours = self.standing();
        let (connection, hello) = self.connect(address, self.greeting(ours)).await?;
        match self.meet(address, ours, hello.standing) {
            Relation::Members => Ok(connection),
            Relation::Question => {
                connection.close(VarInt::from_u32(0), b"no member yet");
                Err(NoLink::NoMember("it does not know its cluster yet"))
            }
            Relation::Foreign(..) => {
                connection.close(VarInt::from_u32(FOREIGN_CLUSTER), b"another cluster");
                Err(NoLink::NoMember("it is of another cluster"))
            }
        }
    }

    /// Determines the relation to a peer. Logs each foreign cluster once.
    fn meet(&self, peer: SocketAddr, ours: Standing, theirs: Standing) -> Relation {
        let relation = ours.relation(theirs);
        let Relation::Foreign(ours, theirs) = relation else { return relation };
        self.0.metrics.handshakes_refused.add(1);
        let mut logged = self.0.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() < FOREIGN_CLUSTERS_LOGGED && logged.insert(theirs) {
            match ours {
                Some(ours) => tracing::warn!(
                    %peer, %ours, %theirs,
                    "a node of another cluster was refused: correct cluster.seeds on both sides, or start the side whose data \
                     you do not need with an empty data_dir"
                ),
                None => tracing::error!(
                    %peer, %theirs,
                    "a node that stores sessions was refused, because this volatile node has started among volatile seeds. \
                     To join that cluster, restart this node with only nodes that store sessions in cluster.seeds"
                ),
            }
        }
        relation
    }

    pub(crate) fn greeting(&self, standing: Standing) -> Hello {
        Hello { standing, address: self.0.advertised }
    }

    /// Connects to `address` and exchanges greetings.
    pub(crate) async fn connect(&self, address: SocketAddr, ours: Hello) -> Result<(Connection, Hello), NoLink> {
        let connecting = if self.0.refuses_previous_release.load(Ordering::Relaxed) {
            self.0.endpoint.connect_with(self.0.newest_only.client.clone(), address, tls::SERVER_NAME)
        } else {
            self.0.endpoint.connect(address, tls::SERVER_NAME)
        };
        let connecting = connecting.map_err(|error| NoLink::Other(error.to_string()))?;
        let connection = connecting.await.map_err(|error| NoLink::lost(&error))?;
        match self.greet(&connection, ours).await {
            Ok(hello) => Ok((connection, hello)),
            // The server verifies the client's certificate after the client has completed its handshake.
            Err(problem) => Err(match connection.close_reason().as_ref().and_then(tls::refusal) {
                Some(refusal) => NoLink::Refused(refusal),
                None => NoLink::Other(problem),
            }),
        }
    }

    /// The client side of the greeting: sends the proof of the secret, and verifies the peer's.
    async fn greet(&self, connection: &Connection, ours: Hello) -> Result<Hello, String> {
        const UNPROVEN: &str = "it has no secret, or a different one";
        let (mut send, mut receive) = connection.open_bi().await.map_err(|error| error.to_string())?;
        let hello = self.hello(connection, End::Dialler, ours).ok_or("the connection is gone")?;
        send.write_all(&hello).await.map_err(|error| error.to_string())?;
        send.finish().map_err(|error| error.to_string())?;
        let answer = receive.read_to_end(HELLO_BYTES).await.map_err(|error| format!("{UNPROVEN} ({error})"))?;
        self.check(connection, End::Acceptor, &answer).ok_or_else(|| UNPROVEN.to_owned())
    }

    fn hello(&self, connection: &Connection, end: End, hello: Hello) -> Option<Vec<u8>> {
        let proof = self.0.secret.proof(end, exporter(connection))?;
        Some(frame::wrap(Kind::Hello, &hello.encode(&proof)))
    }

    /// Decodes the peer's greeting, if its proof is valid.
    fn check(&self, connection: &Connection, end: End, hello: &[u8]) -> Option<Hello> {
        let (hello, proof) = Hello::decode(frame::unwrap(Kind::Hello, hello)?)?;
        self.0.secret.verify(end, proof, exporter(connection)).then_some(hello)
    }

    async fn accept(self) {
        while let Some(incoming) = self.0.endpoint.accept().await {
            let Ok(permit) = self.0.handshakes.clone().try_acquire_owned() else {
                incoming.refuse();
                continue;
            };
            let links = self.clone();
            tokio::spawn(async move {
                let accepted = timeout(HANDSHAKE, links.authenticate(incoming)).await;
                drop(permit);
                match accepted {
                    Ok(Some(Accepted::Member(address, connection))) => {
                        links.register(address, &connection);
                        links.receive(address, connection).await;
                    }
                    Ok(Some(Accepted::Asker(connection))) => links.answer(connection).await,
                    Ok(None) | Err(_) => {}
                }
            });
        }
    }

    /// The server side of the greeting: verifies the peer's proof of the secret, and sends its own.
    async fn authenticate(&self, incoming: Incoming) -> Option<Accepted> {
        let peer = incoming.remote_address();
        let connection = match incoming.await {
            Ok(connection) => connection,
            Err(error) => {
                let problem = tls::refusal(&error)?;
                self.0.metrics.handshakes_refused.add(1);
                if let Some(times) = self.0.refusals.count((peer.ip(), problem.clone())) {
                    tracing::warn!(%peer, problem, times, "a peer that is not a node of this cluster was refused");
                }
                return None;
            }
        };
        let (mut send, mut receive) = connection.accept_bi().await.ok()?;
        let hello = receive.read_to_end(HELLO_BYTES).await.unwrap_or_default();
        let Some(hello) = self.check(&connection, End::Dialler, &hello) else {
            self.0.metrics.handshakes_refused.add(1);
            if let Some(times) = self.0.refusals.count((peer.ip(), "secret".to_owned())) {
                tracing::warn!(
                    %peer, times,
                    "a peer that is not a node of this cluster was refused: it does not know the secret in cluster.secret_file"
                );
            }
            connection.close(VarInt::from_u32(REFUSED), b"the cluster's secret was not proven");
            return None;
        };
        let ours = self.standing();
        send.write_all(&self.hello(&connection, End::Acceptor, self.greeting(ours))?).await.ok()?;
        send.finish().ok()?;
        match self.meet(peer, ours, hello.standing) {
            Relation::Members => Some(Accepted::Member(hello.address, connection)),
            Relation::Question => {
                if matches!(hello.standing, Standing::Of(_)) && !self.0.ports.callers.is_closed() {
                    tokio::spawn(self.clone().ask_caller(hello.address));
                }
                Some(Accepted::Asker(connection))
            }
            Relation::Foreign(..) => {
                // The peer closes the connection after it has read the greeting.
                connection.closed().await;
                None
            }
        }
    }

    /// Makes this the current connection to `address`, and sends the queued messages.
    fn register(&self, address: SocketAddr, connection: &Connection) {
        self.0.metrics.connections.add(1);
        let mut links = self.links();
        let link = links.entry(address).or_default();
        link.open = Some(connection.clone());
        link.dialling = false;
        for outgoing in link.queue.drain(..) {
            self.transmit(connection.clone(), outgoing);
        }
    }

    /// Receives messages until the connection is closed.
    async fn receive(&self, address: SocketAddr, connection: Connection) {
        loop {
            tokio::select! {
                datagram = connection.read_datagram() => match datagram {
                    Ok(frame) => self.take(&frame),
                    Err(_) => break,
                },
                stream = connection.accept_uni() => match stream {
                    Ok(mut stream) => {
                        let links = self.clone();
                        tokio::spawn(async move {
                            if let Ok(Ok(frame)) = timeout(BULK, stream.read_to_end(BULK_BYTES)).await {
                                links.take(&frame);
                            }
                        });
                    }
                    Err(_) => break,
                },
            }
        }
        self.0.metrics.connections.sub(1);
        let mut links = self.links();
        let ours = |open: &Connection| open.stable_id() == connection.stable_id();
        if let Some(link) = links.get_mut(&address)
            && link.open.as_ref().is_some_and(ours)
        {
            link.open = None;
            if !link.dialling {
                links.remove(&address);
            }
        }
    }

    fn take(&self, frame: &[u8]) {
        let metrics = &self.0.metrics;
        let Some(message) = Arrival::decode(frame) else {
            metrics.messages_malformed.add(1);
            return;
        };
        metrics.messages_received.add(1);
        if self.0.ports.messages.try_send(message).is_err() {
            metrics.messages_dropped.add(1);
        }
    }
}

/// The TLS keying material exporter that [`Secret`] needs.
fn exporter(connection: &Connection) -> impl FnOnce(&mut [u8], &[u8], &[u8]) -> bool {
    |output, label, context| connection.export_keying_material(output, label, context).is_ok()
}

/// The settings with which connections are accepted and made.
struct Handshake {
    server: quinn::ServerConfig,
    client: quinn::ClientConfig,
}

impl Handshake {
    fn new(protocols: &[&[u8]], certificates: Option<&Certificates>) -> Result<Self, UnderlayError> {
        let (transport, protocols) =
            (Arc::new(transport()), Vec::from_iter(protocols.iter().map(|name| name.to_vec())));
        let mut server = quinn::ServerConfig::with_crypto(Arc::new(tls::server(&protocols, certificates)?));
        server.transport_config(transport.clone());
        let mut client = quinn::ClientConfig::new(Arc::new(tls::client(&protocols, certificates)?));
        client.transport_config(transport);
        Ok(Self { server, client })
    }
}

fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE.as_millis() as u32))))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS))
        .max_concurrent_bidi_streams(VarInt::from_u32(2))
        .datagram_receive_buffer_size(Some(1 << 20))
        .datagram_send_buffer_size(1 << 20);
    // Only calls send much, such as the pages of a backup. They must leave the network to clients.
    control_congestion(&mut transport, BULK_QUEUE);
    transport
}

//! The underlay before the node joins: it opens the port, answers genesis requests, and discovers the node's cluster.
//! The same thread runs the underlay afterwards.

use crate::agent::{Agent, Inputs, Settings, Underlay};
use crate::claiming::Claimant;
use crate::discovery::discover;
use crate::error::{ClaimError, FoundingError, UnderlayError};
use crate::founding::{Founder, Founding};
use crate::links::{Links, Ports};
use crate::probing::Arrival;
use crate::view::UnderlayMetrics;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_genesis::ClusterGenesis;
use bifro_transport::links::{Certificates, Secret};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Capacity of the queue of membership messages.
const INBOX: usize = 8_192;
/// Capacity of the queue of genesis requests.
const QUESTIONS: usize = 64;

/// A node's id, addresses and credentials.
pub struct Place {
    /// This node's id.
    pub id: NodeId,
    /// A random number that distinguishes this process from one with a copy of its data directory.
    pub nonce: u64,
    /// The bound socket to listen on.
    pub socket: UdpSocket,
    /// The address that peers use. Defaults to the listen address.
    pub advertise: Option<SocketAddr>,
    /// The seeds, as `host:port`. Names are resolved periodically.
    pub seeds: Vec<String>,
    /// The cluster's shared secret.
    pub secret: Secret,
    /// This node's certificate and trusted CA. Without them any certificate is accepted, and only the secret
    /// authenticates peers.
    pub certificates: Option<Certificates>,
}

/// The part of a [`Place`] that is needed after the port is open.
pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    pub(crate) nonce: u64,
    /// The address that peers use.
    pub(crate) advertised: SocketAddr,
    /// The listen address.
    pub(crate) bound: SocketAddr,
    pub(crate) seeds: Vec<String>,
    pub(crate) metrics: Arc<UnderlayMetrics>,
}

impl LocalNode {
    /// The identity claim to run, if the node has been a member before.
    fn claimant(&self, founding: &Founding) -> Option<Claimant> {
        let cluster = founding.ledger.decided.as_ref()?.cluster;
        let Founding { start, detection, has_older_format, .. } = *founding;
        Some(Claimant { start, peers: founding.peers.clone(), detection, has_older_format, ..self.newcomer(cluster) })
    }

    fn newcomer(&self, cluster: ClusterId) -> Claimant {
        let (seeds, peers) = (self.seeds.clone(), Vec::new());
        let (id, nonce) = (self.id, self.nonce);
        Claimant { id, nonce, cluster, start: 1, seeds, peers, detection: Duration::ZERO, has_older_format: false }
    }
}

/// A node that listens, but has not joined yet. Dropping it closes the port.
pub struct Entrance {
    at: LocalNode,
    links: Links,
    runtime: tokio::runtime::Handle,
    messages: mpsc::Receiver<Arrival>,
    known: Option<oneshot::Receiver<Result<Option<ClusterGenesis>, FoundingError>>>,
    claimed: Option<oneshot::Receiver<Result<(), ClaimError>>>,
    join: oneshot::Sender<(Agent, Inputs)>,
    thread: JoinHandle<()>,
}

impl Entrance {
    /// Opens the port and starts the thread. `founding` is `None` for a node without storage.
    ///
    /// # Errors
    /// The socket cannot be used, or the thread cannot be started.
    pub fn open(place: Place, founding: Option<Founding>) -> Result<Self, UnderlayError> {
        let bound = place.socket.local_addr()?;
        let advertised = place.advertise.unwrap_or(bound);
        let (id, nonce, seeds, metrics) = (place.id, place.nonce, place.seeds, Arc::<UnderlayMetrics>::default());
        let at = LocalNode { id, nonce, advertised, bound, seeds, metrics };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (inbox, messages) = mpsc::channel(INBOX);
        let (questions, asked) = mpsc::channel(QUESTIONS);
        let (callers, called) = mpsc::channel(1);
        let links = {
            let _entered = runtime.enter();
            let ports = Ports { messages: inbox, questions, callers };
            let certificates = place.certificates.as_ref();
            Links::start(id, place.socket, advertised, place.secret, certificates, ports, at.metrics.clone())?
        };
        let (known_sender, known) = oneshot::channel();
        let claimant = founding.as_ref().and_then(|founding| at.claimant(founding));
        let claimed = claimant.map(|claimant| claimant.spawn(runtime.handle(), links.clone()));
        match founding {
            Some(founding) => {
                drop(runtime.spawn(Founder::new(&at, links.clone(), founding, known_sender).run(asked, called)))
            }
            None => {
                drop((asked, called));
                let discovery = discover(at.id, [at.advertised, at.bound], at.seeds.clone(), links.clone());
                // The receiver is dropped only when the process exits.
                runtime.spawn(async move { drop(known_sender.send(Ok(discovery.await))) });
            }
        }
        let (join, joining) = oneshot::channel::<(Agent, Inputs)>();
        let (names, handle) = (at.seeds.clone(), runtime.handle().clone());
        let thread = std::thread::Builder::new().name("cluster".to_owned()).spawn(move || {
            runtime.block_on(async move {
                if let Ok((mut agent, inputs)) = joining.await {
                    agent.run(names, inputs).await;
                }
            });
            runtime.shutdown_background();
        })?;
        Ok(Self { at, links, runtime: handle, messages, known: Some(known), claimed, join, thread })
    }

    /// The listen address.
    pub const fn address(&self) -> SocketAddr {
        self.at.bound
    }

    /// Waits, without a timeout, until the cluster is known. Returns `None` if neither this node nor its seeds
    /// have storage.
    ///
    /// # Errors
    /// Founding has failed permanently.
    pub fn wait(&mut self) -> Result<Option<ClusterGenesis>, FoundingError> {
        let Some(known) = self.known.take() else { return Ok(None) };
        let genesis = known.blocking_recv().unwrap_or(Err(FoundingError::Ended))?;
        // A new node can ask the members only now. Founders have nobody to ask.
        if let Some(genesis) =
            genesis.as_ref().filter(|it| self.claimed.is_none() && !it.founders.contains(&self.at.id))
        {
            self.claimed = Some(self.at.newcomer(genesis.cluster).spawn(&self.runtime, self.links.clone()));
        }
        Ok(genesis)
    }

    /// Waits for confirmation that no other process has this node's identity, that its data directory is not stale,
    /// and that no peer is too old.
    ///
    /// # Errors
    /// The node must not join.
    pub fn claim(&mut self) -> Result<(), ClaimError> {
        let Some(claimed) = self.claimed.take() else { return Ok(()) };
        claimed.blocking_recv().unwrap_or(Err(ClaimError::Ended))
    }

    /// Joins the cluster.
    pub fn join(self, settings: Settings) -> Underlay {
        let (agent, inputs, handle, leave) = Agent::new(&self.at, self.links, self.runtime, self.messages, settings);
        // Fails only if the underlay's thread has already stopped.
        let _ = self.join.send((agent, inputs));
        Underlay { address: self.at.bound, handle, leave, thread: self.thread }
    }
}

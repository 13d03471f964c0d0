//! Drives [`bifro_genesis::Founding`]: sends requests to seeds, writes the ledger, and logs which seeds are missing.

use crate::entrance::LocalNode;
use crate::error::FoundingError;
use crate::links::{Asked, Links};
use crate::seeds::{look_up, of_family};
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::rng::Prng;
use bifro_core::timing::SEED_LISTENS_FOR;
use bifro_genesis::{ClusterGenesis, Draft, Effect, Ledger, Question, Reply, Seat, Waiting};
use bifro_swim::Peer;
use bifro_transport::clock::Clock;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant as TokioInstant, MissedTickBehavior, interval_at, sleep};

/// The delay before missing seeds are first logged, and the interval after that.
const FIRST_WARNING: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which an unchanged warning is repeated.
const WARNING_REPEAT: Duration = Duration::from_secs(60);
/// Capacity of the queue of replies.
const REPLIES: usize = 256;
/// An arbitrary sleep time for when no timeout is pending.
const IDLE_SLEEP: Duration = Duration::from_secs(60);

/// Writes a ledger, and returns when it is durable.
pub type Keep = Box<dyn FnMut(&Ledger) -> Result<(), String> + Send>;

/// What a node needs to found or discover its cluster.
pub struct Founding {
    /// The stored ledger.
    pub ledger: Ledger,
    /// The values that this node would propose.
    pub draft: Draft,
    /// Writes a ledger, and returns when it is durable.
    pub keep: Keep,
    /// The node has never met a peer. If its cluster conflicts with a seed's, it refuses to start.
    pub is_newcomer: bool,
    /// The start will raise the format of the data directory. So the node refuses to start beside a peer that is too
    /// old for it, while it can still go back to that peer's release.
    pub has_older_format: bool,
    /// The number of this start.
    pub start: u32,
    /// The stored peers.
    pub peers: Vec<Peer>,
    /// The longest time that members need to declare a process dead.
    pub detection: Duration,
}

/// One of the seeds.
struct Seed {
    name: String,
    addresses: Vec<SocketAddr>,
    /// A [`Question::Ask`] to this seed is in flight.
    is_asked: bool,
    /// Why the last request failed.
    problem: Option<String>,
}

impl Seed {
    fn why_missing(&self) -> String {
        let name = &self.name;
        match (&self.addresses[..], &self.problem) {
            ([], _) => format!("{name} (no address)"),
            (_, Some(problem)) => format!("{name} ({problem})"),
            (_, None) => name.clone(),
        }
    }

    fn why_without_vote(&self) -> String {
        let name = &self.name;
        match self.addresses[..] {
            [_] => format!("{name} (has no vote, because it has no storage)"),
            [..] => format!("{name} (has no vote, because it resolves to several addresses: list each of them)"),
        }
    }
}

type Outcome = Result<Option<ClusterGenesis>, FoundingError>;

/// The driver of the founding protocol.
pub(crate) struct Founder {
    machine: bifro_genesis::Founding,
    clock: Clock,
    me: NodeId,
    /// This node's advertised address and listen address.
    own: [SocketAddr; 2],
    seeds: Vec<Seed>,
    links: Links,
    keep: Keep,
    /// See [`Founding::is_newcomer`].
    is_newcomer: bool,
    /// Receives the outcome. `None` once it is sent.
    done: Option<oneshot::Sender<Outcome>>,
    askers: HashMap<u64, oneshot::Sender<Reply>>,
    asked: u64,
    /// The last warning about missing seeds, and its time.
    last_warning: Option<(String, TokioInstant)>,
    /// The foreign cluster that was logged last.
    foreign_cluster: Option<ClusterId>,
    replied: mpsc::Sender<(usize, Result<Reply, String>)>,
    replies: mpsc::Receiver<(usize, Result<Reply, String>)>,
}

impl Founder {
    pub(crate) fn new(at: &LocalNode, links: Links, founding: Founding, done: oneshot::Sender<Outcome>) -> Self {
        let mut names: Vec<String> = Vec::new();
        for seed in &at.seeds {
            if !names.contains(seed) {
                names.push(seed.clone());
            }
        }
        // A node without seeds founds the cluster alone, at once.
        let (names, listen) = if names.is_empty() {
            (vec![at.advertised.to_string()], Duration::ZERO)
        } else {
            (names, SEED_LISTENS_FOR)
        };
        let clock = Clock::start();
        let machine = bifro_genesis::Founding::new(
            listen,
            at.id,
            founding.ledger,
            names.len(),
            founding.draft,
            Prng::new(at.nonce).derive(at.id.0),
            clock.now(),
        );
        let place = |name| Seed { name, addresses: Vec::new(), is_asked: false, problem: None };
        let (replied, replies) = mpsc::channel(REPLIES);
        Self {
            machine,
            clock,
            me: at.id,
            own: [at.advertised, at.bound],
            seeds: names.into_iter().map(place).collect(),
            links,
            keep: founding.keep,
            is_newcomer: founding.is_newcomer,
            done: Some(done),
            askers: HashMap::new(),
            asked: 0,
            last_warning: None,
            foreign_cluster: None,
            replied,
            replies,
        }
    }

    /// Founds or discovers the cluster, then answers other nodes' requests until the thread stops.
    pub(crate) async fn run(mut self, mut questions: mpsc::Receiver<Asked>, callers: mpsc::Receiver<ClusterGenesis>) {
        if let Err(error) = self.found(&mut questions, callers).await {
            return self.report(Err(error));
        }
        while let Some(asked) = questions.recv().await {
            self.handle_question(asked);
            if let Err(error) = self.execute_effects() {
                tracing::error!(%error, "this node no longer answers questions about the cluster's genesis");
                return;
            }
        }
    }

    /// Runs until the cluster is known.
    async fn found(
        &mut self,
        questions: &mut mpsc::Receiver<Asked>,
        mut callers: mpsc::Receiver<ClusterGenesis>,
    ) -> Result<(), FoundingError> {
        let (resolved, mut addresses) = mpsc::channel(1);
        tokio::spawn(look_up(self.seeds.iter().map(|place| place.name.clone()).collect(), resolved, || true));
        let mut warning = interval_at(TokioInstant::now() + FIRST_WARNING, WARNING_INTERVAL);
        warning.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.done.is_some() {
            let due = self.machine.next_timeout().map_or(IDLE_SLEEP, |due| due.since(self.clock.now()));
            tokio::select! {
                biased;
                Some(asked) = questions.recv() => self.handle_question(asked),
                Some((seat, reply)) = self.replies.recv() => self.handle_reply(seat, reply),
                Some(genesis) = callers.recv() => self.machine.adopt(genesis),
                Some(found) = addresses.recv() => self.set_addresses(found),
                _ = warning.tick() => self.log_missing_seeds(),
                () = sleep(due) => self.machine.handle_timeout(self.clock.now()),
            }
            self.execute_effects()?;
        }
        Ok(())
    }

    fn handle_question(&mut self, Asked { question, answer }: Asked) {
        self.asked += 1;
        self.askers.insert(self.asked, answer);
        self.machine.handle_question(self.asked, question, self.clock.now());
    }

    fn handle_reply(&mut self, seat: usize, reply: Result<Reply, String>) {
        let place = &mut self.seeds[seat];
        place.is_asked = false;
        match reply {
            Ok(reply) => {
                place.problem = None;
                self.machine.handle_reply(seat, reply, self.clock.now());
            }
            Err(problem) => place.problem = Some(problem),
        }
    }

    /// Updates the seeds' resolved addresses.
    fn set_addresses(&mut self, found: Vec<Vec<SocketAddr>>) {
        let now = self.clock.now();
        for (seat, addresses) in found.into_iter().enumerate() {
            let addresses = of_family(addresses, self.own[1]);
            let to = match addresses[..] {
                [] => Seat::Unknown,
                [address] if self.own.contains(&address) => Seat::Mine,
                [_] => Seat::Elsewhere,
                [..] => Seat::Shared,
            };
            self.seeds[seat].addresses = addresses;
            self.machine.set_seat(seat, to, now);
        }
        self.machine.handle_timeout(now);
    }

    /// Executes effects in order, so a ledger is durable before any later message is sent.
    fn execute_effects(&mut self) -> Result<(), FoundingError> {
        while let Some(effect) = self.machine.poll_effect() {
            match effect {
                Effect::Persist(ledger) => (self.keep)(&ledger).map_err(FoundingError::Keep)?,
                Effect::Ask { seat, question } => self.ask(seat, question),
                Effect::Reply { asker, reply } => {
                    if let Some(asker) = self.askers.remove(&asker) {
                        // The requester may have given up.
                        let _ = asker.send(reply);
                    }
                }
                Effect::Established(genesis) => {
                    let founders: Vec<_> = genesis.founders.iter().map(ToString::to_string).collect();
                    let founders = founders.join(" ");
                    tracing::info!(cluster = %genesis.cluster, founders, ranges = genesis.ranges, "the cluster is known");
                    self.report(Ok(Some(genesis)));
                }
                Effect::Conflict { seat, node, theirs } => self.refuse(seat, node, &theirs)?,
            }
        }
        Ok(())
    }

    fn report(&mut self, outcome: Outcome) {
        if let Some(done) = self.done.take() {
            // The receiver is dropped only when the process exits.
            let _ = done.send(outcome);
        }
    }

    fn ask(&mut self, seat: usize, question: Question) {
        let place = &mut self.seeds[seat];
        // One query at a time is enough, because QUIC retransmits.
        if question == Question::Ask && std::mem::replace(&mut place.is_asked, true) {
            return;
        }
        for &address in &place.addresses {
            let (links, question, replied) = (self.links.clone(), question.clone(), self.replied.clone());
            tokio::spawn(async move {
                let reply = links.ask(address, &question).await;
                // Replies are not needed once the cluster is known.
                let _ = replied.send((seat, reply)).await;
            });
        }
    }

    /// Handles a seed of another cluster. A sole founder that has never met a peer fails. Other nodes warn and
    /// continue.
    fn refuse(&mut self, seat: usize, node: NodeId, theirs: &ClusterGenesis) -> Result<(), FoundingError> {
        let Some(ours) = self.machine.decided() else { return Ok(()) };
        if self.is_newcomer && ours.is_of_one(self.me) {
            let place = self.seeds[seat].name.clone();
            let (me, ours, theirs) = (self.me, ours.cluster, theirs.cluster);
            return Err(FoundingError::Conflict { me, ours, other: node, place, theirs });
        }
        if self.foreign_cluster.replace(theirs.cluster) != Some(theirs.cluster) {
            tracing::warn!(
                %node, ours = %ours.cluster, theirs = %theirs.cluster,
                "a node at the address of a seed belongs to another cluster, and is refused: remove its address from \
                 cluster.seeds, or start the side whose data you do not need with an empty data_dir"
            );
        }
        Ok(())
    }

    fn log_missing_seeds(&mut self) {
        if self.machine.decided().is_some() {
            return;
        }
        let Waiting { reachable, seeds, is_seed, missing, without_vote } = self.machine.waiting(self.clock.now());
        let missing = missing.iter().map(|&seat| self.seeds[seat].why_missing());
        let without_vote = without_vote.iter().map(|&seat| self.seeds[seat].why_without_vote());
        let missing = missing.chain(without_vote).collect::<Vec<_>>().join(", ");
        let text = if missing.is_empty() {
            format!("all {seeds} seeds answer, and have not yet agreed on the new cluster")
        } else if is_seed {
            format!(
                "waiting for all seeds before it creates a cluster, because a silent seed may have its data: heard \
                 {reachable} of {seeds}; not heard: {missing}; start them, check that UDP reaches them, or remove \
                 them from cluster.seeds on all nodes"
            )
        } else {
            format!(
                "waiting for the seeds to create the cluster (no known address of a seed belongs to this node): heard \
                 {reachable} of {seeds}; not heard: {missing}; start them, or check that UDP reaches them"
            )
        };
        if self
            .last_warning
            .as_ref()
            .is_none_or(|(last_warning, at)| *last_warning != text || at.elapsed() >= WARNING_REPEAT)
        {
            tracing::warn!("{text}");
            self.last_warning = Some((text, TokioInstant::now()));
        }
    }
}

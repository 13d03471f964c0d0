//! Drives [`bifro_swim::Claim`]: before the node joins, queries peers about it, each over a separate connection.
//! The handshakes also show whether a peer is too old for this release.

use crate::error::ClaimError;
use crate::frame::{self, Kind};
use crate::hello::{Hello, Relation, Standing};
use crate::links::{BULK_BYTES, Links, NoLink};
use bifro_core::ids::{ClusterId, NodeId};
use bifro_swim::{Body, Claim, Message, Peer, Report, Response, Rumour, Verdict, wire};
use bifro_transport::clock::Clock;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The timeout for connecting, and again for the reply.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between queries to one address.
const PAUSE: Duration = Duration::from_millis(200);
/// The total timeout for resolving the seeds.
const LOOK_UP: Duration = Duration::from_secs(1);
/// An arbitrary sleep time for when no timeout is pending.
const IDLE_SLEEP: Duration = Duration::from_secs(60);

/// What a node needs to claim its identity.
pub(crate) struct Claimant {
    pub(crate) id: NodeId,
    /// Distinguishes this process from others with the same node id.
    pub(crate) nonce: u64,
    pub(crate) cluster: ClusterId,
    /// The number of this start.
    pub(crate) start: u32,
    pub(crate) seeds: Vec<String>,
    pub(crate) peers: Vec<Peer>,
    /// The longest time that members need to declare a process dead.
    pub(crate) detection: Duration,
    /// See [`Founding::has_older_format`](crate::Founding::has_older_format).
    pub(crate) has_older_format: bool,
}

impl Claimant {
    /// Finds out in the background whether this process may join.
    pub(crate) fn spawn(self, runtime: &Handle, links: Links) -> oneshot::Receiver<Result<(), ClaimError>> {
        let (sender, outcome) = oneshot::channel();
        // The receiver is dropped only when the process exits.
        runtime.spawn(async move { drop(sender.send(self.run(links).await)) });
        outcome
    }

    async fn run(self, links: Links) -> Result<(), ClaimError> {
        let clock = Clock::start();
        let addresses = self.addresses().await;
        let mut claim = Claim::new(self.start, addresses, PAUSE, self.detection, clock.now());
        let (sender, mut responses) = mpsc::channel(bifro_swim::limits::CLAIM_TARGETS);
        loop {
            for address in claim.due_queries(clock.now()) {
                let (links, sender, question) = (links.clone(), sender.clone(), self.question());
                let (cluster, id) = (self.cluster, self.id);
                tokio::spawn(async move {
                    let response = ask(&links, address, cluster, id, &question).await;
                    // The receiver is dropped after the verdict.
                    let _ = sender.send((address, response)).await;
                });
            }
            if let Some(verdict) = claim.verdict(clock.now()) {
                return self.to_result(verdict);
            }
            let due = claim.next_timeout().map_or(IDLE_SLEEP, |due| due.since(clock.now()));
            tokio::select! {
                Some((address, response)) = responses.recv() => {
                    let response = match response {
                        Err(refusal) if self.has_older_format => return Err(refusal),
                        response => response.unwrap_or(Response::Unreachable),
                    };
                    claim.handle_response(address, response, clock.now());
                }
                () = sleep(due) => {}
            }
        }
    }

    fn to_result(&self, verdict: Verdict) -> Result<(), ClaimError> {
        let (me, ours) = (self.id, self.start);
        match verdict {
            Verdict::Free => Ok(()),
            Verdict::Taken(address) => Err(ClaimError::Taken { me, address }),
            Verdict::Outdated(known) => Err(ClaimError::Outdated { me, ours, known }),
            Verdict::Expelled => Err(ClaimError::Expelled),
        }
    }

    /// The addresses to query: stored peers and seeds.
    async fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses: Vec<SocketAddr> = self.peers.iter().map(|peer| peer.address).collect();
        addresses.truncate(bifro_swim::limits::CLAIM_TARGETS / 2);
        let until = Instant::now() + LOOK_UP;
        for seed in &self.seeds {
            if let Ok(Ok(found)) = timeout_at(until, tokio::net::lookup_host(seed)).await {
                addresses.extend(found);
            }
        }
        addresses
    }

    /// A request for the member table that does not announce this node. Its sender address is in the discard prefix
    /// (RFC 6666), so the receiver maps it only to this connection and replies there.
    fn question(&self) -> Message {
        let [a, b, c, d] = [48, 32, 16, 0].map(|shift| (self.nonce >> shift) as u16);
        let address = SocketAddr::from((Ipv6Addr::new(0x100, 0, 0, 0, a, b, c, d), 1));
        let body = Body::Table { reports: Vec::new(), records: Vec::new(), answer: true };
        Message { from: self.id, address, to: None, body, rumours: Vec::new() }
    }
}

/// Queries the node at `address` about node `id`.
async fn ask(
    links: &Links,
    address: SocketAddr,
    cluster: ClusterId,
    id: NodeId,
    question: &Message,
) -> Result<Response, ClaimError> {
    let ours = Hello { standing: Standing::Of(cluster), address: question.address };
    let (connection, theirs) = match timeout(TIMEOUT, links.connect(address, ours)).await {
        Ok(Ok(connected)) => connected,
        Ok(Err(NoLink::OtherVersion)) => return Err(ClaimError::OldPeer { address }),
        Ok(Err(_)) | Err(_) => return Ok(Response::Unreachable),
    };
    let response = match ours.standing.relation(theirs.standing) {
        Relation::Members => timeout(TIMEOUT, exchange(&connection, id, question)).await.ok().flatten(),
        Relation::Question | Relation::Foreign(..) => Some(Response::NotMember),
    };
    connection.close(0_u32.into(), b"answered");
    Ok(response.unwrap_or(Response::Unreachable))
}

async fn exchange(connection: &quinn::Connection, id: NodeId, question: &Message) -> Option<Response> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.write_all(&frame::wrap(Kind::Membership, &wire::encode(question))).await.ok()?;
    stream.finish().ok()?;
    loop {
        let frame = tokio::select! {
            datagram = connection.read_datagram() => datagram.ok()?.to_vec(),
            stream = connection.accept_uni() => stream.ok()?.read_to_end(BULK_BYTES).await.ok()?,
        };
        let message = frame::unwrap(Kind::Membership, &frame).and_then(wire::decode)?;
        if let Some(response) = read(message, id) {
            return Some(response);
        }
    }
}

/// Extracts what a reply says about node `id`. Returns `None` for other messages.
fn read(message: Message, id: NodeId) -> Option<Response> {
    if message.from == id {
        let is_announcement = |rumour: &Rumour| matches!(rumour, Rumour::Alive(announced) if announced.id == id);
        return message.rumours.iter().any(is_announcement).then_some(Response::SameIdentity);
    }
    let Body::Table { reports, .. } = message.body else { return None };
    Some(Response::Member(reports.into_iter().find(|Report { announcement, .. }| announcement.id == id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::roles::Duties;
    use bifro_swim::{Announcement, Health, Incarnation, Status};

    fn report(id: u64) -> Report {
        let incarnation = Incarnation { start: 1, word: 2 };
        let address = "10.0.0.1:7946".parse().expect("an address");
        let (nonce, shards, health, duties) = (3, 4, Health::Well, Duties::default());
        let announcement = Announcement { id: NodeId(id), incarnation, nonce, address, shards, health, duties };
        Report { announcement, status: Status::Alive }
    }

    #[test]
    fn an_answer_is_a_members_table_or_the_word_of_the_node_itself() {
        let message = |from, body, rumours| {
            let address = "10.0.0.9:7946".parse().expect("an address");
            Message { from: NodeId(from), address, to: Some(NodeId(1)), body, rumours }
        };
        let table = |ids: &[u64]| {
            let reports = ids.iter().copied().map(report).collect();
            Body::Table { reports, records: Vec::new(), answer: false }
        };
        let me = NodeId(1);
        assert_eq!(read(message(2, table(&[2, 1]), vec![]), me), Some(Response::Member(Some(report(1)))));
        assert_eq!(read(message(2, table(&[2]), vec![]), me), Some(Response::Member(None)));
        let response = Rumour::Alive(report(1).announcement);
        assert_eq!(read(message(2, Body::Gossip, vec![response.clone()]), me), None, "it is passed on");
        assert_eq!(read(message(1, Body::Gossip, vec![response]), me), Some(Response::SameIdentity));
        assert_eq!(read(message(1, Body::Gossip, vec![]), me), None);
    }
}

//! How a node without storage learns its cluster. It has no vote in the founding, so it only asks the seeds.

use crate::entrance::LocalNode;
use crate::links::Links;
use crate::repeats::Repeats;
use crate::seeds::{look_up, of_family};
use bifro_core::ids::NodeId;
use bifro_genesis::{Answer, ClusterGenesis, Question, Reply};
use litemap::LiteMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

/// How often the seeds are asked.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
/// How long silent seeds are waited for, if most seeds answer and have no storage.
const SILENCE: Duration = Duration::from_secs(2);

/// What is known of the seed at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heard {
    Nothing,
    /// It has storage, and is founding the cluster.
    Founder,
    /// It has no storage. This may be the node itself.
    Volatile,
}

/// Asks the seeds which cluster they have founded.
pub(crate) struct Discovery {
    me: NodeId,
    /// This node's advertised address and listen address.
    own: [SocketAddr; 2],
    seeds: Vec<String>,
}

impl Discovery {
    pub(crate) fn new(at: &LocalNode) -> Self {
        Self { me: at.id, own: [at.advertised, at.bound], seeds: at.seeds.clone() }
    }

    /// Returns `None` if the seeds have no storage, and so found nothing. It waits until a majority has answered: a
    /// cluster that is down may have sessions, which would miss what this node acknowledges.
    pub(crate) async fn run(self, links: Links) -> Option<ClusterGenesis> {
        if self.seeds.is_empty() {
            return None;
        }
        let (resolved, mut found) = mpsc::channel(1);
        tokio::spawn(look_up(self.seeds.clone(), resolved, || true));
        let (start, repeats, mut tick) = (Instant::now(), Repeats::default(), interval(ASK_INTERVAL));
        let (mut heard, mut asked, mut replies) = (LiteMap::new_vec(), Vec::new(), JoinSet::new());
        let mut seeds = self.seeds.len();
        loop {
            tokio::select! {
                Some(addresses) = found.recv() => {
                    let unresolved = addresses.iter().filter(|addresses| addresses.is_empty()).count();
                    let addresses = addresses.into_iter().map(|addresses| of_family(addresses, self.own[1]));
                    let at_first = |address| if self.own.contains(&address) { Heard::Volatile } else { Heard::Nothing };
                    heard = addresses.flatten().map(|address| (address, at_first(address))).collect();
                    seeds = heard.len() + unresolved;
                    tick.reset_immediately();
                }
                Some(Ok((address, reply))) = replies.join_next() => {
                    asked.retain(|other| *other != address);
                    let now = match reply {
                        Ok(Reply { answer: Answer::Decided(genesis), .. }) => return Some(genesis),
                        Ok(Reply { from, answer }) if from == self.me || answer == Answer::NoVote => Heard::Volatile,
                        Ok(_) => Heard::Founder,
                        Err(_) => continue,
                    };
                    heard.entry(address).and_modify(|before| *before = now);
                }
                _ = tick.tick() => {
                    for (&address, _) in heard.iter().filter(|(_, heard)| **heard != Heard::Volatile) {
                        if !asked.contains(&address) {
                            asked.push(address);
                            let links = links.clone();
                            replies.spawn(async move { (address, links.ask(address, &Question::Ask).await) });
                        }
                    }
                }
            }
            let count = |wanted| heard.values().filter(|heard| **heard == wanted).count();
            let (volatile, is_late) = (count(Heard::Volatile), start.elapsed() >= SILENCE);
            let is_enough = if is_late { 2 * volatile > seeds } else { volatile == seeds };
            if is_enough && count(Heard::Founder) == 0 {
                return None;
            }
            if is_late && repeats.count("waiting").is_some() {
                let seeds = &self.seeds;
                tracing::warn!(
                    ?seeds,
                    "waiting for a seed to name its cluster; start the seeds, or check that UDP reaches them"
                );
            }
        }
    }
}

//! How a node without storage learns its cluster. It has no vote in the founding, so it only asks the seeds.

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

/// Asks the seeds in `names` which cluster they have founded. `own` is this node's advertised and listen address.
///
/// Returns `None` if the seeds have no storage, and so found nothing. It waits until a majority has answered: a
/// cluster that is down may have sessions, which would miss what this node acknowledges.
pub(crate) async fn discover(
    me: NodeId,
    own: [SocketAddr; 2],
    names: Vec<String>,
    links: Links,
) -> Option<ClusterGenesis> {
    if names.is_empty() {
        return None;
    }
    let (resolved, mut found) = mpsc::channel(1);
    tokio::spawn(look_up(names.clone(), resolved, || true));
    let (start, repeats, mut tick) = (Instant::now(), Repeats::default(), interval(ASK_INTERVAL));
    let (mut heard, mut asked, mut replies) = (LiteMap::new_vec(), Vec::new(), JoinSet::new());
    let mut seeds = names.len();
    loop {
        tokio::select! {
            Some(addresses) = found.recv() => {
                let unresolved = addresses.iter().filter(|addresses| addresses.is_empty()).count();
                let addresses = addresses.into_iter().map(|addresses| of_family(addresses, own[1]));
                let at_first = |address| if own.contains(&address) { Heard::Volatile } else { Heard::Nothing };
                heard = addresses.flatten().map(|address| (address, at_first(address))).collect();
                seeds = heard.len() + unresolved;
                tick.reset_immediately();
            }
            Some(Ok((address, reply))) = replies.join_next() => {
                asked.retain(|other| *other != address);
                let now = match reply {
                    Ok(Reply { answer: Answer::Decided(genesis), .. }) => return Some(genesis),
                    Ok(Reply { from, answer }) if from == me || answer == Answer::NoVote => Heard::Volatile,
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
            let seeds = &names;
            tracing::warn!(
                ?seeds,
                "waiting for a seed to name its cluster; start the seeds, or check that UDP reaches them"
            );
        }
    }
}

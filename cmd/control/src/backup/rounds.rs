//! Makes a backup read the members of shared groups again if messages may have moved between them.
//!
//! A member whose session ends hands its messages to other members, which the backup may have read already. So the
//! nodes count these hand-backs, and the backup compares the counts before and after it reads the sessions. A restore
//! replaces a session with its later copy.
//!
//! One tenant must not keep the others from having a backup. So if its messages never rest, or stay between two
//! members, the backup goes on, and says what it may lack.

use crate::Answer;
use crate::calls::walk::no_leader;
use crate::calls::{Call, Peers};
use crate::local::Local;
use bifro_broker::AdminCommand;
use bifro_core::admin::StoreCommand;
use bifro_core::ids::{TenantIdx, keyed_hash};
use bifro_core::timing::api::SHARD_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// How often the members are read again at most.
const REPEATS_MAX: u8 = 10;
/// How often a backup waits for messages that are between two members, and how long each time.
const WAITS_MAX: u8 = 30;
const WAIT: Duration = Duration::from_secs(1);

calls! { Local: CountHandBacks = "count_hand_backs" }

/// One reading of the sessions.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Round {
    repeats: u8,
    waits: u8,
    /// The [`fingerprint`] at its beginning.
    began_with: u64,
}

/// What a backup does when it has read the sessions.
#[derive(Debug)]
pub(crate) enum Next {
    /// It ends this round again, on the next page.
    Wait(Round),
    Repeat(Round),
    /// It goes on with its next part. The text says what it may lack.
    GoOn(Option<String>),
}

impl Round {
    pub(crate) async fn first(peers: &Peers, only: Option<&str>) -> Answer<Self> {
        Ok(Self { began_with: fingerprint(peers, only).await?.0, ..Self::default() })
    }

    /// Whether it reads only the members of shared groups.
    pub(crate) const fn is_repeat(self) -> bool {
        self.repeats > 0
    }

    pub(crate) async fn end(self, peers: &Peers, only: Option<&str>) -> Answer<Next> {
        let (began_with, waiting_in) = fingerprint(peers, only).await?;
        if waiting_in.is_some() && self.waits < WAITS_MAX {
            tokio::time::sleep(WAIT).await;
            return Ok(Next::Wait(Self { waits: self.waits + 1, ..self }));
        }
        let has_changed = began_with != self.began_with;
        if has_changed && self.repeats < REPEATS_MAX {
            return Ok(Next::Repeat(Self { repeats: self.repeats + 1, began_with, ..self }));
        }
        Ok(Next::GoOn(match waiting_in {
            Some(tenant) => Some(format!(
                "the messages of an ended session of the tenant {tenant:?} that wait for room in its shared group: let \
                 the members receive their messages, or end their sessions"
            )),
            None if has_changed => Some(
                "messages of shared groups whose sessions keep ending: give the members a longer session expiry"
                    .to_owned(),
            ),
            None => None,
        }))
    }
}

/// A number that changes with each hand-back, and when a process comes or goes, because its count ends with it. With it
/// comes a tenant that has messages between two members, where no session shows them.
async fn fingerprint(peers: &Peers, only: Option<&str>) -> Answer<(u64, Option<String>)> {
    let answers = peers.call_all(CountHandBacks(only.map(str::to_owned))).await.answers;
    let ranges = answers.iter().filter_map(|(_, counted)| counted.replicated).max().unwrap_or(0);
    let served: HashSet<u16> = answers.iter().flat_map(|(_, counted)| counted.served.iter().copied()).collect();
    if served.len() < usize::from(ranges) {
        return Err(no_leader());
    }
    let waiting_in = answers.iter().find_map(|(_, counted)| counted.waiting_in.clone());
    let hashes = answers
        .iter()
        .map(|(node, counted)| keyed_hash(counted.offered, &[&node.id.0.to_le_bytes(), &node.nonce.to_le_bytes()]));
    Ok((hashes.fold(u64::from(waiting_in.is_some()), u64::wrapping_add), waiting_in))
}

/// Asks a node for the hand-backs of one tenant, or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CountHandBacks(Option<String>);

/// The sum of the shards' [`HandBacks`](bifro_core::admin::HandBacks).
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counted {
    offered: u64,
    waiting_in: Option<String>,
    /// The number of the cluster's ranges. None if this node's ranges are its own.
    replicated: Option<u16>,
    served: Vec<u16>,
}

impl Call for CountHandBacks {
    type Answer = Counted;

    async fn run(self, local: &Arc<Local>) -> Answer<Counted> {
        // A tenant that is unknown here has no sessions here, under any index.
        let only = self.0.map(|name| local.registry.find(&name).map_or(TenantIdx(u32::MAX), |it| it.idx));
        let command = |reply| AdminCommand::Store(StoreCommand::HandBacks(only, reply));
        let mut counted = Counted::default();
        for shard in local.shards.ask_all(SHARD_TIMEOUT, command).await? {
            counted.offered += shard.offered;
            counted.waiting_in = counted.waiting_in.or_else(|| shard.waiting_in.as_deref().map(str::to_owned));
            counted.replicated = shard.ranges.are_replicated.then_some(shard.ranges.total);
            counted.served.extend(shard.ranges.served.iter().map(|(range, _)| range.0));
        }
        Ok(counted)
    }
}

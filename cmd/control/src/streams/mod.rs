//! Live events from all shards of all nodes.
//!
//! ```text
//! shard ─► tap: a bounded channel ─► feed: a node's recent events ─► hub: polls all nodes, merges ─► readers
//! ```
//! A shard never waits: what does not fit is counted, and readers are told how much they have missed. A feed lives as
//! long as somebody polls it, so a shard's observers disappear with the last reader, or with the reader's node.

mod feed;
mod hub;
mod presence;
mod reader;
mod ring;
pub(crate) mod sys;

pub use bifro_events::reports::{Spec, Stamped, Tap};
pub(crate) use feed::calls;
pub use reader::{Reader, STREAMS_MAX};

use crate::calls::Peers;
use crate::keys::ApiKeys;
use crate::local::Local;
use crate::local::tasks::join_all;
use bifro_access::lock;
use bifro_broker::{AdminCommand, Observer, Observers};
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_events::reports::{Taps, event};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// How often a hub polls each node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The streams of a node.
pub struct Streams {
    local: Arc<Local>,
    peers: Arc<Peers>,
    api_keys: Arc<ApiKeys>,
    /// Taps of the webhook and of `$SYS`.
    lasting: Mutex<Vec<Arc<Tap>>>,
    feeds: Mutex<HashMap<Spec, feed::Feed>>,
    hubs: Mutex<HashMap<Spec, Arc<hub::Hub>>>,
    /// Open streams by the tenant of their key.
    readers: Mutex<HashMap<Option<String>, usize>>,
}

impl Streams {
    pub(crate) fn new(api_keys: &Arc<ApiKeys>) -> Self {
        let (lasting, feeds, hubs, readers) = Default::default();
        let (local, peers) = (api_keys.store.local.clone(), api_keys.store.peers.clone());
        Self { local, peers, api_keys: api_keys.clone(), lasting, feeds, hubs, readers }
    }

    /// A tap for the life of the process. It takes effect with [`Self::start`].
    pub(crate) fn lasting_tap(&self, spec: Spec) -> (Arc<Tap>, mpsc::Receiver<Box<Stamped>>) {
        let (tap, events) = Tap::new(spec);
        lock(&self.lasting).push(tap.clone());
        (tap, events)
    }

    /// Gives the shards the present taps. Returns whether all have taken them.
    async fn install_taps(&self) -> bool {
        let mut all = lock(&self.lasting).clone();
        all.extend(lock(&self.feeds).values().map(|feed| feed.tap.clone()));
        let install = |shard| {
            let those = |is_wanted: fn(&Spec) -> bool| {
                let taps: Vec<_> = all.iter().filter(|tap| is_wanted(&tap.spec)).cloned().collect();
                (!taps.is_empty())
                    .then(|| Arc::new(Taps { reporter: self.local.reporter.clone(), shard, taps }) as Arc<dyn Observer>)
            };
            let (packets, messages) =
                (those(|spec| matches!(spec, Spec::Trace { .. })), those(|spec| matches!(spec, Spec::Tail { .. })));
            let observers = Observers { presence: those(Spec::is_presence), packets, messages };
            self.local.shards.ask(shard, SHARD_TIMEOUT, |reply| AdminCommand::Observe(observers, reply))
        };
        let asked: Vec<_> = self.local.shards.all().map(install).collect();
        join_all(asked).await.iter().all(Result::is_ok)
    }
}

//! Fetches what this node has missed, and makes logins, wills and requests wait for that. [`CatchUp`] decides when.

use super::{RecordStore, accounts, pauses, replication};
use crate::Answer;
use crate::calls::Member;
use crate::local::tasks::{join_all, spawn};
use bifro_access::lock;
use bifro_protocols::records::{COMPARE_INTERVAL, CatchUp, Fetch, LOOK_INTERVAL, Shelf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How often the start, or a waiting request, checks whether the node has caught up.
const CATCH_UP_POLL: Duration = Duration::from_millis(20);
/// How long a request waits while the node catches up.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// Whether the records of this node may be out of date.
#[derive(Debug, Default)]
pub struct Freshness {
    /// `None` before the start, and on a standalone node.
    catch_up: Mutex<Option<CatchUp>>,
    /// Since its start, this node has fetched the directory of another node, or has found that it is alone.
    has_compared: AtomicBool,
    /// Without it, a new node would fetch all users from each of the others.
    fetching_accounts: tokio::sync::Mutex<()>,
}

impl Freshness {
    /// False while this node may lack keys and revocations from the time when it was down.
    pub fn has_compared(&self) -> bool {
        self.has_compared.load(Relaxed)
    }
}

/// Lets the node catch up before it checks a key. Otherwise a revoked key could be used to make a new key.
pub async fn until_current(store: &Arc<RecordStore>) {
    let began = Instant::now();
    let may_be_behind = || !store.accounts.is_current(Duration::ZERO) || !store.freshness.has_compared();
    while may_be_behind() && look(store) && began.elapsed() < CATCH_UP_WAIT {
        sleep(CATCH_UP_POLL).await;
    }
    // The first comparison has failed, but another node may be within reach now.
    if !store.freshness.has_compared() && lock(&store.freshness.catch_up).is_some() {
        let store = store.clone();
        // On its own task, because a merge must not be cancelled halfway.
        let fetching = spawn(async move {
            let others = store.peers.others();
            join_all(others.iter().map(|source| fetch(&store, source, Shelf::Directory))).await;
        });
        _ = timeout(CATCH_UP_WAIT.saturating_sub(began.elapsed()), fetching).await;
    }
}

/// Fetches what the other nodes have, however long that takes. Then it starts the regular comparisons.
pub(crate) async fn start(store: &Arc<RecordStore>) {
    accounts::report_size(store);
    spawn(pauses::watch(store.clone()));
    // Apart, so that a disk that stalls while it saves accounts delays no ban.
    for shelf in [Shelf::Directory, Shelf::Accounts] {
        spawn(compare_in_turn(store.clone(), shelf));
    }
    if store.local.state.seeds.is_none() {
        return store.freshness.has_compared.store(true, Relaxed);
    }
    *lock(&store.freshness.catch_up) = Some(CatchUp::default());
    while look(store) {
        sleep(CATCH_UP_POLL).await;
    }
    let store = store.clone();
    spawn(async move {
        loop {
            sleep(LOOK_INTERVAL).await;
            look(&store);
        }
    });
}

/// Starts the comparisons that are due. Returns whether the node waits for one.
fn look(store: &Arc<RecordStore>) -> bool {
    let Some(catch_up) = &mut *lock(&store.freshness.catch_up) else { return false };
    let (members, others) = (store.peers.roster(), store.peers.others());
    let sources = Vec::from_iter(others.iter().map(Member::process));
    let found = catch_up.look(&members, &sources, pauses::count(store), store.local.clock.now());
    for order in found.fetches {
        let source = others.iter().find(|member| member.process() == order.source).expect("it is one of the sources");
        spawn(carry_out(store.clone(), order, source.clone()));
    }
    match found.trusted_for {
        Some(period) => store.accounts.confirm(period),
        None => store.accounts.doubt(),
    }
    store.freshness.has_compared.fetch_or(store.peers.is_alone(), Relaxed);
    found.is_fetching
}

async fn carry_out(store: Arc<RecordStore>, order: Fetch, source: Member) {
    let is_complete =
        fetch(&store, &source, Shelf::Directory).await.is_ok() && fetch(&store, &source, Shelf::Accounts).await.is_ok();
    let now = store.local.clock.now();
    lock(&store.freshness.catch_up).as_mut().expect("it has given the order").handle_fetched(order, is_complete, now);
    if is_complete {
        look(&store);
    }
}

async fn fetch(store: &RecordStore, source: &Member, shelf: Shelf) -> Answer<()> {
    match shelf {
        Shelf::Directory => {
            replication::fetch(store, source, shelf).await?;
            store.freshness.has_compared.store(true, Relaxed);
            Ok(())
        }
        Shelf::Accounts => {
            let _turn = store.freshness.fetching_accounts.lock().await;
            replication::fetch(store, source, shelf).await
        }
    }
}

async fn compare_in_turn(store: Arc<RecordStore>, shelf: Shelf) {
    for round in 0..usize::MAX {
        if shelf == Shelf::Directory {
            replication::enforce(&store, Vec::new()).await;
        }
        sleep(COMPARE_INTERVAL).await;
        let others = store.peers.others();
        if let Some(other) = round.checked_rem(others.len()) {
            // A later round tries again.
            _ = fetch(&store, &others[other], shelf).await;
        }
    }
}

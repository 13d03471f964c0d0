//! Puts changes in the database of users in force for connected clients.
//!
//! A client whose rules have changed is disconnected, because its stored session and its will have copies of them.
//! An absent client loses its places in groups, unless it has only gained rights. A will is dropped only if the client
//! could not set it again. The same holds for a delayed message, except that it outlasts a new password.

use super::logouts::{self, Login};
use crate::Answer;
use crate::calls::walk::{self, Part};
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::shards::DISCONNECTED_PER_TURN;
use crate::local::tasks::spawn;
use crate::messages::delayed::publishers::selection_of;
use crate::messages::delayed::walk::walk_here;
use crate::records::RecordStore;
use bifro_access::auth::{AuthPlane, Drift, notes};
use bifro_access::revocations::session_name;
use bifro_api_types::keys::Principal;
use bifro_api_types::rules::Refresh;
use bifro_api_types::{Changed, Problem};
use bifro_broker::{ClientAction, ClientReport, Disconnection};
use bifro_core::admin::{SLICE_WORK, Scan, Selection};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::delayed::{DelayedMessage, WaitingMessage};
use bifro_core::ids::NodeId;
use bifro_core::timing::api::{LONG_CALL_TIMEOUT, WORK_TIMEOUT};
use bifro_mqtt::reason::Reason;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Half of the default pool, so that logins continue.
const QUERIES_AT_ONCE: usize = 4;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

calls! { Reviews: Refresh = "refresh_users" }

/// Each node reviews the ranges that it leads. A range that changes its leader meanwhile may be left out by both nodes.
/// So the refresh is repeated until each range has kept its leader through one of the rounds.
pub async fn refresh_users(peers: Arc<Peers>, _: Principal, refresh: Refresh) -> Answer<Changed> {
    let (began, mut uncertain) = (Instant::now(), Uncertain(leaders(&peers).await));
    loop {
        let (nodes, unanswered) = peers.call_all(refresh.clone()).await.split();
        let count = nodes.filter(|has_database| *has_database).count();
        if count == 0 && unanswered.is_empty() {
            return Err(Problem::conflict("no node has [auth.database]"));
        }
        if !unanswered.is_empty() || uncertain.end_round(&leaders(&peers).await) {
            return Ok(Changed::of(count, unanswered));
        }
        if began.elapsed() >= WORK_TIMEOUT {
            return Err(Problem::unavailable(
                "ranges have moved during the refresh, so it may be incomplete: repeat it",
            ));
        }
    }
}

type Leaders = BTreeMap<Part, Option<NodeId>>;

async fn leaders(peers: &Peers) -> Leaders {
    let parts = walk::read_layout_from(peers, 0).await.parts.into_iter();
    let replicated = parts.filter(|(part, _)| matches!(part, Part::Range { node: None, .. }));
    replicated.map(|(part, leader)| (part, leader.map(|leader| leader.id))).collect()
}

/// The ranges that may not be reviewed yet, with their leaders at the start of the round.
struct Uncertain(Leaders);

impl Uncertain {
    /// Returns true if none is left.
    fn end_round(&mut self, leaders: &Leaders) -> bool {
        self.0.retain(|part, leader| {
            let now = leaders.get(part).copied().flatten();
            std::mem::replace(leader, now) != now || now.is_none()
        });
        self.0.is_empty()
    }
}

impl Call for Refresh {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    /// Whether the node has a database.
    type Answer = bool;

    async fn run(self, reviews: &Arc<Reviews>) -> Answer<bool> {
        let Some(auth) = reviews.local.auth().filter(|auth| auth.clear_database_cache()) else { return Ok(false) };
        let mut number = 0;
        reviews.progress.send_modify(|progress| {
            if progress.done == progress.asked {
                spawn(review_until_done(reviews.clone(), auth.clone()));
            }
            progress.waiting.insert(Self { user: self.user.as_deref().and_then(spelling), ..self });
            progress.asked += 1;
            number = progress.asked;
        });
        let mut progress = reviews.progress.subscribe();
        let late = "it continues to compare its clients with the database, and logs when it is done";
        let done = timeout(WORK_TIMEOUT, progress.wait_for(|progress| progress.done >= number)).await;
        done.map(|_| true).map_err(|_| Problem::unavailable(late))
    }
}

/// The requests for a refresh. One task on the API's thread runs while some are not done.
pub(crate) struct Reviews {
    local: Arc<Local>,
    store: Arc<RecordStore>,
    progress: watch::Sender<Progress>,
}

impl Reviews {
    pub(crate) fn new(store: &Arc<RecordStore>) -> Self {
        Self { local: store.local.clone(), store: store.clone(), progress: watch::Sender::default() }
    }
}

#[derive(Default)]
struct Progress {
    asked: u64,
    done: u64,
    /// The requests that the task has not taken yet.
    waiting: HashSet<Refresh>,
}

/// MySQL admits a user under each spelling of its name. Only the collation knows those beyond ASCII, such as `ánn`. So
/// they give `None`, which stands for any user.
fn spelling(user: &str) -> Option<String> {
    user.bytes().all(|byte| matches!(byte, b' '..=b'~')).then(|| user.trim_end().to_lowercase())
}

/// The clients of the database that a request names, or that have one of the receipts.
#[derive(Clone, Debug, Default)]
struct Due {
    requests: HashSet<Refresh>,
    receipts: HashSet<String>,
}

impl Selection for Due {
    fn has_client(&self, client: &ClientInfo) -> bool {
        let receipt = receipt(client);
        // A backup omits the receipt, and a leader of release 0.3 the proof.
        if receipt.is_empty() && notes::database_date(client).is_none() {
            return false;
        }
        let names_user = |tenant: Option<String>| match spelling(&client.user) {
            None => self.requests.iter().any(|request| request.tenant == tenant),
            user => {
                [None, user].into_iter().any(|user| self.requests.contains(&Refresh { tenant: tenant.clone(), user }))
            }
        };
        self.receipts.contains(receipt) || names_user(None) || names_user(Some(client.tenant.to_string()))
    }
}

/// The logins for which the database has not answered, by receipt and session. They stay this node's task, because
/// the client may leave or its range may move, and the node that has the session then may be done already.
type Undecided = HashMap<(String, String), Login>;

fn receipt(client: &ClientInfo) -> &str {
    notes::find(client, notes::DATABASE).unwrap_or_default()
}

fn key(client: &ClientInfo) -> (String, String) {
    (receipt(client).to_owned(), session_name(client))
}

fn keyed(login: Login) -> ((String, String), Login) {
    (key(&login.client), login)
}

/// The clients with these [keys](key).
#[derive(Debug)]
struct Listed(HashSet<(String, String)>);

impl Selection for Listed {
    fn has_client(&self, client: &ClientInfo) -> bool {
        !receipt(client).is_empty() && self.0.contains(&key(client))
    }
}

/// `None` if the client has no will.
fn keeps_will(local: &Local, login: &Login, drift: &Drift) -> Option<bool> {
    login.will_topic.as_ref().map(|topic| drift.spares(&*local.state.events.acl(), &login.client, topic))
}

async fn review_until_done(reviews: Arc<Reviews>, auth: AuthPlane) {
    let (mut due, mut undecided, mut asked) = (Due::default(), Undecided::new(), 0);
    loop {
        reviews.progress.send_modify(|progress| {
            due.requests.extend(progress.waiting.drain());
            asked = progress.asked;
        });
        if review(&reviews.store, &auth, due.clone(), &mut undecided).await.is_err() {
            sleep(PAUSE_AFTER_FAILURE).await;
            continue;
        }
        due = Due { receipts: undecided.keys().map(|(receipt, _)| receipt.clone()).collect(), ..Due::default() };
        if due.receipts.is_empty() {
            reviews.progress.send_modify(|progress| progress.done = asked);
            if reviews.progress.borrow().asked == asked {
                return tracing::info!("refresh done: the clients have been compared with the database");
            }
        }
    }
}

/// Disconnects the outdated clients, and ends the revoked logins that have left a will or a place in a group behind.
async fn review(store: &Arc<RecordStore>, auth: &AuthPlane, due: Due, undecided: &mut Undecided) -> Answer<()> {
    let scan = Scan { selection: Arc::new(due.clone()), from: 0, limit: SLICE_WORK, lists_subscriptions: false };
    let mut connected = Vec::new();
    let note = |_, it: ClientReport| connected.push(Login { client: it.client, will_topic: it.status.will_topic });
    // Unlike a report, this action includes the clients that wait for CONNACK.
    store.local.shards.for_each_client(scan, ClientAction::Recheck, note).await?;
    let drifts = compare(&store.local, auth, connected.iter()).await?;
    disconnect(store, &connected, &drifts).await?;
    connected.retain(|login| !drifts.contains_key(receipt(&login.client)));

    undecided.extend(logouts::waiting(&store.peers, due.clone()).await?.into_iter().map(keyed));
    let drifts = compare(&store.local, auth, undecided.values()).await?;
    let revoked = Vec::from_iter(undecided.iter().filter_map(|((receipt, _), login)| {
        let drift = drifts.get(receipt).filter(|drift| !matches!(drift, Drift::Same | Drift::Widened))?;
        Some((login.client.clone(), drift.ends_login() || keeps_will(&store.local, login, drift) == Some(false)))
    }));
    logouts::write(store, &revoked).await?;
    undecided.retain(|(receipt, _), _| !drifts.contains_key(receipt));
    undecided.extend(connected.into_iter().map(keyed));
    cancel_delayed(&store.local, auth, due).await
}

/// Cancels the delayed messages in this node's ranges whose publishers have lost their right.
async fn cancel_delayed(local: &Local, auth: &AuthPlane, due: Due) -> Answer<()> {
    let mut publishers = HashMap::new();
    let selection = selection_of(move |waiting| due.has_client(&waiting.delayed.client));
    let note = |waiting: WaitingMessage| {
        let client = waiting.delayed.client;
        publishers.insert(receipt(&client).to_owned(), Login { client, will_topic: None });
    };
    walk_here(local, selection, false, note).await?;
    let mut drifts = compare(local, auth, publishers.values()).await?;
    if drifts.len() < publishers.len() {
        return Err(Problem::unavailable("the database has not answered"));
    }
    drifts.retain(|_, drift| matches!(drift, Drift::Narrowed(_) | Drift::Revoked));
    if drifts.is_empty() {
        return Ok(());
    }
    let (acl, mut count) = (local.state.events.acl(), 0);
    let has_lost_right = selection_of(move |waiting| {
        let DelayedMessage { client, message, .. } = &waiting.delayed;
        drifts.get(receipt(client)).is_some_and(|drift| !drift.spares(&*acl, client, message.topic()))
    });
    walk_here(local, has_lost_right, true, |_| count += 1).await?;
    tracing::info!(count, "a refresh has cancelled the delayed messages of users that have lost their right");
    Ok(())
}

/// Disconnects the clients whose login has changed: first those that keep their will, and then all others.
async fn disconnect(store: &RecordStore, connected: &[Login], drifts: &HashMap<String, Drift>) -> Answer<()> {
    let (reason, why) = (Reason::NOT_AUTHORIZED, "the user or its rules have changed in the database");
    let changed = |receipt: &str| drifts.get(receipt).filter(|drift| **drift != Drift::Same);
    let keeps = |login: &&Login| {
        changed(receipt(&login.client)).and_then(|it| keeps_will(&store.local, login, it)) == Some(true)
    };
    let selection = Arc::new(Listed(connected.iter().filter(keeps).map(|login| key(&login.client)).collect()));
    let scan = Scan { selection, from: 0, limit: DISCONNECTED_PER_TURN, lists_subscriptions: false };
    let how = Disconnection { reason, detail: why.into(), server_reference: None, publishes_will: true };
    store.local.shards.for_each_client(scan, ClientAction::Disconnect(Arc::new(how)), |_, _| {}).await?;
    let receipts = drifts.keys().filter(|receipt| changed(receipt).is_some()).cloned().collect();
    store.enforcer.disconnect(Arc::new(Due { receipts, ..Due::default() }), reason, why).await
}

/// Has an entry for each receipt for which the database has answered.
async fn compare(
    local: &Local,
    auth: &AuthPlane,
    logins: impl Iterator<Item = &Login>,
) -> Answer<HashMap<String, Drift>> {
    let clients = logins.map(|Login { client, .. }| (receipt(client).to_owned(), client.clone())).collect();
    // A connection to the database stays on the threads on which it was opened.
    let comparison = local.webhook_runtime().spawn(ask_database(auth.clone(), clients));
    comparison.await.map_err(|error| Problem::unavailable(error.to_string()))
}

async fn ask_database(auth: AuthPlane, clients: HashMap<String, Client>) -> HashMap<String, Drift> {
    let (auth, mut drifts, mut has_warned) = (&auth, HashMap::new(), false);
    let ask = |(receipt, client): (String, Client)| async move {
        let answer = auth.drift(&client).await;
        if answer.is_err() {
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        (receipt, answer)
    };
    let mut answers = stream::iter(clients).map(ask).buffer_unordered(QUERIES_AT_ONCE);
    while let Some((receipt, answer)) = answers.next().await {
        match answer {
            Ok(drift) => _ = drifts.insert(receipt, drift),
            Err(_) if has_warned => {}
            Err(error) => {
                tracing::warn!(%error, "a refresh waits for the database; clients keep their rights meanwhile");
                has_warned = true;
            }
        }
    }
    drifts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refresh_goes_on_until_each_range_has_kept_its_leader_through_one_round() {
        let led_by = |nodes: [Option<u64>; 3]| -> Leaders {
            (0..).zip(nodes).map(|(range, node)| (Part::Range { range, node: None }, node.map(NodeId))).collect()
        };
        let mut uncertain = Uncertain(led_by([Some(1), Some(1), None]));
        assert!(!uncertain.end_round(&led_by([Some(2), Some(1), None])));
        assert!(!uncertain.end_round(&led_by([Some(2), Some(3), Some(1)])));
        assert!(uncertain.end_round(&led_by([Some(3), Some(2), Some(1)])));
    }
}

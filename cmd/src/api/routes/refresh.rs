//! Puts changes in the database of users in force for connected clients.
//!
//! A client whose rules have changed is disconnected, because its stored session and its will have copies of them.

use super::{Answer, Route, serve};
use crate::api::calls::Call;
use crate::api::tasks::spawn;
use crate::api::{Api, logouts};
use crate::auth::{AuthPlane, notes};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Body;
use bifro_api_types::rules::{Refresh, route};
use bifro_api_types::{Changed, Problem};
use bifro_core::admin::{SLICE_WORK, Scan, Selection};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::timing::api::{LONG_CALL_TIMEOUT, WORK_TIMEOUT};
use bifro_mqtt::reason::Reason;
use bifro_net::broker::ClientAction;
use futures_util::{StreamExt, stream};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Half of the default pool, so that logins continue.
const QUERIES_AT_ONCE: usize = 4;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

pub(super) fn routes() -> Vec<Route> {
    vec![serve(route::RefreshUsers, refresh_users)]
}

calls!(Refresh = "refresh_users");

async fn refresh_users(api: Arc<Api>, _: Principal, Body(refresh): Body<Refresh>) -> Answer<Changed> {
    let (nodes, unanswered) = api.call_all(refresh).await.split();
    match nodes.filter(|has_database| *has_database).count() {
        0 if unanswered.is_empty() => Err(Problem::conflict("no node has [auth.database]")),
        count => Ok(Changed::of(count, unanswered)),
    }
}

impl Call for Refresh {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    /// Whether the node has a database.
    type Answer = bool;

    async fn run(self, api: &Arc<Api>) -> Answer<bool> {
        let Some(auth) = api.local.auth().filter(|auth| auth.clear_database_cache()) else { return Ok(false) };
        let mut number = 0;
        api.reviews.send_modify(|reviews| {
            if reviews.done == reviews.asked {
                spawn(review_until_done(api.clone(), auth.clone()));
            }
            // MySQL admits a user under each spelling of its name.
            reviews.waiting.insert(Self { user: self.user.map(|user| user.to_lowercase()), ..self });
            reviews.asked += 1;
            number = reviews.asked;
        });
        let mut progress = api.reviews.subscribe();
        let late = "it continues to compare its clients with the database, and logs when it is done";
        let done = timeout(WORK_TIMEOUT, progress.wait_for(|reviews| reviews.done >= number)).await;
        done.map(|_| true).map_err(|_| Problem::unavailable(late))
    }
}

/// The requests for a refresh. One task on the API's thread runs while some are not done.
pub(in crate::api) type Reviews = watch::Sender<Progress>;

#[derive(Default)]
pub(in crate::api) struct Progress {
    asked: u64,
    done: u64,
    /// The requests that the task has not taken yet.
    waiting: HashSet<Refresh>,
}

/// The clients of the database that a request names, or that have one of the receipts.
#[derive(Clone, Debug, Default)]
struct Due {
    requests: HashSet<Refresh>,
    receipts: HashSet<String>,
}

impl Selection for Due {
    fn has_client(&self, client: &ClientInfo) -> bool {
        let Some(receipt) = notes::find(client, notes::DATABASE) else { return false };
        let names_user = |tenant: Option<String>| {
            let mut users = [None, Some(client.user.to_lowercase())].into_iter();
            users.any(|user| self.requests.contains(&Refresh { tenant: tenant.clone(), user }))
        };
        self.receipts.contains(receipt) || names_user(None) || names_user(Some(client.tenant.to_string()))
    }
}

async fn review_until_done(api: Arc<Api>, auth: AuthPlane) {
    let (mut due, mut asked) = (Due::default(), 0);
    loop {
        api.reviews.send_modify(|reviews| {
            due.requests.extend(reviews.waiting.drain());
            asked = reviews.asked;
        });
        let Ok(receipts) = review(&api, &auth, due.clone()).await else {
            sleep(PAUSE_AFTER_FAILURE).await;
            continue;
        };
        due = Due { receipts, ..Due::default() };
        if due.receipts.is_empty() {
            api.reviews.send_modify(|reviews| reviews.done = asked);
            if api.reviews.borrow().asked == asked {
                return tracing::info!("refresh done: the clients have been compared with the database");
            }
        }
    }
}

/// Disconnects the outdated clients. Returns the receipts for which the database has not answered.
async fn review(api: &Arc<Api>, auth: &AuthPlane, due: Due) -> Answer<HashSet<String>> {
    let scan = Scan { selection: Arc::new(due.clone()), from: 0, limit: SLICE_WORK, lists_subscriptions: false };
    let mut clients = HashMap::new();
    // Unlike a report, this action includes the clients that wait for CONNACK.
    let listing = api.local.shards.for_each_client(scan, ClientAction::Recheck, |_, report| {
        clients.insert(notes::find(&report.client, notes::DATABASE).unwrap_or_default().to_owned(), report.client);
    });
    listing.await?;
    // A connection to the database stays on the threads on which it was opened.
    let comparison = api.local.webhook_runtime().spawn(compare(auth.clone(), clients));
    let [outdated, mut unanswered] = comparison.await.map_err(|error| Problem::unavailable(error.to_string()))?;
    let why = "the user or its rules have changed in the database";
    api.enforcer
        .disconnect(Arc::new(Due { receipts: outdated, ..Due::default() }), Reason::NOT_AUTHORIZED, why)
        .await?;
    unanswered.extend(review_stored(api, auth, due).await?);
    Ok(unanswered)
}

/// The same for clients that have left a will or a place in a group behind.
async fn review_stored(api: &Arc<Api>, auth: &AuthPlane, due: Due) -> Answer<HashSet<String>> {
    let mut stored = logouts::waiting(api, due).await?;
    let receipt = |client: &Client| notes::find(client, notes::DATABASE).unwrap_or_default().to_owned();
    let clients = stored.iter().map(|client| (receipt(client), client.clone())).collect();
    let comparison = api.local.webhook_runtime().spawn(compare(auth.clone(), clients));
    let [outdated, unanswered] = comparison.await.map_err(|error| Problem::unavailable(error.to_string()))?;
    stored.retain(|client| outdated.contains(&receipt(client)));
    logouts::write(api, &stored).await.map(|()| unanswered)
}

/// Returns the outdated receipts, and those without an answer.
async fn compare(auth: AuthPlane, clients: HashMap<String, Client>) -> [HashSet<String>; 2] {
    let (auth, [mut outdated, mut unanswered]) = (&auth, <[HashSet<_>; 2]>::default());
    let ask = |(receipt, client): (String, Client)| async move {
        let answer = auth.is_outdated(&client).await;
        if answer.is_err() {
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        (receipt, answer)
    };
    let mut answers = stream::iter(clients).map(ask).buffer_unordered(QUERIES_AT_ONCE);
    while let Some((receipt, answer)) = answers.next().await {
        match answer {
            Ok(is_outdated) => outdated.extend(is_outdated.then_some(receipt)),
            Err(error) => {
                if unanswered.is_empty() {
                    tracing::warn!(%error, "a refresh waits for the database; clients keep their rights meanwhile");
                }
                unanswered.insert(receipt);
            }
        }
    }
    [outdated, unanswered]
}

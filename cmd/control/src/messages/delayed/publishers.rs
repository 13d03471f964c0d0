//! The delayed messages of certain publishers, and what a change of rights does to them.
//!
//! The right of a message is checked when it is due. That alone would let it return with a user that is enabled or
//! added again. So disabling, deleting and banning also cancel the messages. Rules do not, because operators change
//! them in several steps, and a right may be missing between two of those.

use super::walk::{Place, READ_AT_ONCE, Step};
use crate::calls::Peers;
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::directory::Record;
use bifro_access::directory::bans::{BanIndex, in_force};
use bifro_api_types::messages::API_CLIENT_ID;
use bifro_broker::Bans;
use bifro_core::delayed::{DelayedMessage, DelayedSelection, WaitingMessage};
use bifro_core::plugin::{Action, Authorizer, Manner};
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a change of rights waits for the search. A cancellation continues afterwards.
const SEARCH_WAIT: Duration = Duration::from_secs(2);

/// A message that seems to be this much younger than the end of its user may be older, by another node's clock.
const CLOCKS_DIFFER_BY: Duration = Duration::from_secs(1);

/// Whose messages are meant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Publishers {
    /// A user, or an API key with this name.
    User(String),
    /// Users that were disabled or deleted. Later messages are those of a user that has returned.
    Ended { users: BTreeSet<String>, received_before_us: u64 },
    /// The clients that the ban in this record covers when their message is due.
    Banned(Record),
    /// Clients that the rules do not allow to publish their message.
    Denied,
}

struct Predicate<F>(F);

impl<F> fmt::Debug for Predicate<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Predicate")
    }
}

impl<F: Fn(&WaitingMessage) -> bool + Send + Sync> DelayedSelection for Predicate<F> {
    fn has(&self, waiting: &WaitingMessage) -> bool {
        self.0(waiting)
    }
}

pub(crate) fn selection_of(has: impl Fn(&WaitingMessage) -> bool + Send + Sync + 'static) -> Arc<dyn DelayedSelection> {
    Arc::new(Predicate(has))
}

impl Publishers {
    pub(crate) fn selection(self, local: &Local) -> Arc<dyn DelayedSelection> {
        match self {
            Self::User(user) => selection_of(move |waiting| *waiting.delayed.client.user == *user),
            Self::Ended { users, received_before_us } => selection_of(move |waiting| {
                let DelayedMessage { client, received_at, .. } = &waiting.delayed;
                let is_of_user = &*client.client_id != API_CLIENT_ID && users.contains(&*client.user);
                is_of_user && received_at.as_micros() < received_before_us
            }),
            Self::Banned(record) => {
                let until = in_force(&record, clock::now()).and_then(|ban| ban.until);
                let ban = BanIndex::of(&record, clock::now());
                selection_of(move |waiting| {
                    let is_in_time = until.is_none_or(|until| waiting.due_at.as_micros() / 1_000 < until.0);
                    is_in_time && ban.of_client(&waiting.delayed.client).is_some()
                })
            }
            Self::Denied => {
                let acl = local.state.events.acl();
                selection_of(move |waiting| {
                    let DelayedMessage { client, message, .. } = &waiting.delayed;
                    let manner = Manner::message(message.qos(), message.retain());
                    !acl.permits(client, Action::Publish, message.topic(), manner)
                })
            }
        }
    }
}

/// What a search has found so far.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    count: usize,
    is_complete: bool,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_complete { "" } else { "at least " }, self.count)
    }
}

/// Counts or cancels messages in one tenant, or in all. Returns `None` if there are surely none, or if some nodes
/// cannot search for them.
async fn search(peers: &Arc<Peers>, only: Option<&str>, publishers: Publishers, cancels: bool) -> Option<Tally> {
    if peers.older_members().is_some() {
        return None;
    }
    let (peers, is_for_all) = (peers.clone(), only.is_none());
    let first = Step { publishers: Some(publishers), limit: READ_AT_ONCE, cancels, ..Step::default() };
    let mut next = Some((only.unwrap_or_default().to_owned(), Place::default()));
    let (progress, tally) = watch::channel(Tally::default());
    let task = spawn(async move {
        while let Some((tenant, from)) = next.filter(|_| cancels || !progress.is_closed()) {
            let step = Step { tenant, from, ..first.clone() };
            let Ok(found) = step.take(&peers).await else { return };
            next = found.onward(step.tenant, is_for_all);
            progress.send_modify(|tally| {
                tally.count += found.messages.len();
                tally.is_complete = next.is_none();
            });
        }
    });
    _ = tokio::time::timeout(SEARCH_WAIT, task).await;
    let tally = *tally.borrow();
    (tally.count > 0 || !tally.is_complete).then_some(tally)
}

/// Cancels messages in one tenant, or in all. Returns a notice for the operator.
pub(crate) async fn cancel(peers: &Arc<Peers>, only: Option<&str>, publishers: Publishers) -> Option<String> {
    let tally = search(peers, only, publishers, true).await?;
    let rest = if tally.is_complete { "" } else { "; any others are cancelled later, or dropped when they are due" };
    Some(format!("delayed messages cancelled: {tally}{rest}"))
}

/// Cancels the messages of users that were just disabled or deleted. Returns a notice for the operator.
pub(crate) async fn cancel_of_users(peers: &Arc<Peers>, tenant: &str, users: BTreeSet<String>) -> Option<String> {
    if users.is_empty() {
        return None;
    }
    let received_before_us = clock::now().after(CLOCKS_DIFFER_BY).0 * 1_000;
    cancel(peers, Some(tenant), Publishers::Ended { users, received_before_us }).await
}

/// The notice for a new password. The old one may have been stolen.
pub(crate) async fn after_new_password(peers: &Arc<Peers>, tenant: &str, user: &str) -> Option<String> {
    let tally = search(peers, Some(tenant), Publishers::User(user.to_owned()), false).await?;
    Some(format!(
        "delayed messages of the user that still wait: {tally}; to cancel them, run `bifroctl delayed cancel --tenant \
         {tenant:?} --user {user:?} --yes`"
    ))
}

/// The notice for a change of rules or roles.
pub(crate) async fn after_new_rules(peers: &Arc<Peers>, tenant: &str) -> Option<String> {
    let tally = search(peers, Some(tenant), Publishers::Denied, false).await.filter(|tally| tally.count > 0)?;
    Some(format!(
        "delayed messages that the rules deny now: {tally}; each is dropped if it is still denied when it is due"
    ))
}

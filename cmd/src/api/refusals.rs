//! The last refusal of each client, to answer "why is it not connected?". In memory, and for recent clients only.

use super::calls::Call;
use super::local::Local;
use super::{Api, clock, lock};
use bifro_api_types::Problem;
use bifro_api_types::clients::Refusal;
use bifro_core::event::{Event, EventKind};
use bifro_core::tenant::{DEFAULT_TENANT, claimed_by};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Clients of one generation. A node remembers at least as many, and at most twice that.
const GENERATION: usize = 8_192;
/// A repetition within this time is only counted, so that a flood allocates nothing.
const QUIET: Duration = Duration::from_secs(1);

calls! { Recall = "recall_refusals" }

/// The newer generation and the older one, by a hash of tenant and client id.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    hasher: RandomState,
    generations: Mutex<[HashMap<u64, Refusal>; 2]>,
}

pub(super) const fn is_refusal(kind: EventKind) -> bool {
    use EventKind as E;
    matches!(
        kind,
        E::AuthError
            | E::UnauthenticatedClient
            | E::NotAuthorizedClient
            | E::IdentifierRejected
            | E::UnacceptedProtocolVer
            | E::ProtocolError
            | E::ProtocolViolation
            | E::BadPacket
            | E::MalformedWillTopic
            | E::ServerBusy
            | E::ResourceThrottled
            | E::OutOfTenantResource
            | E::InboxTransientError
            | E::ReAuthFailed
            | E::Kicked
            | E::Idle
            | E::SubStalled
            | E::InvalidTopic
            | E::MalformedTopic
            | E::InvalidTopicFilter
            | E::MalformedTopicFilter
            | E::ExceedReceivingLimit
            | E::ExceedPubRate
            | E::TooLargeSubscription
            | E::TooLargeUnsubscription
            | E::OversizePublish
            | E::PubActionDisallow
            | E::SubActionDisallow
    )
}

/// The tenant of a refusal. Before authentication it is the one that the user name claims.
fn tenant_of(refusal: &Refusal) -> Option<&str> {
    refusal.tenant.as_deref().or_else(|| claimed_by(refusal.user.as_deref()?))
}

impl Refusals {
    pub(super) fn forget(&self, tenant: &str) {
        lock(&self.generations).iter_mut().for_each(|all| all.retain(|_, refusal| tenant_of(refusal) != Some(tenant)));
    }

    pub(super) fn note(&self, local: &Local, event: &Event) {
        let Some(client_id) = event.client_id().filter(|_| is_refusal(event.kind)) else { return };
        // A shard does not wait. A client that is refused comes again.
        let Ok(mut generations) = self.generations.try_lock() else { return };
        let ([newer, older], now) = (&mut *generations, clock::now());
        let claimed = event.unauthenticated.as_ref().and_then(|client| claimed_by(client.user.as_deref()?));
        let key = self.hasher.hash_one((event.tenant().or(claimed), client_id));
        let before = newer.get_mut(&key).filter(|before| before.kind == event.kind.name());
        let count = before.as_ref().map_or(1, |before| before.count + 1);
        if let Some(before) = before.filter(|before| {
            now.since(before.at) < QUIET
                && before.detail == *event.detail
                && before.topic.as_deref() == event.topic.as_deref().map(crate::logging::shown)
        }) {
            before.count = count;
            return;
        }
        let refusal = local.state.events.describe(event, |line| Refusal {
            at: now,
            node: local.node().to_string(),
            kind: event.kind.name().to_owned(),
            count,
            tenant: line.tenant.map(str::to_owned),
            client_id: line.client_id.unwrap_or_default().to_owned(),
            user: line.user.map(str::to_owned),
            address: line.peer.map(|peer| peer.to_string()),
            topic: line.topic.map(str::to_owned),
            decided_by: line.decided_by,
            detail: line.detail.to_owned(),
        });
        older.remove(&key);
        newer.insert(key, refusal);
        if newer.len() >= GENERATION {
            *older = std::mem::take(newer);
        }
    }
}

/// Asks a node for its newest refusals.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Recall {
    pub(super) tenant: Option<String>,
    /// Also clients that were not authenticated, whichever tenant they have claimed.
    #[serde(rename = "with_strangers")]
    pub(super) with_unauthenticated: bool,
    pub(super) client_id: Option<String>,
    pub(super) limit: usize,
}

impl Call for Recall {
    type Answer = Vec<Refusal>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Refusal>, Problem> {
        let client_id = self.client_id.as_deref().map(crate::logging::shown);
        let book = api.accounts.book();
        let is_wanted = |refusal: &&Refusal| {
            let is_of_tenant = match (&refusal.tenant, self.tenant.as_deref()) {
                (None, _) if self.with_unauthenticated => true,
                (None, Some(DEFAULT_TENANT)) if tenant_of(refusal).is_none() => {
                    refusal.user.as_ref().is_some_and(|user| book.user(DEFAULT_TENANT, user).is_some())
                }
                (_, Some(wanted)) => tenant_of(refusal) == Some(wanted),
                (own, None) => own.is_some(),
            };
            is_of_tenant && client_id.is_none_or(|wanted| wanted == refusal.client_id)
        };
        let generations = lock(&api.history.refusals.generations);
        let mut found: Vec<_> = generations.iter().flat_map(HashMap::values).filter(is_wanted).collect();
        found.sort_unstable_by_key(|refusal| std::cmp::Reverse(refusal.at));
        Ok(found.into_iter().take(self.limit).cloned().collect())
    }
}

//! The last refusal of each client. In memory, and for recent clients only.

use super::Reporter;
use crate::clock;
use bifro_access::lock;
use bifro_api_types::clients::Refusal;
use bifro_core::event::{Event, EventKind};
use bifro_core::tenant::claimed_by;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::time::Duration;

/// Clients of one generation. A node remembers at least as many, and at most twice that.
const GENERATION: usize = 8_192;
/// A repetition within this time is only counted, so that a flood allocates nothing.
const QUIET: Duration = Duration::from_secs(1);

/// The newer generation and the older one, by a hash of tenant and client id.
#[derive(Debug, Default)]
pub struct Refusals {
    hasher: RandomState,
    generations: Mutex<[HashMap<u64, Refusal>; 2]>,
}

pub const fn is_refusal(kind: EventKind) -> bool {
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
pub fn tenant_of(refusal: &Refusal) -> Option<&str> {
    refusal.tenant.as_deref().or_else(|| claimed_by(refusal.user.as_deref()?))
}

impl Refusals {
    pub fn newest(&self, limit: usize, is_wanted: &dyn Fn(&Refusal) -> bool) -> Vec<Refusal> {
        let generations = lock(&self.generations);
        let mut found: Vec<_> = generations.iter().flat_map(HashMap::values).filter(|it| is_wanted(it)).collect();
        bifro_core::sort::by_key(&mut found, |refusal| std::cmp::Reverse(refusal.at));
        found.into_iter().take(limit).cloned().collect()
    }

    pub fn forget(&self, tenant: &str) {
        lock(&self.generations).iter_mut().for_each(|all| all.retain(|_, refusal| tenant_of(refusal) != Some(tenant)));
    }

    pub(super) fn note(&self, reporter: &Reporter, event: &Event) {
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
        let refusal = reporter.log.describe(event, |line| Refusal {
            at: now,
            node: reporter.node().to_string(),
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

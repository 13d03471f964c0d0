//! Finds the clients that connect again and again, in a table of fixed size.
//!
//! Clients that share a slot vote: the holder's connections count up, those of others count down, and at zero the slot
//! changes hands. So a client that keeps coming holds its slot while a crowd connects once.

use crate::clock;
use crate::logging::shown;
use bifro_access::lock;
use bifro_api_types::Timestamp;
use bifro_api_types::status::Reconnecting;
use bifro_core::event::{Event, EventKind};
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::time::Duration;

const SLOTS: usize = 4_096;
/// A pause of this length ends a series of connections.
const PAUSE: Duration = Duration::from_secs(30);
/// Connections in a series from which a node knows the client's name. Before that nothing is allocated.
const NAMED_FROM: u64 = 3;

#[derive(Debug, Default)]
struct Slot {
    holder: u64,
    votes: u64,
    connects: u64,
    first: Timestamp,
    last: Timestamp,
    /// Tenant and client id.
    name: Option<Box<(String, String)>>,
}

#[derive(Debug)]
pub struct Reconnects {
    hasher: RandomState,
    slots: Vec<Mutex<Slot>>,
}

impl Default for Reconnects {
    fn default() -> Self {
        Self { hasher: RandomState::new(), slots: (0..SLOTS).map(|_| Mutex::default()).collect() }
    }
}

impl Reconnects {
    /// Runs on the shards.
    pub(super) fn note(&self, event: &Event) {
        if event.kind == EventKind::ClientConnected
            && &*event.detail != "re-authenticated"
            && let Some(client) = &event.client
        {
            self.count(&client.tenant, &client.client_id, clock::now());
        }
    }

    fn count(&self, tenant: &str, client_id: &str, now: Timestamp) {
        let holder = self.hasher.hash_one((tenant, client_id));
        // A shard does not wait. The clients of interest come again.
        let Ok(mut slot) = self.slots[holder as usize % SLOTS].try_lock() else { return };
        if slot.votes == 0 || now.since(slot.last) >= PAUSE {
            *slot = Slot { holder, first: now, ..Slot::default() };
        }
        if slot.holder != holder {
            slot.votes -= 1;
            return;
        }
        (slot.votes, slot.connects, slot.last) = (slot.votes + 1, slot.connects + 1, now);
        if slot.connects == NAMED_FROM {
            slot.name = Some(Box::new((tenant.to_owned(), shown(client_id).to_owned())));
        }
    }

    pub fn forget(&self, tenant: &str) {
        let is_of_tenant = |slot: &Slot| slot.name.as_ref().is_some_and(|name| name.0 == tenant);
        self.slots.iter().map(lock).filter(|slot| is_of_tenant(slot)).for_each(|mut slot| *slot = Slot::default());
    }

    /// The clients of one tenant or of all, in no order.
    pub fn list(&self, only: Option<&str>, now: Timestamp) -> Vec<Reconnecting> {
        let found = |slot: &Slot| {
            let (tenant, client_id) = slot.name.as_deref()?;
            (now.since(slot.last) < PAUSE && only.is_none_or(|only| only == tenant)).then(|| Reconnecting {
                tenant: tenant.clone(),
                client_id: client_id.clone(),
                connects: slot.connects,
                since: slot.first,
            })
        };
        self.slots.iter().filter_map(|slot| found(&lock(slot))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_keeps_coming_is_found_in_a_crowd_and_forgotten_after_a_pause() {
        let reconnects = Reconnects::default();
        (0..10).for_each(|_| reconnects.count("acme", "restless", Timestamp(0)));
        for ms in 0..100_000 {
            if ms % 500 == 0 {
                reconnects.count("acme", "restless", Timestamp(ms));
            }
            reconnects.count("acme", &format!("once-{ms}"), Timestamp(ms));
        }
        let found = |only, ms| -> Vec<_> {
            reconnects.list(only, Timestamp(ms)).into_iter().map(|one| (one.client_id, one.connects)).collect()
        };
        assert_eq!(found(None, 100_000), [("restless".to_owned(), 210)]);
        assert_eq!(found(Some("acme"), 100_000).len(), 1);
        assert_eq!(found(Some("other"), 100_000), []);
        assert_eq!(found(None, 130_000), []);
    }
}

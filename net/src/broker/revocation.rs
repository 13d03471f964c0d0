//! Ends the sessions of users whom a reload has deleted or given a new password.
//!
//! The scan of connections after a reload ends them one by one. A client that authenticated after the reload was
//! checked against the new files, and stays. An authentication in progress during the reload may have used the old
//! files, so its client is checked when it completes.

use super::Broker;
use super::completion::Awaited;
use bifro_core::client::ClientInfo;
use bifro_core::ids::{ReqId, Slot};
use bifro_core::tenant::TenantName;
use hashbrown::{HashMap, HashSet};
use std::sync::Arc;

/// Users by tenant.
pub type RevokedUsers = HashMap<TenantName, HashSet<Box<str>>>;

/// The users that the current scan disconnects.
#[derive(Debug, Default)]
pub(super) struct Revocation {
    users: Vec<Arc<RevokedUsers>>,
    /// Connections that have authenticated since the reload.
    admitted: HashSet<Slot>,
    /// Authentication requests that were open during a reload, with the users revoked by it and by later reloads.
    asked: HashMap<ReqId, Vec<Arc<RevokedUsers>>>,
}

impl Revocation {
    /// A client has been authenticated.
    fn admit(&mut self, slot: Slot) {
        if !self.users.is_empty() {
            self.admitted.insert(slot);
        }
    }
}

fn has(users: &[Arc<RevokedUsers>], client: &ClientInfo) -> bool {
    users.iter().filter_map(|users| users.get(&client.tenant)).any(|users| users.contains(&client.user))
}

impl Broker {
    /// Records the users that a reload revokes.
    pub(super) fn begin_revocation(&mut self, users: &Arc<RevokedUsers>) {
        if users.is_empty() {
            return;
        }
        self.revocation.users.push(users.clone());
        self.revocation.admitted.clear();
        self.revoke_asked(users);
    }

    /// Has these users checked when the authentication requests that are open now complete.
    pub(super) fn revoke_asked(&mut self, users: &Arc<RevokedUsers>) {
        let Revocation { asked, .. } = &mut self.revocation;
        asked.retain(|req, _| self.services.requests.contains_key(req));
        for (req, _) in self.services.requests.iter().filter(|(_, awaited)| matches!(awaited, Awaited::Auth(_))) {
            asked.entry(*req).or_default().push(users.clone());
        }
    }

    /// Called after the session has received the result of `req`. Ends it if a reload revoked its user meanwhile.
    pub(super) fn authenticated(&mut self, req: ReqId, slot: Slot) {
        self.revocation.admit(slot);
        let Some(users) = self.revocation.asked.remove(&req) else { return };
        if self.clients.conns.get(slot).and_then(|conn| conn.session.client()).is_some_and(|client| has(&users, client))
        {
            self.clients.with_session(slot, |session, cx, out| session.end_revoked(cx, out));
        }
    }

    /// Ends the connection's session if its user is revoked.
    pub(super) fn end_if_revoked(&mut self, slot: Slot) {
        let Revocation { users, admitted, .. } = &self.revocation;
        let Some(client) = self.clients.conns.get(slot).and_then(|conn| conn.session.client()) else { return };
        if !admitted.contains(&slot) && has(users, client) {
            self.clients.with_session(slot, |session, cx, out| session.end_revoked(cx, out));
        }
    }

    /// Called when the scan is complete.
    pub(super) fn end_revocation(&mut self) {
        let asked = std::mem::take(&mut self.revocation.asked);
        self.revocation = Revocation { asked, ..Revocation::default() };
    }
}

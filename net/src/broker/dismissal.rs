//! Ends the sessions of users whom a reload has deleted or given a new password.
//!
//! The scan of connections after a reload ends them one by one. A client that authenticated after the reload was
//! checked against the new files, and stays. An authentication in progress during the reload may have used the old
//! files, so its client is checked when it completes.

use super::Broker;
use super::completion::Awaited;
use bifro_core::client::ClientInfo;
use bifro_core::ids::{ReqId, Slot};
use bifro_core::ports::Services;
use bifro_core::tenant::TenantName;
use hashbrown::{HashMap, HashSet};
use std::sync::Arc;

/// Users by tenant.
pub type Dismissed = HashMap<TenantName, HashSet<Box<str>>>;

/// The users that the current scan disconnects.
#[derive(Debug, Default)]
pub(super) struct Dismissal {
    users: Vec<Arc<Dismissed>>,
    /// Connections that have authenticated since the reload.
    admitted: HashSet<Slot>,
    /// Authentication requests that were open during a reload, with the users dismissed by it and by later reloads.
    asked: HashMap<ReqId, Vec<Arc<Dismissed>>>,
}

impl Dismissal {
    /// A client has been authenticated.
    fn admit(&mut self, slot: Slot) {
        if !self.users.is_empty() {
            self.admitted.insert(slot);
        }
    }
}

fn has(users: &[Arc<Dismissed>], client: &ClientInfo) -> bool {
    users.iter().filter_map(|users| users.get(&client.tenant)).any(|users| users.contains(&client.user))
}

impl<S: Services> Broker<S> {
    /// Records the users that a reload dismisses.
    pub(super) fn begin_dismissal(&mut self, users: &Arc<Dismissed>) {
        if users.is_empty() {
            return;
        }
        self.dismissal.users.push(users.clone());
        self.dismissal.admitted.clear();
        let Dismissal { asked, .. } = &mut self.dismissal;
        asked.retain(|req, _| self.services.requests.contains_key(req));
        for (req, _) in self.services.requests.iter().filter(|(_, awaited)| matches!(awaited, Awaited::Auth(_))) {
            asked.entry(*req).or_default().push(users.clone());
        }
    }

    /// Called after the session has received the result of `req`. Ends it if a reload dismissed its user meanwhile.
    pub(super) fn authenticated(&mut self, req: ReqId, slot: Slot) {
        self.dismissal.admit(slot);
        let Some(users) = self.dismissal.asked.remove(&req) else { return };
        if self.clients.conns.get(slot).and_then(|conn| conn.session.client()).is_some_and(|client| has(&users, client))
        {
            self.clients.with_session(slot, |session, cx, out| session.dismiss(cx, out));
        }
    }

    /// Ends the connection's session if its user is dismissed.
    pub(super) fn dismiss(&mut self, slot: Slot) {
        let Dismissal { users, admitted, .. } = &self.dismissal;
        let Some(client) = self.clients.conns.get(slot).and_then(|conn| conn.session.client()) else { return };
        if !admitted.contains(&slot) && has(users, client) {
            self.clients.with_session(slot, |session, cx, out| session.dismiss(cx, out));
        }
    }

    /// Called when the scan is complete.
    pub(super) fn end_dismissal(&mut self) {
        let asked = std::mem::take(&mut self.dismissal.asked);
        self.dismissal = Dismissal { asked, ..Dismissal::default() };
    }
}

//! Users who were deleted, or have other passwords: a reload ends their sessions.
//!
//! The tour after a reload ends them one after the other. Whoever has been authenticated since is good by the new files, and stays. Who is being authenticated when the
//! reload comes may be compared with the old ones, and is looked at when the answer is there.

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

/// Whom the tour under way dismisses.
#[derive(Debug, Default)]
pub(super) struct Dismissal {
    users: Vec<Arc<Dismissed>>,
    /// Connections whose clients were authenticated since.
    admitted: HashSet<Slot>,
    /// Questions to the authentication that were under way when a reload came, with whom it and later ones dismiss.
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
    /// A reload dismisses these.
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

    /// The authentication has answered `req`, and the session knows: whoever was compared with the files of before may have to go.
    pub(super) fn authenticated(&mut self, req: ReqId, slot: Slot) {
        self.dismissal.admit(slot);
        let Some(users) = self.dismissal.asked.remove(&req) else { return };
        if self.clients.conns.get(slot).and_then(|conn| conn.session.client()).is_some_and(|client| has(&users, client))
        {
            self.clients.with_session(slot, |session, cx, out| session.dismiss(cx, out));
        }
    }

    /// The tour has come to a connection.
    pub(super) fn dismiss(&mut self, slot: Slot) {
        let Dismissal { users, admitted, .. } = &self.dismissal;
        let Some(client) = self.clients.conns.get(slot).and_then(|conn| conn.session.client()) else { return };
        if !admitted.contains(&slot) && has(users, client) {
            self.clients.with_session(slot, |session, cx, out| session.dismiss(cx, out));
        }
    }

    /// The tour is over.
    pub(super) fn end_dismissal(&mut self) {
        let asked = std::mem::take(&mut self.dismissal.asked);
        self.dismissal = Dismissal { asked, ..Dismissal::default() };
    }
}

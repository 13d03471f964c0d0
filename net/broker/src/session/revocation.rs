//! Applies a reload to all sessions, and ends those of users whom it has deleted or given a new password, and
//! those whose certificates or providers are no longer trusted.
//!
//! The scan of connections after a reload ends them one by one. A client that authenticated after the reload was
//! checked against the new files, and stays. An authentication in progress during the reload may have used the old
//! files, so its client is checked when it completes.

use crate::clients::Clients;
use crate::hub::port::{Awaited, Port};
use bifro_core::event::EventKind;
use bifro_core::ids::{ReqId, Slot};
use bifro_mqtt::reason::Reason;
use bifro_process::RevokedUsers;
use hashbrown::{HashMap, HashSet};
use std::sync::Arc;

/// Sessions checked per turn after a reload. Each asks for one permission per subscription.
const RELOADS_PER_TURN: u32 = 64;

/// The users that the current scan disconnects.
#[derive(Debug, Default)]
pub(crate) struct Revocation {
    /// The next connection to check.
    next: Option<u32>,
    users: Vec<Arc<RevokedUsers>>,
    /// Connections that have authenticated since the reload.
    admitted: HashSet<Slot>,
    /// Authentication requests that were open during a reload, with the users revoked by it and by later reloads.
    asked: HashMap<ReqId, Vec<Arc<RevokedUsers>>>,
}

/// Ends a session if its user is among `users`.
fn end_if_among(users: &[Arc<RevokedUsers>], clients: &mut Clients, slot: Slot) {
    let Some(client) = clients.conns.get(slot).and_then(|conn| conn.session.client()) else { return };
    if users.iter().filter_map(|users| users.get(&client.tenant)).any(|users| users.contains(&client.user)) {
        clients.with_session(slot, |session, cx, out| session.end_revoked(cx, out));
    }
}

/// Ends a session whose certificate its listener no longer trusts. Returns whether it did.
pub(crate) fn end_if_distrusted(clients: &mut Clients, slot: Slot) -> bool {
    let objection = clients.conns.get(slot).and_then(|conn| conn.staged.as_ref()?.pipeline.objection());
    let Some(detail) = objection else { return false };
    expel(clients, slot, detail);
    true
}

/// Ends a session if a setting that its login rests on is gone.
fn end_if_groundless(clients: &mut Clients, slot: Slot) {
    if let Some(detail) = clients.objection_to_login(slot) {
        expel(clients, slot, detail);
    }
}

fn expel(clients: &mut Clients, slot: Slot, detail: &'static str) {
    clients.expel(slot, Reason::NOT_AUTHORIZED, EventKind::NotAuthorizedClient, detail, false);
}

impl Revocation {
    /// Begins the scan after a reload that revokes `users`.
    pub(crate) fn begin(&mut self, services: &Port, users: &Arc<RevokedUsers>) {
        self.next = Some(0);
        if !users.is_empty() {
            self.users.push(users.clone());
            self.admitted.clear();
        }
        self.revoke_asked(services, users);
    }

    /// Has these users checked when the authentication requests that are open now complete.
    pub(crate) fn revoke_asked(&mut self, services: &Port, users: &Arc<RevokedUsers>) {
        self.asked.retain(|req, _| services.requests.contains_key(req));
        for (req, _) in services.requests.iter().filter(|(_, awaited)| matches!(awaited, Awaited::Auth(_))) {
            self.asked.entry(*req).or_default().push(users.clone());
        }
    }

    /// Called after the session has received the result of `req`. Ends it if a reload revoked its user meanwhile.
    pub(crate) fn authenticated(&mut self, clients: &mut Clients, req: ReqId, slot: Slot) {
        if !self.users.is_empty() {
            self.admitted.insert(slot);
        }
        if let Some(users) = self.asked.remove(&req) {
            end_if_among(&users, clients, slot);
            end_if_groundless(clients, slot);
        }
    }

    pub(crate) const fn is_scanning(&self) -> bool {
        self.next.is_some()
    }

    /// Applies the reload to the next few sessions.
    pub(crate) fn scan(&mut self, clients: &mut Clients) {
        let Some(start) = self.next else { return };
        let end = start.saturating_add(RELOADS_PER_TURN).min(clients.conns.bound());
        for index in start..end {
            let Some(slot) = clients.conns.at(index) else { continue };
            end_if_distrusted(clients, slot);
            if !self.admitted.contains(&slot) {
                end_if_among(&self.users, clients, slot);
            }
            end_if_groundless(clients, slot);
            clients.with_session(slot, |session, cx, out| session.handle_reloaded(cx, out));
        }
        self.next = Some(end);
        if end == clients.conns.bound() {
            *self = Self { asked: std::mem::take(&mut self.asked), ..Self::default() };
        }
    }
}

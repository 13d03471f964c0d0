//! Shows a shard's traffic to operators. While nobody watches, each hook costs one test of an `Option`.

use super::Clients;
use super::conn::Conn;
use bifro_core::client::Client;
use bifro_core::event::Event;
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_mqtt::session::{Closed, Status};
use bifro_process::{BrokerSettings, ConnectionTerms, Observed};

#[inline(never)]
pub(super) fn terms_of(conn: &Conn, settings: &BrokerSettings) -> ConnectionTerms {
    let Status { keep_alive_s, expiry_s, clean_start, .. } = conn.session.status();
    let mut listeners = settings.listeners.iter();
    let listener = conn.permit.as_ref().and_then(|permit| listeners.position(|one| permit.is_of(&one.limiter)));
    ConnectionTerms { listener, since: conn.traffic.since, keep_alive_s, expiry_s, clean_start }
}

impl Clients {
    /// Why the listener of a connection no longer admits its login.
    pub(crate) fn objection_to_login(&self, slot: Slot) -> Option<&'static str> {
        let conn = self.conns.get(slot)?;
        let listener = terms_of(conn, &self.settings).listener?;
        self.authorizer.objection_to_login(conn.session.client()?, listener)
    }

    pub(crate) fn observe_message(&self, tenant: TenantIdx, client: Option<&Client>, view: &MessageView<'_>) {
        if let Some(observer) = &self.observers.messages {
            observer.observe(Observed::Published(&self.tenants.ctx(tenant).name, client, view));
        }
    }

    /// Call it before [`Self::begin_closing`].
    pub(crate) fn observe_end(&self, slot: Slot, closed: Closed) {
        if let Some(observer) = &self.observers.presence
            && let Some(conn) = self.conns.get(slot).filter(|conn| conn.admitted)
            && let Some(client) = conn.session.client()
        {
            observer.observe(Observed::Disconnected(client, slot, &terms_of(conn, &self.settings), closed));
        }
    }

    /// Passes an event to the log, and to those who trace a client.
    pub(crate) fn report(&self, event: &Event) {
        (self.events)(event);
        if let Some(observer) = &self.observers.packets {
            observer.observe(Observed::Event(event));
        }
    }
}

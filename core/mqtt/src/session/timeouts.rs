//! The session's timers: Keep Alive, credential expiry, resends to 3.x clients, and the end of an inbox's backlog.

use super::deliver::resend_rule;
use super::in_flight::{Awaits, Outbound};
use super::{Cx, Outbox, Session, Violation};
use crate::packet::Packet;
use alloc::sync::Arc;
use bifro_core::client::ClientInfo;
use bifro_core::event::EventKind;
use bifro_core::limits::INBOX_PUSH_WINDOW;
use bifro_core::time::{Instant, earlier};
use core::time::Duration;

impl Session {
    /// When [`Session::handle_timeout`] should be called next. The driver may be late by a tick of its wheel, and need
    /// not ask again before it has fired unless a call returned a nearer time.
    pub fn next_timeout(&self) -> Option<Instant> {
        if !self.is_connected() {
            return None;
        }
        let resend_at = self.outbound.as_deref().and_then(|outbound| outbound.resend_at);
        let next = earlier(earlier(self.keep_alive_deadline(), self.expires_at()), resend_at);
        self.requests.as_deref().map_or(next, |requests| earlier(next, requests.lookups.backlog_silent_at))
    }

    /// Fires what is due.
    pub fn handle_timeout(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        if !self.is_connected() {
            return;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= cx.now);
        if is_due(self.expires_at()) {
            return self.fail(cx, Violation::CredentialsExpired, out);
        }
        if is_due(self.keep_alive_deadline()) {
            return self.fail(cx, Violation::KeepAlive, out); // [MQTT-3.1.2-24] [MQTT5-3.1.2-22]
        }
        if is_due(self.requests.as_deref().and_then(|requests| requests.lookups.backlog_silent_at)) {
            self.handle_silent_backlog(cx, out);
        }
        self.resend(cx, out);
    }

    /// Whether messages wait until the client reads or acknowledges earlier ones. An inbox keeps them to itself while
    /// its push window is full.
    #[inline]
    pub fn is_held_up(&self) -> bool {
        let waits = |outbound: &Outbound| {
            !outbound.is_clear() || outbound.in_flight.len() >= INBOX_PUSH_WINDOW && self.is_persistent()
        };
        self.outbound.as_deref().is_some_and(waits)
    }

    /// Whether messages wait for acknowledgements of a client that has no Keep Alive. No timer of the session would
    /// end that wait.
    pub fn is_held_up_without_keep_alive(&self) -> bool {
        let owes = |outbound: &Outbound| outbound.in_flight.iter().any(|message| message.awaits != Awaits::Nothing);
        self.keep_alive_s == 0 && self.is_held_up() && self.outbound.as_deref().is_some_and(owes)
    }

    /// One and a half Keep Alive after the last packet.
    pub fn keep_alive_deadline(&self) -> Option<Instant> {
        let keep_alive = Duration::from_secs(self.keep_alive_s.into());
        (self.keep_alive_s > 0).then(|| self.last_packet_at + keep_alive + keep_alive / 2)
    }

    /// Recomputes the credentials' expiry with `convert` after a wall-clock step. Returns false if they do not expire.
    pub fn reckon_credentials(&mut self, convert: impl FnOnce(Instant) -> Instant) -> bool {
        let Some(client) = &mut self.client else { return false };
        let Some(before) = client.expires_at else { return false };
        *client = Arc::new(ClientInfo { expires_at: Some(convert(before)), ..ClientInfo::clone(client) });
        true
    }

    /// When the credentials expire.
    pub fn expires_at(&self) -> Option<Instant> {
        self.client.as_deref().and_then(|client| client.expires_at)
    }

    fn resend(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let rule = resend_rule(self.version, &cx.tenant.settings);
        let Some(outbound) = self.outbound.as_deref_mut() else { return };
        if outbound.resend_at.is_none_or(|at| at > cx.now) {
            return;
        }
        let Some(rule) = rule else {
            outbound.resend_at = None; // switched off by a reload
            return;
        };
        if out.congested {
            outbound.resend_at = Some(cx.now + rule.after); // the first copy may still be unsent
            return;
        }
        let sent = outbound.resend(cx.now, rule, self.version, out.wire);
        out.tally.publishes_sent = out.tally.publishes_sent.wrapping_add(sent);
    }

    /// PINGREQ is answered with PINGRESP [MQTT-3.12.4-1] [MQTT5-3.12.4-1].
    pub(super) fn handle_pingreq(&self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.send(&Packet::PingResp, out);
        if cx.tenant.settings.debug_mode {
            self.event(EventKind::PingReq, "", out);
        }
    }
}

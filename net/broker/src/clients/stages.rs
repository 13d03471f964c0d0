//! Takes PROXY, TLS and WebSocket off the input of a connection.

use super::Clients;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_mqtt::session::Origin;
use bifro_transport::limiter::ConnRefusal;
use bifro_transport::stage::websocket::{UpgradeRefusal, WsError};
use bifro_transport::stage::{Introduction, StageError};

/// What the stages have found besides MQTT bytes.
pub(crate) struct Unwrapped {
    /// False if the client behind a proxy has too many connections. Its bytes must not be handled then.
    pub(crate) is_admitted: bool,
    pub(crate) error: Option<StageError>,
    pub(crate) has_peer_closed: bool,
}

impl Clients {
    /// Passes received bytes through the stages of their connection, and appends the MQTT bytes to `app`.
    pub(crate) fn unwrap_stages(&mut self, slot: Slot, bytes: &[u8], app: &mut Vec<u8>) -> Unwrapped {
        let conn = self.conns.get_mut(slot).expect("the caller has found the connection");
        let staged = conn.staged.as_mut().expect("the caller has found the stages");
        let was_done = staged.pipeline.handshake_done();
        let error = staged.pipeline.receive(bytes, app, &mut staged.net).err();
        let has_peer_closed = staged.pipeline.peer_closed();
        let mut is_admitted = true;
        if !was_done && staged.pipeline.handshake_done() {
            let peer = staged.pipeline.peer();
            if let Some(origin) = conn.session.origin_mut() {
                let Introduction { server_name, certificate } = staged.pipeline.introduce();
                let elsewhere = staged.pipeline.take_elsewhere();
                *origin = Origin { peer, elsewhere, server_name, certificate, ..*origin };
            }
            // Behind a proxy, the limit applies to the client's address.
            if let (Some(permit), Some(peer)) = (&mut conn.permit, peer) {
                is_admitted = permit.identify(peer.ip()).is_ok();
            }
        }
        if staged.pipeline.is_passthrough() && staged.net.is_empty() {
            conn.staged = None;
        }
        conn.mark_dirty(&mut self.dirty);
        if !is_admitted {
            self.metrics.connections_refused.add(1);
        }
        Unwrapped { is_admitted, error, has_peer_closed }
    }

    /// Ends a connection that [`Self::unwrap_stages`] has not admitted.
    pub(crate) fn refuse_address(&mut self, slot: Slot) {
        let refusal = ConnRefusal::PerAddress;
        let event = Event::of(EventKind::ConnectionRefused, None, refusal.to_string()).because_of(refusal.setting());
        self.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
    }

    /// A stage rejected the peer's input. Its error response is sent, then the connection is closed.
    pub(crate) fn stage_failed(&mut self, slot: Slot, error: &StageError) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        self.metrics.handshake_failures.add(1);
        // The stage has already written its closing message.
        conn.activity.to_mut().ending.stages_closed = true;
        if let (Some(staged), Some(origin)) = (&conn.staged, conn.session.origin_mut()) {
            origin.peer = staged.pipeline.peer();
        }
        // A plain HTTP request to a WebSocket port is treated as a health probe.
        let is_probe = matches!(error, StageError::WebSocket(WsError::Upgrade(UpgradeRefusal::NoUpgrade)));
        let kind = if is_probe { EventKind::Probed } else { EventKind::ChannelError };
        let event = Event::of(kind, None, error.to_string());
        self.with_session(slot, |session, cx, out| session.abandon(cx, event, out));
    }
}

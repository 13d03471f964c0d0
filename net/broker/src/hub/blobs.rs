//! Loads the [blobs](bifro_core::blob) of the messages that the services hand to sessions.

use crate::Broker;
use crate::broker::completions::{Awaited, Requests};
use crate::publish::Event;
use bifro_core::blob::BlobBytes;
use bifro_core::ids::{ReqId, Slot};
use bifro_core::message::{Message, QoS};
use bifro_core::ports::InboxMessage;
use std::sync::Arc;

/// Publishers of bulk input pause while blobs of this size wait for other nodes, or a quarter of the shard's budget.
const OFFERED_BYTES_MAX: u64 = 32 << 20;

impl Requests<'_> {
    /// Prepares a message for a connection. Its session queues the message until its blob, if any, is loaded.
    #[inline]
    pub(crate) fn load_blob(&mut self, conn: Slot, message: &mut Arc<Message>, is_stored: bool) {
        let Some(blob) = message.blob() else { return };
        let Some(tenant) = self.clients.conns.get(conn).map(|conn| conn.session.tenant()) else { return };
        let (key, blob) = ((blob.id(), is_stored), self.clients.hold_blob(tenant, blob, is_stored));
        *message = message.view().with_blob(&blob);
        if blob.is_pending() && self.clients.blobs.wait(key, conn) {
            let req = self.services.expect(Awaited::Blob(key));
            self.services.ask().load_blob(self.clients.now, req, message, None, is_stored);
        }
    }

    /// The same for the member of a group at this place. `None` if the message has no blob.
    #[inline]
    pub(crate) fn load_for_member(&mut self, place: Slot, message: &Arc<Message>) -> Option<Arc<Message>> {
        let mut message = message.blob().map(|_| message.clone())?;
        self.load_blob(self.clients.member_at(place)?, &mut message, false);
        Some(message)
    }

    #[inline]
    pub(crate) fn load_queued_blob(&mut self, conn: Slot, queued: &mut InboxMessage) {
        self.load_blob(conn, &mut queued.message, queued.qos != QoS::AtMostOnce);
    }
}

impl Broker {
    /// A blob is staged, is loaded with these `bytes`, or could not be loaded.
    pub(crate) fn handle_blob(&mut self, req: ReqId, bytes: Option<BlobBytes>) {
        match self.services.requests.remove(&req) {
            Some(Awaited::Blob(key)) => self.clients.blob_loaded(key, bytes),
            Some(Awaited::OperatorBlob(retention)) => self.set_for_operator(*retention),
            Some(Awaited::DelayedBlob(tenant, due)) => self.delayed_blob_loaded(tenant, &due, bytes),
            _ => self.route(Event::BlobReady(req, bytes)),
        }
    }

    /// Whether blobs or large messages are published faster than other nodes take them.
    pub(crate) fn are_blobs_behind(&self) -> bool {
        let bytes = self.services().offered_bytes().max(self.router.crowded_large_bytes());
        bytes > OFFERED_BYTES_MAX.min(self.clients.budget.bytes() / 4)
    }
}

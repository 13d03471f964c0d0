//! The [blobs](bifro_core::blob) that the connections of this shard hold.
//!
//! Each message gets this shard's own handle of its blob before a session sees it. So a blob is loaded once for all
//! sessions, and counts against the budget once, until the last connection has dropped the handle.

use super::Clients;
use bifro_core::blob::{Blob, BlobBytes, BlobId};
use bifro_core::ids::{Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::ports::LivePlaces;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// A turn looks for dropped handles until it has met this many that are in use.
const CHECKED_PER_TURN: usize = 32;

/// A blob, and whether a range stores its message. Only such a message waits for a node that is down.
pub(crate) type BlobKey = (BlobId, bool);

#[derive(Debug, Default)]
pub(crate) struct HeldBlobs {
    handles: HashMap<BlobKey, Weak<Blob>>,
    /// The same keys, each with the tenant that pays for it.
    charged: VecDeque<(BlobKey, TenantIdx)>,
    /// The blobs that are being loaded, and the connections that wait for them.
    loading: HashMap<BlobKey, Vec<Slot>>,
}

impl HeldBlobs {
    pub(super) fn bytes(&self) -> u64 {
        self.charged.iter().map(|((id, _), _)| u64::from(id.bytes)).sum()
    }

    /// Returns true if the blob is not being loaded yet.
    pub(crate) fn wait(&mut self, key: BlobKey, conn: Slot) -> bool {
        let waiting = self.loading.entry(key).or_default();
        waiting.push(conn);
        waiting.len() == 1
    }
}

impl Clients {
    /// The connection of the group member at this place.
    pub(crate) fn member_at(&self, place: Slot) -> Option<Slot> {
        Some(self.fanout.entry(place)?.subscribers.first()?.conn)
    }

    /// This shard's handle of a blob. It is loaded if `blob` is.
    pub(crate) fn hold_blob(&mut self, tenant: TenantIdx, blob: &Blob, is_stored: bool) -> Arc<Blob> {
        let key = (blob.id(), is_stored);
        let known = self.blobs.handles.get(&key).and_then(Weak::upgrade);
        // A blob that was not found may be back by now.
        let handle = known
            .filter(|known| known.is_pending() || known.bytes().is_some())
            .unwrap_or_else(|| Blob::pending(blob.id()));
        let before = self.blobs.handles.insert(key, Arc::downgrade(&handle));
        if before.is_none() {
            self.blobs.charged.push_back((key, tenant));
            self.budget.recount(tenant, &mut 0, blob.id().bytes.into());
        }
        if let Some(bytes) = blob.bytes() {
            handle.resolve(Some(bytes.clone()));
        }
        handle
    }

    /// As [`Self::deliver_live`], for a message with this loaded blob.
    #[cold]
    pub(crate) fn deliver_blob(
        &mut self,
        tenant: TenantIdx,
        view: &MessageView<'_>,
        blob: &Blob,
        places: &LivePlaces,
    ) -> Option<Slot> {
        let message = view.with_blob(&self.hold_blob(tenant, blob, false));
        self.deliver_live(tenant, &message.view(), Some(&message), places)
    }

    /// Lets the connections go on that wait for a blob. Without `bytes`, they drop its messages.
    pub(crate) fn blob_loaded(&mut self, key: BlobKey, bytes: Option<BlobBytes>) {
        if let Some(handle) = self.blobs.handles.get(&key).and_then(Weak::upgrade) {
            handle.resolve(bytes);
        }
        for conn in self.blobs.loading.remove(&key).unwrap_or_default() {
            self.work += 1;
            self.with_session(conn, |session, cx, out| session.handle_writable(cx, out));
        }
    }

    /// Frees the budget of blobs that no connection holds any more. Call it once in each turn.
    pub(crate) fn release_blobs(&mut self) {
        let HeldBlobs { handles, charged, .. } = &mut self.blobs;
        let mut in_use = 0;
        while in_use < charged.len().min(CHECKED_PER_TURN)
            && let Some((key, tenant)) = charged.pop_front()
        {
            if handles[&key].strong_count() > 0 {
                charged.push_back((key, tenant));
                in_use += 1;
            } else {
                handles.remove(&key);
                self.budget.recount(tenant, &mut { key.0.bytes }, 0);
            }
        }
    }
}

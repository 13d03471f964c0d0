//! Loads [blobs](bifro_core::blob) to show messages, and stores those of a backup.

use crate::Answer;
use crate::local::Local;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::Problem;
use bifro_api_types::backup::{BlobQuery, Queued, SavedBlob};
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::ShownMessage;
use bifro_broker::AdminCommand;
use bifro_core::admin::StoreCommand;
use bifro_core::blob::{Blob, BlobBytes, BlobId};
use bifro_core::ids::keyed_hash;
use bifro_core::message::{Message, MessageView};
use bifro_core::timing::api::WORK_TIMEOUT;
use bifro_events::message;
use std::collections::HashSet;
use std::sync::Arc;

/// A large payload for a backup.
pub async fn read_blob(local: Arc<Local>, _: Principal, query: BlobQuery) -> Answer<SavedBlob> {
    let bytes = load(&local, parse("id", &query.id)?).await?;
    Ok(SavedBlob { payload_base64: bytes.map(|bytes| STANDARD.encode(&*bytes)) })
}

fn parse(field: &str, text: &str) -> Answer<BlobId> {
    BlobId::parse(text).ok_or_else(|| Problem::invalid(field, "this is not the name of a large payload"))
}

/// `None` if no node has it.
async fn load(local: &Local, id: BlobId) -> Answer<Option<BlobBytes>> {
    let loaded = local.shards.ask(0, WORK_TIMEOUT, |reply| AdminCommand::Store(StoreCommand::LoadBlob(id, reply)));
    loaded.await.map_err(|_| Problem::unavailable("a large payload is on a node that is slow or down: try again"))
}

/// As [`message::show`], but loads the blob first. If that is lost, the message is shown as truncated.
pub(crate) async fn show(local: &Local, view: MessageView<'_>, bytes_max: usize) -> Answer<ShownMessage> {
    let bytes = match view.blob.filter(|_| bytes_max > 0) {
        Some(blob) => load(local, blob.id()).await?,
        None => None,
    };
    let payload = bytes.as_deref().unwrap_or(view.payload);
    Ok(message::show(&local.clock, &MessageView { payload, ..view }, bytes_max))
}

/// The blobs that this node has stored for one page of a backup.
#[derive(Debug, Default)]
pub(crate) struct RestoredBlobs(HashSet<BlobId>);

impl RestoredBlobs {
    /// Rebuilds a message. A node that cannot store its blob keeps the payload inside it.
    pub(crate) async fn rebuild(&mut self, local: &Local, tenant: &str, queued: &Queued) -> Answer<Arc<Message>> {
        let (shown, Some(name)) = (&queued.message, &queued.blob) else {
            return message::rebuild(&local.clock, &queued.message);
        };
        let mut id = parse("blob", name)?;
        // So the backup of one tenant cannot name a payload of another.
        id.key = id.key.map(|word| keyed_hash(word, &[tenant.as_bytes(), name.as_bytes()]));
        let (message, blob) = if shown.truncated {
            (message::rebuild(&local.clock, &ShownMessage { payload_bytes: 0, ..shown.clone() })?, Blob::pending(id))
        } else {
            let message = message::rebuild(&local.clock, shown)?;
            if !id.matches(message.payload()) {
                return Err(Problem::invalid("blob", "it names another payload: remove this field"));
            }
            let blob = Blob::loaded(id, message.payload().to_vec().into());
            (message, blob)
        };
        let store = |reply| AdminCommand::Store(StoreCommand::StoreBlob(blob, reply));
        if self.0.contains(&id) || local.shards.ask(0, WORK_TIMEOUT, store).await? {
            self.0.insert(id);
            Ok(message.view().with_blob(&Blob::pending(id)))
        } else if shown.truncated {
            let detail = format!("the cluster lacks the payload {name}: send the page with its payloads");
            Err(Problem::too_early(detail))
        } else {
            Ok(message)
        }
    }
}

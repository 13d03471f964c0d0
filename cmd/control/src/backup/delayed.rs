//! The part of backups that has delayed messages. They keep their dates, and those that are past are due at once, with
//! what is left of their lifetime.

use super::Page;
use super::restore::import;
use crate::Answer;
use crate::calls::entries::client_of;
use crate::calls::walk::{PAGE_BYTES, PAGE_TIME};
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::join_all;
use crate::messages::blobs::RestoredBlobs;
use crate::messages::delayed::walk::{Place, READ_AT_ONCE, Step, bytes_of, can_delay, operate, survey};
use crate::records::RecordStore;
use bifro_api_types::Problem;
use bifro_api_types::backup::{BackupEntry, SavedDelayed};
use bifro_core::delayed::{DelayedId, DelayedMessage, DelayedOp, DelayedOutcome, WaitingMessage};
use bifro_core::ports::PortError;
use bifro_core::time::Instant;
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

calls! { RecordStore: ImportDelayed = "import_delayed" }

/// A tenant, and a place among its messages.
pub(crate) type DelayedOffset = (String, Place);

/// A page of messages, and where the backup goes on.
pub(crate) async fn export_delayed(
    peers: &Peers,
    from: DelayedOffset,
    only: Option<&str>,
) -> Answer<Page<DelayedOffset>> {
    let (began, mut entries, mut bytes, mut next) = (std::time::Instant::now(), Vec::new(), 0, Some(from));
    while let Some((tenant, from)) = next.take_if(|_| bytes < PAGE_BYTES && began.elapsed() < PAGE_TIME) {
        let step =
            Step { tenant, from, limit: READ_AT_ONCE, payload_bytes_max: usize::MAX, exports: true, ..Step::default() };
        let found = step.take(peers).await?;
        next = found.onward(step.tenant, only.is_none());
        // A message whose blob is gone could not be sent either.
        for (_, saved) in found.messages.into_iter().filter(|(_, saved)| !saved.queued.message.truncated) {
            bytes += bytes_of(&saved);
            entries.push(BackupEntry::Delayed(Box::new(saved)));
        }
    }
    Ok((entries, next))
}

pub(crate) async fn restore_delayed(peers: &Peers, messages: Vec<SavedDelayed>) -> Answer<()> {
    if !can_delay(&peers.local).await? {
        return Err(Problem::conflict(
            "the backup has delayed messages, which need a disk: restore it on a node with node.data_dir",
        ));
    }
    import(peers, messages.len(), ImportDelayed(messages)).await
}

/// Gives a node delayed messages. It answers with the indexes of those that its ranges have.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ImportDelayed(Vec<SavedDelayed>);

async fn rebuild(local: &Local, saved: &SavedDelayed, blobs: &mut RestoredBlobs) -> Answer<WaitingMessage> {
    let id = DelayedId::parse(&saved.id).ok_or_else(|| Problem::invalid("id", "this is not the id of a message"))?;
    let delayed = DelayedMessage {
        client: client_of(&saved.publisher)?,
        received_at: Instant::from_micros(saved.received_at_us),
        lifetime: saved.expiry_us.map(Duration::from_micros),
        message: blobs.rebuild(local, &saved.publisher.tenant, &saved.queued).await?,
    };
    Ok(WaitingMessage { id, due_at: Instant::from_micros(saved.due_at_us), delayed })
}

impl Call for ImportDelayed {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = Vec<usize>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Vec<usize>> {
        let (shards, mut blobs) = (survey(&store.local, "").await?, RestoredBlobs::default());
        let homes = shards.iter().enumerate().flat_map(|(at, shard)| shard.served.iter().map(move |it| (it.0, at)));
        let (homes, mut schedules) = (homes.collect::<HashMap<_, _>>(), BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
        for (at, saved) in self.0.iter().enumerate() {
            let (tenant, message) = (&*saved.publisher.tenant, rebuild(&store.local, saved, &mut blobs).await?);
            let range = shards[0].placement.range_of(tenant, message.delayed.message.topic());
            if let Some(&shard) = homes.get(&range) {
                schedules.entry((tenant, (shard, range))).or_default().extend([(at, message)]);
            }
        }
        let (mut asked, mut last) = (Vec::new(), None);
        for ((name, place), (indexes, messages)) in schedules {
            if last.replace(name) != Some(name) {
                bifro_core::tenant::check_name(name).map_err(|problem| Problem::invalid("tenant", problem))?;
                store.enforcer.introduce(name).await?;
            }
            let Some(tenant) = store.local.registry.find(name) else { continue };
            let outcome = operate(&store.local, &tenant, place, DelayedOp::Restore(messages));
            asked.push(async move { (outcome.await, name, indexes) });
        }
        let mut applied = Vec::new();
        for (outcome, tenant, mut indexes) in join_all(asked).await {
            match outcome? {
                DelayedOutcome::Elsewhere => {}
                DelayedOutcome::Full => return Err(store.local.refused(tenant, PortError::QuotaExceeded)),
                DelayedOutcome::Done(..) => applied.append(&mut indexes),
            }
        }
        Ok(applied)
    }
}

//! The part of backups that has delayed messages. They keep their dates, and those that are past are due at once, with
//! what is left of their lifetime.

use super::Answer;
use super::blobs::RestoredBlobs;
use super::delayed_walk::{Place, READ_AT_ONCE, Step, bytes_of, can_delay, operate, survey};
use super::entries::client_of;
use super::restore::import;
use crate::Control;
use crate::calls::Call;
use crate::tasks::join_all;
use crate::walk::{PAGE_BYTES, PAGE_TIME};
use bifro_api_types::Problem;
use bifro_api_types::backup::{BackupEntry, SavedDelayed};
use bifro_core::delayed::{DelayedId, DelayedMessage, DelayedOp, DelayedOutcome, WaitingMessage};
use bifro_core::ports::PortError;
use bifro_core::time::Instant;
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

calls! { ImportDelayed = "import_delayed" }

/// A tenant, and a place among its messages.
pub(super) type DelayedOffset = (String, Place);

/// A page of messages, and where the backup goes on.
pub(super) async fn export_delayed(
    control: &Arc<Control>,
    from: DelayedOffset,
    only: Option<&str>,
) -> Answer<(Vec<BackupEntry>, Option<DelayedOffset>)> {
    let (began, mut entries, mut bytes, mut next) = (std::time::Instant::now(), Vec::new(), 0, Some(from));
    while let Some((tenant, from)) = next.take_if(|_| bytes < PAGE_BYTES && began.elapsed() < PAGE_TIME) {
        let step =
            Step { tenant, from, limit: READ_AT_ONCE, payload_bytes_max: usize::MAX, exports: true, ..Step::default() };
        let found = step.take(control).await?;
        next = found.onward(step.tenant, only.is_none());
        // A message whose blob is gone could not be sent either.
        for (_, saved) in found.messages.into_iter().filter(|(_, saved)| !saved.queued.message.truncated) {
            bytes += bytes_of(&saved);
            entries.push(BackupEntry::Delayed(Box::new(saved)));
        }
    }
    Ok((entries, next))
}

pub(super) async fn restore_delayed(control: &Arc<Control>, messages: Vec<SavedDelayed>) -> Answer<()> {
    if !can_delay(&control.local).await? {
        return Err(Problem::conflict(
            "the backup has delayed messages, which need a disk: restore it on a node with node.data_dir",
        ));
    }
    import(control, messages.len(), ImportDelayed(messages)).await
}

/// Gives a node delayed messages. It answers with the indexes of those that its ranges have.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ImportDelayed(Vec<SavedDelayed>);

async fn rebuild(control: &Control, saved: &SavedDelayed, blobs: &mut RestoredBlobs) -> Answer<WaitingMessage> {
    let id = DelayedId::parse(&saved.id).ok_or_else(|| Problem::invalid("id", "this is not the id of a message"))?;
    let delayed = DelayedMessage {
        client: client_of(&saved.publisher)?,
        received_at: Instant::from_micros(saved.received_at_us),
        lifetime: saved.expiry_us.map(Duration::from_micros),
        message: blobs.rebuild(&control.local, &saved.publisher.tenant, &saved.queued).await?,
    };
    Ok(WaitingMessage { id, due_at: Instant::from_micros(saved.due_at_us), delayed })
}

impl Call for ImportDelayed {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = Vec<usize>;

    async fn run(self, control: &Arc<Control>) -> Answer<Vec<usize>> {
        let (shards, mut blobs) = (survey(&control.local, "").await?, RestoredBlobs::default());
        let homes = shards.iter().enumerate().flat_map(|(at, shard)| shard.served.iter().map(move |it| (it.0, at)));
        let (homes, mut schedules) = (BTreeMap::from_iter(homes), BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
        for (at, saved) in self.0.iter().enumerate() {
            let (tenant, message) = (&*saved.publisher.tenant, rebuild(control, saved, &mut blobs).await?);
            let range = shards[0].placement.range_of(tenant, message.delayed.message.topic());
            if let Some(&shard) = homes.get(&range) {
                schedules.entry((tenant, (shard, range))).or_default().extend([(at, message)]);
            }
        }
        let (mut asked, mut last) = (Vec::new(), None);
        for ((name, place), (indexes, messages)) in schedules {
            if last.replace(name) != Some(name) {
                bifro_core::tenant::check_name(name).map_err(|problem| Problem::invalid("tenant", problem))?;
                control.enforcer.introduce(name).await?;
            }
            let Some(tenant) = control.local.registry.find(name) else { continue };
            let outcome = operate(&control.local, &tenant, place, DelayedOp::Restore(messages));
            asked.push(async move { (outcome.await, name, indexes) });
        }
        let mut applied = Vec::new();
        for (outcome, tenant, mut indexes) in join_all(asked).await {
            match outcome? {
                DelayedOutcome::Elsewhere => {}
                DelayedOutcome::Full => return Err(control.local.refused(tenant, PortError::QuotaExceeded)),
                DelayedOutcome::Done(..) => applied.append(&mut indexes),
            }
        }
        Ok(applied)
    }
}

//! Writes the pages of a backup into a running cluster. A page may be repeated until the next one is sent.

use super::connections::end_connections;
use super::delayed::restore_delayed;
use super::queues::{concerned_connectors, is_declaration, restore_entries, restored_declaration};
use super::waivers::{self, Waivers};
use crate::Answer;
use crate::calls::entries::{check_ids, client_of, subscription_of};
use crate::calls::walk::{self, no_leader};
use crate::calls::{Call, Peers};
use crate::clients::selector::session_key;
use crate::clients::sessions::operate;
use crate::keys::Permissions;
use crate::local::Local;
use crate::local::tasks::join_all;
use crate::messages::blobs::RestoredBlobs;
use crate::messages::retained::retain;
use crate::queues::operations::connectors::{connectors_of, pause_for_restore};
use crate::queues::{self, QueueKey, Queues};
use crate::records::{RecordStore, replication};
use crate::tenants::usage;
use bifro_access::accounts::{self, Key, Snapshot};
use bifro_access::directory::keys::StoredKey;
use bifro_access::directory::{PLANS, Record, SETTINGS, bans};
use bifro_api_types::backup::{BackupEntry, FORMAT, LATE_FORMAT, RestoreScope, RestoredPage};
use bifro_api_types::clients::ClientName;
use bifro_api_types::keys::Principal;
use bifro_api_types::{Changed, Problem, Unanswered};
use bifro_core::admin::{SessionOp, SessionOutcome};
use bifro_core::ports::InboxMessage;
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_events::{clock, message};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Commands that are sent to the shards at once. Their mailboxes hold several times as many.
const SENT_AT_ONCE: usize = 2_048;

/// How the keys of the directory's records begin. The other records are accounts.
const IN_DIRECTORY: [&str; 4] = [SETTINGS, PLANS, bans::RECORDS, StoredKey::RECORDS];
/// Bytes of the key of an account at most.
const KEY_BYTES_MAX: usize = 4_096;

calls! { RecordStore: Import = "import_sessions" }

/// What a restore needs.
pub struct Restorer {
    pub(crate) queues: Arc<Queues>,
    pub(crate) waivers: Arc<Waivers>,
}

pub async fn begin_restore(queues: Arc<Queues>, who: Principal, scope: RestoreScope) -> Answer<Changed> {
    let only = who.checked_scope(scope.tenant)?;
    let connectors = connectors_of(&queues, |tenant| only.as_deref().is_none_or(|only| only == tenant));
    let count = connectors.len();
    Ok(Changed::of(count, pause_for_restore(&queues.store, connectors).await?))
}

pub async fn restore(restorer: Arc<Restorer>, _: Principal, page: RestoredPage) -> Answer<Changed> {
    if !(FORMAT..=LATE_FORMAT).contains(&page.format) {
        let detail = format!("this node reads formats up to {LATE_FORMAT}: upgrade the cluster first");
        return Err(Problem::invalid("format", detail));
    }
    pause_for_restore(&restorer.queues.store, concerned_connectors(&restorer.queues, &page.entries)).await?;
    let tenants = page.entries.iter().filter_map(BackupEntry::tenant).map(str::to_owned).collect();
    waivers::during(&restorer.waivers, tenants, restore_page(&restorer.queues, page)).await
}

/// The operation that restores an entry, if it is about a session.
async fn restoring(
    local: &Local,
    entry: &BackupEntry,
    blobs: &mut RestoredBlobs,
) -> Answer<Option<(ClientName, SessionOp)>> {
    Ok(Some(match entry {
        BackupEntry::Session { client, expires_in_s } => {
            let expires_at =
                expires_in_s.map(|seconds| local.clock.now() + Duration::from_secs(seconds.min(u32::MAX.into())));
            (client.name(), SessionOp::Create(client_of(client)?, expires_at))
        }
        BackupEntry::Messages { session, place, messages } => {
            let mut rebuilt = Vec::new();
            for queued in messages {
                check_ids(&queued.subscription_ids)?;
                let message = blobs.rebuild(local, &session.tenant, queued).await?;
                let (subscription_ids, check_delivery) = (queued.subscription_ids[..].into(), queued.check);
                let (qos, retain) = (message.view().qos, message.view().retain);
                rebuilt.push(InboxMessage { seq: None, message, qos, retain, subscription_ids, check_delivery });
            }
            (session.clone(), SessionOp::Append(*place, rebuilt))
        }
        BackupEntry::Subscriptions { session, subscriptions } => {
            let all = subscriptions.iter().map(subscription_of).collect::<Result<_, _>>()?;
            (session.clone(), SessionOp::Subscribe(all))
        }
        BackupEntry::Ended { session } => (session.clone(), SessionOp::End),
        BackupEntry::Retained { .. }
        | BackupEntry::Queue(_)
        | BackupEntry::Delayed(_)
        | BackupEntry::Connection(_)
        | BackupEntry::Record { .. } => return Ok(None),
    }))
}

/// Every node that has ranges gets all `count` entries, and answers with the indexes of those that it has applied.
pub(crate) async fn import(peers: &Peers, count: usize, import: impl Call<Answer = Vec<usize>>) -> Answer<()> {
    let layout = walk::read_layout(peers).await;
    if layout.parts.values().any(Option::is_none) {
        return Err(walk::no_leader());
    }
    let hosts = if layout.hosts.is_empty() { vec![peers.me()] } else { layout.hosts };
    let mut applied = HashSet::new();
    for answer in join_all(hosts.iter().map(|host| peers.call(host, import.clone()))).await {
        applied.extend(answer?);
    }
    if applied.len() == count { Ok(()) } else { Err(no_leader()) }
}

/// Gives a node entries about sessions. It answers with the indexes of those that it has applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Import(Vec<BackupEntry>);

impl Call for Import {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = Vec<usize>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Vec<usize>> {
        let (mut operations, mut blobs) = (Vec::new(), RestoredBlobs::default());
        for entry in &self.0 {
            operations.extend(restoring(&store.local, entry, &mut blobs).await?);
        }
        for tenant in operations.iter().map(|(name, _)| &name.tenant).collect::<HashSet<_>>() {
            store.enforcer.introduce(tenant).await?;
        }
        let mut outcomes = Vec::new();
        for chunk in operations.chunks(SENT_AT_ONCE) {
            let sent = chunk.iter().map(|(name, op)| operate(&store.local, &session_key(&store.local, name), op));
            outcomes.extend(join_all(sent).await);
        }
        let mut applied = Vec::new();
        for (at, (outcome, (name, _))) in outcomes.into_iter().zip(&operations).enumerate() {
            let about = |what: &str| format!("session {:?} of the tenant {:?}: {what}", name.client_id, name.tenant);
            match outcome? {
                SessionOutcome::Elsewhere => {}
                SessionOutcome::Refused(error) => {
                    let problem = store.local.refused(&name.tenant, error);
                    return Err(Problem { detail: about(&problem.detail), ..problem });
                }
                SessionOutcome::Connected => {
                    let detail = about("its client has connected; keep clients away during a restore");
                    return Err(Problem::unavailable(detail));
                }
                // If it is missing, it has expired since the page before.
                _ => applied.push(at),
            }
        }
        Ok(applied)
    }
}

/// The entry that restores a user, a list of rules or a figure.
fn account_of(snapshot: &Snapshot, key: &str, value: &Value) -> Answer<Option<accounts::Record>> {
    match Key::parse(key).filter(|_| key.len() <= KEY_BYTES_MAX) {
        None | Some(Key::Gone(_) | Key::Logout { .. }) => {
            Err(Problem::invalid("key", "this is not a setting, a user, a list of rules, a ban or a key"))
        }
        Some(key @ (Key::Total { .. } | Key::Usage { .. })) => Ok(usage::restored(snapshot, key, value)),
        Some(key) => Ok(Some(snapshot.stamp(key, value, clock::now()))),
    }
}

async fn restore_page(queues: &Queues, page: RestoredPage) -> Answer<Changed> {
    let (count, mut sessions, mut retained, mut records) = (page.entries.len(), Vec::new(), Vec::new(), Vec::new());
    let (snapshot, mut accounts, mut delayed) = (queues.store.accounts.snapshot(), Vec::new(), Vec::new());
    let mut connections = Vec::new();
    for (at, entry) in page.entries.into_iter().enumerate() {
        let within = |problem: Problem| problem.within(&format!("entries[{at}]"));
        match entry {
            BackupEntry::Retained { publisher, message } => retained.push((
                client_of(&publisher).map_err(within)?,
                message::rebuild(&queues.local.clock, &message).map_err(within)?,
            )),
            BackupEntry::Delayed(saved) => delayed.push(*saved),
            BackupEntry::Connection(saved) => connections.push(*saved),
            BackupEntry::Queue(queued) => restore_entries(queues, queued).await.map_err(within)?,
            BackupEntry::Record { key, value, .. } if is_declaration(&key) => {
                records.push(restored_declaration(queues, key, &value).await.map_err(within)?);
            }
            BackupEntry::Record { key, value, .. } if !IN_DIRECTORY.iter().any(|prefix| key.starts_with(prefix)) => {
                accounts.extend(account_of(&snapshot, &key, &value).map_err(within)?);
            }
            BackupEntry::Record { key, value, forget_at } => {
                let is_revoked_here =
                    key.starts_with(StoredKey::RECORDS) && queues.store.directory.table().deleted_at(&key).is_some();
                if !is_revoked_here {
                    records.push(Record::new(key, &value, forget_at));
                }
            }
            entry => sessions.push(entry),
        }
    }
    if !sessions.is_empty() {
        import(&queues.peers, sessions.len(), Import(sessions)).await?;
    }
    for chunk in retained.chunks(SENT_AT_ONCE) {
        retain(&queues.local, chunk.to_vec()).await?;
    }
    if !accounts.is_empty() {
        crate::records::accounts::write(&queues.store, accounts).await?;
    }
    if !delayed.is_empty() {
        restore_delayed(&queues.peers, delayed).await?;
    }
    end_connections(&queues.peers, &connections).await?;
    Ok(Changed::of(count, if records.is_empty() { Vec::new() } else { restore_records(queues, records).await? }))
}

/// Returns when the queues among the records get messages, because a later page may publish some.
async fn restore_records(queues: &Queues, records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    let declared = Vec::from_iter(records.iter().filter_map(|record| Some(QueueKey::parse(record.key())?.0)));
    let unanswered = replication::write(&queues.store, records).await?;
    let outcomes = join_all(declared.iter().map(|key| queues::establish(queues, key))).await;
    // A node without a disk has no queues, and takes the rest of the backup.
    outcomes.into_iter().filter_map(Result::err).find(Problem::is_temporary).map_or(Ok(unanswered), Err)
}

//! Reads all that a cluster stores, page by page, while it runs.
//!
//! Messages move while a backup runs: a will or a delayed message is published, and a local connector passes a message
//! on. So each source is read before its receivers. Such a message may be in the backup twice, but is never missing.
//! A restore needs the receivers first, so it takes the sources [late](BackupEntry::is_late). Messages that move
//! between sessions need further [rounds](super::rounds).
//!
//! A page is complete or fails, and can be asked for again.

use super::Page;
use super::connections::{ConnectionOffset, export_connections};
use super::delayed::{DelayedOffset, export_delayed};
use super::queues::{LogOffset, export_declarations, export_entries};
use super::rounds::{Next, Round};
use crate::Answer;
use crate::calls::entries::{identity_of, owner_of, subscribed_of};
use crate::calls::walk::{self, PAGE_BYTES, PAGE_TIME, Part, no_leader};
use crate::calls::{Call, Peers};
use crate::clients::selector::{self, session_key};
use crate::clients::sessions::{operate, scan_range, show_queued};
use crate::keys::Permissions;
use crate::local::Local;
use crate::local::tasks::join_all;
use crate::messages::blobs;
use crate::messages::delayed::walk::survey;
use crate::messages::retained::{retain_nodes, scan_retained};
use crate::queues::{QueueKey, Queues};
use crate::records::{RecordStore, replication};
use crate::tenants::operations::existing;
use crate::tenants::usage::{self, SaveUsage};
use bifro_access::accounts::Key;
use bifro_access::directory::keys::StoredKey;
use bifro_access::directory::{self, Directory, PLANS, Record, SETTINGS, bans};
use bifro_api_types::backup::{
    BLOBS_FORMAT, BackupEntry, BackupPage, BackupQuery, FORMAT, LATE_FORMAT, Queued, VerifiedBackup,
};
use bifro_api_types::clients::{ClientName, Selector};
use bifro_api_types::connectors::ConnectorKind;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::ShownMessage;
use bifro_api_types::tenants::TenantName;
use bifro_api_types::{Changed, Problem, Timestamp};
use bifro_core::admin::{SessionOp, SessionOutcome, SessionReport, Slice};
use bifro_core::ids::{InboxSeq, Slot, keyed_hash};
use bifro_core::message::QoS;
use bifro_core::ports::InboxMessage;
use bifro_core::settings::Resource;
use bifro_core::version::FeatureLevel;
use bifro_events::clock;
use bifro_mqtt::topic::is_shared;
use serde::{Deserialize, Serialize};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The record with the time of the last good backup.
const LAST_BACKUP: &str = "backup/last";
/// Sessions, or messages, that are read from a shard at once.
const READ_AT_ONCE: usize = 256;
/// What an entry or a message counts towards the size of a page, besides its text.
const OVERHEAD_BYTES: usize = 200;
/// A page of the sessions that begins here is empty.
const AFTER_ALL_RANGES: Part = Part::Range { range: u16::MAX, node: Some(u64::MAX) };

calls! { Local: ExportSessions = "export_sessions", ExportRetained = "export_retained" }

pub async fn read_backup(queues: Arc<Queues>, who: Principal, query: BackupQuery) -> Answer<BackupPage> {
    let (only, cursors) = (who.checked_scope(query.tenant)?, &queues.local.cursors);
    // Until the upgrade is finished, release 0.5 must be able to continue and restore a backup. The cursor of such a
    // backup is only a position.
    let cursor = match cursors.read("backup", query.cursor.as_deref()) {
        Ok(cursor) => cursor.map(|Cursor { position, round }| (true, position, round)),
        Err(_) => cursors.read("backup", query.cursor.as_deref())?.map(|position| (false, position, Round::default())),
    };
    if let (Some(tenant), None) = (only.clone(), &cursor) {
        existing(&queues.store, &who, TenantName { tenant }).await?;
    }
    let (sources_first, position, mut round) = cursor.unwrap_or_else(|| {
        (queues.peers.level() >= FeatureLevel::V0_6_FINISHED, Position::Tenants(String::new()), Round::default())
    });
    let (only, stage, was_of_sessions) = (only.as_deref(), discriminant(&position), position.is_of_sessions());
    let how = (query.blobs == Some(true), sources_first, round.is_repeat());
    let (mut entries, rest) = export(&queues, position, only, how).await?;
    entries.retain(|entry| entry.tenant().zip(only).is_none_or(|(tenant, only)| tenant == only));
    let has_blobs = entries.iter().flat_map(BackupEntry::messages).any(|queued| queued.blob.is_some());
    let format = match (has_blobs, sources_first) {
        (true, _) => BLOBS_FORMAT,
        (false, true) => LATE_FORMAT,
        (false, false) => FORMAT,
    };
    let mut next = rest.or_else(|| stages(sources_first, only).skip_while(|it| discriminant(it) != stage).nth(1));
    let mut lacks = None;
    if sources_first && was_of_sessions != next.as_ref().is_some_and(Position::is_of_sessions) {
        let sessions_from = |part| Some(Position::Sessions(part, SessionOffset::default()));
        if was_of_sessions {
            match round.end(&queues.peers, only).await? {
                Next::Wait(same) => (round, next) = (same, sessions_from(AFTER_ALL_RANGES)),
                Next::Repeat(repeat) => (round, next) = (repeat, sessions_from(Part::Range { range: 0, node: None })),
                Next::GoOn(gap) => lacks = gap,
            }
        } else {
            round = Round::first(&queues.peers, only).await?;
        }
    }
    let next_cursor = next.map(|position| match sources_first {
        true => cursors.write("backup", &Cursor { position, round }),
        false => cursors.write("backup", &position),
    });
    Ok(BackupPage { cluster: cluster_name(&queues.store).await?, format, entries, lacks, next_cursor })
}

/// The seed is drawn when a cluster, or a single node, begins with empty disks. A copy has the same seed.
async fn cluster_name(store: &RecordStore) -> Answer<String> {
    let seed = survey(&store.local, "").await?[0].placement.seed;
    let copy = store.directory.copy_mark().map_or(0, |mark| mark.0);
    Ok(format!("{:016x}", keyed_hash(seed, &[b"backup", &copy.to_le_bytes()])))
}

/// The beginning of each part of a backup, in their order.
fn stages(sources_first: bool, only: Option<&str>) -> impl Iterator<Item = Position> {
    let (tenant, first_range) = (only.unwrap_or_default(), Part::Range { range: 0, node: None });
    let delayed = Position::Delayed((tenant.to_owned(), Default::default()));
    let (queues, entries) = (Position::Queues(QueueKey::default()), Position::QueueEntries(None));
    let sessions = Position::Sessions(first_range, SessionOffset::default());
    let retained = Position::Retained(ExportRetained { tenant: tenant.to_owned(), topic: "".into() });
    // Users come late, so that their clients wait for their sessions in a restore.
    let rights = [Position::Quotas(String::new()), Position::Accounts(String::new()), Position::Bans(String::new())];
    let mut all = vec![Position::Tenants(String::new())];
    if sources_first {
        all.extend([Position::Connections((first_range, 0)), delayed, queues, Position::LocalEntries(None)]);
        all.extend([entries, sessions, retained].into_iter().chain(rights));
    } else {
        all.extend([sessions, retained, queues, entries].into_iter().chain(rights).chain([delayed]));
    }
    // The keys of one tenant would lock everybody else out of a cluster that has no keys.
    all.into_iter().chain(only.is_none().then_some(Position::Keys))
}

/// The time of the last good backup.
pub(crate) fn last_backup(store: &RecordStore) -> Option<Timestamp> {
    store.directory.get(LAST_BACKUP)
}

/// Only whoever stores a backup knows that it is good, so that side records it.
pub async fn record_backup(store: Arc<RecordStore>, _: Principal, backup: VerifiedBackup) -> Answer<Changed> {
    // A time in the future would silence the alert.
    let began_at = backup.began_at.min(clock::now());
    if last_backup(&store) >= Some(began_at) {
        return Ok(Changed::of(0, Vec::new()));
    }
    Ok(Changed::of(1, replication::write(&store, vec![Record::new(LAST_BACKUP.to_owned(), &began_at, None)]).await?))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Cursor {
    position: Position,
    #[serde(default)]
    round: Round,
}

/// Where a backup goes on.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Position {
    Tenants(String),
    Sessions(Part, SessionOffset),
    Retained(ExportRetained),
    Queues(QueueKey),
    /// Those of local connectors.
    LocalEntries(Option<LogOffset>),
    QueueEntries(Option<LogOffset>),
    Connections(ConnectionOffset),
    Quotas(String),
    Accounts(String),
    Bans(String),
    Delayed(DelayedOffset),
    Keys,
}

impl Position {
    const fn is_of_sessions(&self) -> bool {
        matches!(self, Self::Sessions(..))
    }
}

/// A session of a range, and how far its queue has been read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SessionOffset {
    at: u32,
    queue: Option<QueueOffset>,
    /// Only the sessions of this tenant.
    tenant: Option<String>,
    /// As [`BackupQuery::blobs`](bifro_api_types::backup::BackupQuery::blobs).
    names_blobs: bool,
    /// Only the members of shared groups.
    #[serde(default)]
    members_only: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct QueueOffset {
    session: ClientName,
    /// Tells the session from a later one at its position.
    generation: u32,
    from: u64,
    /// Messages that are in the backup.
    place: usize,
    /// Messages still to read. Later ones came after the backup began, and might never end.
    left: usize,
}

/// The entries of a page.
#[derive(Debug)]
struct Entries<T = BackupEntry> {
    all: Vec<T>,
    bytes: usize,
    began: Instant,
}

impl<T> Entries<T> {
    fn new() -> Self {
        Self { all: Vec::new(), bytes: 0, began: Instant::now() }
    }

    fn push(&mut self, entry: T, text_bytes: usize) {
        self.all.push(entry);
        self.bytes += text_bytes + OVERHEAD_BYTES;
    }

    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES || self.began.elapsed() >= PAGE_TIME
    }
}

/// Reads a page of the sessions of a range.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ExportSessions(Part, SessionOffset);

impl Call for ExportSessions {
    const TIMEOUT: Duration = Duration::from_secs(10);
    type Answer = Page<SessionOffset>;

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let (Self(part, SessionOffset { at, queue: mut begun, tenant, names_blobs, members_only }), mut entries) =
            (self, Entries::new());
        let (selector, mut from) = (Selector { tenant, ..Selector::default() }, Some(at));
        while let Some(at) = from {
            let slice = scan_range(local, part, selector::scan(&selector, at, READ_AT_ONCE, true)).await?;
            let first = slice.items.first().map(|session| session.slot);
            if let Some(gone) = begun.take_if(|begun| first != Some(Slot { index: at, generation: begun.generation })) {
                entries.push(BackupEntry::Ended { session: gone.session }, 0);
            }
            for session in slice.items {
                let at = session.slot.index;
                let from_here = |queue| Some(SessionOffset { at, queue, ..SessionOffset::default() });
                if entries.is_full() {
                    return Ok((entries.all, from_here(begun)));
                }
                if members_only && begun.is_none() && !session.subscriptions.iter().any(|(full, _)| is_shared(full)) {
                    continue;
                }
                if let Some(rest) = export_session(local, session, begun.take(), names_blobs, &mut entries).await? {
                    return Ok((entries.all, from_here(Some(rest))));
                }
            }
            from = slice.next;
        }
        Ok((entries.all, None))
    }
}

/// A backup needs the payload only once.
fn saved(message: ShownMessage) -> ShownMessage {
    ShownMessage { decoded: None, ..message }
}

/// Leaves out messages with QoS 0, and those whose blob is gone.
async fn export_messages(local: &Local, queue: &[InboxMessage], names_blobs: bool) -> Answer<Vec<Queued>> {
    let mut all = Vec::new();
    for queued in queue.iter().filter(|queued| queued.qos != QoS::AtMostOnce) {
        let blob = queued.message.blob().filter(|_| names_blobs).map(|blob| blob.id().to_string());
        let message = show_queued(local, queued, if blob.is_some() { 0 } else { usize::MAX }).await?;
        if blob.is_some() || !message.truncated {
            let (subscription_ids, check) = (queued.subscription_ids.to_vec(), queued.check_delivery);
            all.push(Queued { message: saved(message), blob, subscription_ids, check });
        }
    }
    Ok(all)
}

/// Adds a session, or the rest of one. Returns where it goes on if the page is full.
async fn export_session(
    local: &Local,
    session: SessionReport,
    begun: Option<QueueOffset>,
    names_blobs: bool,
    entries: &mut Entries,
) -> Answer<Option<QueueOffset>> {
    let client = owner_of(&session.client);
    let (name, name_bytes) = (client.name(), client.text_bytes());
    let key = session_key(local, &name);
    let mut offset = begun.unwrap_or_else(|| {
        // Only its connection knows how long a connected session may last.
        let longest = Some(key.tenant.settings.session_expiry_max_s)
            .filter(|&seconds| session.is_connected && seconds < u32::MAX);
        let left = session.expires_at.map(|at| at.since(local.clock.now()).as_secs() + 1);
        entries.push(BackupEntry::Session { client, expires_in_s: left.or(longest.map(u64::from)) }, name_bytes);
        let generation = session.slot.generation;
        QueueOffset { session: name.clone(), generation, from: 0, place: 0, left: session.queued }
    });
    while offset.left > 0 {
        if entries.is_full() {
            return Ok(Some(offset));
        }
        let peek = operate(local, &key, &SessionOp::Peek(InboxSeq(offset.from), offset.left.min(READ_AT_ONCE)));
        let Slice { items, next } = match (peek.await?, operate(local, &key, &SessionOp::Report).await?) {
            (SessionOutcome::Queue(slice), SessionOutcome::Report(still)) if still.slot == session.slot => slice,
            (SessionOutcome::Elsewhere, _) | (_, SessionOutcome::Elsewhere) => return Err(no_leader()),
            _ => {
                entries.push(BackupEntry::Ended { session: name }, name_bytes);
                return Ok(None);
            }
        };
        let (messages, place) = (export_messages(local, &items, names_blobs).await?, offset.place);
        offset.place += messages.len();
        (offset.from, offset.left) = next.map_or((0, 0), |next| (next.0, offset.left.saturating_sub(items.len())));
        if !messages.is_empty() {
            let bytes: usize = messages.iter().map(|queued| queued.message.text_bytes() + OVERHEAD_BYTES).sum();
            entries.push(BackupEntry::Messages { session: name.clone(), place, messages }, name_bytes + bytes);
        }
    }
    if !session.subscriptions.is_empty() {
        let bytes: usize = session.subscriptions.iter().map(|(filter, _)| filter.len() + OVERHEAD_BYTES / 2).sum();
        let subscriptions = session.subscriptions.into_iter().map(subscribed_of).collect();
        entries.push(BackupEntry::Subscriptions { session: name, subscriptions }, name_bytes + bytes);
    }
    Ok(None)
}

/// A node that has just come back may lack messages, and does not know. So a majority is asked.
async fn export_retained(peers: &Peers, from: ExportRetained) -> Answer<Page<ExportRetained>> {
    let retain_nodes = retain_nodes(peers)?;
    let majority = &retain_nodes[..=retain_nodes.len() / 2];
    let asked = majority.iter().map(|retain_node| peers.call(retain_node, from.clone()));
    let pages = join_all(asked).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let next = pages.iter().filter_map(|(_, next)| next.clone()).min();
    let mut all: Vec<_> = pages.into_iter().flat_map(|(page, _)| page).collect();
    all.retain(|(at, ..)| next.as_ref().is_none_or(|next| at < next));
    bifro_core::sort::by(&mut all, |one, other| (&one.0, other.1).cmp(&(&other.0, one.1)));
    all.dedup_by(|older, newer| older.0 == newer.0);
    Ok((all.into_iter().map(|(.., entry)| entry).collect(), next))
}

async fn export_sessions(
    peers: &Peers,
    from: Part,
    offset: SessionOffset,
    only: Option<&str>,
    (names_blobs, members_only): (bool, bool),
) -> Answer<Page<Position>> {
    let layout = walk::read_layout(peers).await;
    // Without replicas, a silent node has sessions that no other has.
    if let Some(silent) = layout.unanswered.first().filter(|_| layout.hosts.is_empty()) {
        return Err(Problem::unavailable(&silent.reason));
    }
    let start_of = |part| Position::Sessions(part, SessionOffset::default());
    // The range has become empty.
    if let Some(gone) = offset.queue.clone().filter(|_| !layout.parts.contains_key(&from)) {
        return Ok((vec![BackupEntry::Ended { session: gone.session }], Some(start_of(from))));
    }
    let mut parts = layout.parts.range(from..);
    let Some((&part, member)) = parts.next() else {
        return Ok((Vec::new(), None));
    };
    let offset = if part == from { offset } else { SessionOffset::default() };
    let export =
        ExportSessions(part, SessionOffset { tenant: only.map(str::to_owned), names_blobs, members_only, ..offset });
    let (entries, rest) = peers.call(member.as_ref().ok_or_else(walk::no_leader)?, export).await?;
    let next_part = parts.next().map(|(&part, _)| start_of(part));
    Ok((entries, rest.map(|offset| Position::Sessions(part, offset)).or(next_part)))
}

/// A page of the records below `prefix`, and the key of the next.
fn export_records(directory: &Directory, prefix: &str, from: &str, is_wanted: fn(&str) -> bool) -> Page<String> {
    let (records, next) = directory.read(prefix, from, directory::page);
    (records.into_iter().filter(|record| is_wanted(record.key())).map(entry).collect(), next)
}

/// A page of the settings of one tenant, or of all plans and tenants.
fn export_settings(directory: &Directory, from: &str, only: Option<&str>, is_wanted: fn(&str) -> bool) -> Page<String> {
    if only.is_some() || from >= SETTINGS {
        return export_records(directory, &below(SETTINGS, only), from, is_wanted);
    }
    let (entries, next) = export_records(directory, PLANS, from, is_wanted);
    (entries, next.or_else(|| Some(SETTINGS.to_owned())))
}

fn below(prefix: &str, tenant: Option<&str>) -> String {
    tenant.map_or_else(|| prefix.to_owned(), |tenant| format!("{prefix}{tenant}/"))
}

/// A page of users, rules and usage, and the key of the next.
async fn export_accounts(store: &RecordStore, from: &str, only: Option<&str>) -> Page<String> {
    if from.is_empty() {
        store.peers.call_all(SaveUsage(only.map(str::to_owned))).await;
    }
    store.local.shards.pace().await;
    let (snapshot, mut entries) = (store.accounts.snapshot(), Entries::new());
    let prefixes = only.map_or_else(|| vec![String::new()], |tenant| snapshot.prefixes_of(tenant));
    for stored in prefixes.iter().flat_map(|prefix| snapshot.below(prefix, from)) {
        if entries.is_full() {
            return (entries.all, Some(stored.key().to_owned()));
        }
        let is_wanted = !stored.is_deleted() && !matches!(stored.account(), Some(Key::Gone(_)));
        if let Some(value) = stored.value().filter(|_| is_wanted) {
            let key = usage::key_in_backup(&snapshot, stored);
            entries.push(BackupEntry::Record { key, value, forget_at: None }, stored.bytes());
        }
    }
    (entries.all, None)
}

fn is_quota(key: &str) -> bool {
    key.rsplit('/').next().is_some_and(|setting| setting.starts_with("quota."))
}

fn entry(record: Record) -> BackupEntry {
    let value = record.value().unwrap_or_default();
    BackupEntry::Record { key: record.key().to_owned(), value, forget_at: record.forget_at() }
}

/// Reads a page of the retained messages, from this tenant and topic on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ExportRetained {
    tenant: String,
    topic: Box<str>,
}

impl Call for ExportRetained {
    const TIMEOUT: Duration = Duration::from_secs(10);
    /// Each entry comes with its place and its version.
    type Answer = (Vec<(Self, (u64, u64), BackupEntry)>, Option<Self>);

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        let (mut tenants, mut entries) = (local.registry.all(), Entries::new());
        tenants.retain(|tenant| *tenant.name >= *self.tenant && tenant.quota.used(Resource::TotalRetainTopics) > 0);
        bifro_core::sort::by(&mut tenants, |one, other| one.name.cmp(&other.name));
        for tenant in tenants.iter().map(|tenant| &*tenant.name) {
            let mut from = Some(if tenant == self.tenant { self.topic.clone() } else { "".into() });
            while let Some(topic) = from {
                let slice = scan_retained(local, tenant, None, topic, READ_AT_ONCE).await?;
                for (retained, version) in slice.items {
                    let view = retained.message.view();
                    let at = Self { tenant: tenant.to_owned(), topic: view.topic.into() };
                    if entries.is_full() {
                        return Ok((entries.all, Some(at)));
                    }
                    let (publisher, message) =
                        (identity_of(&retained.publisher), saved(blobs::show(local, view, usize::MAX).await?));
                    if message.truncated {
                        continue;
                    }
                    let bytes = publisher.text_bytes() + message.text_bytes();
                    entries.push((at, version, BackupEntry::Retained { publisher, message: Box::new(message) }), bytes);
                }
                from = slice.next;
            }
        }
        Ok((entries.all, None))
    }
}

/// A page, and where its part of the backup goes on. With `only`, it may still have messages of other tenants.
async fn export(
    queues: &Queues,
    position: Position,
    only: Option<&str>,
    (names_blobs, sources_first, members_only): (bool, bool, bool),
) -> Answer<Page<Position>> {
    let catalog = queues.catalog();
    let is_source = |key: &QueueKey| {
        let connector = catalog.get(key).and_then(|declared| declared.definition.connector());
        sources_first && connector.is_some_and(|connector| connector.kind == ConnectorKind::Local)
    };
    let Queues { peers, store, .. } = queues;
    let directory = &store.directory;
    Ok(match position {
        Position::Tenants(from) => {
            placed(export_settings(directory, &from, only, |key| !is_quota(key)), Position::Tenants)
        }
        Position::Connections(from) => placed(export_connections(peers, from, only).await?, Position::Connections),
        Position::Sessions(part, offset) => {
            export_sessions(peers, part, offset, only, (names_blobs, members_only)).await?
        }
        Position::Retained(export) => {
            let (entries, rest) = export_retained(peers, export).await?;
            (entries, rest.filter(|rest| only.is_none_or(|only| only == rest.tenant)).map(Position::Retained))
        }
        Position::Queues(from) => placed(export_declarations(queues, &from, only), Position::Queues),
        Position::LocalEntries(offset) => {
            let (entries, rest) = export_entries(queues, offset, only, &is_source).await?;
            (entries, rest.map(|rest| Position::LocalEntries(Some(rest))))
        }
        Position::QueueEntries(offset) => {
            let (entries, rest) = export_entries(queues, offset, only, &|key| !is_source(key)).await?;
            (entries, rest.map(|rest| Position::QueueEntries(Some(rest))))
        }
        Position::Quotas(from) => placed(export_settings(directory, &from, only, is_quota), Position::Quotas),
        Position::Accounts(from) => placed(export_accounts(store, &from, only).await, Position::Accounts),
        Position::Bans(from) => {
            placed(export_records(directory, &below(bans::RECORDS, only), &from, |_| true), Position::Bans)
        }
        Position::Delayed(from) => placed(export_delayed(peers, from, only).await?, Position::Delayed),
        // All on one page, because a restore that began without a key cannot go on once one exists.
        Position::Keys => (directory.read(StoredKey::RECORDS, "", |keys| keys.cloned().map(entry).collect()), None),
    })
}

/// Turns the position within one part into a position in the whole backup.
fn placed<P>((entries, rest): Page<P>, part: fn(P) -> Position) -> Page<Position> {
    (entries, rest.map(part))
}

//! Drives the [deletion] of a tenant, and erases its sessions, messages and queues.

use crate::Answer;
use crate::calls::walk::{self, Part, no_leader};
use crate::calls::{Call, Peers};
use crate::clients::selector::session_key;
use crate::clients::sessions::{operate, scan_range};
use crate::local::tasks::{join_all, spawn};
use crate::messages::delayed::walk::{Place, READ_AT_ONCE, Step as WalkStep};
use crate::messages::retained::{ReadRetained, clear_retained, retain_nodes};
use crate::queues::Queues;
use crate::queues::operations::erase_queues;
use crate::records::{RecordStore, replication};
use bifro_access::directory::keys::StoredKey;
use bifro_access::lock;
use bifro_api_types::clients::ClientName;
use bifro_api_types::tenants::TenantDeletion;
use bifro_api_types::{Problem, Unanswered};
use bifro_core::admin::{SLICE_WORK, Scan, Selection, SessionOp, SessionOutcome};
use bifro_core::client::ClientInfo;
use bifro_core::timing::api::{LONG_CALL_TIMEOUT, WORK_TIMEOUT};
use bifro_events::clock;
use bifro_protocols::deletion::{self, Deletion, RETRY_PAUSE, Step, mark_of};
use bifro_protocols::records::Shelf;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// How long the deletion of a user waits for the end of its sessions.
const USER_WAIT: Duration = Duration::from_secs(3);

/// Ranges whose sessions are erased at one time.
const RANGES_AT_ONCE: usize = 8;

calls! { RecordStore: EraseSessions = "erase_sessions", ReadMark = "read_deletion_mark" }

/// The deletions that this node works on.
pub struct Deletions {
    pub(super) store: Arc<RecordStore>,
    queues: Arc<Queues>,
    running: Mutex<HashMap<String, watch::Receiver<TenantDeletion>>>,
}

impl Deletions {
    pub(crate) fn new(queues: &Arc<Queues>) -> Self {
        Self { store: queues.store.clone(), queues: queues.clone(), running: Mutex::default() }
    }
}

/// Asks a node for the version of a tenant's mark, if that mark is deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadMark(String);

impl Call for ReadMark {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Option<u64>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Option<u64>> {
        Ok(store.intact_table(Shelf::Directory)?.deleted_at(&mark_of(&self.0)))
    }
}

/// Whose data is erased, and for how long.
struct Erasure<'a> {
    store: &'a Arc<RecordStore>,
    tenant: &'a str,
    /// Only the sessions of this deleted user.
    user: Option<&'a str>,
    /// The version of the mark when this began.
    mark: u64,
}

impl Erasure<'_> {
    /// Whether the name is still without a new owner.
    async fn goes_on(&self) -> Answer<bool> {
        if let Some(user) = self.user {
            return Ok(self.store.accounts.snapshot().user(self.tenant, user).is_none());
        }
        let (answers, unanswered) = self.store.peers.call_all(ReadMark(self.tenant.to_owned())).await.split();
        deletion::goes_on(self.mark, &Vec::from_iter(answers), &unanswered)
    }
}

/// Ends the sessions of a deleted user, so that a later user of that name does not get them.
pub(crate) async fn erase_user(store: &Arc<RecordStore>, tenant: String, user: String) -> Option<Unanswered> {
    let (store, mut last) = (store.clone(), Problem::unavailable("it is under way"));
    let (report, mut problems) = tokio::sync::mpsc::unbounded_channel();
    spawn(async move {
        while let Err(problem) =
            erase_sessions(&Erasure { store: &store, tenant: &tenant, user: Some(&user), mark: 0 }).await
        {
            _ = report.send(problem);
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    });
    let ended = async {
        while let Some(problem) = problems.recv().await {
            last = problem;
        }
    };
    tokio::time::timeout(USER_WAIT, ended).await.err()?;
    Some(Unanswered::new(
        None,
        Problem { detail: format!("the user's sessions are ended later: {}", last.detail), ..last },
    ))
}

/// Begins a deletion or goes on with it, and waits for a while.
pub(crate) async fn delete(deletions: &Arc<Deletions>, tenant: String) -> Answer<TenantDeletion> {
    if !deletions.store.local.policies.is_deleting(&tenant) {
        replication::write(&deletions.store, vec![deletion::mark(&tenant)]).await?;
    }
    let mut progress = resume(deletions, tenant);
    let _ = tokio::time::timeout(WORK_TIMEOUT, progress.wait_for(|progress| progress.done)).await;
    Ok(progress.borrow().clone())
}

/// Makes sure that no node can go on with the tenant's deletion, so that the name can get a new owner.
pub(crate) async fn confirm_end(store: &RecordStore, tenant: &str) -> Answer<()> {
    // The end of an old deletion is forgotten.
    let Some(end) = deletion::end_of(&store.directory.table(), tenant) else { return Ok(()) };
    let (live, absent) = store.peers.members_in_any_state();
    let missed = replication::send(&store.peers, Shelf::Directory, vec![end]).await?;
    deletion::check_end(live.len() + absent.len(), &missed)
}

/// Goes on with the deletions that were under way when this node stopped.
pub(crate) fn start(deletions: &Arc<Deletions>) {
    let names = deletions.store.local.policies.names(|_| true);
    names
        .into_iter()
        .filter(|name| deletions.store.local.policies.is_deleting(name))
        .for_each(|name| drop(resume(deletions, name)));
}

fn resume(deletions: &Arc<Deletions>, tenant: String) -> watch::Receiver<TenantDeletion> {
    let mut running = lock(&deletions.running);
    let begin = |tenant: &String| {
        let (deletions, tenant, (report, progress)) =
            (deletions.clone(), tenant.clone(), watch::channel(TenantDeletion::default()));
        let mark = deletions.store.directory.table().version_of(&mark_of(&tenant));
        spawn(async move {
            let erasure = Erasure { store: &deletions.store, tenant: &tenant, user: None, mark };
            let unanswered = run(&deletions.queues, &erasure, &report).await;
            lock(&deletions.running).remove(&tenant);
            report.send_replace(TenantDeletion { done: true, waiting_for: None, unanswered });
        });
        progress
    };
    running.entry(tenant).or_insert_with_key(begin).clone()
}

/// Returns when the deletion is finished, with the nodes that get its last records later.
async fn run(queues: &Arc<Queues>, erasure: &Erasure<'_>, report: &watch::Sender<TenantDeletion>) -> Vec<Unanswered> {
    let &Erasure { store, tenant, .. } = erasure;
    let (mut deletion, mut step) = (Deletion::new(tenant.to_owned()), Step::Erase(Duration::ZERO));
    let mut unanswered = Vec::new();
    loop {
        let next = match step {
            Step::Erase(pause) => {
                tokio::time::sleep(pause).await;
                erase(queues, erasure).await.map(|count| deletion.handle_erased(count))
            }
            Step::ReadTables => {
                let (directory, now) = (&store.directory, clock::now());
                let revocations = StoredKey::revoke_tenant(directory, tenant, now);
                let tables = [&*directory.table(), &*store.accounts.store.table()];
                Ok(deletion.handle_tables(tables, revocations, store.local.node(), now))
            }
            Step::Ask => erasure.goes_on().await.map(|goes_on| deletion.handle_answer(goes_on)),
            Step::Write(shelf, records) => replication::send(&store.peers, shelf, records).await.map(|missed| {
                unanswered = missed;
                deletion.handle_written()
            }),
            Step::Done => return unanswered,
        };
        step = next.unwrap_or_else(|problem| {
            report.send_modify(|progress| progress.waiting_for = Some(problem.detail));
            deletion.handle_failure()
        });
    }
}

/// One pass over the tenant's data. Returns how much it has found.
async fn erase(queues: &Arc<Queues>, erasure: &Erasure<'_>) -> Answer<usize> {
    let peers = &erasure.store.peers;
    let mut count = erase_delayed(peers, erasure).await?;
    count += erase_sessions(erasure).await?;
    count += erase_retained(peers, erasure).await?;
    if erasure.goes_on().await? {
        count += erase_queues(queues, erasure.tenant).await?;
    }
    Ok(count)
}

async fn erase_sessions(erasure: &Erasure<'_>) -> Answer<usize> {
    let (store, tenant, user) = (erasure.store, erasure.tenant.to_owned(), erasure.user.map(str::to_owned));
    // A range without sessions may still keep wills.
    let (layout, mut erased) = (walk::read_layout_from(&store.peers, 0).await, 0);
    let ranges = layout.parts.iter().filter(|(part, _)| matches!(part, Part::Range { .. }));
    let pending: Option<Vec<_>> = ranges.map(|(&part, member)| Some((part, member.as_ref()?, 0))).collect();
    let mut pending = pending.ok_or_else(walk::no_leader)?;
    while !pending.is_empty() {
        if !erasure.goes_on().await? {
            return Ok(0);
        }
        let some = pending.split_off(pending.len().saturating_sub(RANGES_AT_ONCE));
        let call = |&(part, member, from)| {
            store.peers.call(member, EraseSessions { tenant: tenant.clone(), user: user.clone(), part, from })
        };
        for (answer, &(part, member, _)) in join_all(some.iter().map(call)).await.into_iter().zip(&some) {
            let (count, next) = answer?;
            erased += count;
            pending.extend(next.map(|from| (part, member, from)));
        }
    }
    Ok(erased)
}

/// Ends the sessions of a tenant or a user in one slice of a range, without their wills.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct EraseSessions {
    tenant: String,
    user: Option<String>,
    part: Part,
    from: u32,
}

impl Selection for EraseSessions {
    fn has_client(&self, client: &ClientInfo) -> bool {
        *client.tenant == self.tenant && self.user.as_deref().is_none_or(|user| *client.user == *user)
    }

    fn has_kept_wills(&self) -> bool {
        true
    }
}

impl Call for EraseSessions {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    /// Their number, and where the range goes on.
    type Answer = (usize, Option<u32>);

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        let scan =
            Scan { selection: Arc::new(self.clone()), from: self.from, limit: SLICE_WORK, lists_subscriptions: false };
        let slice = scan_range(&store.local, self.part, scan).await?;
        // The caller may have been frozen since it has asked.
        if self.user.is_none() && !store.local.policies.is_deleting(&self.tenant) {
            return Err(Problem::unavailable(format!("{} does not know of the deletion yet", store.local.node())));
        }
        let erasing = slice.items.iter().map(|session| {
            let (client_id, user) = (session.client.client_id.to_string(), Some(session.client.user.to_string()));
            let key = session_key(&store.local, &ClientName { tenant: self.tenant.clone(), client_id, user });
            operate(&store.local, &key, &SessionOp::Erase)
        });
        for outcome in join_all(erasing).await {
            if matches!(outcome?, SessionOutcome::Elsewhere) {
                return Err(no_leader());
            }
        }
        Ok((slice.items.len(), slice.next))
    }
}

/// Cancels all that a tenant has. Returns how many it has found.
async fn erase_delayed(peers: &Peers, erasure: &Erasure<'_>) -> Answer<usize> {
    let first =
        WalkStep { tenant: erasure.tenant.to_owned(), limit: READ_AT_ONCE, cancels: true, ..WalkStep::default() };
    let (mut next, mut count) = (Some(Place::default()), 0);
    while let Some(from) = next {
        if !erasure.goes_on().await? {
            return Ok(0);
        }
        let found = WalkStep { from, ..first.clone() }.take(peers).await?;
        (count, next) = (count + found.messages.len(), found.next);
    }
    Ok(count)
}

/// Clears all that any node has of a tenant. Returns how many messages it has found.
async fn erase_retained(peers: &Peers, erasure: &Erasure<'_>) -> Answer<usize> {
    let (tenant, mut count) = (erasure.tenant, 0);
    for node in retain_nodes(peers)? {
        let mut next = Some(String::new());
        while let Some(from) = next {
            let found;
            (found, next) = peers.call(&node, ReadRetained::to_delete(tenant, None, from)).await?;
            if !erasure.goes_on().await? {
                return Ok(0);
            }
            clear_retained(&peers.local, "", tenant, &found).await?;
            count += found.len();
        }
    }
    Ok(count)
}

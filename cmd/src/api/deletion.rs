//! Deletes a tenant with everything that it has.
//!
//! ```text
//! mark it, which suspends it ─► sessions and retained messages ─► users, rules, usage ─► keys, bans, settings, the mark
//! ```
//! Every step can be repeated, and the mark goes last. So any node can go on with a deletion that was interrupted.

use super::calls::Call;
use super::routes::{erase_retained, operate, scan_range};
use super::selector::{self, session_key};
use super::shards::SHARD_TIMEOUT;
use super::walk::{self, Part, no_leader};
use super::{Api, accounts, clock, lock, replication};
use crate::accounts::Key;
use crate::directory::keys::StoredKey;
use crate::directory::{Record, SETTINGS, bans};
use crate::tenants::DELETING;
use bifro_api_types::clients::{ClientName, Selector};
use bifro_api_types::tenants::TenantDeletion;
use bifro_api_types::{Problem, Unanswered};
use bifro_core::admin::{SLICE_WORK, SessionOp, SessionOutcome};
use bifro_net::broker::AdminCommand;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// How long a request waits for the end of the deletion.
const ANSWER_WAIT: Duration = Duration::from_secs(8);
/// The pause after a step has failed, and before the check that nothing has come late.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

calls! { EraseSessions = "erase_sessions" }

/// The deletions that this node works on.
pub(super) type Deletions = Mutex<HashMap<String, watch::Receiver<TenantDeletion>>>;

/// Begins a deletion or goes on with it, and waits for a while.
pub(super) async fn delete(api: &Arc<Api>, tenant: String) -> Result<TenantDeletion, Problem> {
    if !api.local.policies.is_deleting(&tenant) {
        replication::write(api, vec![Record::new(format!("{SETTINGS}{tenant}/{DELETING}"), &true, None)]).await?;
    }
    let mut progress = resume(api, tenant);
    let _ = tokio::time::timeout(ANSWER_WAIT, progress.wait_for(|progress| progress.done)).await;
    Ok(progress.borrow().clone())
}

/// Goes on with the deletions that were under way when this node stopped.
pub(super) fn start(api: &Arc<Api>) {
    let names = api.local.policies.names(|_| true);
    names.into_iter().filter(|name| api.local.policies.is_deleting(name)).for_each(|name| drop(resume(api, name)));
}

fn resume(api: &Arc<Api>, tenant: String) -> watch::Receiver<TenantDeletion> {
    let mut deletions = lock(&api.deletions);
    let begin = |tenant: &String| {
        let (api, tenant, (report, progress)) =
            (api.clone(), tenant.clone(), watch::channel(TenantDeletion::default()));
        tokio::spawn(async move {
            let unanswered = loop {
                match erase(&api, &tenant).await {
                    Ok(unanswered) => break unanswered,
                    Err(problem) => report.send_modify(|progress| progress.waiting_for = Some(problem.detail)),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            };
            lock(&api.deletions).remove(&tenant);
            report.send_replace(TenantDeletion { done: true, waiting_for: None, unanswered });
        });
        progress
    };
    deletions.entry(tenant).or_insert_with_key(begin).clone()
}

async fn erase(api: &Arc<Api>, tenant: &str) -> Result<Vec<Unanswered>, Problem> {
    // Another node may finish first, and then the name may have a new owner.
    let goes_on = || api.local.policies.is_deleting(tenant);
    // What the last clients have sent may still be on its way, so the last pass must be a second one that finds nothing.
    for pass in 0.. {
        if erase_sessions(api, tenant, &goes_on).await? + erase_retained(api, tenant, &goes_on).await? == 0 && pass > 0
        {
            break;
        }
        tokio::time::sleep(SETTLE_PAUSE).await;
    }
    if !goes_on() {
        return Ok(Vec::new());
    }
    let now = clock::now();
    accounts::write(api, vec![api.accounts.book().stamp(Key::Gone(tenant), &true, now)]).await?;
    // A revoked key is never forgotten.
    let keys = api.directory.keys(|keys| keys.ids_of(tenant));
    let mut records: Vec<_> = keys.iter().map(|id| Record::new(StoredKey::record(id), &(), None)).collect();
    for prefix in [bans::RECORDS, SETTINGS].map(|kind| format!("{kind}{tenant}/")) {
        api.directory
            .read(&prefix, "", |all| records.extend(all.map(|record| Record::deletion(record.key.clone(), now))));
    }
    replication::write(api, records).await
}

async fn erase_sessions(api: &Arc<Api>, tenant: &str, goes_on: &impl Fn() -> bool) -> Result<usize, Problem> {
    let (layout, mut erased) = (walk::read_layout(api).await, 0);
    for (&part, member) in layout.parts.iter().filter(|(part, _)| matches!(part, Part::Range { .. })) {
        let (member, mut next) = (member.as_ref().ok_or_else(|| layout.why_unled())?, Some(0));
        while let Some(from) = next.filter(|_| goes_on()) {
            let count;
            (count, next) = api.call(member, EraseSessions { tenant: tenant.to_owned(), part, from }).await?;
            erased += count;
        }
    }
    Ok(erased)
}

/// Ends the sessions of a tenant in one slice of a range, without their wills.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct EraseSessions {
    tenant: String,
    part: Part,
    from: u32,
}

impl Call for EraseSessions {
    const TIMEOUT: Duration = Duration::from_secs(12);
    /// Their number, and where the range goes on.
    type Answer = (usize, Option<u32>);

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        let selector = Selector { tenant: Some(self.tenant.clone()), ..Selector::default() };
        let slice = scan_range(api, self.part, selector::scan(&selector, self.from, SLICE_WORK, false)).await?;
        let erasing = slice.items.iter().map(|session| {
            let (client_id, user) = (session.client.client_id.to_string(), Some(session.client.user.to_string()));
            let key = session_key(&api.local, &ClientName { tenant: self.tenant.clone(), client_id, user });
            operate(api, &key, &SessionOp::Erase)
        });
        for outcome in join_all(erasing.collect::<Vec<_>>()).await {
            if matches!(outcome?, SessionOutcome::Elsewhere) {
                return Err(no_leader());
            }
        }
        Ok((slice.items.len(), slice.next))
    }
}

/// Drops what this node remembers of a tenant that was deleted.
pub(super) async fn forget(api: &Api, tenant: &str) {
    // A shard that does not answer in time still runs the command.
    let _ = api.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::ResetTraffic(tenant.into(), reply)).await;
    api.meter.forget(tenant);
    api.history.forget(tenant);
}

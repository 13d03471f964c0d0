//! Writes the pages of a backup into a running cluster. A page may be repeated until the next one is sent.

use super::entries::{Entry, FORMAT, check_ids};
use super::{Answer, Changed, Shared, bans, routes, tenants};
use crate::api::access::{ClusterAdmin, StoredKey};
use crate::api::calls::Call;
use crate::api::extract::Body;
use crate::api::selector::ClientName;
use crate::api::state::Record;
use crate::api::walk::no_leader;
use crate::api::{Api, Problem};
use axum::extract::State;
use bifro_core::admin::{SessionOp, SessionOutcome};
use bifro_core::ports::InboxMessage;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Commands that are sent to the shards at once. Their mailboxes hold several times as many.
const SENT_AT_ONCE: usize = 2_048;

routes! {
    POST "/restore" => restore,
}

impl Api {
    /// The operation that restores an entry, if it is about a session.
    fn restoring(&self, entry: &Entry) -> Result<Option<(ClientName, SessionOp)>, Problem> {
        Ok(Some(match entry {
            Entry::Session { client, expires_in_s } => {
                let expires_at =
                    expires_in_s.map(|seconds| self.clock.now() + Duration::from_secs(seconds.min(u32::MAX.into())));
                (client.name(), SessionOp::Create(client.client()?, expires_at))
            }
            Entry::Messages { session, place, messages } => {
                let rebuilt = messages.iter().map(|queued| {
                    check_ids(&queued.subscription_ids)?;
                    let (message, subscription_ids) =
                        (self.rebuild(&queued.message)?, queued.subscription_ids[..].into());
                    let (qos, retain) = (message.view().qos, message.view().retain);
                    Ok(InboxMessage { seq: None, message, qos, retain, subscription_ids, check_delivery: queued.check })
                });
                (session.clone(), SessionOp::Append(*place, rebuilt.collect::<Result<_, Problem>>()?))
            }
            Entry::Subscriptions { session, subscriptions } => {
                let all = subscriptions.iter().map(|one| one.subscription()).collect::<Result<_, _>>()?;
                (session.clone(), SessionOp::Subscribe(all))
            }
            Entry::Ended { session } => (session.clone(), SessionOp::End),
            Entry::Retained { .. } | Entry::Record { .. } => return Ok(None),
        }))
    }

    /// Every node that has ranges gets all entries, and applies those of the ranges that it leads.
    async fn restore_sessions(self: &Arc<Self>, entries: Vec<Entry>) -> Result<(), Problem> {
        let (layout, count) = (self.layout().await, entries.len());
        if layout.parts.values().any(Option::is_none) {
            return Err(layout.why_unled());
        }
        let hosts = if layout.hosts.is_empty() { vec![self.me()] } else { layout.hosts };
        let import = Import(entries);
        let mut applied = BTreeSet::new();
        for answer in join_all(hosts.iter().map(|host| self.call(host, import.clone())).collect::<Vec<_>>()).await {
            applied.extend(answer?);
        }
        if applied.len() == count { Ok(()) } else { Err(no_leader()) }
    }
}

/// Gives a node entries about sessions. It answers with the indexes of those that it has applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct Import(Vec<Entry>);

impl Call for Import {
    const NAME: &str = "import_sessions";
    const TIMEOUT: Duration = Duration::from_secs(12);
    type Answer = Vec<usize>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<usize>, Problem> {
        let operations: Vec<_> =
            self.0.iter().filter_map(|entry| api.restoring(entry).transpose()).collect::<Result<_, _>>()?;
        for tenant in operations.iter().map(|(name, _)| &name.tenant).collect::<BTreeSet<_>>() {
            api.introduce(tenant).await?;
        }
        let mut outcomes = Vec::new();
        for chunk in operations.chunks(SENT_AT_ONCE) {
            outcomes.extend(
                join_all(chunk.iter().map(|(name, op)| api.operate(&api.session_key(name), op)).collect::<Vec<_>>())
                    .await,
            );
        }
        let mut applied = Vec::new();
        for (at, (outcome, (name, _))) in outcomes.into_iter().zip(&operations).enumerate() {
            let about = |what: &str| format!("session {:?} of the tenant {:?}: {what}", name.client_id, name.tenant);
            match outcome? {
                SessionOutcome::Elsewhere => {}
                SessionOutcome::Refused(error) => {
                    let problem = api.refused(&name.tenant, error);
                    return Err(Problem { detail: about(&problem.detail), ..problem });
                }
                SessionOutcome::Connected => {
                    return Err(Problem::unavailable(about(
                        "its client has connected; keep clients away during a restore",
                    )));
                }
                // If it is missing, it has expired since the page before.
                _ => applied.push(at),
            }
        }
        Ok(applied)
    }
}

/// A page of a backup.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct RestoredPage {
    format: u32,
    #[cfg_attr(test, schema(value_type = Vec<serde_json::Value>))]
    entries: Vec<Entry>,
}

/// Restore a page of a backup. What it has replaces what has the same name.
///
/// Send the pages in order. After status 503, send the same page again. Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/restore", request_body = RestoredPage, responses((status = 200, body = Changed))
))]
async fn restore(State(api): Shared, _: ClusterAdmin, Body(page): Body<RestoredPage>) -> Answer<Changed> {
    if page.format != FORMAT {
        return Err(Problem::invalid(
            "format",
            format!("this release reads format {FORMAT}: restore into a newer one"),
        ));
    }
    let (count, mut sessions, mut retained, mut records) = (page.entries.len(), Vec::new(), Vec::new(), Vec::new());
    for (at, entry) in page.entries.into_iter().enumerate() {
        let within = |problem: Problem| problem.within(&format!("entries[{at}]"));
        match entry {
            Entry::Retained { publisher, message } => {
                retained.push((publisher.client().map_err(within)?, api.rebuild(&message).map_err(within)?))
            }
            Entry::Record { key, value, forget_at } => {
                if ![tenants::RECORDS, bans::RECORDS, StoredKey::RECORDS].iter().any(|prefix| key.starts_with(prefix)) {
                    return Err(within(Problem::invalid("key", "this is no setting, ban or key")));
                }
                records.push(Record::new(key, &value, forget_at));
            }
            entry => sessions.push(entry),
        }
    }
    if !sessions.is_empty() {
        api.restore_sessions(sessions).await?;
    }
    for chunk in retained.chunks(SENT_AT_ONCE) {
        api.retain(chunk.to_vec()).await?;
    }
    Ok(Changed::of(count, if records.is_empty() { Vec::new() } else { api.write(records).await? }))
}

//! Bans of client ids, users and networks.

use crate::Answer;
use crate::clients::connections::check_text;
use crate::keys::Permissions;
use crate::messages::delayed::publishers::{self, Publishers};
use crate::records::{RecordStore, replication};
use bifro_access::directory::bans::{RECORDS, in_force, network};
use bifro_access::directory::{Directory, REMEMBERED_FOR, Record};
use bifro_api_types::bans::{Ban, BanKind, BanQuery, BansQuery, NewBan};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Paged;
use bifro_api_types::{Changed, Page, Problem};
use bifro_events::clock;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of what is banned, so that it fits the URL that removes the ban.
const VALUE_BYTES_MAX: usize = 4_096;

/// Checks what names a ban. Returns the key of its record, its tenant, and its value in one spelling.
fn named(
    who: &Principal,
    tenant: Option<String>,
    kind: BanKind,
    value: String,
) -> Answer<(String, Option<String>, String)> {
    let tenant = who.checked_scope(tenant)?;
    let (name, value) = match (kind, network(&value)) {
        _ if value.is_empty() || value.len() > VALUE_BYTES_MAX => {
            return Err(Problem::invalid("value", format!("allowed are 1 to {VALUE_BYTES_MAX} bytes")));
        }
        (BanKind::ClientId, _) => ("client_id", value),
        (BanKind::User, _) => ("user", value),
        (BanKind::Address, Some(one)) if one.prefix_len() == one.max_prefix_len() => {
            ("address", one.addr().to_string())
        }
        (BanKind::Address, Some(network)) => ("address", network.to_string()),
        (BanKind::Address, None) => {
            return Err(Problem::invalid("value", "expected an address, or a network such as 10.0.0.0/8"));
        }
    };
    Ok((format!("{RECORDS}{}/{name}/{value}", tenant.as_deref().unwrap_or_default()), tenant, value))
}

pub async fn list_bans(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(query, paging): Paged<BansQuery>,
) -> Answer<Page<Ban>> {
    let tenant = who.checked_scope(query.tenant)?;
    let prefix = tenant.map_or_else(|| RECORDS.to_owned(), |tenant| format!("{RECORDS}{tenant}/"));
    let (from, now): (String, _) =
        (store.local.cursors.read("bans", paging.cursor.as_deref())?.unwrap_or_default(), clock::now());
    store.directory.read(&prefix, &from, |records| {
        let mut bans = records.filter_map(|record| Some((record.key(), in_force(record, now)?)));
        let items = bans.by_ref().take(paging.limit()).map(|(_, ban)| ban).collect();
        Ok(store.local.cursors.page("bans", items, bans.next().map(|(key, _)| key)))
    })
}

fn check_unlocked(directory: &Directory, who: &Principal, key: &str) -> Answer<()> {
    let holds = |ban: Ban| ban.locked && ban.until.is_none_or(|until| until > clock::now());
    if who.tenant.is_some() && directory.get(key).is_some_and(holds) {
        return Err(Problem::forbidden(
            "a key for the whole cluster has made this ban, and only such a key can change it",
        ));
    }
    Ok(())
}

pub async fn add_ban(store: Arc<RecordStore>, who: Principal, new: NewBan) -> Answer<Changed> {
    let ((key, tenant, value), now) = (named(&who, new.tenant, new.kind, new.value)?, clock::now());
    check_text("reason", new.reason.as_deref())?;
    let until = match (new.until, new.duration_s) {
        (Some(_), Some(_)) => return Err(Problem::invalid("until", "give until or duration_s, not both")),
        (Some(until), _) if until <= now => {
            return Err(Problem::invalid("until", format!("this time is in the past: it is {now} now")));
        }
        (_, Some(0)) => return Err(Problem::invalid("duration_s", "at least 1; leave it out for a ban without end")),
        (until, seconds) => until.or(seconds.map(|seconds| now.after(Duration::from_secs(seconds)))),
    };
    check_unlocked(&store.directory, &who, &key)?;
    let (kind, reason, locked) = (new.kind, new.reason, who.tenant.is_none());
    let ban = Ban { tenant: tenant.clone(), kind, value, until, reason, created_at: now, created_by: who.name, locked };
    // It is remembered like a deletion, because it may have replaced a longer ban.
    let record = Record::new(key, &ban, until.map(|until| until.after(REMEMBERED_FOR))).by(who.tenant);
    let unanswered = replication::write(&store, vec![record.clone()]).await?;
    let notice = publishers::cancel(&store.peers, tenant.as_deref(), Publishers::Banned(record)).await;
    Ok(Changed { notice, ..Changed::of(1, unanswered) })
}

pub async fn remove_ban(store: Arc<RecordStore>, who: Principal, query: BanQuery) -> Answer<Changed> {
    let (key, tenant, value) = named(&who, query.tenant, query.kind, query.value)?;
    if store.directory.get::<Ban>(&key).is_none() {
        let scope = tenant.map_or_else(|| "all tenants".to_owned(), |tenant| format!("the tenant {tenant:?}"));
        return Err(Problem::not_found(format!("there is no such ban of {value:?} for {scope}")));
    }
    check_unlocked(&store.directory, &who, &key)?;
    Ok(Changed::of(1, replication::write(&store, vec![Record::deletion(key, clock::now()).by(who.tenant)]).await?))
}

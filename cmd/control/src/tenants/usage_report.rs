//! What tenants have used, by day. Only saved figures are shown, so a figure never falls.

use super::usage::{DayUsage, SaveUsage, sum};
use crate::Answer;
use crate::keys::Permissions;
use crate::records::RecordStore;
use bifro_access::accounts::{Key, Snapshot, USAGE_DAYS, day_of, sheet};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{LIMIT_MAX, Paged};
use bifro_api_types::usage::{Usage, UsageQuery};
use bifro_api_types::{Page, Problem, Timestamp};
use bifro_events::clock;
use std::sync::Arc;

const HEADER: &str =
    "day,tenant,messages_received,messages_sent,bytes_received,bytes_sent,connection_seconds,stored_byte_seconds\n";

/// A day, and the key within that day from which on rows are wanted.
type Position = (u32, String);

struct Selection {
    tenant: Option<String>,
    first: Position,
    last_day: u32,
}

impl Selection {
    fn of(who: &Principal, query: UsageQuery) -> Answer<Self> {
        let day = |field, text: Option<String>| {
            let parsed = text.map(|text| format!("{text}T00:00:00Z").parse().map(day_of)).transpose();
            parsed.map_err(|_| Problem::invalid(field, "expected a day such as 2030-01-31"))
        };
        let today = day_of(clock::now());
        let first = day("from", query.from)?.unwrap_or(0).max((today + 1).saturating_sub(USAGE_DAYS));
        let last_day = day("to", query.to)?.map_or(today + 1, |last| last.min(today + 1));
        Ok(Self { tenant: who.checked_scope(query.tenant)?, first: (first, String::new()), last_day })
    }

    /// Up to `limit` rows, and where they go on.
    fn page(&self, snapshot: &Snapshot, (first, from): &Position, limit: usize) -> (Vec<Usage>, Option<Position>) {
        let mut rows = Vec::new();
        for day in *first.max(&self.first.0)..=self.last_day {
            let of_tenant = |tenant| Key::Usage { day, tenant, node: "" }.text();
            let prefix = self.tenant.as_deref().map_or_else(|| Key::of_day(day), of_tenant);
            let mut entries =
                snapshot.below(&prefix, from).filter_map(|entry| Some((entry.account()?.tenant(), entry))).peekable();
            while let Some(&(tenant, entry)) = entries.peek() {
                if rows.len() == limit {
                    return (rows, Some((day, entry.key().to_owned())));
                }
                let nodes = std::iter::from_fn(|| entries.next_if(|(next, _)| *next == tenant));
                let used = nodes.filter_map(|(_, entry)| entry.value()).fold(DayUsage::default(), sum);
                rows.push(row(day, tenant, used));
            }
        }
        (rows, None)
    }
}

fn row(day: u32, tenant: &str, used: DayUsage) -> Usage {
    let [messages_received, messages_sent, bytes_received, bytes_sent, connection_seconds, stored_byte_seconds] = used;
    let day = Timestamp(u64::from(day) * 86_400_000).to_string()[.."2030-01-31".len()].to_owned();
    let tenant = tenant.to_owned();
    Usage {
        day,
        tenant,
        messages_received,
        messages_sent,
        bytes_received,
        bytes_sent,
        connection_seconds,
        stored_byte_seconds,
    }
}

pub async fn list_usage(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(query, paging): Paged<UsageQuery>,
) -> Answer<Page<Usage>> {
    let selection = Selection::of(&who, query)?;
    let (from, unanswered) = match store.local.cursors.read("usage", paging.cursor.as_deref())? {
        Some(from) => (from, Vec::new()),
        None => (selection.first.clone(), store.peers.call_all(SaveUsage(selection.tenant.clone())).await.unanswered),
    };
    let (items, next) = selection.page(&store.accounts.snapshot(), &from, paging.limit());
    Ok(Page { items, next_cursor: next.map(|next| store.local.cursors.write("usage", &next)), unanswered })
}

/// All selected rows, as CSV.
pub async fn export_usage(store: Arc<RecordStore>, who: Principal, query: UsageQuery) -> Answer<String> {
    let selection = Selection::of(&who, query)?;
    store.peers.call_all(SaveUsage(selection.tenant.clone())).await;
    let (snapshot, mut table, mut next) = (store.accounts.snapshot(), HEADER.to_owned(), Some(selection.first.clone()));
    while let Some(from) = next {
        let rows;
        (rows, next) = selection.page(&snapshot, &from, LIMIT_MAX);
        for row in rows {
            let traffic = [row.messages_received, row.messages_sent, row.bytes_received, row.bytes_sent];
            let figures = traffic.into_iter().chain([row.connection_seconds, row.stored_byte_seconds]);
            let cells = [row.day, row.tenant].into_iter().chain(figures.map(|figure| figure.to_string()));
            table += &sheet::row(&Vec::from_iter(cells));
        }
        tokio::task::yield_now().await;
    }
    Ok(table)
}

//! Delayed messages: list and cancel them.

pub(crate) mod publishers;
pub(crate) mod walk;

use self::publishers::Publishers;
use self::walk::{Found, Place, READ_AT_ONCE, Step, bytes_of, place_of};
use super::retained::checked;
use crate::Answer;
use crate::calls::Peers;
use crate::calls::walk::{PAGE_BYTES, PAGE_TIME};
use crate::keys::Permissions;
use bifro_api_types::backup::SavedDelayed;
use bifro_api_types::delayed::{CancelQuery, Delayed, DelayedQuery, IdQuery};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Paged;
use bifro_api_types::retained::Deleted;
use bifro_api_types::{Changed, Page, Problem, Timestamp};
use bifro_core::delayed::DelayedId;
use bifro_events::message::PREVIEW_BYTES;
use std::sync::Arc;
use std::time::Instant;

fn shown(SavedDelayed { id, due_at_us, received_at_us, expiry_us, publisher, queued }: SavedDelayed) -> Delayed {
    Delayed {
        id,
        due_at: Timestamp(due_at_us / 1_000),
        received_at: Timestamp(received_at_us / 1_000),
        client_id: publisher.client_id,
        user: publisher.user,
        expiry_s: expiry_us.map(|micros| micros.div_ceil(1_000_000)),
        message: queued.message,
    }
}

pub async fn list_delayed(
    peers: Arc<Peers>,
    who: Principal,
    Paged(query, paging): Paged<DelayedQuery>,
) -> Answer<Page<Delayed>> {
    let (tenant, filter) = (who.tenant(query.tenant)?, checked(query.filter)?);
    let publishers = query.user.map(Publishers::User);
    let first = Step { tenant, filter, publishers, payload_bytes_max: PREVIEW_BYTES, ..Step::default() };
    let mut next: Option<Place> =
        Some(peers.local.cursors.read("delayed", paging.cursor.as_deref())?.unwrap_or_default());
    let (began, mut items, mut bytes) = (Instant::now(), Vec::new(), 0);
    while let Some(from) =
        next.take_if(|_| items.len() < paging.limit() && bytes < PAGE_BYTES && began.elapsed() < PAGE_TIME)
    {
        let found = Step { from, limit: paging.limit() - items.len(), ..first.clone() }.take(&peers).await?;
        bytes += found.messages.iter().map(|(_, saved)| bytes_of(saved)).sum::<usize>();
        items.extend(found.messages.into_iter().map(|(_, saved)| shown(saved)));
        next = found.next;
    }
    Ok(peers.local.cursors.page("delayed", items, next))
}

pub async fn cancel_matching(peers: Arc<Peers>, who: Principal, query: CancelQuery) -> Answer<Deleted> {
    let tenant = who.tenant(query.tenant)?;
    if query.filter.is_none() && query.user.is_none() {
        return Err(Problem::invalid("filter", "give a filter, a user, or both"));
    }
    let (filter, dry_run) = (checked(query.filter)?, query.dry_run.unwrap_or(true));
    let publishers = query.user.map(Publishers::User);
    let first = Step { tenant, filter, publishers, limit: READ_AT_ONCE, cancels: !dry_run, ..Step::default() };
    // A dry run's cursor would make the cancellation skip what was counted.
    let list = if dry_run { "delayed_matching" } else { "cancelled" };
    let mut next: Option<Place> = Some(peers.local.cursors.read(list, query.cursor.as_deref())?.unwrap_or_default());
    let (began, mut count, mut topics) = (Instant::now(), 0, Vec::new());
    while let Some(from) = next.take_if(|_| began.elapsed() < PAGE_TIME) {
        let found = Step { from, ..first.clone() }.take(&peers).await?;
        (count, next) = (count + found.messages.len(), found.next);
        topics.extend(found.messages.into_iter().map(|(_, saved)| saved.queued.message.topic).take(10 - topics.len()));
    }
    Ok(Deleted { dry_run, count, topics, next_cursor: next.map(|place| peers.local.cursors.write(list, &place)) })
}

pub async fn cancel_delayed(peers: Arc<Peers>, who: Principal, query: IdQuery) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let id = DelayedId::parse(&query.id).ok_or_else(|| Problem::invalid("id", "this is not an `id` from the list"))?;
    let mut step =
        Step { tenant, from: place_of(id), to: Some(place_of(id.next())), limit: 1, cancels: true, ..Step::default() };
    loop {
        match step.take(&peers).await? {
            Found { messages, .. } if !messages.is_empty() => return Ok(Changed::of(messages.len(), Vec::new())),
            Found { next: Some(next), .. } if Some(next) < step.to => step.from = next,
            _ => return Err(Problem::not_found(format!("the message {id} does not wait: it was sent or cancelled"))),
        }
    }
}

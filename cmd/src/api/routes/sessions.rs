//! Persistent sessions: list, show, peek into the queue, clear it, end the session.

use super::{Route, serve};
use bifro_api_types::clients::{ClientName, ClientQuery, Disconnect, Selector};
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::ShownMessage;
use bifro_api_types::request::{Paged, Query};
use bifro_api_types::sessions::{Session, route};
use bifro_api_types::{Changed, Page};
use bifro_control::operations::Answer;
use bifro_control::operations::clients::disconnect;
use bifro_control::operations::sessions::{ListSessions, Op, Outcome, find_session, on_session};
use bifro_control::walk::{self, Over};
use bifro_control::{Control, selector};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListSessions, list_sessions),
        serve(route::ShowSession, show_session),
        serve(route::EndSession, end_session),
        serve(route::PeekQueue, peek_queue),
        serve(route::ClearQueue, clear_queue),
    ]
}

const SESSION: &str = "persistent session";

async fn list_sessions(
    control: Arc<Control>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Session>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListSessions(selector.clone(), step);
    walk::page(&control, ("sessions", Over::Ranges), selector.node.as_deref(), &paging, call).await
}

async fn show_session(control: Arc<Control>, who: Principal, Query(query): Query<ClientQuery>) -> Answer<Session> {
    let name = selector::resolve(query, &who)?;
    find_session(&control, &name).await?.ok_or_else(|| name.missing(SESSION))
}

async fn end_session(control: Arc<Control>, who: Principal, Query(query): Query<ClientQuery>) -> Answer<Changed> {
    let name = selector::resolve(query, &who)?;
    let session = find_session(&control, &name).await?.ok_or_else(|| name.missing(SESSION))?;
    let name = ClientName { user: Some(session.user), ..name };
    if session.connected {
        // The end would close the connection too, but the client would read that as a takeover.
        let (ClientName { tenant, client_id, user }, reason) =
            (name.clone(), "an operator has ended the session".to_owned());
        disconnect(
            &control,
            tenant,
            Disconnect { client_id: Some(client_id), user, reason: Some(reason), ..Disconnect::default() },
        )
        .await;
    }
    on_session(&control, &name, Op::End).await?;
    Ok(Changed::of(1, Vec::new()))
}

async fn peek_queue(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<ClientQuery>,
) -> Answer<Page<ShownMessage>> {
    let (name, from) =
        (selector::resolve(query, &who)?, control.cursors.read("queue", paging.cursor.as_deref())?.unwrap_or(0));
    let Outcome::Queue(items, next) = on_session(&control, &name, Op::Peek { from, limit: paging.limit() }).await?
    else {
        return Err(name.missing(SESSION));
    };
    Ok(Page { items, next_cursor: next.map(|seq| control.cursors.write("queue", &seq)), unanswered: Vec::new() })
}

async fn clear_queue(control: Arc<Control>, who: Principal, Query(query): Query<ClientQuery>) -> Answer<Changed> {
    let name = selector::resolve(query, &who)?;
    let Outcome::Changed(count) = on_session(&control, &name, Op::Clear).await? else {
        return Err(name.missing(SESSION));
    };
    Ok(Changed::of(count, Vec::new()))
}

//! Connected clients: list, show, disconnect; and why others were refused.

use super::{Route, serve};
use bifro_api_types::clients::{
    Client, ClientDetails, ClientName, ClientQuery, Disconnect, Refusal, RefusalQuery, Selector, route,
};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query, check_limit};
use bifro_api_types::{Changed, Page, Problem, Unanswered};
use bifro_control::api_keys::Permissions;
use bifro_control::locate::Located;
use bifro_control::operations::Answer;
use bifro_control::operations::clients::{ListClients, disconnect, find_client, newest_refusals};
use bifro_control::operations::sessions::{ambiguous, find_session};
use bifro_control::refusals::Recall;
use bifro_control::walk::{self, Over};
use bifro_control::{Control, selector};
use std::sync::Arc;

/// Bytes of a text that an operator gives as a reason.
const TEXT_BYTES_MAX: usize = 1_024;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListClients, list_clients),
        serve(route::ShowClient, show_client),
        serve(route::DisconnectClients, disconnect_clients),
        serve(route::ListRefusals, list_refusals),
    ]
}

async fn list_clients(
    control: Arc<Control>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Client>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListClients(selector.clone(), step);
    walk::page(&control, ("clients", Over::Shards), selector.node.as_deref(), &paging, call).await
}

async fn show_client(control: Arc<Control>, who: Principal, Query(query): Query<ClientQuery>) -> Answer<ClientDetails> {
    let name = selector::resolve(query, &who)?;
    let (tenant, client_id) = (Some(name.tenant.clone()), Some(name.client_id.clone()));
    let recall = Recall { tenant, with_unauthenticated: who.tenant.is_none(), client_id, limit: 1 };
    let (connection, session, (mut refusals, _)) = tokio::join!(
        async { find_client(&control, &name, &Located::find(&control, &name).await).await },
        find_session(&control, &name),
        newest_refusals(&control, recall)
    );
    let (connection, mut unanswered) = connection?;
    let session = match session {
        Err(problem) if problem.is_temporary() => {
            unanswered.push(Unanswered::new(None, problem));
            None
        }
        session => session?,
    };
    if connection.as_ref().zip(session.as_ref()).is_some_and(|(connection, session)| connection.user != session.user) {
        return Err(ambiguous());
    }
    if connection.is_none() && session.is_none() && refusals.is_empty() && unanswered.is_empty() {
        return Err(name.missing("client"));
    }
    Ok(ClientDetails { connection, session, last_refusal: refusals.pop(), unanswered })
}

/// Checks a text that may go into a packet or a record.
pub(super) fn check_text(field: &str, text: Option<&str>) -> Result<(), Problem> {
    match text {
        Some(text) if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) => Err(Problem::invalid(
            field,
            format!("allowed are up to {TEXT_BYTES_MAX} bytes, without control characters"),
        )),
        _ => Ok(()),
    }
}

async fn disconnect_clients(control: Arc<Control>, who: Principal, Body(asked): Body<Disconnect>) -> Answer<Changed> {
    let tenant = who.tenant(asked.tenant.clone())?;
    if asked.all == (asked.client_id.is_some() || asked.user.is_some()) {
        return Err(Problem::invalid("client_id", "give client_id, user or both; or else `\"all\": true`"));
    }
    if asked.permanently && asked.server_reference.is_none() {
        return Err(Problem::invalid("permanently", "this does nothing without server_reference"));
    }
    check_text("reason", asked.reason.as_deref())?;
    check_text("server_reference", asked.server_reference.as_deref())?;
    let (count, unanswered) = disconnect(&control, tenant.clone(), asked.clone()).await;
    match (count, asked.client_id) {
        (0, Some(client_id)) if unanswered.is_empty() => {
            Err(ClientName { tenant, client_id, user: asked.user }.missing("connected client"))
        }
        (count, _) => Ok(Changed::of(count, unanswered)),
    }
}

async fn list_refusals(
    control: Arc<Control>,
    who: Principal,
    Query(query): Query<RefusalQuery>,
) -> Answer<Page<Refusal>> {
    let (tenant, limit) = (who.scope(query.tenant)?, check_limit(query.limit)?);
    let (items, unanswered) = newest_refusals(
        &control,
        Recall { with_unauthenticated: tenant.is_none(), tenant, client_id: query.client_id, limit },
    )
    .await;
    Ok(Page { items, next_cursor: None, unanswered })
}

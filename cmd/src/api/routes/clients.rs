//! Connected clients: list, show, disconnect; and why others were refused.

use super::sessions::{Session, ambiguous};
use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Operator, Viewer};
use crate::api::calls::{Call, Unanswered};
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Paged, Params, check_limit};
use crate::api::refusals::{Recall, Refusal};
use crate::api::selector::{ClientName, ClientQuery, Protocol, Selector, address_of};
use crate::api::timestamp::Timestamp;
use crate::api::walk::{Found, Item, Over, Page, Part, Step};
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::SLICE_WORK;
use bifro_mqtt::reason::Reason;
use bifro_net::broker::{AdminCommand, ClientAction, ClientReport, Disconnection};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Clients that a shard disconnects in one turn.
pub(in crate::api) const DISCONNECTED_PER_TURN: usize = 128;
/// Bytes of a text that an operator gives as a reason.
const TEXT_BYTES_MAX: usize = 1_024;

routes! {
    GET "/clients" => list_clients,
    GET "/client" => show_client,
    POST "/clients/disconnect" => disconnect_clients,
    GET "/refusals" => list_refusals,
}

/// A connected client.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Client {
    tenant: String,
    client_id: String,
    /// Empty for an anonymous client.
    pub(super) user: String,
    /// Address and port; none on a Unix socket.
    address: Option<String>,
    protocol: Protocol,
    /// `tcp`, `tls`, `ws`, `wss` or `unix`.
    transport: String,
    node: String,
    connected_at: Timestamp,
    last_packet_at: Timestamp,
    keep_alive_s: u16,
    /// Whether its session outlives the connection.
    persistent: bool,
    session_expiry_s: u32,
    subscriptions: usize,
    /// Messages that it has not acknowledged yet.
    in_flight: usize,
    /// Messages that wait at the connection. More may wait in its persistent session.
    queued: usize,
    queued_bytes: usize,
    /// Bytes that wait for it to read them.
    unsent_bytes: usize,
    /// PUBLISH packets from it.
    messages_received: u64,
    /// PUBLISH packets to it.
    messages_sent: u64,
    bytes_received: u64,
    bytes_sent: u64,
    will_topic: Option<String>,
    /// When its token or certificate expires.
    credentials_expire_at: Option<Timestamp>,
}

impl Item for Client {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len() + self.will_topic.as_ref().map_or(0, String::len)
    }
}

impl Api {
    pub(super) fn client(&self, ClientReport { client, status, traffic, unsent_bytes, .. }: ClientReport) -> Client {
        Client {
            tenant: client.tenant.to_string(),
            client_id: client.client_id.to_string(),
            user: client.user.to_string(),
            address: address_of(&client),
            protocol: client.version.into(),
            transport: client.transport.name().to_owned(),
            node: self.node().to_string(),
            connected_at: self.date(traffic.since),
            last_packet_at: self.date(status.last_packet_at),
            keep_alive_s: status.keep_alive_s,
            persistent: status.is_persistent,
            session_expiry_s: status.expiry_s,
            subscriptions: status.subscriptions,
            in_flight: status.in_flight,
            queued: status.queued,
            queued_bytes: status.queued_bytes,
            unsent_bytes,
            messages_received: traffic.publishes_received,
            messages_sent: status.publishes_sent,
            bytes_received: traffic.bytes_received,
            bytes_sent: traffic.bytes_sent,
            will_topic: status.will_topic.map(String::from),
            credentials_expire_at: client.expires_at.map(|at| self.date(at)),
        }
    }

    /// The newest refusals of all nodes.
    async fn recall(self: &Arc<Self>, recall: Recall) -> (Vec<Refusal>, Vec<Unanswered>) {
        let limit = recall.limit;
        let (nodes, unanswered) = self.call_all(recall).await.split();
        let mut refusals: Vec<_> = nodes.flatten().collect();
        refusals.sort_by_key(|refusal| std::cmp::Reverse(refusal.at));
        refusals.truncate(limit);
        (refusals, unanswered)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListClients(Selector, Step);

impl Call for ListClients {
    const NAME: &str = "list_clients";
    type Answer = Found<Client>;

    async fn run(self, api: &Arc<Api>) -> Result<Found<Client>, Problem> {
        let Self(selector, step) = self;
        let Part::Shard { shard, .. } = step.part else {
            return Err(Problem::invalid("cursor", "it is of another list"));
        };
        api.pace().await;
        let scan = selector.scan(step.from.at, step.limit, false);
        let slice = api.slice(shard, |reply| AdminCommand::Clients(scan, ClientAction::Report, reply)).await?;
        Ok(step.collect(slice, |report| {
            (report.slot.index, selector.has_state(true, report.status.queued).then(|| api.client(report)))
        }))
    }
}

/// List connected clients.
#[cfg_attr(test, utoipa::path(
    get, path = "/clients", params(Selector, Paging), responses((status = 200, body = Page<Client>))
))]
async fn list_clients(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Client>> {
    let selector = selector.for_principal(&who)?;
    let call = |step| ListClients(selector.clone(), step);
    api.walk(("clients", Over::Shards), selector.node.as_deref(), &paging, call).await.map(Json)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct FindClient(ClientName);

impl Call for FindClient {
    const NAME: &str = "find_client";
    /// Two are enough to tell that the name is ambiguous.
    type Answer = Vec<Client>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Client>, Problem> {
        let (scan, mut found) = (self.0.selector().scan(0, SLICE_WORK, false), Vec::new());
        api.for_each_client(scan, ClientAction::Report, |_, report| {
            found.extend((found.len() < 2).then(|| api.client(report)))
        })
        .await?;
        Ok(found)
    }
}

impl Api {
    /// The connection of a client, and the nodes that may have it but have not answered.
    pub(super) async fn find_client(
        self: &Arc<Self>,
        name: &ClientName,
    ) -> Result<(Option<Client>, Vec<Unanswered>), Problem> {
        let (nodes, unanswered) = self.call_all(FindClient(name.clone())).await.split();
        let found: Vec<_> = nodes.flatten().collect();
        if found.iter().any(|client| client.user != found[0].user) {
            return Err(ambiguous());
        }
        Ok((found.into_iter().max_by_key(|client| client.connected_at), unanswered))
    }
}

/// All that is known of a client.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ClientDetails {
    /// None if it is not connected.
    connection: Option<Client>,
    /// None if it has no persistent session.
    session: Option<Session>,
    last_refusal: Option<Refusal>,
    unanswered: Vec<Unanswered>,
}

/// Show one client: its connection, its persistent session, and what it was last refused.
#[cfg_attr(test, utoipa::path(
    get, path = "/client", params(ClientQuery), responses((status = 200, body = ClientDetails))
))]
async fn show_client(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(query): Params<ClientQuery>,
) -> Answer<ClientDetails> {
    let name = query.resolve(&who)?;
    let (tenant, client_id) = (Some(name.tenant.clone()), Some(name.client_id.clone()));
    let recall = Recall { tenant, with_strangers: who.tenant.is_none(), client_id, limit: 1 };
    let (connection, session, (mut refusals, _)) =
        tokio::join!(api.find_client(&name), api.find_session(&name), api.recall(recall));
    let (connection, mut unanswered) = connection?;
    let session = match session {
        Err(problem) if problem.is_temporary() => {
            unanswered.push(Unanswered { node: None, reason: problem.detail });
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
    Ok(Json(ClientDetails { connection, session, last_refusal: refusals.pop(), unanswered }))
}

/// Whom to disconnect, and how. Give `client_id`, `user`, or `all`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct Disconnect {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    client_id: Option<String>,
    user: Option<String>,
    /// All clients of the tenant.
    #[serde(default)]
    all: bool,
    /// For the log, and for MQTT 5 clients.
    reason: Option<String>,
    /// Where MQTT 5 clients should go instead. They get the code 0x9C, not 0x98.
    server_reference: Option<String>,
    /// With `server_reference`: the code is 0x9D, Server Moved.
    #[serde(default)]
    permanently: bool,
    /// Whether wills are published. Default: true.
    will: Option<bool>,
}

impl Disconnect {
    /// Disconnects the client of a session that is about to end.
    pub(super) fn of_session(ClientName { tenant, client_id, user }: ClientName) -> Self {
        let reason = Some("an operator has ended the session".to_owned());
        Self { tenant: Some(tenant), client_id: Some(client_id), user, reason, ..Self::default() }
    }
}

impl Call for Disconnect {
    const NAME: &str = "disconnect";
    const TIMEOUT: Duration = Duration::from_secs(12);
    type Answer = usize;

    async fn run(self, api: &Arc<Api>) -> Result<usize, Problem> {
        let Self { tenant, client_id, user, reason, server_reference, permanently, will, .. } = self;
        let how = Disconnection {
            reason: match (&server_reference, permanently) {
                (None, _) => Reason::ADMINISTRATIVE_ACTION,
                (Some(_), false) => Reason::USE_ANOTHER_SERVER,
                (Some(_), true) => Reason::SERVER_MOVED,
            },
            detail: reason.as_deref().unwrap_or("disconnected by an operator").into(),
            server_reference: server_reference.map(Box::from),
            publishes_will: will.unwrap_or(true),
        };
        let scan = Selector { tenant, client_id, user, ..Selector::default() }.scan(0, DISCONNECTED_PER_TURN, false);
        let mut count = 0;
        api.for_each_client(scan, ClientAction::Disconnect(Arc::new(how)), |_, _| count += 1).await?;
        Ok(count)
    }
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

/// Disconnect clients.
///
/// Their persistent sessions stay, and they may connect again at once. Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    post, path = "/clients/disconnect", request_body = Disconnect, responses((status = 200, body = Changed))
))]
async fn disconnect_clients(
    State(api): Shared,
    Operator(who): Operator,
    Body(asked): Body<Disconnect>,
) -> Answer<Changed> {
    let tenant = who.tenant(asked.tenant.clone())?;
    if asked.all == (asked.client_id.is_some() || asked.user.is_some()) {
        return Err(Problem::invalid("client_id", "give client_id, user or both; or else `\"all\": true`"));
    }
    if asked.permanently && asked.server_reference.is_none() {
        return Err(Problem::invalid("permanently", "this does nothing without server_reference"));
    }
    check_text("reason", asked.reason.as_deref())?;
    check_text("server_reference", asked.server_reference.as_deref())?;
    let (counts, unanswered) = api.call_all(Disconnect { tenant: Some(tenant.clone()), ..asked.clone() }).await.split();
    match (counts.sum(), asked.client_id) {
        (0, Some(client_id)) if unanswered.is_empty() => {
            Err(ClientName { tenant, client_id, user: asked.user }.missing("connected client"))
        }
        (count, _) => Ok(Changed::of(count, unanswered)),
    }
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct RefusalQuery {
    /// The tenant. Default: all that the key may see; for a key of the whole cluster, also unauthenticated clients.
    tenant: Option<String>,
    /// The client id.
    client_id: Option<String>,
    /// Most items.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<usize>,
}

/// List the last refusal of recent clients, the newest first.
#[cfg_attr(test, utoipa::path(
    get, path = "/refusals", params(RefusalQuery), responses((status = 200, body = Page<Refusal>))
))]
async fn list_refusals(
    State(api): Shared,
    Viewer(who): Viewer,
    Params(query): Params<RefusalQuery>,
) -> Answer<Page<Refusal>> {
    let (tenant, limit) = (who.scope(query.tenant)?, check_limit(query.limit)?);
    let (items, unanswered) =
        api.recall(Recall { with_strangers: tenant.is_none(), tenant, client_id: query.client_id, limit }).await;
    Ok(Json(Page { items, next_cursor: None, unanswered }))
}

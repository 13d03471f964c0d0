//! Connected clients: list, show, disconnect; and why others were refused.

use super::locate::Located;
use super::refusals::Recall;
use super::selector;
use super::sessions::{ambiguous, find_session};
use crate::Answer;
use crate::calls::walk::{self, Found, Item, Over, PageRequest, Part};
use crate::calls::{Call, Peers};
use crate::keys::Permissions;
use crate::local::Local;
use crate::local::shards::{DISCONNECTED_PER_TURN, Position};
use bifro_api_types::clients::{
    Client, ClientDetails, ClientName, ClientQuery, Disconnect, Refusal, RefusalQuery, Selector,
};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Paged, check_limit};
use bifro_api_types::{Changed, Page, Problem, Unanswered};
use bifro_broker::{ClientAction, ClientReport, Disconnection, TenantPolicy};
use bifro_core::admin::SLICE_WORK;
use bifro_core::client::{ClientInfo, Version};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_events::selection::address_of;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Status;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a text that an operator gives as a reason.
const TEXT_BYTES_MAX: usize = 1_024;

calls! { Local: ListClients = "list_clients", FindClient = "find_client", DisconnectClients = "disconnect" }

pub async fn list_clients(
    peers: Arc<Peers>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Client>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListClients(selector.clone(), step);
    walk::page(&peers, ("clients", Over::Shards), selector.node.as_deref(), &paging, call).await
}

pub async fn show_client(peers: Arc<Peers>, who: Principal, query: ClientQuery) -> Answer<ClientDetails> {
    let name = selector::resolve(query, &who)?;
    let (tenant, client_id) = (Some(name.tenant.clone()), Some(name.client_id.clone()));
    let recall = Recall { tenant, with_unauthenticated: who.tenant.is_none(), client_id, limit: 1 };
    let (connection, session, (mut refusals, _)) = tokio::join!(
        async { find_client(&peers, &name, &Located::find(&peers, &name).await).await },
        find_session(&peers, &name),
        newest_refusals(&peers, recall)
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
pub(crate) fn check_text(field: &str, text: Option<&str>) -> Answer<()> {
    if text.is_some_and(|text| text.len() > TEXT_BYTES_MAX || text.contains(char::is_control)) {
        let detail = format!("allowed are up to {TEXT_BYTES_MAX} bytes, without control characters");
        return Err(Problem::invalid(field, detail));
    }
    Ok(())
}

pub async fn disconnect_clients(peers: Arc<Peers>, who: Principal, asked: Disconnect) -> Answer<Changed> {
    let tenant = who.tenant(asked.tenant.clone())?;
    if asked.all == (asked.client_id.is_some() || asked.user.is_some()) {
        return Err(Problem::invalid("client_id", "give client_id, user or both; or else `\"all\": true`"));
    }
    if asked.permanently && asked.server_reference.is_none() {
        return Err(Problem::invalid("permanently", "this does nothing without server_reference"));
    }
    check_text("reason", asked.reason.as_deref())?;
    check_text("server_reference", asked.server_reference.as_deref())?;
    let (count, unanswered) = disconnect(&peers, tenant.clone(), asked.clone()).await;
    match (count, asked.client_id) {
        (0, Some(client_id)) if unanswered.is_empty() => {
            Err(ClientName { tenant, client_id, user: asked.user }.missing("connected client"))
        }
        (count, _) => Ok(Changed::of(count, unanswered)),
    }
}

pub async fn list_refusals(peers: Arc<Peers>, who: Principal, query: RefusalQuery) -> Answer<Page<Refusal>> {
    let (tenant, limit) = (who.scope(query.tenant)?, check_limit(query.limit)?);
    let recall = Recall { with_unauthenticated: tenant.is_none(), tenant, client_id: query.client_id, limit };
    let (items, unanswered) = newest_refusals(&peers, recall).await;
    Ok(Page { items, next_cursor: None, unanswered })
}

impl Item for Client {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len() + self.will_topic.as_ref().map_or(0, String::len)
    }
}

/// Says what limits a client that has all the messages that it may have.
fn full_window(local: &Local, client: &ClientInfo, Status { in_flight, window, .. }: &Status) -> Option<String> {
    (*in_flight >= usize::from(*window) && *window > 0).then(|| {
        let settings = local.policies.policy(&client.tenant).0;
        let setting = match *window {
            window if window == settings.send_maximum => "the tenant's send_maximum",
            window if client.version != Version::V5 && window == settings.mqtt_3_qos2_send_maximum => {
                "the tenant's mqtt_3_qos2_send_maximum"
            }
            _ if client.version == Version::V5 => "the client's own Receive Maximum",
            _ => "send_maximum as it was when the client connected",
        };
        format!("it gets no more until it acknowledges: {setting} is {window}")
    })
}

pub(crate) fn shown_client(local: &Local, report: ClientReport) -> Client {
    let ClientReport { client, status, traffic, unsent_bytes, .. } = report;
    Client {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        address: address_of(&client),
        protocol: client.version.into(),
        transport: client.transport.name().to_owned(),
        node: local.node().to_string(),
        connected_at: local.clock.date(traffic.since),
        last_packet_at: local.clock.date(status.last_packet_at),
        keep_alive_s: status.keep_alive_s,
        persistent: status.is_persistent,
        session_expiry_s: status.expiry_s,
        subscriptions: status.subscriptions,
        in_flight: status.in_flight,
        window_full: full_window(local, &client, &status),
        queued: status.queued,
        queued_bytes: status.queued_bytes,
        unsent_bytes,
        messages_received: traffic.publishes_received,
        messages_sent: status.publishes_sent,
        bytes_received: traffic.bytes_received,
        bytes_sent: traffic.bytes_sent,
        will_topic: status.will_topic.map(String::from),
        credentials_expire_at: client.expires_at.map(|at| local.clock.date(at)),
    }
}

/// The newest refusals of all nodes.
async fn newest_refusals(peers: &Peers, recall: Recall) -> (Vec<Refusal>, Vec<Unanswered>) {
    let limit = recall.limit;
    let (nodes, unanswered) = peers.call_all(recall).await.split();
    let mut refusals: Vec<_> = nodes.flatten().collect();
    bifro_core::sort::by_key(&mut refusals, |refusal| std::cmp::Reverse(refusal.at));
    refusals.truncate(limit);
    (refusals, unanswered)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListClients(Selector, PageRequest);

impl Call for ListClients {
    type Answer = Found<Client>;

    async fn run(self, local: &Arc<Local>) -> Answer<Found<Client>> {
        let Self(selector, step) = self;
        let Part::Shard { shard, .. } = step.part else {
            return Err(Problem::invalid("cursor", "it is of another list"));
        };
        local.shards.pace().await;
        let scan = selector::scan(&selector, step.from.at, step.limit, false);
        let slice = local.shards.clients(shard, scan, ClientAction::Report).await?;
        Ok(step.collect(slice, |report| {
            let is_wanted = selector::has_state(&selector, true, report.status.queued);
            (report.slot.index, is_wanted.then(|| shown_client(local, report)))
        }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FindClient {
    #[serde(flatten)]
    name: ClientName,
    /// Where to look, if the session dict has said so.
    at: Option<Vec<Position>>,
}

impl Call for FindClient {
    /// Two are enough to tell that the name is ambiguous.
    type Answer = Vec<Client>;

    async fn run(self, local: &Arc<Local>) -> Answer<Vec<Client>> {
        let (scan, mut found) = (selector::scan(&self.name.selector(), 0, SLICE_WORK, false), Vec::new());
        let note = |_, report| found.extend((found.len() < 2).then(|| shown_client(local, report)));
        local.shards.for_clients_at(self.at.as_deref(), scan, ClientAction::Report, note).await?;
        Ok(found)
    }
}

/// The connection of a client, and the nodes that may have it but have not answered.
pub(crate) async fn find_client(
    peers: &Peers,
    name: &ClientName,
    located: &Located,
) -> Answer<(Option<Client>, Vec<Unanswered>)> {
    let (nodes, unanswered) = located.call(peers, |at| FindClient { name: name.clone(), at }).await.split();
    let found: Vec<_> = nodes.flatten().collect();
    if found.iter().any(|client| client.user != found[0].user) {
        return Err(ambiguous());
    }
    Ok((found.into_iter().max_by_key(|client| client.connected_at), unanswered))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct DisconnectClients {
    #[serde(flatten)]
    asked: Disconnect,
    /// Where to look, if the session dict has said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<Vec<Position>>,
}

impl Call for DisconnectClients {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = usize;

    async fn run(self, local: &Arc<Local>) -> Answer<usize> {
        let Disconnect { tenant, client_id, user, reason, server_reference, permanently, will, .. } = self.asked;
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
        let selector = Selector { tenant, client_id, user, ..Selector::default() };
        let scan = selector::scan(&selector, 0, DISCONNECTED_PER_TURN, false);
        let (action, mut count) = (ClientAction::Disconnect(Arc::new(how)), 0);
        local.shards.for_clients_at(self.at.as_deref(), scan, action, |_, _| count += 1).await?;
        Ok(count)
    }
}

/// Disconnects clients of `tenant` on all nodes. Returns how many, and the nodes that have not answered.
pub(crate) async fn disconnect(peers: &Peers, tenant: String, asked: Disconnect) -> (usize, Vec<Unanswered>) {
    let located = match asked.client_id.clone() {
        Some(client_id) => {
            Located::find(peers, &ClientName { tenant: tenant.clone(), client_id, user: asked.user.clone() }).await
        }
        None => Located::UNKNOWN,
    };
    let asked = Disconnect { tenant: Some(tenant), ..asked };
    let (counts, unanswered) = located.call(peers, |at| DisconnectClients { asked: asked.clone(), at }).await.split();
    (counts.sum(), unanswered)
}

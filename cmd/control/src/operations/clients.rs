//! Finds and disconnects connected clients.

use super::sessions::ambiguous;
use crate::Control;
use crate::calls::Call;
use crate::locate::Located;
use crate::refusals::Recall;
use crate::selector::{self, address_of};
use crate::shards::{DISCONNECTED_PER_TURN, Position};
use crate::walk::{Found, Item, PageRequest, Part};
use bifro_api_types::clients::{Client, ClientName, Disconnect, Refusal, Selector};
use bifro_api_types::{Problem, Unanswered};
use bifro_broker::TenantPolicy;
use bifro_broker::{AdminCommand, ClientAction, ClientReport, Disconnection};
use bifro_core::admin::SLICE_WORK;
use bifro_core::client::{ClientInfo, Version};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Status;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { ListClients = "list_clients", FindClient = "find_client", DisconnectClients = "disconnect" }

impl Item for Client {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len() + self.will_topic.as_ref().map_or(0, String::len)
    }
}

/// Says what limits a client that has all the messages that it may have.
fn full_window(control: &Control, client: &ClientInfo, Status { in_flight, window, .. }: &Status) -> Option<String> {
    (*in_flight >= usize::from(*window) && *window > 0).then(|| {
        let settings = control.local.policies.policy(&client.tenant).0;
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

pub(super) fn shown_client(
    control: &Control,
    ClientReport { client, status, traffic, unsent_bytes, .. }: ClientReport,
) -> Client {
    Client {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        address: address_of(&client),
        protocol: client.version.into(),
        transport: client.transport.name().to_owned(),
        node: control.local.node().to_string(),
        connected_at: control.local.clock.date(traffic.since),
        last_packet_at: control.local.clock.date(status.last_packet_at),
        keep_alive_s: status.keep_alive_s,
        persistent: status.is_persistent,
        session_expiry_s: status.expiry_s,
        subscriptions: status.subscriptions,
        in_flight: status.in_flight,
        window_full: full_window(control, &client, &status),
        queued: status.queued,
        queued_bytes: status.queued_bytes,
        unsent_bytes,
        messages_received: traffic.publishes_received,
        messages_sent: status.publishes_sent,
        bytes_received: traffic.bytes_received,
        bytes_sent: traffic.bytes_sent,
        will_topic: status.will_topic.map(String::from),
        credentials_expire_at: client.expires_at.map(|at| control.local.clock.date(at)),
    }
}

/// The newest refusals of all nodes.
pub async fn newest_refusals(control: &Arc<Control>, recall: Recall) -> (Vec<Refusal>, Vec<Unanswered>) {
    let limit = recall.limit;
    let (nodes, unanswered) = control.call_all(recall).await.split();
    let mut refusals: Vec<_> = nodes.flatten().collect();
    refusals.sort_by_key(|refusal| std::cmp::Reverse(refusal.at));
    refusals.truncate(limit);
    (refusals, unanswered)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListClients(pub Selector, pub PageRequest);

impl Call for ListClients {
    type Answer = Found<Client>;

    async fn run(self, control: &Arc<Control>) -> Result<Found<Client>, Problem> {
        let Self(selector, step) = self;
        let Part::Shard { shard, .. } = step.part else {
            return Err(Problem::invalid("cursor", "it is of another list"));
        };
        control.local.shards.pace().await;
        let scan = selector::scan(&selector, step.from.at, step.limit, false);
        let slice =
            control.local.shards.slice(shard, |reply| AdminCommand::Clients(scan, ClientAction::Report, reply)).await?;
        Ok(step.collect(slice, |report| {
            (
                report.slot.index,
                selector::has_state(&selector, true, report.status.queued).then(|| shown_client(control, report)),
            )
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

    async fn run(self, control: &Arc<Control>) -> Result<Vec<Client>, Problem> {
        let (scan, mut found) = (selector::scan(&self.name.selector(), 0, SLICE_WORK, false), Vec::new());
        control
            .local
            .shards
            .for_clients_at(self.at.as_deref(), scan, ClientAction::Report, |_, report| {
                found.extend((found.len() < 2).then(|| shown_client(control, report)))
            })
            .await?;
        Ok(found)
    }
}

/// The connection of a client, and the nodes that may have it but have not answered.
pub async fn find_client(
    control: &Arc<Control>,
    name: &ClientName,
    located: &Located,
) -> Result<(Option<Client>, Vec<Unanswered>), Problem> {
    let (nodes, unanswered) = located.call(control, |at| FindClient { name: name.clone(), at }).await.split();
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

    async fn run(self, control: &Arc<Control>) -> Result<usize, Problem> {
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
        let scan = selector::scan(
            &Selector { tenant, client_id, user, ..Selector::default() },
            0,
            DISCONNECTED_PER_TURN,
            false,
        );
        let mut count = 0;
        control
            .local
            .shards
            .for_clients_at(self.at.as_deref(), scan, ClientAction::Disconnect(Arc::new(how)), |_, _| count += 1)
            .await?;
        Ok(count)
    }
}

/// Disconnects clients of `tenant` on all nodes. Returns how many, and the nodes that have not answered.
pub async fn disconnect(control: &Arc<Control>, tenant: String, asked: Disconnect) -> (usize, Vec<Unanswered>) {
    let located = match asked.client_id.clone() {
        Some(client_id) => {
            Located::find(control, &ClientName { tenant: tenant.clone(), client_id, user: asked.user.clone() }).await
        }
        None => Located::UNKNOWN,
    };
    let asked = Disconnect { tenant: Some(tenant), ..asked };
    let (counts, unanswered) = located.call(control, |at| DisconnectClients { asked: asked.clone(), at }).await.split();
    (counts.sum(), unanswered)
}

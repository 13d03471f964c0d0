//! Subscriptions: list them, and subscribe or unsubscribe on behalf of a client.

use super::sessions::{Op, Outcome, Session, ambiguous};
use super::{Answer, Changed, Shared, routes};
use crate::api::access::{Operator, Viewer};
use crate::api::calls::Call;
#[cfg(test)]
use crate::api::extract::Paging;
use crate::api::extract::{Body, Paged, Params};
use crate::api::message::qos;
use crate::api::selector::{ClientName, ClientQuery, Selector};
use crate::api::shards::WRITE_TIMEOUT;
use crate::api::walk::{Found, Item, Over, Page, Part, Step};
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::{self, SLICE_WORK};
use bifro_core::client::Client;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use bifro_net::broker::{AdminCommand, ClientAction, SubscriptionChange, TenantPolicy};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

routes! {
    GET "/subscriptions" => list_subscriptions,
    POST "/subscriptions" => subscribe,
    DELETE "/subscriptions" => unsubscribe,
}

/// A subscription.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Subscription {
    tenant: String,
    client_id: String,
    user: String,
    /// As the client wrote it, with `$share/GROUP/` if it is shared.
    filter: String,
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    subscription_id: Option<u32>,
    /// Whether it belongs to a persistent session.
    persistent: bool,
    connected: bool,
}

impl Item for Subscription {
    fn text_bytes(&self) -> usize {
        self.client_id.len() + self.user.len() + self.filter.len()
    }
}

/// In the order of their filters, so that a cursor can point between two.
fn listed(
    client: Client,
    mut all: Vec<admin::Subscription>,
    persistent: bool,
    connected: bool,
) -> impl Iterator<Item = Subscription> {
    all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    all.into_iter().map(move |(filter, options)| Subscription {
        tenant: client.tenant.to_string(),
        client_id: client.client_id.to_string(),
        user: client.user.to_string(),
        filter: filter.into(),
        qos: options.qos as u8,
        no_local: options.no_local,
        retain_as_published: options.retain_as_published,
        subscription_id: options.subscription_id.map(u32::from),
        persistent,
        connected,
    })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListSubscriptions(Selector, Step);

impl Call for ListSubscriptions {
    const NAME: &str = "list_subscriptions";
    type Answer = Found<Subscription>;

    async fn run(self, api: &Arc<Api>) -> Result<Found<Subscription>, Problem> {
        let Self(selector, step) = self;
        let scan = selector.scan(step.from.at, step.limit, true);
        let only_if = |is_wanted: bool, all| if is_wanted { all } else { Vec::new() };
        let Part::Shard { shard, .. } = step.part else {
            return Ok(step.collect(api.scan_range(step.part, scan).await?, |session| {
                let all = only_if(selector.has_state(session.is_connected, session.queued), session.subscriptions);
                (session.slot.index, listed(session.client, all, true, session.is_connected))
            }));
        };
        api.pace().await;
        let slice = api.slice(shard, |reply| AdminCommand::Clients(scan, ClientAction::Report, reply)).await?;
        Ok(step.collect(slice, |report| {
            // Those of a persistent session are listed with its range.
            let all = only_if(
                !report.status.is_persistent && selector.has_state(true, report.status.queued),
                report.subscriptions,
            );
            (report.slot.index, listed(report.client, all, false, true))
        }))
    }
}

/// List subscriptions: of a client, to a filter, or all that a topic matches.
#[cfg_attr(test, utoipa::path(
    get, path = "/subscriptions", params(Selector, Paging), responses((status = 200, body = Page<Subscription>))
))]
async fn list_subscriptions(
    State(api): Shared,
    Viewer(who): Viewer,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Subscription>> {
    let selector = selector.for_principal(&who)?;
    let call = |step| ListSubscriptions(selector.clone(), step);
    api.walk(("subscriptions", Over::Both), selector.node.as_deref(), &paging, call).await.map(Json)
}

/// Subscribes a connected client with a QoS, or unsubscribes it. The answer is the code that the client would get.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ChangeConnected {
    name: ClientName,
    filter: String,
    qos: Option<u8>,
}

impl Call for ChangeConnected {
    const NAME: &str = "change_subscription";
    const TIMEOUT: Duration = WRITE_TIMEOUT;
    type Answer = Option<u8>;

    async fn run(self, api: &Arc<Api>) -> Result<Option<u8>, Problem> {
        let (scan, mut found) = (self.name.selector().scan(0, SLICE_WORK, false), None);
        api.for_each_client(scan, ClientAction::Report, |shard, report| found = Some((shard, report.slot))).await?;
        let Some((shard, slot)) = found else { return Ok(None) };
        let change = match self.qos {
            Some(level) => SubscriptionChange::Add(self.filter.into(), qos(level)?),
            None => SubscriptionChange::Remove(self.filter.into()),
        };
        Ok(Some(api.ask(shard, WRITE_TIMEOUT, |reply| AdminCommand::Subscription(slot, change, reply)).await?.0))
    }
}

impl Api {
    async fn change_subscription(self: &Arc<Self>, change: ChangeConnected) -> Answer<Changed> {
        if change.name.user.is_none()
            && let (Some(client), _) = self.find_client(&change.name).await?
        {
            let is_other = |session: Option<Session>| session.is_some_and(|session| session.user != client.user);
            // A client without a persistent session needs no leader.
            if self.find_session(&change.name).await.map_or_else(|problem| !problem.is_temporary(), is_other) {
                return Err(ambiguous());
            }
        }
        let (codes, unanswered) = self.call_all(change.clone()).await.split();
        let ChangeConnected { name, filter, qos } = change;
        let none = Problem::not_found(format!("the client has no subscription to {filter:?}")).at("filter");
        let code = match codes.flatten().next() {
            Some(code) => Reason(code),
            None => match self
                .on_session(
                    &name,
                    qos.map_or(Op::Unsubscribe { filter: filter.clone() }, |qos| Op::Subscribe { filter, qos }),
                )
                .await?
            {
                Outcome::Changed(0) if qos.is_none() => Reason::NO_SUBSCRIPTION_EXISTED,
                Outcome::Changed(_) => Reason::SUCCESS,
                Outcome::Missing if unanswered.is_empty() => return Err(name.missing("client or persistent session")),
                _ => {
                    return Err(Problem::unavailable(
                        unanswered.first().map_or("the client is just coming or going: try again", |node| &node.reason),
                    ));
                }
            },
        };
        match code {
            Reason::NO_SUBSCRIPTION_EXISTED => Err(none),
            code if code.is_error() => {
                Err(Problem::conflict(format!("the client itself would be refused, with {code}")).at("filter"))
            }
            _ => Ok(Changed::of(1, Vec::new())),
        }
    }
}

/// A subscription to make.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NewSubscription {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    client_id: String,
    /// Needed only if several users have this client id.
    user: Option<String>,
    filter: String,
    /// 0, 1 or 2.
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 2))]
    qos: u8,
}

/// Subscribe a connected client, or a persistent session.
///
/// The client's permissions and limits apply. Only a connected client gets retained messages.
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    post, path = "/subscriptions", request_body = NewSubscription, responses((status = 200, body = Changed))
))]
async fn subscribe(State(api): Shared, Operator(who): Operator, Body(new): Body<NewSubscription>) -> Answer<Changed> {
    let NewSubscription { tenant, client_id, user, filter, qos: level } = new;
    let name = ClientQuery { tenant, client_id, user }.resolve(&who)?;
    let (settings, _) = api.policies.policy(&name.tenant);
    let parsed = ParsedFilter::parse(&filter, &TopicLimits::of(&settings))
        .map_err(|error| Problem::invalid("filter", error.to_string()))?;
    if parsed.has_wildcard && !settings.wildcard_subscription_enabled
        || parsed.group.is_some() && !settings.shared_subscription_enabled
    {
        return Err(Problem::invalid(
            "filter",
            "the tenant's wildcard_subscription_enabled or shared_subscription_enabled is false",
        ));
    }
    let qos = Some((qos(level)? as u8).min(settings.maximum_qos));
    api.change_subscription(ChangeConnected { name, filter, qos }).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct SubscriptionQuery {
    /// The tenant. Default: the key's, or `default`.
    tenant: Option<String>,
    /// The client id.
    client_id: String,
    /// The user. Needed only if several users have this client id.
    user: Option<String>,
    /// The filter as it is listed.
    filter: String,
}

/// Unsubscribe a connected client, or a persistent session.
///
/// Needs the role `operator`.
#[cfg_attr(test, utoipa::path(
    delete, path = "/subscriptions", params(SubscriptionQuery), responses((status = 200, body = Changed))
))]
async fn unsubscribe(
    State(api): Shared,
    Operator(who): Operator,
    Params(query): Params<SubscriptionQuery>,
) -> Answer<Changed> {
    let SubscriptionQuery { tenant, client_id, user, filter } = query;
    let name = ClientQuery { tenant, client_id, user }.resolve(&who)?;
    api.change_subscription(ChangeConnected { name, filter, qos: None }).await
}

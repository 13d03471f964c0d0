//! Subscriptions: list them, and subscribe or unsubscribe on behalf of a client.

use super::{Route, serve};
use bifro_api_types::clients::{ClientQuery, Selector};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::subscriptions::{NewSubscription, Subscription, SubscriptionQuery, route};
use bifro_api_types::{Changed, Page, Problem};
use bifro_broker::TenantPolicy;
use bifro_control::operations::Answer;
use bifro_control::operations::subscriptions::{ListSubscriptions, change_subscription};
use bifro_control::walk::{self, Over};
use bifro_control::{Control, selector};
use bifro_events::message::qos;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListSubscriptions, list_subscriptions),
        serve(route::Subscribe, subscribe),
        serve(route::Unsubscribe, unsubscribe),
    ]
}

async fn list_subscriptions(
    control: Arc<Control>,
    who: Principal,
    Paged(selector, paging): Paged<Selector>,
) -> Answer<Page<Subscription>> {
    let selector = selector::restrict(selector, &who)?;
    let call = |step| ListSubscriptions(selector.clone(), step);
    walk::page(&control, ("subscriptions", Over::Both), selector.node.as_deref(), &paging, call).await
}

async fn subscribe(control: Arc<Control>, who: Principal, Body(new): Body<NewSubscription>) -> Answer<Changed> {
    let NewSubscription { tenant, client_id, user, filter, qos: level } = new;
    let name = selector::resolve(ClientQuery { tenant, client_id, user }, &who)?;
    let (settings, _) = control.local.policies.policy(&name.tenant);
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
    change_subscription(&control, name, filter, qos).await
}

async fn unsubscribe(control: Arc<Control>, who: Principal, Query(query): Query<SubscriptionQuery>) -> Answer<Changed> {
    let SubscriptionQuery { tenant, client_id, user, filter } = query;
    let name = selector::resolve(ClientQuery { tenant, client_id, user }, &who)?;
    change_subscription(&control, name, filter, None).await
}

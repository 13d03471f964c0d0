//! Subscriptions.

use crate::clients::Selector;
use crate::request::{Body, Paged, Query};
use crate::{Changed, Page};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List subscriptions: of a client, to a filter, or all that a topic matches.
    ListSubscriptions: GET "/subscriptions", Viewer, Paged<Selector> => Page<Subscription>;
    /// Subscribe a connected client, or a persistent session.
    ///
    /// The client's permissions and limits apply. Only a connected client gets retained messages.
    Subscribe: POST "/subscriptions", Operator, Body<NewSubscription> => Changed;
    /// Unsubscribe a connected client, or a persistent session.
    Unsubscribe: DELETE "/subscriptions", Operator, Query<SubscriptionQuery> => Changed;
}

/// A subscription.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Subscription {
    pub tenant: String,
    pub client_id: String,
    pub user: String,
    /// As the client wrote it, with `$share/GROUP/` if it is shared.
    pub filter: String,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub subscription_id: Option<u32>,
    /// Whether it belongs to a persistent session.
    pub persistent: bool,
    pub connected: bool,
}

/// A subscription to make.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    pub client_id: String,
    /// Needed only if several users have this client id.
    pub user: Option<String>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 65535))]
    pub filter: String,
    /// 0, 1 or 2.
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 2))]
    pub qos: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct SubscriptionQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The client id.
    pub client_id: String,
    /// The user. Needed only if several users have this client id.
    pub user: Option<String>,
    /// The filter as it is listed.
    pub filter: String,
}

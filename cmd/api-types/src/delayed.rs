//! Delayed messages: those that were published to `$delayed/N/TOPIC`, and are not due yet.

use crate::messages::ShownMessage;
use crate::request::{Paged, Query, flag};
use crate::retained::Deleted;
use crate::{Changed, Page, Timestamp};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List the delayed messages of a tenant, the next one first.
    ListDelayed: GET "/delayed", Viewer, Paged<DelayedQuery> => Page<Delayed>;
    /// Cancel the delayed messages of a topic filter or a user. By default this only counts them.
    CancelMatching: DELETE "/delayed", Operator, Query<CancelQuery> => Deleted;
    /// Cancel one delayed message.
    ///
    /// After status 200 it never arrives. Status 404 means that it does not wait, for example because it was sent.
    CancelDelayed: DELETE "/delayed/message", Operator, Query<IdQuery> => Changed;
}

/// A delayed message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Delayed {
    pub id: String,
    pub due_at: Timestamp,
    pub received_at: Timestamp,
    /// Who has published it; `$api` for an operator.
    pub client_id: String,
    /// Its user, or the name of the operator's key.
    pub user: String,
    /// For how long it may be delivered once it is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry_s: Option<u64>,
    /// Its topic is the one without the delay.
    pub message: ShownMessage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct IdQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// `id` from the list.
    pub id: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct DelayedQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// A topic filter; in a URL, write `+` as `%2B` and `#` as `%23`. Default: all, also topics that begin with `$`.
    pub filter: Option<String>,
    /// Only the messages that this user has published.
    pub user: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct CancelQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// A topic filter. Give it, `user`, or both.
    #[cfg_attr(test, param(min_length = 1, max_length = 65535))]
    pub filter: Option<String>,
    /// Only the messages that this user has published.
    pub user: Option<String>,
    /// Nothing is cancelled unless this is false.
    #[cfg_attr(test, param(default = true))]
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: Option<bool>,
    /// `next_cursor` of the answer before.
    pub cursor: Option<String>,
}

//! Retained messages.

use crate::messages::{NewMessage, ShownMessage};
use crate::request::{Body, Paged, Query, flag};
use crate::{Changed, Page};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List retained messages in the order of their topics.
    ListRetained: GET "/retained", Viewer, Paged<FilterQuery> => Page<Retained>;
    /// Delete the retained messages that a filter matches. By default this only counts them.
    DeleteMatching: DELETE "/retained", Operator, Query<DeleteQuery> => Deleted;
    /// Read one retained message, with its whole payload.
    ReadRetained: GET "/retained/message", Viewer, Query<TopicQuery> => Retained;
    /// Set a retained message without delivering it.
    SetRetained: PUT "/retained/message", Operator, Body<NewMessage> => Changed;
    /// Delete one retained message.
    DeleteRetained: DELETE "/retained/message", Operator, Query<TopicQuery> => Changed;
}

/// A retained message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Retained {
    pub message: ShownMessage,
    /// Who has set it; `$api` for an operator.
    pub client_id: String,
    /// Its user, or the name of the operator's key.
    pub user: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct FilterQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// A topic filter; in a URL, write `+` as `%2B` and `#` as `%23`. Default: all, also topics that begin with `$`.
    pub filter: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct DeleteQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// A topic filter.
    #[cfg_attr(test, param(min_length = 1, max_length = 65535))]
    pub filter: String,
    /// Nothing is deleted unless this is false.
    #[cfg_attr(test, param(default = true))]
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: Option<bool>,
    /// `next_cursor` of the answer before.
    pub cursor: Option<String>,
}

/// What a deletion by filter has done, or would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Deleted {
    pub dry_run: bool,
    /// Messages that match.
    pub count: usize,
    /// The first ten of their topics.
    pub topics: Vec<String>,
    /// If there is one, more may match: repeat the request with it.
    pub next_cursor: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TopicQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The topic.
    #[cfg_attr(test, param(min_length = 1, max_length = 65535))]
    pub topic: String,
}

//! What tenants have used, by day.

use crate::Page;
use crate::request::{Paged, Query};
use serde::{Deserialize, Serialize};

endpoints! {
    /// List what tenants have used on each of the last 100 days. A figure never falls.
    ListUsage: GET "/usage", Viewer, Paged<UsageQuery> => Page<Usage>;
    /// The same as one table.
    ExportUsage: GET "/usage.csv", Viewer, Query<UsageQuery> => String;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// Only this tenant. Default: all that the key may see.
    pub tenant: Option<String>,
    /// The first day, such as 2030-01-01.
    pub from: Option<String>,
    /// The last day, such as 2030-01-31.
    pub to: Option<String>,
}

/// What a tenant has used on one day, on all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Usage {
    /// The day in UTC, such as 2030-01-31.
    pub day: String,
    pub tenant: String,
    /// Messages that the broker has accepted from clients and from the API.
    pub messages_received: u64,
    /// Messages sent to clients.
    pub messages_sent: u64,
    /// Bytes from connected clients, and topics and payloads from the API.
    pub bytes_received: u64,
    /// Bytes to connected clients.
    pub bytes_sent: u64,
    /// The time of all connections together.
    pub connection_seconds: u64,
    /// Bytes of queued and retained messages, times the seconds for which they were stored. Replicas do not count.
    pub stored_byte_seconds: u64,
}

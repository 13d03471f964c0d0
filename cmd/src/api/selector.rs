//! Names clients: several by what they have in common, or one.

use super::Problem;
use super::access::Principal;
use super::extract::flag;
use bifro_core::admin::{Scan, Selection};
use bifro_core::client::{ClientInfo, Version};
use bifro_core::config::Cidr;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name, filter_matches};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;

/// What MQTT itself allows. A tenant's limits may have been higher when a topic was first used.
pub(super) const ANY_TOPIC: TopicLimits =
    TopicLimits { bytes_max: 65_535, levels_max: TOPIC_LEVELS_HARD_MAX, level_bytes_max: 65_535 };

/// A version of MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) enum Protocol {
    #[serde(rename = "3.1")]
    V31,
    #[serde(rename = "3.1.1")]
    V311,
    #[serde(rename = "5.0", alias = "5")]
    V5,
}

impl From<Version> for Protocol {
    fn from(version: Version) -> Self {
        match version {
            Version::V31 => Self::V31,
            Version::V311 => Self::V311,
            Version::V5 => Self::V5,
        }
    }
}

impl From<Protocol> for Version {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::V31 => Self::V31,
            Protocol::V311 => Self::V311,
            Protocol::V5 => Self::V5,
        }
    }
}

pub(super) fn address_of(client: &ClientInfo) -> Option<String> {
    client.peer.map(|peer| SocketAddr::new(peer.ip.to_canonical(), peer.port).to_string())
}

/// Selects those for whom all given conditions hold.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct Selector {
    /// The tenant. Default: all that the key may see.
    pub(super) tenant: Option<String>,
    /// The user; empty for anonymous clients.
    pub(super) user: Option<String>,
    /// The client id.
    pub(super) client_id: Option<String>,
    /// The beginning of the client id.
    pub(super) id_prefix: Option<String>,
    /// An address or a network, such as `10.0.0.0/8`.
    #[cfg_attr(test, param(value_type = Option<String>))]
    pub(super) address: Option<Cidr>,
    /// The node of the connection, or the one that leads the persistent session.
    pub(super) node: Option<String>,
    /// The version of MQTT.
    #[cfg_attr(test, param(inline))]
    pub(super) protocol: Option<Protocol>,
    /// Subscribed to exactly this filter. In a URL, write `+` as `%2B` and `#` as `%23`.
    pub(super) filter: Option<String>,
    /// Subscribed to a filter that matches this topic.
    pub(super) topic: Option<String>,
    /// Connected, or not.
    #[serde(default, deserialize_with = "flag", serialize_with = "as_text")]
    pub(super) connected: Option<bool>,
    /// With at least so many messages queued.
    pub(super) queued_min: Option<usize>,
}

/// As in a query, for other nodes.
fn as_text<S: serde::Serializer>(flag: &Option<bool>, serializer: S) -> Result<S::Ok, S::Error> {
    flag.map(|flag| flag.to_string()).serialize(serializer)
}

impl Selector {
    /// Checks the conditions, and restricts them to what `who` may see.
    pub(super) fn for_principal(self, who: &Principal) -> Result<Self, Problem> {
        if let Some(topic) = &self.topic {
            check_name(topic, &ANY_TOPIC).map_err(|error| Problem::invalid("topic", error.to_string()))?;
        }
        Ok(Self { tenant: who.scope(self.tenant)?, ..self })
    }

    pub(super) fn scan(&self, from: u32, limit: usize, lists_subscriptions: bool) -> Scan {
        Scan { selection: Arc::new(self.clone()), from, limit, lists_subscriptions }
    }

    /// The conditions that the shards leave to the admin thread.
    pub(super) fn has_state(&self, is_connected: bool, queued: usize) -> bool {
        self.connected.is_none_or(|wanted| wanted == is_connected) && queued >= self.queued_min.unwrap_or(0)
    }
}

impl Selection for Selector {
    fn has_client(&self, client: &ClientInfo) -> bool {
        let is = |wanted: &Option<String>, found: &str| wanted.as_deref().is_none_or(|wanted| wanted == found);
        is(&self.client_id, &client.client_id)
            && is(&self.tenant, &client.tenant)
            && is(&self.user, &client.user)
            && self.id_prefix.as_deref().is_none_or(|prefix| client.client_id.starts_with(prefix))
            && self.protocol.is_none_or(|protocol| protocol == client.version.into())
            && self.address.is_none_or(|network| client.peer.is_some_and(|peer| network.contains(peer.ip)))
    }

    fn needs_subscription(&self) -> bool {
        self.filter.is_some() || self.topic.is_some()
    }

    fn has_subscription(&self, full: &str) -> bool {
        let plain = || ParsedFilter::parse(full, &ANY_TOPIC).map_or(full, |parsed| parsed.filter);
        self.filter.as_deref().is_none_or(|filter| filter == full || filter == plain())
            && self.topic.as_deref().is_none_or(|topic| filter_matches(plain(), topic))
    }
}

/// Names one client.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(super) struct ClientQuery {
    /// The tenant. Default: the key's, or `default`.
    pub(super) tenant: Option<String>,
    /// The client id.
    pub(super) client_id: String,
    /// The user. Needed only if several users have this client id.
    pub(super) user: Option<String>,
}

impl ClientQuery {
    pub(super) fn resolve(self, who: &Principal) -> Result<ClientName, Problem> {
        Ok(ClientName { tenant: who.tenant(self.tenant)?, client_id: self.client_id, user: self.user })
    }
}

/// One client that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ClientName {
    pub(super) tenant: String,
    pub(super) client_id: String,
    pub(super) user: Option<String>,
}

impl ClientName {
    pub(super) fn selector(&self) -> Selector {
        let Self { tenant, client_id, user } = self.clone();
        Selector { tenant: Some(tenant), client_id: Some(client_id), user, ..Selector::default() }
    }

    /// `what` is missing, for instance "persistent session".
    pub(super) fn missing(&self, what: &str) -> Problem {
        let user = self.user.as_ref().map(|user| format!(" and the user {user:?}")).unwrap_or_default();
        Problem::not_found(format!("the tenant {:?} has no {what} with the id {:?}{user}", self.tenant, self.client_id))
    }
}

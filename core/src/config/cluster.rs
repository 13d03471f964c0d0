//! `[cluster]`: the other nodes.

use super::{LOOPBACK, StoreConfig};
use crate::spread::REPLICAS;
use crate::timing::CONNECTION_GRACE;
use crate::traffic::Place;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};

/// `[cluster]`: how nodes find each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterConfig {
    /// Address to listen on for other nodes (UDP).
    #[serde(deserialize_with = "super::address::of_node")]
    pub bind: SocketAddr,
    /// Where other nodes reach this one, `host:port`; none: `bind`, or the address from which the seeds are reached if
    /// that is every address.
    pub advertise: Option<String>,
    /// Nodes to contact in order to join, `host:port`.
    pub seeds: Vec<String>,
    /// File with the cluster's shared secret.
    pub secret_file: Option<String>,
    /// File with one more secret that other nodes may prove.
    pub accepted_secret_file: Option<String>,
    /// The zone of this node. The replicas of a range are spread over the zones.
    pub zone: Option<String>,
    /// Groups that this node belongs to, for traffic rules.
    pub groups: Vec<String>,
    /// Where clients reach this node, `host:port`; sent to clients that other nodes redirect here.
    pub server_reference: Option<String>,
    /// How long a probe of another node may take, in milliseconds.
    pub probe_interval_ms: u32,
    /// How long a node is dead before its connections count as lost, in seconds.
    pub connection_grace_s: u32,
    /// How long a node is dead before others take its place, in seconds.
    pub eviction_grace_s: u32,
    /// `[cluster.tls]`: mutual TLS between nodes. Without it, certificates are not verified.
    pub tls: Option<ClusterTlsConfig>,
}

/// `[cluster.tls]`: all three are needed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterTlsConfig {
    /// PEM file of the CA that issues the nodes' certificates; several during a change.
    pub ca: String,
    /// PEM file with this node's certificate chain, its own first.
    pub certificate: String,
    /// PEM file with this node's private key.
    pub key: String,
}

impl ClusterConfig {
    /// What this node announces.
    pub fn place(&self, store: &StoreConfig) -> Place {
        Place {
            zone: self.zone.as_deref().filter(|zone| !zone.is_empty()).map(Into::into),
            replicas: Some(store.replicas).filter(|&replicas| replicas != REPLICAS[0]),
            groups: self.groups.iter().map(|group| group.as_str().into()).collect(),
            reference: self.server_reference.as_deref().map(Into::into),
            host: None,
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            bind: SocketAddr::new(LOOPBACK, 7946),
            advertise: None,
            seeds: Vec::new(),
            secret_file: None,
            accepted_secret_file: None,
            zone: None,
            groups: Vec::new(),
            server_reference: None,
            probe_interval_ms: 200,
            connection_grace_s: CONNECTION_GRACE.as_secs() as u32,
            eviction_grace_s: 60,
            tls: None,
        }
    }
}

//! `[roles]`: what the node does for its cluster.

use crate::roles::Roles;
use serde::{Deserialize, Serialize};

/// `[roles]`: all are enabled by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RolesConfig {
    /// The node accepts clients.
    pub mqtt: bool,
    /// The node may hold replicas of persistent sessions.
    pub inbox: bool,
    /// The node holds a copy of every retained message.
    pub retain: bool,
    /// The node may track the owners of client ids.
    pub session_dict: bool,
    /// The node has an admin endpoint.
    pub api: bool,
    /// The node runs connectors.
    pub connector: bool,
}

impl Default for RolesConfig {
    fn default() -> Self {
        Self { mqtt: true, inbox: true, retain: true, session_dict: true, api: true, connector: true }
    }
}

impl RolesConfig {
    /// The enabled roles as a set. A node announces its connectors one by one instead.
    pub fn roles(&self) -> Roles {
        let Self { mqtt, inbox, retain, session_dict, api, connector: _ } = *self;
        let each = [
            (mqtt, Roles::MQTT),
            (inbox, Roles::INBOX),
            (retain, Roles::RETAIN),
            (session_dict, Roles::SESSION_DICT),
            (api, Roles::API),
        ];
        each.into_iter().filter(|(is_on, _)| *is_on).fold(Roles::NONE, |roles, (_, role)| roles.with(role))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_does_everything_unless_it_is_told_otherwise() {
        assert_eq!(RolesConfig::default().roles(), Roles::ALL);
        let front_end = RolesConfig { inbox: false, retain: false, session_dict: false, ..RolesConfig::default() };
        assert_eq!(front_end.roles(), Roles::MQTT.with(Roles::API));
    }
}

//! A node's roles and drain state.

use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

/// A set of roles.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Roles(u8);

impl Roles {
    /// Membership only, for a node that serves just as a seed.
    pub const NONE: Self = Self(0);
    /// Clients connect to it.
    pub const MQTT: Self = Self(1);
    /// It may have replicas of ranges of persistent sessions.
    pub const INBOX: Self = Self(1 << 1);
    /// It has a copy of every retained message.
    pub const RETAIN: Self = Self(1 << 2);
    /// It may be responsible for client ids.
    pub const SESSION_DICT: Self = Self(1 << 3);
    /// It has an admin endpoint.
    pub const API: Self = Self(1 << 4);
    /// All roles.
    pub const ALL: Self = Self(0b1_1111);

    /// No roles, but the marks that releases 0.3 and 0.4 have added. A node of 0.5 refuses a peer without them.
    const SINCE_0_4: Self = Self(1 << 7 | 1 << 5);

    /// Another mark: the node has no disk, so its id ends with its process.
    pub const VOLATILE: Self = Self(1 << 6);

    /// Each role with its name in the configuration.
    pub const NAMED: [(&'static str, Self); 5] = [
        ("mqtt", Self::MQTT),
        ("inbox", Self::INBOX),
        ("retain", Self::RETAIN),
        ("session_dict", Self::SESSION_DICT),
        ("api", Self::API),
    ];

    /// Whether the set contains all of `roles`.
    pub const fn has(self, roles: Self) -> bool {
        self.0 & roles.0 == roles.0
    }

    /// The union with `roles`.
    #[must_use]
    pub const fn with(self, roles: Self) -> Self {
        Self(self.0 | roles.0)
    }

    /// The set without `roles`.
    #[must_use]
    pub const fn without(self, roles: Self) -> Self {
        Self(self.0 & !roles.0)
    }

    /// The names of the roles in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED.into_iter().filter(move |(_, role)| self.has(*role)).map(|(name, _)| name)
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

/// The roles and drain state that a node advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Duties {
    /// The node's roles.
    pub roles: Roles,
    /// The node accepts no new work, and hands its current work to other nodes.
    pub is_draining: bool,
}

impl Default for Duties {
    /// All roles, not draining.
    fn default() -> Self {
        Self::new(Roles::ALL, false)
    }
}

impl Duties {
    /// The duties of a node of this release.
    pub const fn new(roles: Roles, is_draining: bool) -> Self {
        Self { roles: roles.with(Roles::SINCE_0_4), is_draining }
    }

    /// Whether the node accepts new work for `role`.
    pub const fn takes_on(self, role: Roles) -> bool {
        self.roles.has(role) && !self.is_draining
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn roles_are_a_set_and_every_one_has_a_name() {
        let (one, both) = (Roles::MQTT, Roles::MQTT.with(Roles::API));
        assert!(both.has(one) && !one.has(both) && Roles::NONE.names().next().is_none());
        assert_eq!(both.without(Roles::API), one);
        assert_eq!(Roles::NAMED.iter().fold(Roles::NONE, |all, (_, role)| all.with(*role)), Roles::ALL);
        assert_eq!(format!("{both:?}"), "{\"mqtt\", \"api\"}");
    }

    #[test]
    fn the_mark_of_this_release_is_no_role() {
        assert!(Duties::default().roles.names().eq(Roles::ALL.names()));
    }

    #[test]
    fn a_draining_node_takes_on_nothing() {
        let going = Duties { is_draining: true, ..Duties::default() };
        assert!(Duties::default().takes_on(Roles::INBOX) && !going.takes_on(Roles::INBOX));
        assert!(!Duties { roles: Roles::MQTT, is_draining: false }.takes_on(Roles::INBOX));
    }
}

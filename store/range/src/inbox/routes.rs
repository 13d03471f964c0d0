//! Lists the routes of a range's subscriptions.

use super::session::Presence;
use super::table::InboxTable;
use crate::dist::RouteFilter;
use bifro_core::ids::TenantIdx;
use bifro_core::ports::{GroupName, Receiver};

/// The route of one subscription, borrowed from its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxRoute<'a> {
    /// The session's tenant.
    pub tenant: TenantIdx,
    /// The filter without its share prefix.
    pub filter: &'a str,
    /// For a shared subscription: the name of the group, and whether it is ordered.
    pub group: Option<(&'a str, bool)>,
    /// Always [`Receiver::Inbox`].
    pub receiver: Receiver,
    /// The session has no client and expects none, so its groups prefer other members.
    pub is_away: bool,
}

impl InboxRoute<'_> {
    /// An owned copy of what the route listens to.
    pub fn target(&self) -> RouteFilter {
        let group = self.group.map(|(name, ordered)| GroupName { name: name.into(), ordered });
        RouteFilter { filter: self.filter.into(), group }
    }
}

impl InboxTable {
    /// The routes of all subscriptions, ordered by receiver. Those that are not durable or not confirmed yet are
    /// included. Allocates nothing.
    pub fn routes(&self) -> impl Iterator<Item = InboxRoute<'_>> {
        let range = self.range();
        self.inboxes.iter().flat_map(move |inbox| {
            let is_away = matches!(inbox.presence, Presence::Detached { .. });
            inbox.subscriptions.iter().map(move |(subscription, entry)| {
                let (filter, group) = entry.filter_and_group();
                let receiver = Receiver::Inbox { range, inbox: inbox.slot, subscription };
                InboxRoute { tenant: inbox.tenant, filter, group, receiver, is_away }
            })
        })
    }
}

//! Lists the routes of a range's subscriptions.

use super::table::InboxTable;
use crate::dist::{Route, RouteFilter};
use alloc::sync::Arc;
use bifro_core::ids::TenantIdx;
use bifro_core::ports::Receiver;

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
}

impl From<InboxRoute<'_>> for Route {
    fn from(route: InboxRoute<'_>) -> Self {
        let filter = Arc::new(RouteFilter::from_parts(route.filter, route.group));
        Self { tenant: route.tenant, filter, receiver: route.receiver }
    }
}

impl InboxTable {
    /// The routes of all subscriptions, ordered by receiver. Those that are not durable or not confirmed yet are
    /// included. Allocates nothing.
    pub fn routes(&self) -> impl Iterator<Item = InboxRoute<'_>> {
        let range = self.range();
        self.inboxes.iter().flat_map(move |inbox| {
            inbox.subscriptions.iter().map(move |(subscription, entry)| {
                let (filter, group) = entry.filter_and_group();
                let receiver = Receiver::Inbox { range, inbox: inbox.slot, subscription };
                InboxRoute { tenant: inbox.tenant, filter, group, receiver }
            })
        })
    }
}

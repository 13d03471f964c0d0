//! The routes of this shard, as the other nodes know them.
//!
//! All plain subscribers of a filter are exported as one route. Each member of a shared group is a route of its own.
//! Members are only numbered, so the highest number is removed when any member leaves.

use super::{Route, RouteKey, sort_for_replay};
use crate::services::context::Context;
use crate::services::wire::Remote;
use bifro_core::ids::NodeIdx;
use bifro_core::ports::{Receiver, Via};
use bifro_range::dist::RouteFilter;
use hashbrown::{HashMap, HashSet};

/// The receivers on this shard, by filter. No set is empty.
#[derive(Debug, Default)]
pub(crate) struct Exports(HashMap<RouteKey, HashSet<Receiver>>);

impl Exports {
    /// Sends a route to all linked nodes. A known filter is sent again, because it may not be confirmed yet.
    pub(super) fn add(&mut self, cx: &mut Context, token: u32, route: &Route) {
        let receivers = self.0.entry(route.key()).or_default();
        let before = receivers.len();
        let nth = if receivers.insert(route.receiver) { nth(&route.filter, before) } else { 0 };
        let message = Remote::Add { token: Some(token), route: route.filter.as_ref().into(), nth };
        cx.out.send_to_nodes(&cx.links.up(), route.tenant, &message);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, route: &Route) {
        let key = route.key();
        let Some(receivers) = self.0.get_mut(&key) else { return };
        if !receivers.remove(&route.receiver) {
            return;
        }
        let left = receivers.len();
        if left == 0 {
            self.0.remove(&key);
        }
        if left == 0 || route.filter.group.is_some() {
            let message = Remote::Remove { route: route.filter.as_ref().into(), nth: nth(&route.filter, left) };
            cx.out.send_to_nodes(&cx.links.up(), route.tenant, &message);
        }
    }

    pub(super) fn contains(&self, key: &RouteKey) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn keys(&self, cx: &Context) -> Vec<RouteKey> {
        let mut keys: Vec<_> = self.0.keys().cloned().collect();
        sort_for_replay(cx, &mut keys, |key| (key, 0));
        keys
    }

    /// Sends a node the routes that a filter has now. They need no confirmation.
    pub(crate) fn resend(&self, cx: &mut Context, node: NodeIdx, key: &RouteKey) {
        let Some(receivers) = self.0.get(key) else { return };
        let (tenant, filter) = key;
        for nth in 0..=nth(filter, receivers.len() - 1) {
            let message = Remote::Add { token: None, route: filter.as_ref().into(), nth };
            cx.out.send_remote(Via::To(node), Some(*tenant), &message);
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.0.values().all(|receivers| !receivers.is_empty()), "an exported filter has a receiver");
    }
}

/// The route number of the receiver that comes after `others` receivers.
fn nth(filter: &RouteFilter, others: usize) -> u32 {
    if filter.group.is_some() { u32::try_from(others).expect("a group has fewer than 2^32 members") } else { 0 }
}

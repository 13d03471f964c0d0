//! The routes of this shard, as the other nodes know them.
//!
//! All plain subscribers of a filter are exported as one route. Each member of a shared group is a route of its own.
//! Members are only numbered, so the highest number is removed when any member leaves.

use super::buckets::{Digest, Hashed, has_groups};
use super::{FromExporter, RouteKey, key_of, sort_for_replay};
use crate::context::Context;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, keyed_hash};
use bifro_core::ports::{Lane, Receiver, Via};
use bifro_range::dist::{Route, RouteFilter};
use hashbrown::{HashMap, HashSet};
use litemap::LiteMap;

/// Bytes of the filters in one message of a copy, unless it has only one.
const PIECE_BYTES: usize = if cfg!(test) { 4 } else { 16 << 10 };

#[derive(Debug, Default)]
struct Bucket {
    digest: Digest,
    /// No set is empty.
    receivers: HashMap<RouteKey, HashSet<Receiver>>,
}

/// The receivers on this shard, by bucket and filter. No bucket is empty.
#[derive(Debug)]
pub(crate) struct Exports {
    seed: u64,
    buckets: LiteMap<u16, Bucket>,
}

impl Exports {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed: keyed_hash(seed, &[b"exports"]), buckets: LiteMap::new() }
    }

    /// Sends a route to all linked nodes. A known filter is sent again, because it may not be confirmed yet.
    pub(super) fn add(&mut self, cx: &mut Context, token: u32, route: &Route) {
        let key = key_of(route);
        let hashed = Hashed::new(cx, self.seed, &key);
        let bucket = self.buckets.entry(hashed.bucket).or_default();
        let receivers = bucket.receivers.entry(key).or_default();
        let before = receivers.len();
        let is_new = receivers.insert(route.receiver) && (before == 0 || route.filter.group.is_some());
        let nth = if is_new { nth(&route.filter, before) } else { 0 };
        if is_new {
            bucket.digest.add(hashed, nth);
        }
        let message = Remote::FromExporter(FromExporter::Add { token: Some(token), route: route.filter.clone(), nth });
        cx.send_to_nodes(&cx.links.up(), route.tenant, &message);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, route: &Route) {
        let key = key_of(route);
        let hashed = Hashed::new(cx, self.seed, &key);
        let Some(bucket) = self.buckets.get_mut(&hashed.bucket) else { return };
        let Some(receivers) = bucket.receivers.get_mut(&key) else { return };
        if !receivers.remove(&route.receiver) {
            return;
        }
        let left = receivers.len();
        if left == 0 {
            bucket.receivers.remove(&key);
        }
        if left == 0 || route.filter.group.is_some() {
            let nth = nth(&route.filter, left);
            bucket.digest.remove(hashed, nth);
            let message = Remote::FromExporter(FromExporter::Remove { route: route.filter.clone(), nth });
            cx.send_to_nodes(&cx.links.up(), route.tenant, &message);
        }
        if bucket.receivers.is_empty() {
            self.buckets.remove(&hashed.bucket);
        }
    }

    pub(super) fn contains(&self, cx: &Context, key: &RouteKey) -> bool {
        self.buckets
            .get(&Hashed::new(cx, self.seed, key).bucket)
            .is_some_and(|bucket| bucket.receivers.contains_key(key))
    }

    /// Must precede all routes on a new link.
    pub(crate) fn send_digests(&self, cx: &mut Context, node: NodeIdx) {
        let digests = self.buckets.iter().map(|(&number, bucket)| (number, bucket.digest)).collect();
        let message = Remote::FromExporter(FromExporter::RouteDigests { seed: self.seed, digests });
        cx.send_remote(Via::To(node), None, &message);
    }

    /// Answers [`FetchRoutes`](super::FromImporter::FetchRoutes). Publishers wait only for the members of groups.
    pub(crate) fn send_buckets(&self, cx: &mut Context, node: NodeIdx, buckets: &[u16]) {
        let lane = if buckets.iter().copied().any(has_groups) { Lane::Control } else { Lane::Bulk };
        let mut rest = self.routes(cx, buckets).into_iter().peekable();
        while let Some(&(&(tenant, _), _)) = rest.peek() {
            let (mut routes, mut bytes) = (Vec::new(), 0);
            while bytes < PIECE_BYTES
                && let Some(((_, route), nth)) = rest.next_if(|(key, _)| key.0 == tenant)
            {
                bytes += route.filter.len() + route.group.as_ref().map_or(0, |group| group.name.len());
                routes.push((route.clone(), nth));
            }
            let message = Remote::FromExporter(FromExporter::Routes { routes });
            cx.send_remote_in(lane, Via::To(node), Some(tenant), &message);
        }
        cx.send_remote_in(lane, Via::To(node), None, &Remote::FromExporter(FromExporter::RoutesSynced));
    }

    /// The routes of some buckets with their numbers, by tenant.
    fn routes(&self, cx: &Context, buckets: &[u16]) -> Vec<(&RouteKey, u32)> {
        let filters = buckets.iter().filter_map(|number| self.buckets.get(number)).flat_map(|bucket| &bucket.receivers);
        let mut routes =
            Vec::from_iter(filters.flat_map(|(key, all)| (0..=nth(&key.1, all.len() - 1)).map(move |nth| (key, nth))));
        routes.sort_unstable_by_key(|((tenant, _), _)| tenant.0);
        sort_for_replay(cx, &mut routes, |&(key, nth)| (key, nth));
        routes
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    pub(super) fn validate(&self, cx: &Context) {
        for (&number, bucket) in &self.buckets {
            assert!(bucket.receivers.values().all(|all| !all.is_empty()), "an exported filter has a receiver");
            let mut digest = Digest::default();
            self.routes(cx, &[number])
                .into_iter()
                .for_each(|(key, nth)| digest.add(Hashed::new(cx, self.seed, key), nth));
            assert_eq!(digest, bucket.digest, "a digest follows its bucket");
        }
    }
}

/// The route number of the receiver that comes after `others` receivers.
fn nth(filter: &RouteFilter, others: usize) -> u32 {
    if filter.group.is_some() { u32::try_from(others).expect("a group has fewer than 2^32 members") } else { 0 }
}

//! The routes that shards of other nodes have sent to this shard.
//!
//! Routes outlive their link, and their node's death for its grace. A new link begins with the digests of the peer's
//! [buckets](super::buckets), and this shard fetches those that differ:
//!
//! ```text
//!          the members of groups are in place          all routes are in place
//! Unsynced ──────────────────────────────────► Copying ───────────────────────► Synced
//! ```
//! Changes keep coming meanwhile, in another lane, so a fetched bucket may be older or newer than they are. A route
//! that has changed since the digests therefore follows only the changes.
//!
//! Dropped routes leave the sections in steps, because a dead node may have had millions. One that is still there
//! costs a needless frame, or a retry for a shared group that has no other member.

use super::buckets::{BUCKETS, Digest, Hashed, has_groups};
use super::{FromImporter, RouteKey, remove_here, sort_for_replay};
use crate::context::Context;
use crate::leases::{Leases, SyncState};
use crate::links::Peer;
use crate::small::extract;
use crate::wire::Remote;
use bifro_core::ids::NodeIdx;
use bifro_core::ports::Receiver;
use bifro_core::time::Instant;
use bifro_range::dist::Route;
use hashbrown::HashMap;
use litemap::LiteMap;
use std::collections::{HashSet, VecDeque};

/// Routes that one fetch asks for, and that one turn removes. A bucket is not split.
const STEP: usize = if cfg!(test) { 2 } else { 1_024 };

/// A filter and a member number.
pub(super) type Import = (RouteKey, u32);

#[derive(Debug, Default)]
struct Bucket {
    digest: Digest,
    routes: HashSet<Import>,
}

/// A bucket that differed when the link began.
#[derive(Debug, Default)]
struct Differing {
    /// Its routes in the larger of the two copies.
    size: usize,
    /// The routes that the peer has added, removed or listed over this link. All others are stale.
    current: HashSet<Import>,
}

/// How far the current link has come.
#[derive(Debug, Default)]
struct Progress {
    differing: LiteMap<u16, Differing>,
    /// The last bucket of the open fetch. Buckets are fetched in order.
    fetches_to: Option<u16>,
    reached: Option<SyncState>,
}

impl Progress {
    /// The buckets of the next fetch. Those of groups go alone.
    fn next_fetch(&self) -> Vec<u16> {
        let (mut buckets, mut size) = (Vec::new(), 0);
        for (&number, differing) in &self.differing {
            if size >= STEP || buckets.first().is_some_and(|&first| has_groups(first) != has_groups(number)) {
                break;
            }
            buckets.push(number);
            size += differing.size;
        }
        buckets
    }
}

#[derive(Debug, Default)]
struct PeerRoutes {
    seed: u64,
    buckets: LiteMap<u16, Bucket>,
    /// Routes that are not in their sections yet.
    adding: usize,
    /// Some link has brought all routes.
    was_complete: bool,
    /// None without a link, and before its digests.
    progress: Option<Progress>,
}

impl PeerRoutes {
    fn contains(&self, cx: &Context, route: &Import) -> bool {
        self.buckets
            .get(&Hashed::new(cx, self.seed, &route.0).bucket)
            .is_some_and(|bucket| bucket.routes.contains(route))
    }

    /// Returns true if the route's bucket differs, and this link has not named the route before.
    fn mark_current(&mut self, hashed: Hashed, route: &Import) -> bool {
        let differing = self.progress.as_mut().and_then(|progress| progress.differing.get_mut(&hashed.bucket));
        differing.is_some_and(|differing| differing.current.insert(route.clone()))
    }

    fn insert(&mut self, hashed: Hashed, route: &Import) -> bool {
        let bucket = self.buckets.entry(hashed.bucket).or_default();
        let is_new = bucket.routes.insert(route.clone());
        if is_new {
            bucket.digest.add(hashed, route.1);
        }
        is_new
    }

    fn remove(&mut self, hashed: Hashed, route: &Import) -> bool {
        let Some(bucket) = self.buckets.get_mut(&hashed.bucket) else { return false };
        let was_there = bucket.routes.remove(route);
        if was_there {
            bucket.digest.remove(hashed, route.1);
        }
        if bucket.routes.is_empty() {
            self.buckets.remove(&hashed.bucket);
        }
        was_there
    }

    fn take_all(&mut self) -> impl Iterator<Item = HashSet<Import>> {
        self.was_complete = false;
        std::mem::take(&mut self.buckets).into_iter().map(|(_, bucket)| bucket.routes)
    }
}

/// Imported routes, by peer.
#[derive(Debug, Default)]
pub(crate) struct Imports {
    peers: LiteMap<Peer, PeerRoutes>,
    /// Routes that no longer count, and are still in the sections.
    dropped: VecDeque<(Peer, HashSet<Import>)>,
}

impl Imports {
    pub(crate) fn peer_up(&mut self, peer: Peer) {
        self.peers.entry(peer).or_default().progress = None;
    }

    pub(crate) fn peer_down(&mut self, peer: Peer) {
        self.peers.entry(peer).and_modify(|imported| imported.progress = None);
    }

    /// Finds the buckets that differ from the peer's.
    pub(crate) fn compare(&mut self, peer: Peer, seed: u64, digests: &HashMap<u16, Digest>) {
        let Some(imported) = self.peers.get_mut(&peer) else { return };
        if std::mem::replace(&mut imported.seed, seed) != seed {
            self.dropped.extend(imported.take_all().map(|routes| (peer, routes)));
        }
        let mut progress = Progress::default();
        for number in digests.keys().filter(|number| **number < BUCKETS).chain(imported.buckets.keys()) {
            let here = imported.buckets.get(number).map_or_default(|bucket| bucket.digest);
            let there = digests.get(number).copied().unwrap_or_default();
            if here != there {
                let size = here.routes.max(there.routes) as usize;
                progress.differing.insert(*number, Differing { size, ..Differing::default() });
            }
        }
        imported.progress = Some(progress);
    }

    /// The peer has added a route. Returns it for the sections, also if it is known, because it needs a confirmation.
    pub(crate) fn add(&mut self, cx: &Context, peer: Peer, route: Import) -> Option<Route> {
        let imported = self.peers.get_mut(&peer)?;
        let hashed = Hashed::new(cx, imported.seed, &route.0);
        imported.mark_current(hashed, &route);
        imported.insert(hashed, &route);
        imported.adding += 1;
        Some(route_of(peer, route))
    }

    /// A fetched bucket lists a route. Returns it for the sections if it is new.
    pub(crate) fn add_fetched(&mut self, cx: &Context, peer: Peer, route: Import) -> Option<Route> {
        let imported = self.peers.get_mut(&peer)?;
        let hashed = Hashed::new(cx, imported.seed, &route.0);
        let is_new = imported.mark_current(hashed, &route) && imported.insert(hashed, &route);
        imported.adding += usize::from(is_new);
        is_new.then(|| route_of(peer, route))
    }

    pub(crate) fn remove(&mut self, cx: &mut Context, peer: Peer, route: Import) {
        let Some(imported) = self.peers.get_mut(&peer) else { return };
        let hashed = Hashed::new(cx, imported.seed, &route.0);
        imported.mark_current(hashed, &route);
        if imported.remove(hashed, &route) {
            remove_here(cx, route_of(peer, route));
        }
    }

    /// The peer has listed all routes of the fetched buckets.
    pub(crate) fn finish_fetch(&mut self, cx: &mut Context, peer: Peer) {
        let Some(imported) = self.peers.get_mut(&peer) else { return };
        let Some(progress) = &mut imported.progress else { return };
        let Some(last) = progress.fetches_to.take() else { return };
        for (number, Differing { current, .. }) in extract(&mut progress.differing, |number, _| *number <= last) {
            let Some(stale) = imported.buckets.get(&number).map(|bucket| &bucket.routes - &current) else { continue };
            stale.iter().for_each(|route| _ = imported.remove(Hashed::new(cx, imported.seed, &route.0), route));
            self.dropped.push_back((peer, stale));
        }
        self.remove_dropped(cx);
    }

    /// Confirms a route that is now in its section, unless the peer has reconnected since it sent the route.
    pub(crate) fn confirm(&mut self, cx: &mut Context, peer: Peer, generation: u32, token: Option<u32>) {
        self.peers.get_mut(&peer).expect("a peer stays while its routes are added").adding -= 1;
        if let Some(token) = token.filter(|_| cx.links.generation(peer) == generation) {
            cx.send_remote(peer.via(), None, &Remote::FromImporter(FromImporter::Added { token }));
        }
    }

    /// Fetches the next buckets, and reports what is in place. Call it after every other call about the peer.
    pub(crate) fn advance(&mut self, cx: &mut Context, leases: &mut Leases, peer: Peer) {
        let Some(PeerRoutes { progress: Some(progress), adding, was_complete, .. }) = self.peers.get_mut(&peer) else {
            return;
        };
        if progress.fetches_to.is_none() && progress.reached != Some(SyncState::Synced) {
            let next = progress.differing.keys().next().copied();
            match next {
                None if *adding == 0 => {
                    (progress.reached, *was_complete) = (Some(SyncState::Synced), true);
                    cx.send_remote(peer.via(), None, &Remote::FromImporter(FromImporter::RoutesCopied));
                }
                Some(bucket) if *adding == 0 && !has_groups(bucket) => progress.reached = Some(SyncState::Copying),
                _ => {}
            }
            // Other routes would keep `adding` from showing that those of the groups are in place.
            if *adding < STEP && next.is_some_and(|bucket| has_groups(bucket) || progress.reached.is_some()) {
                let buckets = progress.next_fetch();
                progress.fetches_to = buckets.last().copied();
                let fetch = FromImporter::FetchRoutes { buckets, was_complete: *was_complete };
                cx.send_remote(peer.via(), None, &Remote::FromImporter(fetch));
            }
        }
        if let Some(state) = progress.reached {
            leases.set_state(cx, peer, state);
        }
    }

    /// Drops the routes of a dead node whose grace is over.
    pub(crate) fn remove_node(&mut self, node: NodeIdx) {
        for (&peer, imported) in self.peers.iter_mut().filter(|(peer, _)| peer.node == node) {
            self.dropped.extend(imported.take_all().map(|routes| (peer, routes)));
        }
        self.peers.retain(|peer, imported| peer.node != node || imported.adding > 0);
    }

    /// When [`Self::remove_dropped`] is due.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.dropped.front().map(|_| Instant::default())
    }

    /// Removes the next dropped routes from the sections, but none that their peer has sent again since.
    pub(crate) fn remove_dropped(&mut self, cx: &mut Context) {
        let mut done = 0;
        while done < STEP
            && let Some((peer, dropped)) = self.dropped.pop_front()
        {
            done += dropped.len();
            let is_gone = |route: &_| self.peers.get(&peer).is_none_or(|imported| !imported.contains(cx, route));
            let mut routes = Vec::from_iter(dropped.into_iter().filter(is_gone));
            sort_for_replay(cx, &mut routes, |(key, nth)| (key, *nth));
            routes.into_iter().for_each(|route| remove_here(cx, route_of(peer, route)));
        }
    }
}

fn route_of(Peer { node, shard }: Peer, ((tenant, filter), nth): Import) -> Route {
    Route { tenant, filter, receiver: Receiver::Remote { node, shard, nth } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::ShardId;

    #[test]
    fn the_digests_of_buckets_that_do_not_exist_are_ignored() {
        let (mut imports, peer) = (Imports::default(), Peer { node: NodeIdx(1), shard: ShardId(0) });
        let digests = [0, BUCKETS - 1, BUCKETS, u16::MAX].map(|number| (number, Digest { routes: 1, hash: 7 }));
        imports.peer_up(peer);
        imports.compare(peer, 0, &digests.into_iter().collect());
        let progress = imports.peers.get(&peer).and_then(|routes| routes.progress.as_ref()).expect("it has compared");
        assert_eq!(Vec::from_iter(progress.differing.keys().copied()), [0, BUCKETS - 1]);
    }
}

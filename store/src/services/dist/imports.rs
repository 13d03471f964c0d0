//! The routes that shards of other nodes have sent to this shard.
//!
//! Routes outlive the link that delivered them. When the next link has finished its sync, the routes that it did not
//! resend are removed. If the next link arrives at another shard, as a relayed one may, that shard imports the routes
//! anew, and this one drops them.
//!
//! Dropped routes leave the sections in steps, because a dead node may have had millions. One that is still there
//! costs a needless frame, or a retry for a shared group that has no other member.

use super::{Route, RouteKey, sort_for_replay};
use crate::services::context::Context;
use crate::services::leases::Leases;
use crate::services::links::Peer;
use crate::services::wire::Remote;
use bifro_core::ports::Receiver;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;
use hashbrown::HashMap;
use hashbrown::hash_map::IntoKeys;
use std::collections::{BTreeMap, VecDeque};

/// Dropped routes that one turn removes from the sections.
const REMOVED_PER_TURN: usize = 2_048;

/// A filter and a member number.
type Import = (RouteKey, u32);

/// For each route, the generation of the link that last delivered it.
type Routes = HashMap<Import, u32>;

#[derive(Debug, Default)]
struct PeerRoutes {
    routes: Routes,
    /// Routes of the current link that are not in all sections yet.
    adding: usize,
    /// The peer has sent all its routes over the current link.
    is_complete: bool,
    /// Routes of earlier links may be left. They are searched for once for each link.
    may_be_stale: bool,
}

/// Imported routes, by peer.
#[derive(Debug, Default)]
pub(crate) struct Imports {
    peers: BTreeMap<Peer, PeerRoutes>,
    /// Peers without a link, and when to check whether another shard has them now.
    checks: BTreeMap<Peer, Instant>,
    /// Routes that no longer count, and are still in the sections.
    dropped: VecDeque<(Peer, IntoKeys<Import, u32>)>,
}

impl Imports {
    pub(crate) fn peer_up(&mut self, peer: Peer) {
        let imported = self.peers.entry(peer).or_default();
        imported.adding = 0;
        imported.is_complete = false;
        imported.may_be_stale = !imported.routes.is_empty();
        self.checks.remove(&peer);
    }

    pub(crate) fn peer_down(&mut self, now: Instant, peer: Peer) {
        if let Some(imported) = self.peers.get_mut(&peer) {
            imported.is_complete = false;
            // A lease that another shard holds by then was granted after this link had ended, so its link is newer.
            self.checks.insert(peer, now + ROUTE_LEASE_OVER);
        }
    }

    /// The peer has sent all its routes over its current link.
    pub(crate) fn set_complete(&mut self, peer: Peer) {
        if let Some(imported) = self.peers.get_mut(&peer) {
            imported.is_complete = true;
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.checks.values().copied().chain(self.dropped.front().map(|_| Instant::default())).min()
    }

    /// Drops the routes of peers that have synced with another shard.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant, leases: &Leases) {
        for (peer, _) in self.checks.extract_if(.., |_, at| *at <= now).collect::<Vec<_>>() {
            let Some(imported) = self.peers.get_mut(&peer) else { continue };
            if leases.is_synced(&cx.links, peer) {
                self.dropped.push_back((peer, std::mem::take(&mut imported.routes).into_keys()));
            } else {
                self.checks.insert(peer, now + ROUTE_LEASE_OVER);
            }
        }
        self.remove_dropped(cx);
    }

    /// Removes the next dropped routes from the sections, but none that their peer has sent again since.
    fn remove_dropped(&mut self, cx: &mut Context) {
        let Some((peer, dropped)) = self.dropped.front_mut() else { return };
        let is_gone = |route: &_| self.peers.get(peer).is_none_or(|imported| !imported.routes.contains_key(route));
        let mut routes: Vec<_> = dropped.take(REMOVED_PER_TURN).filter(is_gone).collect();
        sort_for_replay(cx, &mut routes, |(key, nth)| (key, *nth));
        for (key, nth) in routes {
            route_of(cx, *peer, key, nth).remove_here(cx);
        }
        if dropped.len() == 0 {
            self.dropped.pop_front();
        }
    }

    /// Returns the route for the sections; none if the peer is unknown.
    pub(super) fn add(&mut self, cx: &Context, peer: Peer, key: RouteKey, nth: u32) -> Option<Route> {
        let imported = self.peers.get_mut(&peer)?;
        imported.routes.insert((key.clone(), nth), cx.links.generation(peer));
        imported.adding += 1;
        Some(route_of(cx, peer, key, nth))
    }

    /// Confirms a route that is now in all its sections, unless the peer has reconnected since it sent the route.
    pub(crate) fn confirm(
        &mut self,
        cx: &mut Context,
        leases: &mut Leases,
        peer: Peer,
        generation: u32,
        token: Option<u32>,
    ) {
        let Some(imported) = self.peers.get_mut(&peer).filter(|_| cx.links.generation(peer) == generation) else {
            return;
        };
        imported.adding -= 1;
        if let Some(token) = token {
            cx.out.send_remote(peer.via(), None, &Remote::Added { token });
        }
        self.try_finish_sync(cx, leases, peer);
    }

    pub(crate) fn remove(&mut self, cx: &mut Context, peer: Peer, key: RouteKey, nth: u32) {
        if self.peers.get_mut(&peer).is_some_and(|imported| imported.routes.remove(&(key.clone(), nth)).is_some()) {
            route_of(cx, peer, key, nth).remove_here(cx);
        }
    }

    /// If all routes of a peer are in place and leased, removes the stale ones and reports the peer as synced.
    pub(crate) fn try_finish_sync(&mut self, cx: &mut Context, leases: &mut Leases, peer: Peer) {
        let Some(imported) = self.peers.get_mut(&peer) else { return };
        if imported.is_complete && imported.adding == 0 && leases.holds(peer) {
            if std::mem::take(&mut imported.may_be_stale) {
                let current = cx.links.generation(peer);
                let stale: Routes = imported.routes.extract_if(|_, generation| *generation != current).collect();
                self.dropped.push_back((peer, stale.into_keys()));
                self.remove_dropped(cx);
            }
            leases.set_synced(cx, peer);
        }
    }

    /// Removes the routes of a dead node's shards, given with their link generations at the time of death. A shard
    /// with a newer link keeps its routes: the node was not dead, and is back.
    pub(crate) fn remove_peers(&mut self, cx: &mut Context, peers: &[(Peer, u32)]) {
        for &(peer, generation) in peers {
            if cx.links.remove_peer(peer, generation)
                && let Some(imported) = self.peers.remove(&peer)
            {
                self.dropped.push_back((peer, imported.routes.into_keys()));
                self.remove_dropped(cx);
            }
        }
    }
}

fn route_of(cx: &Context, Peer { node, shard }: Peer, (tenant, filter): RouteKey, nth: u32) -> Route {
    Route { tenant, filter, receiver: Receiver::Remote { node, shard, nth, importer: cx.layout.shard } }
}

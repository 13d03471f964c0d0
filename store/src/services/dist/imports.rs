//! The routes that shards of other nodes have sent to this shard.
//!
//! Routes outlive the link that delivered them. When the next link has finished its sync, the routes that it did not
//! resend are removed.

use super::{Route, RouteKey, sort_key};
use crate::services::context::Context;
use crate::services::leases::Leases;
use crate::services::links::Peer;
use crate::services::sort_for_replay;
use crate::services::wire::Remote;
use bifro_core::ports::Receiver;
use hashbrown::HashMap;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct PeerRoutes {
    /// For each filter and member number, the generation of the link that last delivered it.
    routes: HashMap<(RouteKey, u32), u32>,
    /// Routes of the current link that are not in all partitions yet.
    adding: usize,
    /// The peer has sent all its routes over the current link.
    is_complete: bool,
}

/// Imported routes, by peer.
#[derive(Debug, Default)]
pub(crate) struct Imports(BTreeMap<Peer, PeerRoutes>);

impl Imports {
    pub(crate) fn peer_up(&mut self, peer: Peer) {
        let imported = self.0.entry(peer).or_default();
        imported.adding = 0;
        imported.is_complete = false;
    }

    /// Records whether the peer has sent all its routes over its current link.
    pub(crate) fn set_complete(&mut self, peer: Peer, is_complete: bool) {
        if let Some(imported) = self.0.get_mut(&peer) {
            imported.is_complete = is_complete;
        }
    }

    /// Returns the route for the partitions; none if the peer is unknown.
    pub(super) fn add(&mut self, peer: Peer, generation: u32, key: RouteKey, nth: u32) -> Option<Route> {
        let imported = self.0.get_mut(&peer)?;
        imported.routes.insert((key.clone(), nth), generation);
        imported.adding += 1;
        Some(route_of(peer, key, nth))
    }

    /// Confirms a route that is now in all its partitions, unless the peer has reconnected since it sent the route.
    pub(crate) fn confirm(
        &mut self,
        cx: &mut Context,
        leases: &mut Leases,
        peer: Peer,
        generation: u32,
        token: Option<u32>,
    ) {
        let Some(imported) = self.0.get_mut(&peer).filter(|_| cx.links.generation(peer) == generation) else { return };
        imported.adding -= 1;
        if let Some(token) = token {
            cx.out.send_remote(peer.via(), None, &Remote::Added { token });
        }
        self.try_finish_sync(cx, leases, peer);
    }

    pub(crate) fn remove(&mut self, cx: &mut Context, peer: Peer, key: RouteKey, nth: u32) {
        if self.0.get_mut(&peer).is_some_and(|imported| imported.routes.remove(&(key.clone(), nth)).is_some()) {
            route_of(peer, key, nth).remove_here(cx);
        }
    }

    /// If all routes of a peer are in place and leased, removes the stale ones and reports the peer as synced.
    pub(crate) fn try_finish_sync(&mut self, cx: &mut Context, leases: &mut Leases, peer: Peer) {
        let Some(imported) = self.0.get_mut(&peer) else { return };
        if imported.is_complete && imported.adding == 0 && leases.holds(peer) {
            let current = cx.links.generation(peer);
            let stale = imported.routes.extract_if(|_, generation| *generation != current);
            remove_all(cx, peer, stale.map(|(route, _)| route).collect());
            leases.set_synced(cx, peer);
        }
    }

    /// Removes the routes of a dead node's shards, given with their link generations at the time of death. A shard
    /// with a newer link keeps its routes: the node was not dead, and is back.
    pub(crate) fn remove_peers(&mut self, cx: &mut Context, peers: &[(Peer, u32)]) {
        for &(peer, generation) in peers {
            if cx.links.remove_peer(peer, generation)
                && let Some(imported) = self.0.remove(&peer)
            {
                remove_all(cx, peer, imported.routes.into_keys().collect());
            }
        }
    }
}

fn remove_all(cx: &mut Context, peer: Peer, mut routes: Vec<(RouteKey, u32)>) {
    sort_for_replay(&mut routes, |(key, nth)| (sort_key(key), *nth));
    for (key, nth) in routes {
        route_of(peer, key, nth).remove_here(cx);
    }
}

fn route_of(Peer { node, shard }: Peer, (tenant, filter): RouteKey, nth: u32) -> Route {
    Route { tenant, filter, receiver: Receiver::Remote { node, shard, nth } }
}

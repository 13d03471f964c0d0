//! Derives the [`Spread`] of replicas from what the nodes have announced.
//!
//! The nodes of a zone that is away as a whole keep their replicas, if copies could only double up in other zones. That
//! would load the rest of the cluster when it is weakest, and would not help it to survive another zone.

use bifro_cluster::View;
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::spread::{REPLICAS, Spread};
use bifro_core::traffic::Place;
use bifro_swim::{Announcement, Member, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Remembers which zones were away.
#[derive(Debug)]
pub(super) struct Zones {
    /// When each zone was last seen without a live node.
    away_at: BTreeMap<Box<str>, Instant>,
    /// The nodes of a zone do not return at the same moment, so the others have this long after the first.
    grace: Duration,
}

impl Zones {
    pub(super) const fn new(grace: Duration) -> Self {
        Self { away_at: BTreeMap::new(), grace }
    }

    pub(super) fn spread(&mut self, now: Instant, view: &View, places: &BTreeMap<NodeId, Place>) -> Spread {
        let others = view.members.iter().filter(|member| member.status != Status::Removed);
        let hosts = others.filter(|member| member.announcement.duties.roles.has(Roles::INBOX));
        let (evicted, others): (Vec<&Member>, Vec<&Member>) = hosts.partition(|member| member.evicted);
        let me = Some(&view.me).filter(|me| me.duties.roles.has(Roles::INBOX));
        let members = || others.iter().map(|member| &member.announcement).chain(me);
        let place = |node: &Announcement| places.get(&node.id);
        let zone = |node: &Announcement| place(node)?.zone.as_ref();

        let replicas = members().filter_map(|node| place(node)?.replicas).max().unwrap_or(REPLICAS[0]).into();
        let all = || members().chain(evicted.iter().map(|member| &member.announcement));
        let mut zones: BTreeMap<_, _> = all().filter_map(|node| Some((node.id, zone(node)?.clone()))).collect();
        // After a restart, only the stored record is left of a node that is away.
        let met: BTreeSet<_> = view.members.iter().map(|member| member.announcement.id).chain([view.me.id]).collect();
        let unmet = places.iter().filter(|(id, _)| !zones.is_empty() && !met.contains(id));
        let unmet: Vec<_> = unmet.filter_map(|(&id, place)| Some((id, place.zone.clone()?))).collect();
        zones.extend(unmet.iter().cloned());

        let present = others.iter().filter(|member| member.status.is_present()).map(|member| &member.announcement);
        let live: BTreeSet<_> = present.chain(me).filter_map(zone).collect();
        self.away_at.retain(|_, at| now.duration_since(*at) < self.grace);
        self.away_at.extend(zones.values().filter(|zone| !live.contains(zone)).map(|zone| (zone.clone(), now)));
        let is_needed =
            |zone| self.away_at.contains_key(zone) && live.len() - usize::from(live.contains(zone)) < replicas;
        let evicted = evicted.iter().map(|member| &member.announcement).filter(|node| !node.duties.is_draining);
        let absent = evicted.map(|node| node.id).chain(unmet.iter().map(|(id, _)| *id));
        let awaited = absent.filter(|id| zones.get(id).is_some_and(is_needed)).collect();
        Spread { replicas, zones, awaited }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::roles::Duties;
    use bifro_swim::{Health, Incarnation};

    const GRACE: Duration = Duration::from_secs(60);

    /// Node 0 and others, of which node `i` is in zone `i % zones`.
    fn cluster(count: u64, zones: u64) -> (View, BTreeMap<NodeId, Place>) {
        let node = |id: u64| Announcement {
            id: NodeId(id),
            incarnation: Incarnation::default(),
            nonce: id,
            address: ([10, 0, 0, id as u8], 7946).into(),
            shards: 1,
            health: Health::Well,
            duties: Duties::default(),
        };
        let member =
            |id| Member { announcement: node(id), status: Status::Alive, since: Default::default(), evicted: false };
        let members = (1..count).map(member).collect();
        let place = |id| (NodeId(id), format!("zone=z{}", id % zones).parse().expect("a place"));
        (View::new(None, node(0), members), (0..count).map(place).collect())
    }

    /// Evicts exactly these nodes.
    fn evict(view: &mut View, ids: &[u64]) {
        for member in &mut view.members {
            member.evicted = ids.contains(&member.announcement.id.0);
            member.status = if member.evicted { Status::Dead } else { Status::Alive };
        }
    }

    #[test]
    fn a_zone_that_is_away_keeps_its_replicas_until_its_first_node_has_been_back_for_a_while() {
        let ((mut view, places), mut zones, now) = (cluster(6, 3), Zones::new(GRACE), Instant::now());
        let mut awaited = |ids: &[u64], after: Duration| {
            evict(&mut view, ids);
            zones.spread(now + after, &view, &places).awaited
        };
        assert_eq!(awaited(&[2], Duration::ZERO), [], "node 5 takes its place");
        assert_eq!(awaited(&[2, 5], 10 * GRACE), [NodeId(2), NodeId(5)]);
        assert_eq!(awaited(&[5], 10 * GRACE + GRACE / 2), [NodeId(5)]);
        assert_eq!(awaited(&[5], 11 * GRACE), []);
    }

    #[test]
    fn a_zone_that_is_away_keeps_its_replicas_after_a_restart_of_this_node() {
        let (mut view, places) = cluster(6, 3);
        let mut awaited = |unmet: &[u64]| {
            view.members.retain(|member| !unmet.contains(&member.announcement.id.0));
            Zones::new(GRACE).spread(Instant::now(), &view, &places).awaited
        };
        assert_eq!(awaited(&[2]), [], "node 5 takes its place");
        assert_eq!(awaited(&[2, 5]), [NodeId(2), NodeId(5)]);
    }

    #[test]
    fn a_zone_is_replaced_if_there_is_a_spare_one_or_its_nodes_are_removed() {
        let (mut view, places) = cluster(4, 4);
        evict(&mut view, &[3]);
        assert_eq!(Zones::new(GRACE).spread(Instant::now(), &view, &places).awaited, []);
        evict(&mut view, &[2, 3]);
        view.members[2].status = Status::Removed;
        assert_eq!(Zones::new(GRACE).spread(Instant::now(), &view, &places).awaited, [NodeId(2)]);
    }

    #[test]
    fn the_highest_number_of_replicas_counts() {
        let (view, mut places) = cluster(3, 3);
        places.insert(NodeId(1), "replicas=5".parse().expect("a place"));
        assert_eq!(Zones::new(GRACE).spread(Instant::now(), &view, &places).replicas, 5);
    }
}

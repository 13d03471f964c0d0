//! Whether ranges without a leader make this node unready.
//!
//! Usually they do not: all nodes lack the same ranges, so clients would gain nothing elsewhere, and a load balancer
//! that drops every node turns the loss of some sessions into the loss of all. They do if the node is cut off, has no
//! range at all, or is still starting.

use super::AdminState;
use crate::inserted;
use bifro_access::lock;
use bifro_cluster::View;
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::timing::OUTAGE_AFTER;
use bifro_swim::{Member, Status};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// How long a starting node waits for the last leaders if no node is missing. Then it takes the loss as lasting.
const FIRST_LEADERS: Duration = Duration::from_secs(60);

/// What was true when every range last had a leader.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The nodes that were evicted then, so that others took their replicas. `None` until every range has had a leader.
    replaced: Mutex<Option<BTreeSet<NodeId>>>,
}

/// The nodes that hold replicas, this one included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holders {
    present: usize,
    missing: usize,
}

impl Holders {
    /// Eviction alone takes no node out of the count, because a minority evicts the majority too.
    fn count(view: &View, replaced: Option<&BTreeSet<NodeId>>) -> Self {
        let is_missing = |member: &Member| {
            let is_replaced = member.evicted && replaced.is_some_and(|nodes| nodes.contains(&member.announcement.id));
            match member.status {
                Status::Alive | Status::Suspect | Status::Removed => false,
                Status::Dead => !is_replaced,
                Status::Left => !is_replaced && !member.announcement.duties.is_draining,
            }
        };
        let others = || view.judged_members().filter(|member| member.announcement.duties.roles.has(Roles::INBOX));
        let me = usize::from(view.me.duties.roles.has(Roles::INBOX));
        Self {
            present: me + others().filter(|member| member.status.is_present()).count(),
            missing: others().filter(is_missing).count(),
        }
    }
}

/// Ranges that have been without a leader for [`OUTAGE_AFTER`].
#[derive(Clone, Copy, Debug)]
struct Outage {
    unled: usize,
    /// All ranges, with or without a leader.
    ranges: usize,
    longest: Duration,
    holders: Holders,
    /// Nodes that only an earlier process has met. Their roles are unknown.
    unseen: usize,
    /// This process has never seen a leader for every range at once, and lacks the routes of some. If other nodes have
    /// attested those routes, the cluster has been running without these leaders, even if a new node knows of no
    /// failure.
    is_starting: bool,
}

impl Outage {
    fn why_unready(self) -> Option<String> {
        let Self { unled, ranges, longest, holders: Holders { present, missing }, unseen, is_starting } = self;
        let is_nobody_away = missing + unseen == 0;
        // Unseen nodes may be old front ends. If most ranges have leaders, most replicas are not on them.
        let missing = if 2 * unled >= ranges { missing + unseen } else { missing };
        if missing > present {
            let all = present + missing;
            Some(format!("cut off from {missing} of the {all} nodes that hold replicas: `bifroctl cluster` says more"))
        } else if unled == ranges {
            Some("no range of persistent sessions has a leader: `bifroctl range list` says more".to_owned())
        } else if is_starting && is_nobody_away && longest < FIRST_LEADERS {
            Some(format!("starting: {unled} of {ranges} ranges of persistent sessions have no leader yet"))
        } else {
            None
        }
    }
}

impl AdminState {
    /// Notes which nodes have been replaced, if every range has a leader. Call it about once a second.
    pub(crate) fn note_replaced_nodes(&self) {
        let Some(view) = self.cluster.view() else { return };
        if self.unled().is_empty() {
            let evicted = view.judged_members().filter(|member| member.evicted);
            *lock(&self.readiness.reach.replaced) = Some(inserted(evicted.map(|member| member.announcement.id)));
        }
    }

    /// Why clients should go to another node, or wait. `None` if they can be served here.
    pub fn why_out_of_reach(&self) -> Option<String> {
        let (cells, view) = (self.storage.get()?, self.cluster.handle()?.view.get());
        let (unled, longest) = cells.unled_for(OUTAGE_AFTER)?;
        let replaced = lock(&self.readiness.reach.replaced);
        let holders = Holders::count(&view, replaced.as_ref());
        let (ranges, unseen) = (cells.ranges(), view.unseen.len());
        let is_starting = replaced.is_none() && self.metrics.iter().any(|metrics| metrics.routes_unknown.read() > 0);
        Outage { unled, ranges, longest, holders, unseen, is_starting }.why_unready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::roles::Duties;
    use bifro_core::time::Instant;
    use bifro_swim::{Announcement, Health, Incarnation};
    use std::net::SocketAddr;

    fn member(id: u64, status: Status) -> Member {
        let announcement = Announcement {
            id: NodeId(id),
            incarnation: Incarnation::default(),
            nonce: id,
            address: SocketAddr::from(([127, 0, 0, 1], 7946)),
            shards: 1,
            health: Health::Well,
            duties: Duties::default(),
        };
        Member { announcement, status, since: Instant::default(), evicted: false }
    }

    fn view(members: Vec<Member>) -> View {
        let me = member(1, Status::Alive).announcement;
        View::new(None, me, members)
    }

    fn outage(present: usize, missing: usize) -> Outage {
        let holders = Holders { present, missing };
        Outage { unled: 3, ranges: 8, longest: OUTAGE_AFTER, holders, unseen: 0, is_starting: false }
    }

    #[test]
    fn only_nodes_that_may_hold_replicas_are_counted() {
        let statuses = [Status::Alive, Status::Suspect, Status::Dead, Status::Left, Status::Removed];
        let mut view = view((2..).zip(statuses).map(|(id, status)| member(id, status)).collect());
        assert_eq!(Holders::count(&view, None), Holders { present: 3, missing: 2 });
        view.members.iter_mut().for_each(|member| member.announcement.duties.is_draining = true);
        assert_eq!(Holders::count(&view, None), Holders { present: 3, missing: 1 }, "a drained node has left for good");
        view.members.iter_mut().for_each(|member| member.announcement.duties.roles = Roles::MQTT);
        view.me.duties.roles = Roles::MQTT;
        assert_eq!(Holders::count(&view, None), Holders { present: 0, missing: 0 });
    }

    #[test]
    fn unseen_nodes_count_as_missing_unless_most_ranges_have_leaders() {
        let restarted = Outage { unseen: 3, is_starting: true, ..outage(2, 0) };
        assert_eq!(restarted.why_unready(), None);
        assert!(Outage { unled: 4, ..restarted }.why_unready().is_some_and(|why| why.starts_with("cut off from 3")));
    }

    #[test]
    fn an_evicted_node_is_missing_until_it_is_replaced() {
        let view = view([2, 3].map(|id| Member { evicted: true, ..member(id, Status::Dead) }).to_vec());
        assert_eq!(Holders::count(&view, Some(&BTreeSet::new())).missing, 2);
        assert_eq!(Holders::count(&view, Some(&[NodeId(2)].into())).missing, 1);
    }

    #[test]
    fn a_node_is_cut_off_if_more_than_half_are_missing() {
        for (present, missing) in [(3, 0), (3, 2), (2, 2)] {
            assert_eq!(outage(present, missing).why_unready(), None);
        }
        assert!(outage(2, 3).why_unready().is_some_and(|why| why.starts_with("cut off from 3 of the 5 nodes")));
    }

    #[test]
    fn a_node_without_any_range_is_not_ready() {
        assert_eq!(Outage { unled: 7, ..outage(3, 0) }.why_unready(), None);
        assert!(Outage { unled: 8, ..outage(3, 0) }.why_unready().is_some_and(|why| why.starts_with("no range")));
    }

    #[test]
    fn a_starting_node_waits_only_for_leaders_that_can_be_expected() {
        let starting = Outage { is_starting: true, ..outage(5, 0) };
        assert!(starting.why_unready().is_some_and(|why| why.starts_with("starting: 3 of 8")));
        assert_eq!(Outage { longest: FIRST_LEADERS, ..starting }.why_unready(), None);
        assert_eq!(Outage { is_starting: true, ..outage(3, 2) }.why_unready(), None);
    }
}

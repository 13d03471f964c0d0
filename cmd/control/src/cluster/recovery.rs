//! Recovers ranges that have permanently lost a majority of their replicas. This is never automatic: data that only the
//! lost replicas had is lost, and a majority that returned would form a second range with the same name.
//!
//! So the missing nodes must first be declared lost (`bifroctl node remove --lost`), which bars them from rejoining,
//! and every live node must report its replicas. The range continues from the surviving replica with the newest log.
//!
//! Damaged replicas cannot elect a leader either, but their nodes stay in the cluster.

use super::ranges::{Reports, best, gather, is_refilling, named, send_command};
use crate::Answer;
use crate::calls::Peers;
use crate::inserted;
use bifro_api_types::cluster::Done;
use bifro_api_types::keys::Principal;
use bifro_api_types::{Problem, ranges};
use bifro_cluster::{Handle, View};
use bifro_core::ids::{NodeId, RangeId, RangeKind};
use bifro_core::ranges::{RangeCommand, ReplicaReport};
use bifro_core::roles::Roles;
use bifro_core::timing::api::WORK_TIMEOUT;
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The name that selects every range without a majority.
const ALL: &str = "all";

/// The recovery plan for one range.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Recovery {
    range: RangeId,
    on: NodeId,
    newest: u64,
    /// Term and index of the chosen replica's last entry; `None` if no replica survives.
    from: Option<(u64, u64)>,
}

/// Why a range is left as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// It has a leader, or enough live voters to elect one.
    HasQuorum,
    /// These nodes may return with the missing data.
    Expected(BTreeSet<NodeId>),
    /// No node accepts replicas.
    NoHost,
}

/// Recovers one range, or all that need it.
pub async fn recover_range(peers: Arc<Peers>, _: Principal, asked: ranges::Recovery) -> Answer<Done> {
    if !asked.accept_loss {
        let detail = "data that only the lost replicas had will be lost: set this to true";
        return Err(Problem::invalid("accept_loss", detail));
    }
    let state = &peers.local.state;
    let wanted = if asked.range == ALL { None } else { Some(named(&asked.range)?) };
    let alone = || Problem::conflict("this node is alone: its ranges have no other replicas".to_owned());
    let handle = state.cluster.handle().ok_or_else(alone)?;
    let Reports { replicas, silent } = gather(&peers).await;
    if !silent.is_empty() {
        let nodes = listed(&silent);
        return Err(Problem::unavailable(format!(
            "{nodes} is alive but has not answered, and may have a newer replica: try again"
        )));
    }
    let recoveries = plan(wanted, replicas, &state.unled(), &handle.view.get())?;
    if recoveries.is_empty() {
        return Ok(Done { detail: "no range has lost its majority".to_owned() });
    }
    for recovery in &recoveries {
        let Recovery { range, on, newest, .. } = *recovery;
        send_command(&peers, on, RangeCommand::Recover(range, newest)).await?;
    }
    until_served(&peers, handle, &recoveries).await?;
    Ok(Done { detail: recoveries.iter().map(describe).collect::<Vec<_>>().join("\n") })
}

fn describe(recovery: &Recovery) -> String {
    let Recovery { range, on, from, .. } = recovery;
    match from {
        Some((term, index)) => format!("{range} continues on {on}, from its log up to {term}.{index}"),
        None => format!("{range} starts empty on {on}: no node had a replica, so its sessions are lost"),
    }
}

fn listed<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Plans the recoveries. Fails unless all of them are possible.
fn plan(
    wanted: Option<RangeId>,
    replicas: Vec<ReplicaReport>,
    unled: &[RangeId],
    view: &View,
) -> Answer<Vec<Recovery>> {
    let mut ranges = LiteMap::<RangeId, Vec<ReplicaReport>>::new();
    for &range in unled {
        ranges.insert(range, Vec::new());
    }
    for report in replicas {
        ranges.entry(report.range).or_default().push(report);
    }
    ranges.retain(|range, _| match wanted {
        Some(wanted) => *range == wanted,
        None => range.parts().is_some_and(|(kind, _)| kind == RangeKind::Inbox),
    });
    if let (Some(range), true) = (wanted, ranges.is_empty()) {
        return Err(Problem::not_found(format!("no node has a replica of {range}, and no node reports it as missing")));
    }
    let (mut recoveries, mut expected) = (Vec::new(), BTreeSet::new());
    for (range, replicas) in ranges.iter() {
        match recovery(*range, replicas, view) {
            Ok(recovery) => recoveries.push(recovery),
            Err(Obstacle::HasQuorum) if wanted.is_some() => {
                return Err(Problem::conflict(format!(
                    "{range} has a leader, or a majority of its voters is alive and will elect one: there is nothing to recover"
                )));
            }
            Err(Obstacle::HasQuorum) => {}
            Err(Obstacle::Expected(nodes)) => expected.extend(nodes),
            Err(Obstacle::NoHost) => {
                return Err(Problem::conflict(format!(
                    "no live node can hold a replica of {range}: start one with roles.inbox"
                )));
            }
        }
    }
    if expected.is_empty() { Ok(recoveries) } else { Err(Problem::conflict(advice(&expected))) }
}

fn advice(expected: &BTreeSet<NodeId>) -> String {
    let commands: Vec<String> = expected.iter().map(|node| format!("`bifroctl node remove {node} --lost`")).collect();
    format!(
        "{} may return with data that is missing here: start them. If their disks are permanently lost, say so first: {}",
        listed(expected),
        commands.join(", ")
    )
}

/// Plans the recovery of one range, if it has lost its majority and all missing members are declared lost.
fn recovery(range: RangeId, replicas: &[ReplicaReport], view: &View) -> Result<Recovery, Obstacle> {
    let is_lost = |node: NodeId| {
        let mut members = view.members.iter();
        members.any(|member| member.announcement.id == node && member.is_expelled())
    };
    let Some(best) = best(replicas) else { return restart_empty(range, view) };
    let here = |node: &NodeId| replicas.iter().any(|one| one.node == *node);
    let votes = |node: &NodeId| replicas.iter().any(|one| one.node == *node && !is_refilling(one));
    let has_majority = |voters: &[NodeId]| 2 * voters.iter().filter(|node| votes(node)).count() > voters.len();
    let decides = has_majority(&best.voters) && (best.outgoing.is_empty() || has_majority(&best.outgoing));
    if best.leads() || decides {
        return Err(Obstacle::HasQuorum);
    }
    // A missing learner may have committed entries that the survivors lack.
    let members = best.voters.iter().chain(&best.outgoing).chain(&best.learners);
    let missing = members.filter(|node| !here(node) && !is_lost(**node));
    let missing: BTreeSet<NodeId> = inserted(missing.copied());
    if !missing.is_empty() {
        return Err(Obstacle::Expected(missing));
    }
    let newest = replicas.iter().map(|one| one.term).max().unwrap_or_default();
    if is_refilling(best) {
        // No replica knows the members, so any absent node may have a complete one.
        restart_empty(range, view)?;
    }
    // What is left of a damaged replica may be more than a complete one has.
    let best = replicas.iter().max_by_key(|one| (one.last_term, one.last_index, !is_refilling(one))).unwrap_or(best);
    Ok(Recovery { range, on: best.node, newest, from: Some((best.last_term, best.last_index)) })
}

/// Plans an empty restart of a range without a live replica. Any absent node that is not lost may still have one.
fn restart_empty(range: RangeId, view: &View) -> Result<Recovery, Obstacle> {
    let away = view.members.iter().filter(|member| !member.status.is_present() && !member.is_expelled());
    let hosts = away.filter(|member| member.announcement.duties.roles.has(Roles::INBOX));
    let expected: BTreeSet<NodeId> = inserted(hosts.map(|member| member.announcement.id));
    if !expected.is_empty() {
        return Err(Obstacle::Expected(expected));
    }
    let present = view.members.iter().filter(|member| member.status.is_present()).map(|member| &member.announcement);
    let host = present.chain([&view.me]).filter(|node| node.duties.takes_on(Roles::INBOX)).map(|node| node.id).min();
    Ok(Recovery { range, on: host.ok_or(Obstacle::NoHost)?, newest: 0, from: None })
}

/// Waits until all recovered ranges are served again.
async fn until_served(peers: &Peers, handle: &Handle, recoveries: &[Recovery]) -> Answer<()> {
    let start = tokio::time::Instant::now();
    loop {
        let Reports { replicas, .. } = gather(peers).await;
        let is_served = |one: &Recovery| {
            replicas.iter().any(|replica| replica.range == one.range && replica.leads() && replica.held.is_some())
        };
        let waiting: Vec<String> =
            recoveries.iter().filter(|one| !is_served(one)).map(|one| one.range.to_string()).collect();
        if waiting.is_empty() {
            return Ok(());
        }
        if start.elapsed() > WORK_TIMEOUT {
            let (me, ranges) = (handle.view.get().me.id, waiting.join(", "));
            return Err(Problem::conflict(format!(
                "{ranges} are recovered, but {me} sees no leader for them yet: check `bifroctl range list`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::RangeIdx;
    use bifro_core::roles::Duties;
    use bifro_core::time::Instant;
    use bifro_swim::{Announcement, Health, Incarnation, Member, Status};

    const RANGE: RangeId = RangeId::of(RangeKind::Inbox, RangeIdx(3));

    fn announcement(id: u64, incarnation: Incarnation) -> Announcement {
        let (address, duties) = (([127, 0, 0, 1], 1).into(), Duties::default());
        Announcement { id: NodeId(id), incarnation, nonce: id, address, shards: 1, health: Health::Well, duties }
    }

    /// The view of node 1, with the given nodes dead or lost.
    fn view(dead: &[u64], lost: &[u64]) -> View {
        let member = |id: u64, incarnation, status| Member {
            announcement: announcement(id, incarnation),
            status,
            since: Instant::default(),
            evicted: false,
        };
        let dead = dead.iter().map(|&id| member(id, Incarnation::default(), Status::Dead));
        let lost = lost.iter().map(|&id| member(id, Incarnation::LAST, Status::Removed));
        let members = dead.chain(lost).collect();
        View {
            verdicts: Default::default(),
            cluster: None,
            me: announcement(1, Incarnation::default()),
            members,
            unseen: Vec::new(),
            records: Vec::new(),
        }
    }

    fn replica(node: u64, last: (u64, u64)) -> ReplicaReport {
        ReplicaReport {
            range: RANGE,
            node: NodeId(node),
            leader: None,
            leaderless_ms: 5_000,
            term: last.0 + 2,
            last_term: last.0,
            last_index: last.1,
            committed: 1,
            applied: 1,
            log_entries: 1,
            voters: [1, 2, 3].map(NodeId).to_vec(),
            outgoing: Vec::new(),
            learners: vec![NodeId(4)],
            lags: Vec::new(),
            held: None,
        }
    }

    #[test]
    fn the_newest_replica_that_is_left_goes_on_once_all_that_is_missing_is_lost() {
        let left = [replica(1, (3, 20)), replica(4, (4, 7))];
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        assert_eq!(recovery(RANGE, &left, &view(&[2, 3], &[])), Err(Obstacle::Expected(nodes(&[2, 3]))));
        assert_eq!(recovery(RANGE, &left, &view(&[2], &[3])), Err(Obstacle::Expected(nodes(&[2]))));
        let expected = Recovery { range: RANGE, on: NodeId(4), newest: 6, from: Some((4, 7)) };
        assert_eq!(recovery(RANGE, &left, &view(&[], &[2, 3])), Ok(expected));
    }

    #[test]
    fn damaged_replicas_are_no_majority_and_absent_nodes_are_awaited() {
        let damaged = |node, last| ReplicaReport { voters: Vec::new(), ..replica(node, last) };
        let all = [replica(1, (3, 20)), damaged(2, (3, 21)), damaged(3, (0, 0))];
        assert_eq!(recovery(RANGE, &all, &view(&[], &[4])).map(|plan| plan.on), Ok(NodeId(2)));
        assert_eq!(recovery(RANGE, &all[1..], &view(&[5], &[4])), Err(Obstacle::Expected([NodeId(5)].into())));
    }

    #[test]
    fn a_range_with_a_leader_or_a_majority_is_left_alone() {
        let two = [replica(1, (3, 20)), replica(2, (3, 20))];
        assert_eq!(recovery(RANGE, &two, &view(&[], &[3])), Err(Obstacle::HasQuorum));
        let led = ReplicaReport { leader: Some(NodeId(1)), ..replica(1, (3, 20)) };
        assert_eq!(recovery(RANGE, &[led], &view(&[], &[2, 3])), Err(Obstacle::HasQuorum));
        let changing = ReplicaReport { outgoing: [1, 5, 6].map(NodeId).to_vec(), ..replica(1, (3, 21)) };
        let reply = recovery(RANGE, &[changing, replica(2, (3, 20))], &view(&[5], &[3, 4, 6]));
        assert_eq!(reply, Err(Obstacle::Expected([NodeId(5)].into())), "both majorities are needed");
    }

    #[test]
    fn a_range_without_any_replica_begins_anew_once_nobody_can_have_one() {
        assert_eq!(recovery(RANGE, &[], &view(&[2], &[3])), Err(Obstacle::Expected([NodeId(2)].into())));
        let expected = Recovery { range: RANGE, on: NodeId(1), newest: 0, from: None };
        assert_eq!(recovery(RANGE, &[], &view(&[], &[2, 3])), Ok(expected));
        let reply = plan(None, Vec::new(), &[RANGE], &view(&[2], &[3])).expect_err("n2 may have one").detail;
        assert!(reply.contains("`bifroctl node remove n2 --lost`"), "{reply}");
    }
}

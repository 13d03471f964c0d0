//! Reports on the local replicas, for operators.

use super::Replicas;
use super::range::HostedRange;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ranges::ReplicaReport;
use bifro_core::time::Instant;
use bifro_raft::{Group, Index, LogId, Role, Term};

/// Reports on each replica, in order.
pub(crate) fn report(now: Instant, replicas: &Replicas) -> Vec<ReplicaReport> {
    let report = |(id, range)| match replicas.multi.group(id) {
        Some(group) => report_of(now, group, range),
        None => report_of_bundled(id, replicas.node, range),
    };
    replicas.ranges.iter().map(report).collect()
}

fn report_of_bundled(id: RangeId, node: NodeId, range: &HostedRange) -> ReplicaReport {
    let LogId { term: Term(last_term), index: Index(applied) } = range.applied_id();
    ReplicaReport {
        range: id,
        node,
        leader: Some(node),
        leaderless_ms: 0,
        term: range.hard_state.term.0,
        last_term,
        last_index: applied,
        committed: applied,
        applied,
        log_entries: applied - range.space.checkpointed(),
        voters: vec![node],
        outgoing: Vec::new(),
        learners: Vec::new(),
        lags: Vec::new(),
        held: None,
    }
}

fn report_of(now: Instant, group: &Group, range: &HostedRange) -> ReplicaReport {
    let (identity, members, last) = (group.identity(), group.membership(), group.last());
    let lag = |peer: NodeId| Some((peer, group.lag(peer)?));
    let leads = group.role() == Role::Leader;
    let since = range.leaderless_since.map_or(0, |since| now.since(since).as_millis());
    ReplicaReport {
        range: identity.range,
        node: identity.node,
        leader: group.leader(),
        leaderless_ms: u64::try_from(since).unwrap_or(u64::MAX),
        term: group.term().0,
        last_term: last.term.0,
        last_index: last.index.0,
        committed: group.committed().0,
        applied: group.applied().0,
        log_entries: last.index.0 - group.log_start().index.0,
        // A replica without voters is incomplete, like a new one. Earlier releases would reject a new field.
        voters: if group.is_refilling() { Vec::new() } else { members.voters.clone() },
        outgoing: members.outgoing.clone(),
        learners: members.learners.clone(),
        lags: if leads { members.members().into_iter().filter_map(lag).collect() } else { Vec::new() },
        held: None,
    }
}

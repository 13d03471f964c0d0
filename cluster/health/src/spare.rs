//! Whether the cluster is better off without a sick node.
//!
//! A node with a *total* fault stops all publishes. It is shut out if most nodes with replicas remain. Any other node
//! is still of some use, and is shut out only if no range needs it.

use crate::roster::Roster;
use crate::verdict::Verdicts;
use bifro_core::nodes::State;
use bifro_core::roles::Roles;
use bifro_swim::{Member, Status};

pub(crate) fn is_spare(roster: &Roster, verdicts: &Verdicts, sick: &Member, is_total: bool) -> bool {
    let (id, roles) = (sick.announcement.id, sick.announcement.duties.roles);
    let others = roster.members.values().filter(|member| member.announcement.id != id);
    // If only one of two sick nodes can be shut out, all witnesses must choose the same.
    let others = others.filter_map(|member| {
        let verdict = verdicts.of(member.announcement.id);
        let gives_way =
            verdict.state == State::ShutOut && (verdict.is_total(), member.announcement.id) < (is_total, id);
        if gives_way { Some(member.clone()) } else { verdicts.apply(member) }
    });
    let with = |role| others.clone().filter(move |member| member.announcement.duties.roles.has(role));
    let working = |role| with(role).filter(|member| member.status.is_present()).count();
    if !is_total && [Roles::MQTT, Roles::RETAIN].into_iter().any(|role| roles.has(role) && working(role) == 0) {
        return false;
    }
    if !roles.has(Roles::INBOX) {
        return true;
    }
    let missing = with(Roles::INBOX).filter(is_missing).count();
    working(Roles::INBOX) > missing + 1 && (is_total || missing == 0 && !is_needed_by_ranges(roster, verdicts, sick))
}

fn is_missing(member: &Member) -> bool {
    let has_left_replicas = member.status == Status::Left && !member.announcement.duties.is_draining;
    !member.evicted && (member.status == Status::Dead || has_left_replicas)
}

/// Replicas may be missing although all nodes run, for example while a cluster grows.
fn is_needed_by_ranges(roster: &Roster, verdicts: &Verdicts, sick: &Member) -> bool {
    let works = sick.status.is_present() && verdicts.of(sick.announcement.id).state.works();
    let working = roster.running().filter(|node| verdicts.of(node.id).state.works());
    let mut reports = working.filter_map(|node| roster.reports.get(&node.nonce));
    reports.any(|report| if works { report.has_fragile_ranges } else { report.lacks_leaders })
}

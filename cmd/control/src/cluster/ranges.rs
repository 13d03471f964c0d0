//! What all nodes report about their replicas, and commands to a range.

use super::commands::{self, OnRanges};
use super::intents::Leaving;
use super::nodes::find;
use super::{moving, survival, upgrade};
use crate::Answer;
use crate::calls::{Peers, detours};
use crate::history::History;
use crate::history::recorder::leaderless;
use bifro_api_types::Problem;
use bifro_api_types::cluster::Done;
use bifro_api_types::keys::Principal;
use bifro_api_types::ranges::{BEHIND, Leadership, RangePage, RangesPage, ReplicaPage};
use bifro_api_types::request::Nothing;
use bifro_core::ids::{NodeId, RangeId, RangeKind};
use bifro_core::ranges::{Held, RangeAnswer, RangeCommand, ReplicaReport};
use bifro_core::timing::ELECTION_TIMEOUT;
use bifro_core::timing::api::TRANSFER_TIMEOUT;
use bifro_swim::Status;
use futures_util::future::join4;
use litemap::LiteMap;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The replica reports of the nodes that answered.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) replicas: Vec<ReplicaReport>,
    pub(super) silent: Vec<NodeId>,
}

pub async fn list_ranges(history: Arc<History>, _: Principal, _: Nothing) -> Answer<RangesPage> {
    let peers = &history.peers;
    let (page, leaving, apart, upgrade) =
        join4(reported(peers), Leaving::ask(peers), detours::apart(peers), upgrade::status(peers)).await;
    let page = RangesPage { leaderless: leaderless(&history), ..page };
    let view = peers.local.state.cluster.view().filter(|view| view.cluster.is_some());
    let survives = view.map(|view| survival::of(&page, &survival::zones(&view)));
    let moving = moving::of(peers, &page).await;
    Ok(RangesPage { survives, moving, leaving: leaving.announced(), apart, upgrade, ..page })
}

/// The ranges as their replicas report them, without any judgement.
pub(super) async fn reported(peers: &Peers) -> RangesPage {
    let Reports { replicas, silent } = gather(peers).await;
    let (ranges, silent) = (pages(replicas), silent.iter().map(ToString::to_string).collect());
    RangesPage { ranges, silent, ..RangesPage::default() }
}

/// Asks every node of the cluster, or this one alone.
pub(super) async fn gather(peers: &Peers) -> Reports {
    let (mut reports, show) = (Reports::default(), OnRanges(RangeCommand::Show));
    let Some(handle) = peers.local.state.cluster.handle() else {
        return Reports { replicas: peers.call_here(show).await.unwrap_or_default().replicas, ..reports };
    };
    for (node, answer) in commands::ask_all(peers, show).await {
        // The replicas of a node that does not work have no links, so they are part of no majority.
        match answer.filter(|_| handle.view.get().verdicts.of(node).state.works()) {
            Some(RangeAnswer { replicas, refusal: None }) => reports.replicas.extend(replicas),
            _ => reports.silent.push(node),
        }
    }
    reports
}

/// Merges the replica reports into one page per range, in order.
fn pages(reports: Vec<ReplicaReport>) -> Vec<RangePage> {
    let mut ranges: LiteMap<(RangeId, Option<NodeId>), Vec<ReplicaReport>> = LiteMap::new();
    for report in reports {
        let Some((kind, _)) = report.range.parts() else { continue };
        // Each node's retained messages are a group of their own.
        let group = (report.range, (kind == RangeKind::Retain).then_some(report.node));
        ranges.entry(group).or_default().push(report);
    }
    ranges.into_iter().filter_map(|((range, _), replicas)| range_page(range, &replicas)).collect()
}

/// Whether a replica has lost data, or has none yet.
pub(super) const fn is_refilling(replica: &ReplicaReport) -> bool {
    replica.voters.is_empty()
}

/// The asking node may reach two nodes that cannot reach each other. A range at rest shows no lag then.
fn is_cut_off(replica: &ReplicaReport, best: &ReplicaReport) -> bool {
    let is_voter = best.voters.contains(&replica.node) && !is_refilling(replica);
    best.leads() && is_voter && Duration::from_millis(replica.leaderless_ms) >= ELECTION_TIMEOUT
}

/// The most up-to-date replica: the leader of the newest term, else the complete one with the newest log.
pub(super) fn best(replicas: &[ReplicaReport]) -> Option<&ReplicaReport> {
    replicas.iter().max_by_key(|one| {
        (one.leads(), one.leads().then_some(one.term), !is_refilling(one), one.last_term, one.last_index)
    })
}

fn range_page(range: RangeId, replicas: &[ReplicaReport]) -> Option<RangePage> {
    let (kind, _) = range.parts()?;
    let best = best(replicas)?;
    let names = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect();
    let held = replicas.iter().filter(|one| one.leads()).find_map(|one| one.held);
    let held = |count: fn(&Held) -> u64| held.as_ref().map(count);
    let mut rows: Vec<ReplicaPage> = replicas.iter().map(|one| replica_page(one, best)).collect();
    bifro_core::sort::by(&mut rows, |one, other| one.node.cmp(&other.node));
    Some(RangePage {
        range: range.to_string(),
        kind: kind.name().to_owned(),
        leader: best.leads().then(|| best.node.to_string()),
        term: replicas.iter().map(|one| one.term).max().unwrap_or_default(),
        committed: best.committed,
        voters: names(&best.voters),
        outgoing: names(&best.outgoing),
        learners: names(&best.learners),
        health: health(best, replicas),
        sessions: held(|held| held.sessions).filter(|_| kind == RangeKind::Inbox),
        messages: held(|held| held.messages),
        bytes: held(|held| held.bytes),
        replicas: rows,
    })
}

fn replica_page(one: &ReplicaReport, best: &ReplicaReport) -> ReplicaPage {
    let role = match one.node {
        node if best.leads() && node == best.node => "leader",
        node if best.voters.contains(&node) || best.outgoing.contains(&node) => "voter",
        node if best.learners.contains(&node) => "learner",
        _ => "none",
    };
    ReplicaPage {
        node: one.node.to_string(),
        role: role.to_owned(),
        term: one.term,
        last: (one.last_term, one.last_index),
        committed: one.committed,
        applied: one.applied,
        log_entries: one.log_entries,
        behind: best.lags.iter().find(|(node, _)| *node == one.node).map(|(_, lag)| *lag),
        refilling: is_refilling(one),
        cut_off: is_cut_off(one, best),
    }
}

/// Describes the health of a range. `best` is its most up-to-date replica.
fn health(best: &ReplicaReport, replicas: &[ReplicaReport]) -> String {
    let here: HashSet<NodeId> = replicas.iter().map(|one| one.node).collect();
    let is_voter = |one: &&ReplicaReport| best.voters.contains(&one.node) || is_refilling(best);
    let refilling = replicas.iter().filter(is_voter).filter(|one| is_refilling(one));
    let mut wrong: Vec<_> = refilling.map(|one| format!("{} lacks data and waits to be refilled", one.node)).collect();
    if !best.leads() {
        let voters = best.voters.iter().filter(|voter| here.contains(voter)).count();
        let since = replicas.iter().map(|one| one.leaderless_ms).min().unwrap_or_default();
        wrong.insert(0, format!("no leader for {} s: {voters} of {} voters answer", since / 1_000, best.voters.len()));
        return wrong.join(", ");
    }
    if !best.outgoing.is_empty() || !best.learners.is_empty() {
        wrong.push("members change".to_owned());
    }
    for voter in best.voters.iter().filter(|voter| !here.contains(voter)) {
        wrong.push(format!("{voter} does not answer"));
    }
    for one in replicas.iter().filter(|one| is_cut_off(one, best)) {
        wrong.push(format!("{} does not hear the leader", one.node));
    }
    for (node, lag) in best.lags.iter().filter(|(node, lag)| here.contains(node) && *lag > BEHIND) {
        wrong.push(format!("{node} is {lag} entries behind"));
    }
    if wrong.is_empty() { "well".to_owned() } else { wrong.join(", ") }
}

/// Parses a range name from a URL path.
pub(super) fn named(range: &str) -> Answer<RangeId> {
    let wrong = format!("{range} is not a range: `bifroctl range list` shows them");
    range.parse().map_err(|_| Problem::malformed(wrong))
}

/// Makes another voter the leader of a range.
pub async fn lead_range(peers: Arc<Peers>, _: Principal, Leadership { range, node }: Leadership) -> Answer<Done> {
    let (peers, range) = (&*peers, named(&range)?);
    let (_, to, status) = find(&peers.local.state.cluster, &node)?;
    if !status.is_none_or(Status::is_present) {
        return Err(Problem::conflict(format!("{to} is not running, so it cannot lead {range}")));
    }
    let leader = leader_of(peers, range).await?;
    // The target gets the command even if it leads already, so that it keeps the leadership.
    send_command(peers, to, RangeCommand::Lead(range, to)).await?;
    if leader == to {
        return Ok(Done { detail: format!("{range} is led by {to} already, until a node joins or leaves") });
    }
    send_command(peers, leader, RangeCommand::Lead(range, to)).await?;
    let start = tokio::time::Instant::now();
    while start.elapsed() < TRANSFER_TIMEOUT {
        if leader_of(peers, range).await == Ok(to) {
            return Ok(Done { detail: format!("{range} is led by {to}, until a node joins or leaves") });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Problem::conflict(format!(
        "{to} does not lead {range} yet: it may lack entries, or a node was too busy for a change without loss. Try \
         again; `bifroctl range show {range}` says more"
    )))
}

async fn leader_of(peers: &Peers, range: RangeId) -> Answer<NodeId> {
    let Reports { mut replicas, .. } = gather(peers).await;
    replicas.retain(|one| one.range == range);
    match best(&replicas) {
        Some(best) if best.leads() => Ok(best.node),
        Some(_) => Err(Problem::conflict(format!("{range} has no leader: `bifroctl range show {range}` says more"))),
        None => Err(Problem::not_found(format!("no node that answers has a replica of {range}"))),
    }
}

/// Sends a command to a node. A refusal or a missing answer becomes the error.
pub(super) async fn send_command(peers: &Peers, node: NodeId, command: RangeCommand) -> Answer<()> {
    match commands::ask(peers, node, OnRanges(command)).await {
        None => Err(Problem::unavailable(format!("{node} has not answered: try again"))),
        Some(RangeAnswer { refusal: Some(why), .. }) => Err(Problem::conflict(why)),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::RangeIdx;

    fn replica(range: RangeId, node: u64, leader: Option<u64>) -> ReplicaReport {
        ReplicaReport {
            range,
            node: NodeId(node),
            leader: leader.map(NodeId),
            leaderless_ms: 0,
            term: 4,
            last_term: 4,
            last_index: 10,
            committed: 9,
            applied: 9,
            log_entries: 5,
            voters: [1, 2, 3].map(NodeId).to_vec(),
            outgoing: Vec::new(),
            learners: Vec::new(),
            lags: Vec::new(),
            held: None,
        }
    }

    const INBOX: RangeId = RangeId::of(RangeKind::Inbox, RangeIdx(0));
    const RETAIN: RangeId = RangeId::of(RangeKind::Retain, RangeIdx(0));

    #[test]
    fn the_leader_of_the_newest_term_is_believed() {
        let held = Some(Held { sessions: 7, messages: 8, bytes: 9 });
        let deposed = ReplicaReport { term: 3, last_index: 20, ..replica(INBOX, 1, Some(1)) };
        let leader = ReplicaReport { held, lags: vec![(NodeId(3), 300)], ..replica(INBOX, 2, Some(2)) };
        let pages = pages(vec![deposed, leader, replica(INBOX, 3, Some(2))]);
        let [page] = &pages[..] else { panic!("{pages:?}") };
        assert_eq!((page.range.as_str(), page.leader.as_deref(), page.sessions), ("inbox:0", Some("n2"), Some(7)));
        assert_eq!(page.health, "n3 is 300 entries behind");
        let roles: Vec<&str> = page.replicas.iter().map(|one| one.role.as_str()).collect();
        assert_eq!(roles, ["voter", "leader", "voter"]);
        assert_eq!(page.replicas[2].behind, Some(300));
    }

    #[test]
    fn a_range_that_lost_its_majority_says_for_how_long_and_who_is_left() {
        let lost = ReplicaReport { leaderless_ms: 12_345, ..replica(INBOX, 2, None) };
        let pages = pages(vec![lost, replica(RETAIN, 2, Some(2)), replica(RETAIN, 1, Some(1))]);
        assert_eq!(pages[0].health, "no leader for 12 s: 1 of 3 voters answer");
        assert_eq!((pages[0].leader.clone(), pages[0].sessions), (None, None));
        let copies: Vec<_> = pages[1..].iter().map(|page| (page.range.as_str(), page.leader.as_deref())).collect();
        assert_eq!(copies, [("retain:0", Some("n1")), ("retain:0", Some("n2"))], "each node has its own");
    }

    #[test]
    fn a_replica_that_has_lost_data_is_named_and_does_not_count() {
        let damaged = ReplicaReport { voters: Vec::new(), ..replica(INBOX, 3, Some(1)) };
        let page = &pages(vec![replica(INBOX, 1, Some(1)), replica(INBOX, 2, Some(1)), damaged])[0];
        assert_eq!(page.health, "n3 lacks data and waits to be refilled");
        assert!(page.has_majority(&["n3"], 0) && !page.has_majority(&["n2"], 0));
    }

    #[test]
    fn who_is_missing_or_on_the_move_is_named() {
        let mut leader = replica(INBOX, 1, Some(1));
        assert_eq!(health(&leader, &[1, 2, 3].map(|node| replica(INBOX, node, Some(1)))), "well");
        leader.learners.push(NodeId(4));
        let reply = health(&leader, &[1, 3].map(|node| replica(INBOX, node, Some(1))));
        assert_eq!(reply, "members change, n2 does not answer");
    }
}

//! Which failures the ranges of persistent sessions would survive, by what their replicas report now.

use crate::cells::traffic;
use crate::inserted;
use bifro_api_types::ranges::{RangePage, RangesPage, Survival};
use bifro_cluster::View;
use litemap::LiteMap;
use std::collections::{BTreeSet, HashMap};

/// The nodes of each zone.
type Zones = LiteMap<String, Vec<String>>;

pub(super) fn zones(view: &View) -> Zones {
    let mut zones = Zones::new();
    for (node, place) in traffic(&view.records).places {
        if let Some(zone) = place.zone {
            zones.entry(zone.into()).or_default().push(node.to_string());
        }
    }
    zones
}

pub(super) fn of(page: &RangesPage, zones: &Zones) -> Survival {
    let voters: BTreeSet<&str> = inserted(page.of_sessions().flat_map(RangePage::all_voters));
    let answers = |node: &str| page.of_sessions().flat_map(|range| &range.replicas).any(|replica| replica.node == node);
    let why = |what: String, nodes: &[&str]| {
        let hit = page.needing(nodes);
        let first = hit.first()?;
        Some(format!("without {what}, {} ranges would have no majority, such as {}", hit.len(), first.describe()))
    };
    let unled = page.leaderless.as_ref().map_or(0, |leaderless| leaderless.ranges.len());
    let node_fault = (unled > 0).then(|| format!("{unled} ranges have no leader already"));
    let node_fault = node_fault
        .or_else(|| voters.iter().filter(|node| answers(node)).find_map(|node| why(format!("node {node}"), &[node])));
    let zone_fault = same_but_for_case(zones, &voters).or_else(|| {
        zones.iter().find_map(|(zone, nodes)| {
            why(format!("zone {zone}"), &nodes.iter().map(String::as_str).collect::<Vec<_>>())
        })
    });
    let unzoned = voters.iter().find(|&node| !zones.values().flatten().any(|zoned| zoned == node));
    let zone_fault = zone_fault.or_else(|| Some(format!("node {} has no cluster.zone", unzoned?)));
    let any_node = node_fault.is_none();
    let any_zone = any_node && zone_fault.is_none() && !zones.is_empty();
    let any_two_nodes = any_node && !voters.is_empty() && page.of_sessions().all(|range| range.has_majority(&[], 2));
    let nodes = if any_two_nodes { "any two nodes" } else { "any one node" };
    let detail = match (node_fault, zone_fault) {
        (Some(why), _) => format!("does not survive another failure: {why}"),
        _ if zones.is_empty() => format!("survives {nodes}"),
        (None, Some(why)) => format!("survives {nodes}, but not any one zone: {why}"),
        (None, None) => format!("survives {nodes}, and any one zone"),
    };
    Survival { any_node, any_two_nodes, any_zone, detail }
}

/// Such names count as two zones, although they are probably one.
fn same_but_for_case(zones: &Zones, voters: &BTreeSet<&str>) -> Option<String> {
    let mut names = HashMap::new();
    let mut in_use = zones.iter().filter(|(_, nodes)| nodes.iter().any(|node| voters.contains(&**node)));
    let (one, other) = in_use.find_map(|(zone, _)| Some((names.insert(zone.to_ascii_lowercase(), zone)?, zone)))?;
    Some(format!("the names {one} and {other} differ only in case: correct cluster.zone"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_api_types::ranges::BEHIND;
    use serde_json::json;

    /// One range. Each letter is a node.
    fn page(voters: &str, outgoing: &str, answering: &str) -> RangesPage {
        let names = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
        let replica = |node| json!({"node": node, "role": "voter", "term": 1, "last": [1, 1], "committed": 1, "applied": 1, "log_entries": 1});
        let range = json!({
            "range": "inbox:0", "kind": "inbox", "term": 1, "committed": 1, "health": "well", "voters": names(voters),
            "outgoing": names(outgoing), "learners": [], "replicas": names(answering).into_iter().map(replica).collect::<Vec<_>>(),
        });
        serde_json::from_value(json!({"ranges": [range], "silent": []})).expect("a page")
    }

    fn survives(page: &RangesPage, zones: &[&str]) -> (bool, bool) {
        let zones = zones.iter().map(|nodes| ((*nodes).to_owned(), nodes.chars().map(String::from).collect()));
        let Survival { any_node, any_zone, .. } = of(page, &zones.collect());
        (any_node, any_zone)
    }

    #[test]
    fn a_zone_is_survived_if_every_voter_has_one_and_none_has_half_of_them() {
        let well = page("abc", "", "abc");
        assert_eq!(survives(&well, &["ad", "b", "c"]), (true, true));
        for zones in [&["ab", "c"][..], &["a", "b"], &[]] {
            assert_eq!(survives(&well, zones), (true, false), "{zones:?}");
        }
        assert_eq!(survives(&page("abc", "", "ab"), &["a", "b", "c"]), (false, false));
        assert_eq!(survives(&page("abcde", "", "abcd"), &["ad", "be", "c"]), (true, false));
    }

    #[test]
    fn five_replicas_and_misspelt_zones_are_named() {
        let detail = |page: RangesPage| of(&page, &Zones::new()).detail;
        assert_eq!(detail(page("abcde", "", "abcde")), "survives any two nodes");
        assert_eq!(detail(page("abcde", "", "abcd")), "survives any one node");
        let zones =
            [("eu-a", "a"), ("EU-c", "b"), ("eu-c", "c")].map(|(zone, node)| (zone.to_owned(), vec![node.to_owned()]));
        let survival = of(&page("abc", "", "abc"), &zones.into_iter().collect());
        assert!(!survival.any_zone && survival.detail.contains("EU-c and eu-c differ only in case"), "{survival:?}");
    }

    #[test]
    fn a_node_is_needed_while_another_is_away_or_behind_also_among_the_outgoing_voters() {
        let needs = |page: &RangesPage, nodes: &[&str]| !page.needing(nodes).is_empty();
        let mut well = page("abc", "", "abc");
        assert!(!needs(&well, &["a", "x"]) && needs(&well, &["a", "b"]));
        well.ranges[0].replicas[1].behind = Some(BEHIND + 1);
        assert!(needs(&well, &["a"]) && !needs(&well, &["b"]));
        assert!(needs(&page("abd", "abc", "abd"), &["a"]) && !needs(&page("abd", "abc", "abd"), &["d"]));
    }

    #[test]
    fn a_node_is_needed_while_the_two_others_cannot_reach_each_other() {
        let apart = |voters| RangesPage { apart: vec![("a".into(), "b".into())], ..page(voters, "", voters) };
        assert!(apart("abc").objection_to_stop(&["c"]).unwrap().ends_with("a and b cannot reach each other"));
        for (voters, node) in [("abc", "a"), ("abc", "b"), ("acd", "c"), ("abcde", "c")] {
            assert_eq!(apart(voters).objection_to_stop(&[node]), None, "{node} of {voters}");
        }
    }

    #[test]
    fn a_replica_that_lacks_one_entry_for_long_does_not_count_for_a_stop() {
        let with_logs = |committed, lasts: [u64; 3]| {
            let mut page = page("abc", "", "abc");
            page.ranges[0].committed = committed;
            page.ranges[0].replicas.iter_mut().zip(lasts).for_each(|(replica, last)| replica.last.1 = last);
            page
        };
        let first = with_logs(5, [5, 5, 4]);
        assert!(first.has_stragglers() && !with_logs(5, [6, 5, 5]).has_stragglers());
        let objection = |later: RangesPage, node| later.without_stragglers(&first).objection_to_stop(&[node]);
        assert_eq!(objection(with_logs(9, [9, 9, 8]), "a"), None, "it keeps up");
        assert_eq!(objection(with_logs(9, [9, 9, 4]), "c"), None);
        assert!(objection(with_logs(9, [9, 9, 4]), "a").is_some_and(|why| why.contains("c is catching up")));
    }
}

//! Which failures the ranges of persistent sessions would survive, by what their replicas report now.

use super::ranges::{BEHIND, RangePage, RangesPage, ReplicaPage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What the cluster would survive now.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Survival {
    /// Every range keeps a majority without any one node.
    pub any_node: bool,
    /// Likewise without any one zone. False if no node has a zone.
    pub any_zone: bool,
    /// The same for people, with the reason.
    pub detail: String,
}

impl RangePage {
    /// Whether a majority of its voters answers and is up to date, apart from those that `fail`.
    fn has_majority(&self, fail: &[&str]) -> bool {
        let is_able =
            |replica: &ReplicaPage| !fail.contains(&&*replica.node) && replica.behind.is_none_or(|lag| lag <= BEHIND);
        let is_majority = |voters: &[String]| {
            2 * self.replicas.iter().filter(|replica| voters.contains(&replica.node) && is_able(replica)).count()
                > voters.len()
        };
        is_majority(&self.voters) && (self.outgoing.is_empty() || is_majority(&self.outgoing))
    }

    fn all_voters(&self) -> impl Iterator<Item = &str> {
        self.voters.iter().chain(&self.outgoing).map(String::as_str)
    }
}

impl RangesPage {
    fn of_sessions(&self) -> impl Iterator<Item = &RangePage> {
        self.ranges.iter().filter(|range| range.kind == "inbox")
    }

    /// The ranges of sessions that need one of these nodes for a majority.
    pub fn needing(&self, nodes: &[&str]) -> Vec<&RangePage> {
        let is_hit = |range: &&RangePage| range.all_voters().any(|voter| nodes.contains(&voter));
        self.of_sessions().filter(is_hit).filter(|range| !range.has_majority(nodes)).collect()
    }

    /// `zones` has the nodes of each zone.
    pub(super) fn survival(&self, zones: &BTreeMap<String, Vec<String>>) -> Survival {
        let voters: BTreeSet<&str> = self.of_sessions().flat_map(RangePage::all_voters).collect();
        let answers =
            |node: &str| self.of_sessions().flat_map(|range| &range.replicas).any(|replica| replica.node == node);
        let why = |what: String, nodes: &[&str]| {
            let hit = self.needing(nodes);
            let first = hit.first()?;
            Some(format!("without {what}, {} ranges would have no majority, such as {}", hit.len(), first.describe()))
        };
        let unled = self.leaderless.as_ref().map_or(0, |leaderless| leaderless.ranges.len());
        let node_fault = (unled > 0).then(|| format!("{unled} ranges have no leader already"));
        let node_fault = node_fault.or_else(|| {
            voters.iter().filter(|node| answers(node)).find_map(|node| why(format!("node {node}"), &[node]))
        });
        let zone_fault = zones.iter().find_map(|(zone, nodes)| {
            why(format!("zone {zone}"), &nodes.iter().map(String::as_str).collect::<Vec<_>>())
        });
        let unzoned = voters.iter().find(|&node| !zones.values().flatten().any(|zoned| zoned == node));
        let zone_fault = zone_fault.or_else(|| Some(format!("node {} has no cluster.zone", unzoned?)));
        let (any_node, any_zone) =
            (node_fault.is_none(), node_fault.is_none() && zone_fault.is_none() && !zones.is_empty());
        let detail = match (node_fault, zone_fault) {
            (Some(why), _) => format!("does not survive another failure: {why}"),
            _ if zones.is_empty() => "survives any one node".to_owned(),
            (None, Some(why)) => format!("survives any one node, but not any one zone: {why}"),
            (None, None) => "survives any one node, and any one zone".to_owned(),
        };
        Survival { any_node, any_zone, detail }
    }
}

impl RangePage {
    /// Its name, its voters and its health.
    pub fn describe(&self) -> String {
        format!("{} (voters {}; {})", self.range, self.voters.join(" "), self.health)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        let Survival { any_node, any_zone, .. } = page.survival(&zones.collect());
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
    fn a_node_is_needed_while_another_is_away_or_behind_also_among_the_outgoing_voters() {
        let needs = |page: &RangesPage, nodes: &[&str]| !page.needing(nodes).is_empty();
        let mut well = page("abc", "", "abc");
        assert!(!needs(&well, &["a", "x"]) && needs(&well, &["a", "b"]));
        well.ranges[0].replicas[1].behind = Some(BEHIND + 1);
        assert!(needs(&well, &["a"]) && !needs(&well, &["b"]));
        assert!(needs(&page("abd", "abc", "abd"), &["a"]) && !needs(&page("abd", "abc", "abd"), &["d"]));
    }
}

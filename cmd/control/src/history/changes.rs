//! What has happened to nodes and ranges as this node saw it, and what operators have done through it.

use bifro_api_types::cluster::NodePage;
use bifro_api_types::status::{Change, What};
use bifro_events::clock;
use std::collections::{HashMap, HashSet, VecDeque};

/// Changes of each of the three kinds that a node keeps, so that a flood of one kind leaves the others.
const KEPT: usize = 256;

#[derive(Debug, Default)]
pub struct Changes {
    /// Every node sees these.
    seen: VecDeque<Change>,
    leads: VecDeque<Change>,
    requests: VecDeque<Change>,
    /// State and number of starts of each node.
    nodes: HashMap<String, (String, u32)>,
    leaderless: usize,
    led: HashSet<u16>,
}

fn push(changes: &mut VecDeque<Change>, what: What) {
    if changes.len() == KEPT {
        changes.pop_front();
    }
    changes.push_back(Change { at: clock::now(), what });
}

fn is_by(change: &Change, tenant: &str) -> bool {
    matches!(&change.what, What::Request { key_tenant: Some(own), .. } if own == tenant)
}

fn state_of(node: &NodePage) -> &str {
    match node.status.as_str() {
        "alive" if node.draining => "draining",
        "alive" if node.health == "impaired" => "impaired",
        status => status,
    }
}

impl Changes {
    pub(super) fn see_nodes(&mut self, nodes: &[NodePage]) {
        // A suspicion ends within moments, one way or the other.
        for node in nodes.iter().filter(|node| node.status != "suspect") {
            let now = (state_of(node).to_owned(), node.starts);
            let before = self.nodes.insert(node.id.clone(), now.clone());
            // With the same state and another start, it has restarted between two looks.
            if before.as_ref() != Some(&now) {
                let from = before.map(|(state, _)| state);
                push(&mut self.seen, What::Node { node: node.id.clone(), from, to: now.0 });
            }
        }
        self.nodes.retain(|id, _| nodes.iter().any(|node| node.id == *id));
    }

    pub(super) fn see_leaderless(&mut self, ranges: usize) {
        if self.leaderless != ranges {
            self.leaderless = ranges;
            push(&mut self.seen, What::Leaderless { ranges });
        }
    }

    pub(super) fn see_led(&mut self, node: String, led: HashSet<u16>) {
        let ranges = led.difference(&self.led).count();
        self.led = led;
        if ranges > 0 {
            push(&mut self.leads, What::Leads { node, ranges });
        }
    }

    /// Takes note of a write that has succeeded.
    pub fn see_request(&mut self, request: What) {
        push(&mut self.requests, request);
    }

    pub(crate) fn forget(&mut self, tenant: &str) {
        self.requests.retain(|change| !is_by(change, tenant));
    }

    /// What other nodes have seen as well. None of it is for the keys of a tenant.
    pub(crate) fn seen(&self, tenant: Option<&str>) -> impl Iterator<Item = &Change> {
        self.seen.iter().take(if tenant.is_none() { KEPT } else { 0 })
    }

    /// What only this node knows. The keys of a tenant see the requests of that tenant's keys.
    pub(crate) fn own(&self, tenant: Option<&str>) -> impl Iterator<Item = &Change> {
        self.leads.iter().chain(&self.requests).filter(move |change| tenant.is_none_or(|tenant| is_by(change, tenant)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(status: &str, starts: u32) -> NodePage {
        let node = serde_json::json!({
            "id": "n1", "address": "", "status": status, "health": "well", "starts": starts, "shards": 1, "roles": [],
            "draining": false,
        });
        serde_json::from_value(node).expect("a node")
    }

    fn ask(changes: &mut Changes, tenant: Option<&str>, subject: &str) {
        let (key_tenant, subject) = (tenant.map(str::to_owned), Some(subject.to_owned()));
        changes.see_request(What::Request {
            by: "ops".to_owned(),
            key_tenant,
            request: "POST /bans".to_owned(),
            subject,
        });
    }

    #[test]
    fn deaths_and_restarts_are_changes_and_suspicions_are_not() {
        let mut changes = Changes::default();
        for (status, starts) in [("alive", 1), ("suspect", 1), ("alive", 1), ("dead", 1), ("alive", 2), ("alive", 3)] {
            changes.see_nodes(&[node(status, starts)]);
        }
        let step = |change: &Change| match &change.what {
            What::Node { from, to, .. } => format!("{}>{to}", from.as_deref().unwrap_or_default()),
            other => panic!("{other:?}"),
        };
        let steps: Vec<_> = changes.seen(None).map(step).collect();
        assert_eq!(steps, [">alive", "alive>dead", "dead>alive", "alive>alive"]);
    }

    #[test]
    fn a_tenant_sees_the_requests_of_its_own_keys_and_nothing_else() {
        let mut changes = Changes::default();
        changes.see_nodes(&[node("alive", 1)]);
        changes.see_led("n1".to_owned(), [1, 2].into());
        ask(&mut changes, None, "one");
        ask(&mut changes, Some("other"), "two");
        ask(&mut changes, Some("acme"), "a b");
        let visible: Vec<_> = changes.seen(Some("acme")).chain(changes.own(Some("acme"))).collect();
        assert!(
            matches!(visible[..], [Change { what: What::Request { subject: Some(id), .. }, .. }] if id == "a b"),
            "{visible:?}"
        );
        assert_eq!((changes.seen(None).count(), changes.own(None).count()), (1, 4));
    }

    #[test]
    fn a_flood_of_requests_is_bounded_and_displaces_nothing_else() {
        let mut changes = Changes::default();
        changes.see_led("n1".to_owned(), [1].into());
        (0..3 * KEPT).for_each(|_| ask(&mut changes, None, "one"));
        assert_eq!(changes.own(None).count(), 1 + KEPT);
    }
}

//! What has happened to nodes and ranges as this node saw it, and what operators have done through it.

use crate::api::clock;
use axum::http::{Method, Uri};
use bifro_api_types::PREFIX;
use bifro_api_types::cluster::NodePage;
use bifro_api_types::keys::Principal;
use bifro_api_types::status::{Change, What};
use bifro_events::logging::shown;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Changes of each of the three kinds that a node keeps, so that a flood of one kind leaves the others.
const KEPT: usize = 256;
/// Routes whose use is traffic, not a change.
const ROUTINE: [&str; 9] = [
    "/connector/test",
    "/login",
    "/publish",
    "/publish/batch",
    "/request",
    "/subscriptions",
    "/backup",
    "/backup/verified",
    "/restore",
];
/// The fields that name what a request is about, the most telling first.
const SUBJECTS: [&str; 10] =
    ["name", "client_id", "value", "topic", "filter", "range", "node", "user", "tenant", "plan"];
/// A larger body is not searched for its subject.
const BODY_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(in crate::api) struct Changes {
    /// Every node sees these.
    seen: VecDeque<Change>,
    leads: VecDeque<Change>,
    requests: VecDeque<Change>,
    /// State and number of starts of each node.
    nodes: BTreeMap<String, (String, u32)>,
    leaderless: usize,
    led: BTreeSet<u16>,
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
        if std::mem::replace(&mut self.leaderless, ranges) != ranges {
            push(&mut self.seen, What::Leaderless { ranges });
        }
    }

    pub(super) fn see_led(&mut self, node: String, led: BTreeSet<u16>) {
        let ranges = led.difference(&self.led).count();
        self.led = led;
        if ranges > 0 {
            push(&mut self.leads, What::Leads { node, ranges });
        }
    }

    /// Takes note of a write that has succeeded.
    pub(in crate::api) fn see_request(&mut self, who: &Principal, method: &Method, uri: &Uri, body: &[u8]) {
        let path = uri.path().strip_prefix(PREFIX).unwrap_or(uri.path());
        let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let body = Some(body).filter(|body| body.len() <= BODY_BYTES_MAX).unwrap_or_default();
        let mut fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
        fields.extend(query.map(|(name, value)| (name.into_owned(), value.into())));
        let dry_run = fields.get("dry_run").and_then(Value::as_str).unwrap_or("true");
        let is_dry_run = matches!(path, "/retained" | "/delayed") && !dry_run.eq_ignore_ascii_case("false")
            || fields.get("dry_run") == Some(&true.into());
        // Only admins may know of keys.
        if ROUTINE.contains(&path) || method.is_safe() || is_dry_run || path == "/keys" {
            return;
        }
        let subject = SUBJECTS.iter().find_map(|name| fields.get(*name)?.as_str()).map(|text| shown(text).to_owned());
        let (by, key_tenant, request) = (who.name.clone(), who.tenant.clone(), format!("{method} {}", shown(path)));
        push(&mut self.requests, What::Request { by, key_tenant, request, subject });
    }

    pub(in crate::api) fn forget(&mut self, tenant: &str) {
        self.requests.retain(|change| !is_by(change, tenant));
    }

    /// What other nodes have seen as well. None of it is for the keys of a tenant.
    pub(in crate::api) fn seen(&self, tenant: Option<&str>) -> impl Iterator<Item = &Change> {
        self.seen.iter().take(if tenant.is_none() { KEPT } else { 0 })
    }

    /// What only this node knows. The keys of a tenant see the requests of that tenant's keys.
    pub(in crate::api) fn own(&self, tenant: Option<&str>) -> impl Iterator<Item = &Change> {
        self.leads.iter().chain(&self.requests).filter(move |change| tenant.is_none_or(|tenant| is_by(change, tenant)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_api_types::keys::Role;

    fn node(status: &str, starts: u32) -> NodePage {
        let node = serde_json::json!({
            "id": "n1", "address": "", "status": status, "health": "well", "starts": starts, "shards": 1, "roles": [],
            "draining": false,
        });
        serde_json::from_value(node).expect("a node")
    }

    fn ask(changes: &mut Changes, tenant: Option<&str>, method: Method, target: &str, body: &str) {
        let who = Principal { id: None, name: "ops".to_owned(), role: Role::Admin, tenant: tenant.map(str::to_owned) };
        changes.see_request(&who, &method, &format!("{PREFIX}{target}").parse().expect("a target"), body.as_bytes());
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
        ask(&mut changes, None, Method::POST, "/bans", r#"{"tenant":"acme","value":"one"}"#);
        ask(&mut changes, Some("other"), Method::DELETE, "/session?client_id=two", "");
        ask(&mut changes, Some("acme"), Method::DELETE, "/session?client_id=a%20b", "");
        ask(&mut changes, Some("acme"), Method::DELETE, "/retained?filter=%23", "");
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
        (0..3 * KEPT).for_each(|_| ask(&mut changes, None, Method::POST, "/bans", "{}"));
        assert_eq!(changes.own(None).count(), 1 + KEPT);
    }
}

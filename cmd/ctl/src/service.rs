//! `bifroctl service`: the services of each node with their reported state, and the traffic rules of tenants.

use super::Console;
use super::cluster::{check_answered, page, print};
use super::endpoint::{Admin, View};
use super::error::CtlError;
use bifro_api_types::cluster::{LoadPage, NodePage, PlacePage, RulePage, TrafficPage, TrafficRule, route};
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_core::roles::Roles;
use bifro_core::traffic::{Service, Weights};
use clap::{Args, Subcommand};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Show the services of all current nodes, with the state of each.
    List(View),
    /// Show which groups serve which tenants, and the groups of each node.
    Traffic(View),
    /// Assign tenants to groups of nodes, cluster-wide. Clients on other nodes are redirected gradually.
    Direct {
        /// mqtt: the nodes that serve clients; retain: the nodes that answer lookups from nodes without retained
        /// messages.
        service: String,
        /// Groups with their weights, 1 to 100: blue=9 green=1. They are in the nodes' configuration: cluster.groups.
        #[arg(required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        rule: RuleOptions,
    },
    /// Remove a rule.
    Undirect {
        /// mqtt or retain.
        service: String,
        #[command(flatten)]
        rule: RuleOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RuleOptions {
    /// Apply to tenants whose names have this prefix; the longest matching prefix wins. Default: all.
    #[arg(long, value_name = "PREFIX", default_value = "")]
    tenants: String,
    #[command(flatten)]
    admin: Admin,
}

/// One service of one node.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row<'a> {
    node: &'a str,
    status: &'a str,
    service: &'static str,
    state: String,
}

impl ServiceCommand {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match self {
            Self::List(View { admin, json }) => list(console, admin, *json),
            Self::Traffic(View { admin, json }) => {
                let endpoint = admin.open()?;
                let body = endpoint.send(route::ListTraffic, &Query(Nothing {}))?;
                print(console, &if *json { format!("{body}\n") } else { traffic(&endpoint.parse(&body)?) })
            }
            Self::Direct { service, groups, rule } => rule.submit(console, service, weights(groups)?),
            Self::Undirect { service, rule } => rule.submit(console, service, BTreeMap::new()),
        }
    }
}

impl RuleOptions {
    fn submit(&self, console: &mut Console<'_>, service: &str, groups: BTreeMap<String, u8>) -> Result<(), CtlError> {
        let service = service.parse::<Service>().map_err(CtlError::Usage)?;
        let rule = TrafficRule { service: service.name().to_owned(), tenants: self.tenants.clone(), groups };
        print(console, &self.admin.command(route::DirectTraffic, &Body(rule))?)
    }
}

/// Reads groups with their weights, such as `blue=9 green`.
fn weights(groups: &[String]) -> Result<BTreeMap<String, u8>, CtlError> {
    let weights = groups.join(" ").parse::<Weights>().map_err(CtlError::Usage)?;
    Ok(weights.iter().map(|(group, weight)| (group.to_string(), weight)).collect())
}

fn traffic(page: &TrafficPage) -> String {
    let mut text = format!("{:<8} {:<24} GROUPS\n", "SERVICE", "TENANTS");
    for RulePage { service, tenants, groups } in &page.rules {
        let groups: Vec<_> = groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect();
        text += &format!("{service:<8} {:<24} {}\n", format!("{tenants}*"), groups.join(" "));
    }
    text += &format!("\n{:<22} {:<24} CLIENTS REACH IT AT\n", "NODE", "GROUPS");
    for PlacePage { id, groups, server_reference } in &page.nodes {
        text += &format!("{id:<22} {:<24} {}\n", groups.join(","), server_reference.as_deref().unwrap_or("-"));
    }
    text
}

fn list(console: &mut Console<'_>, admin: &Admin, json: bool) -> Result<(), CtlError> {
    let page = page(admin)?;
    if page.local.is_none() {
        let alone = "this node is alone and does everything: its configuration has no [cluster]";
        return Err(CtlError::Usage(alone.to_owned()));
    }
    let nodes = page.nodes.iter().filter(|node| !["left", "removed", "lost"].contains(&node.status.as_str()));
    let rows: Vec<Row<'_>> = nodes.flat_map(rows).collect();
    let text = if json {
        serde_json::to_string(&rows).expect("strings are JSON") + "\n"
    } else {
        let header = line("NODE", "STATUS", "SERVICE", "STATE");
        header + &rows.iter().map(|row| line(row.node, row.status, row.service, &row.state)).collect::<String>()
    };
    print(console, &text)?;
    check_answered(&page, &[])
}

fn line(node: &str, status: &str, service: &str, state: &str) -> String {
    format!("{node:<22} {status:<8} {service:<12} {state}\n")
}

fn rows(node: &NodePage) -> Vec<Row<'_>> {
    let status = match node.status.as_str() {
        "alive" if node.draining => "draining",
        "alive" if node.health != "well" => &node.health,
        status => status,
    };
    let row = |(service, _)| Row { node: &node.id, status, service, state: state(node, service) };
    Roles::NAMED.map(row).into()
}

/// The state of a service. It is unknown if the node does not respond.
fn state(node: &NodePage, service: &str) -> String {
    if !node.roles.iter().any(|role| role == service) {
        return "off".to_owned();
    }
    if !node.is_up() {
        return "down".to_owned();
    }
    let Some(load) = &node.load else { return "no answer".to_owned() };
    let LoadPage { connections, replicas, led, listeners, retained } = load;
    match service {
        "mqtt" if node.draining => format!("takes no clients, connections {connections}"),
        "mqtt" => format!("listeners {listeners}, connections {connections}"),
        "inbox" if node.draining => format!("takes no replicas, has {replicas}, leads {led}"),
        "inbox" => format!("replicas {replicas}, leads {led}"),
        "retain" => format!("messages {retained}"),
        _ => "on".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(status: &str, load: Option<LoadPage>) -> NodePage {
        NodePage {
            zone: None,
            host: None,
            id: "n7".to_owned(),
            address: "127.0.0.1:7946".to_owned(),
            status: status.to_owned(),
            health: "well".to_owned(),
            state: None,
            cause: None,
            detail: None,
            starts: 1,
            shards: 1,
            roles: ["mqtt", "inbox", "api"].map(str::to_owned).to_vec(),
            draining: false,
            load,
        }
    }

    fn states(node: &NodePage) -> Vec<String> {
        rows(node).into_iter().map(|row| row.state).collect()
    }

    #[test]
    fn each_role_has_the_state_that_its_node_tells_of() {
        let load = Some(LoadPage { connections: 5, replicas: 8, led: 3, listeners: 2, retained: 9 });
        let all = node("alive", load);
        assert_eq!(states(&all), ["listeners 2, connections 5", "replicas 8, leads 3", "off", "off", "on"]);
        let going = NodePage { draining: true, ..node("alive", load) };
        assert_eq!(rows(&going)[0].status, "draining");
        assert_eq!(states(&going)[..2], ["takes no clients, connections 5", "takes no replicas, has 8, leads 3"]);
        assert_eq!(states(&node("suspect", None))[0], "no answer");
        assert_eq!(states(&node("dead", None)), ["down", "down", "off", "off", "down"]);
    }
}

//! `bifroctl cluster`: the nodes as one of them sees them.

use super::Console;
use super::endpoint::Admin;
use super::error::CtlError;
use super::rebalance::RebalanceArgs;
use bifro_api_types::cluster::{ClusterPage, Done, LoadPage, NodePage, NodesQuery, route};
use bifro_api_types::ranges::{RangePage, RangesPage, route::ListRanges};
use bifro_api_types::request::{Nothing, Query};
use bifro_core::roles::Roles;
use clap::{Args, Subcommand};
use std::collections::{BTreeMap, BTreeSet};

/// Shows the nodes of the cluster.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    admin: Admin,
    /// Print the node's response as JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Change all nodes to the newest data format. After this, you cannot go back to the previous release.
    FinishUpgrade,
    /// Move clients from the fullest nodes until all have about as many, and wait until that is done.
    Rebalance(RebalanceArgs),
}

impl ClusterArgs {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        if let Some(Command::Rebalance(args)) = &self.command {
            return args.run(console, &self.admin, self.json);
        }
        let endpoint = self.admin.open()?;
        if let Some(Command::FinishUpgrade) = self.command {
            let body = endpoint.send(route::FinishUpgrade, &Query(Nothing {}))?;
            let Done { detail } = endpoint.parse(&body)?;
            return print(console, &format!("{}\n", if self.json { body } else { detail }));
        }
        let body = endpoint.send(route::ListNodes, &Query(NodesQuery::default()))?;
        let page = endpoint.parse(&body)?;
        if self.json {
            print(console, &format!("{body}\n"))?;
            return check_answered(&page, &[]);
        }
        print(console, &table(&page))?;
        let RangesPage { ranges, silent, survives, moving, upgrade, .. } = ranges(&self.admin)?;
        print(console, &unlisted(&page, &ranges))?;
        let lines = [survives.map(|it| format!("the cluster {}", it.detail)), moving.map(|it| it.to_string()), upgrade];
        print(console, &lines.into_iter().flatten().map(|line| line + "\n").collect::<String>())?;
        check_answered(&page, &silent)
    }
}

/// Fails if nodes have not answered, so that a script does not take a part of the cluster for the whole.
pub(crate) fn check_answered(page: &ClusterPage, also_silent: &[String]) -> Result<(), CtlError> {
    let listed = page.nodes.iter().filter(|node| node.is_silent()).map(|node| &node.id);
    let silent = BTreeSet::from_iter(listed.chain(also_silent).map(String::as_str));
    if silent.is_empty() {
        return Ok(());
    }
    Err(CtlError::Unanswered(format!("no answer from {}", Vec::from_iter(silent).join(", "))))
}

/// Fetches the ranges from an admin endpoint.
pub(crate) fn ranges(admin: &Admin) -> Result<RangesPage, CtlError> {
    admin.open()?.call(ListRanges, &Query(Nothing {}))
}

/// Fetches the cluster's membership from an admin endpoint.
pub(crate) fn page(admin: &Admin) -> Result<ClusterPage, CtlError> {
    admin.open()?.call(route::ListNodes, &Query(NodesQuery::default()))
}

pub(crate) fn print(console: &mut Console<'_>, text: &str) -> Result<(), CtlError> {
    console.output.write_all(text.as_bytes()).map_err(CtlError::output)
}

fn table(page: &ClusterPage) -> String {
    let Some(local) = &page.local else {
        return "this node is alone: its configuration has no [cluster]\n".to_owned();
    };
    let mut text = page.cluster.as_ref().map_or_default(|cluster| format!("cluster {cluster}\n"));
    text +=
        &line(["NODE", "ADDRESS", "STATUS", "HEALTH", "STARTS", "SHARDS", "LEADS", "REPLICAS", "CONNECTIONS", "ROLES"]);
    for node in &page.nodes {
        let is_known = node.status != "unseen";
        let count = |count: u32| if is_known { count.to_string() } else { "-".to_owned() };
        let mark = if node.id == *local { "*" } else { "" };
        let load = |count: fn(&LoadPage) -> u32| {
            node.load.as_ref().map_or_else(|| "-".to_owned(), |load| count(load).to_string())
        };
        text += &line([
            &format!("{}{mark}", node.id),
            &node.address,
            if node.draining && node.status == "alive" { "draining" } else { &node.status },
            // Only a node that runs reports its health.
            if node.is_up() { &node.health } else { "-" },
            &count(node.starts),
            &count(node.shards.into()),
            &load(|load| load.led.into()),
            &load(|load| load.replicas.into()),
            &load(|load| load.connections),
            &if is_known { roles(node) } else { "-".to_owned() },
        ]);
    }
    // Not in columns, because scripts read those from both ends.
    let hosts = groups(page, "host", |node| node.host.as_deref());
    if hosts.len() > 1 {
        text += &hosts.concat();
    }
    text += &groups(page, "zone", |node| node.zone.as_deref()).concat();
    text.extend(page.nodes.iter().filter_map(|node| Some(format!("{}\n", node.detail.as_ref()?))));
    text
}

/// A line for each host or zone, with its nodes.
fn groups(page: &ClusterPage, kind: &str, of: fn(&NodePage) -> Option<&str>) -> Vec<String> {
    let mut groups = BTreeMap::<&str, Vec<&str>>::new();
    for node in &page.nodes {
        of(node).into_iter().for_each(|name| groups.entry(name).or_default().push(&node.id));
    }
    groups.into_iter().map(|(name, nodes)| format!("{kind} {name}: {}\n", nodes.join(" "))).collect()
}

/// A node learns nothing about those that had stopped before it started, such as the one whose place it takes. So only
/// the ranges name them.
fn unlisted(page: &ClusterPage, ranges: &[RangePage]) -> String {
    let named = ranges.iter().flat_map(|range| range.voters.iter().chain(&range.outgoing).chain(&range.learners));
    let is_unlisted = |id: &&String| page.local.is_some() && page.nodes.iter().all(|node| node.id != **id);
    let advice = |id| {
        format!("{id} has replicas, but is down. Start it. If its disk is lost: `bifroctl node remove {id} --lost`\n")
    };
    named.filter(is_unlisted).collect::<BTreeSet<_>>().into_iter().map(advice).collect()
}

fn line([id, address, status, health, starts, shards, led, replicas, connections, roles]: [&str; 10]) -> String {
    format!(
        "{id:<22} {address:<22} {status:<8} {health:<8} {starts:>6} {shards:>6} {led:>5} {replicas:>8} \
         {connections:>11}  {roles}\n"
    )
}

/// A node's roles, or `all` or `none`.
fn roles(node: &NodePage) -> String {
    match node.roles.len() {
        0 => "none".to_owned(),
        all if all == Roles::NAMED.len() => "all".to_owned(),
        _ => node.roles.join(","),
    }
}

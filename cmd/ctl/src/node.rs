//! `bifroctl node`: drains or removes a node through the admin endpoint of any node.

use super::Console;
use super::cluster::{ClusterArgs, page, print, ranges};
use super::endpoint::Admin;
use super::error::CtlError;
use super::progress::Progress;
use bifro_api_types::cluster::{LoadPage, NodeName, NodeNames, Removal, route};
use bifro_api_types::ranges::STRAGGLING;
use bifro_api_types::request::Body;
use bifro_core::ids::NodeId;
use clap::{Args, Subcommand};
use std::time::Duration;

/// Interval between polls of a draining node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Show the nodes of the cluster, as `bifroctl cluster` does.
    List(ClusterArgs),
    /// Say whether these nodes can be stopped together now. Fails if a range would have no majority then.
    CanStop {
        /// Ids of the nodes, as `bifroctl cluster` shows them; without one, the node whose admin endpoint is asked.
        nodes: Vec<String>,
        /// Also reserve the stop, so that no other stop or drain relies on these nodes. The reservation ends when the
        /// node stops, after five minutes, or with `node undrain`.
        #[arg(long)]
        reserve: bool,
        #[command(flatten)]
        admin: Admin,
    },
    /// Move a node's replicas and clients to other nodes, and wait until that is done.
    Drain {
        #[command(flatten)]
        node: NodeOptions,
        /// Do not wait.
        #[arg(long)]
        no_wait: bool,
    },
    /// Return a draining or drained node to service.
    Undrain(NodeOptions),
    /// Remove a dead or drained node permanently; other nodes take its place. A drained node then exits.
    Remove {
        /// Id of the node, as `bifroctl cluster` shows it.
        node: String,
        /// The node's disk is lost: it can never rejoin with its old data, and ranges may lose data that only it had.
        #[arg(long)]
        lost: bool,
        /// With --lost: accept an id that no live node knows.
        #[arg(long, requires = "lost")]
        force: bool,
        #[command(flatten)]
        admin: Admin,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NodeOptions {
    /// Id of the node, as `bifroctl cluster` shows it; without one, the node whose admin endpoint is asked.
    node: Option<String>,
    #[command(flatten)]
    admin: Admin,
}

impl NodeCommand {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match self {
            Self::List(args) => args.run(console),
            Self::CanStop { nodes, reserve, admin } => print(console, &can_stop(admin, nodes, *reserve)?),
            Self::Drain { node, no_wait } => {
                let id = node.id(console)?;
                print(console, &node.admin.command(route::DrainNode, &Body(NodeName { node: id.clone() }))?)?;
                if *no_wait { Ok(()) } else { watch(console, &node.admin, &id) }
            }
            Self::Undrain(node) => {
                let id = node.id(console)?;
                print(console, &node.admin.command(route::UndrainNode, &Body(NodeName { node: id }))?)
            }
            Self::Remove { node, lost, force, admin } => {
                let removal = Removal { node: parse_node_id(node)?, lost: *lost, force: *force };
                print(console, &admin.command(route::RemoveNode, &Body(removal))?)
            }
        }
    }
}

impl NodeOptions {
    /// Says which node it has chosen, because a load balancer may have passed the request to any.
    fn id(&self, console: &mut Console<'_>) -> Result<String, CtlError> {
        if let Some(node) = &self.node {
            return parse_node_id(node);
        }
        let page = page(&self.admin)?;
        let local = page.nodes.into_iter().find(|node| Some(&node.id) == page.local.as_ref()).ok_or_else(alone)?;
        let note =
            format!("no id was given, so this is for the node that has answered: {} at {}", local.id, local.address);
        Progress::new(console.notes).note(&note);
        Ok(local.id)
    }
}

fn alone() -> CtlError {
    CtlError::Usage("this node is alone: its configuration has no [cluster]".to_owned())
}

/// Decides from the list of ranges, which nodes of earlier releases give too. So it serves during an upgrade.
pub(crate) fn can_stop(admin: &Admin, nodes: &[String], reserves: bool) -> Result<String, CtlError> {
    let cluster = page(admin)?;
    let local = cluster.local.ok_or_else(alone)?;
    let ids = if nodes.is_empty() {
        vec![local]
    } else {
        nodes.iter().map(|id| parse_node_id(id)).collect::<Result<_, _>>()?
    };
    if let Some(id) = ids.iter().find(|&id| !cluster.nodes.iter().any(|node| node.id == *id)) {
        return Err(CtlError::NotFound(format!("there is no node {id}: `bifroctl cluster` shows them")));
    }
    if reserves {
        return admin.command(route::ReserveStop, &Body(NodeNames { nodes: ids }));
    }
    let (mut report, names) = (ranges(admin)?, ids.join(" "));
    if report.has_stragglers() {
        std::thread::sleep(STRAGGLING);
        report = ranges(admin)?.without_stragglers(&report);
    }
    if report.ranges.is_empty() && cluster.cluster.is_some() {
        return Err(CtlError::Usage(format!("do not stop {names} now: no node has reported its ranges")));
    }
    match report.objection_to_stop(&ids.iter().map(String::as_str).collect::<Vec<_>>()) {
        None => Ok(format!("{names} can be stopped: every range keeps its majority\n")),
        Some(why) => Err(CtlError::Usage(format!("do not stop {names} now: {why}"))),
    }
}

/// Validates a node id and returns its canonical form.
pub(crate) fn parse_node_id(node: &str) -> Result<String, CtlError> {
    let wrong = |_| CtlError::Usage(format!("{node:?} is not a node id: `bifroctl cluster` shows them"));
    node.parse().map(|id: NodeId| id.to_string()).map_err(wrong)
}

/// Prints a node's remaining replicas and connections until it is drained.
fn watch(console: &mut Console<'_>, admin: &Admin, id: &str) -> Result<(), CtlError> {
    let mut shown = String::new();
    loop {
        let page = page(admin)?;
        let node = page.nodes.iter().find(|node| node.id == id);
        let node = node.ok_or_else(|| CtlError::Usage(format!("{id} is no longer in the cluster")))?;
        if !node.is_up() {
            let problem = format!("{id} is {} and was not drained; if it returns, the drain continues", node.status);
            return Err(CtlError::Usage(problem));
        }
        if !node.draining {
            return Err(CtlError::Usage(format!("{id} is no longer draining")));
        }
        if let Some(LoadPage { replicas, connections, .. }) = node.load {
            // The drain goes on, whether or not the ranges can be read just now.
            let ranges = ranges(admin).ok();
            if (replicas, connections) == (0, 0) {
                // A node that was to take the replicas may have failed meanwhile.
                if let Some(survives) = ranges.and_then(|page| page.survives).filter(|survives| !survives.any_node) {
                    print(console, &format!("the cluster {}\n", survives.detail))?;
                }
                return print(console, &format!("{id} is drained: it can be stopped, or removed\n"));
            }
            let moving = ranges.and_then(|page| page.moving).map_or_default(|moving| format!("; {moving}"));
            let line = format!("{replicas} replicas, {connections} connections{moving}\n");
            if line != shown {
                print(console, &line)?;
                shown = line;
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

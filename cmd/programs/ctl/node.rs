//! `bifroctl node`: drains or removes a node through the admin endpoint of any node.

use super::Console;
use super::cluster::{ClusterArgs, page, print};
use super::endpoint::Admin;
use super::error::CtlError;
use bifro_core::ids::NodeId;
use clap::{Args, Subcommand};
use reqwest::Method;
use std::time::Duration;

/// Interval between polls of a draining node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Shows, drains or removes nodes.
#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Show the nodes of the cluster, as `bifroctl cluster` does.
    List(ClusterArgs),
    /// Move a node's replicas and clients to other nodes, and wait until that is done.
    Drain {
        #[command(flatten)]
        node: NodeOptions,
        /// Do not wait.
        #[arg(long)]
        no_wait: bool,
    },
    /// Return a draining or drained node to service.
    Undrain {
        #[command(flatten)]
        node: NodeOptions,
    },
    /// Remove a dead or drained node permanently; other nodes take its place. A drained node then exits.
    Remove {
        /// Id of the node, as `bifroctl cluster` shows it.
        node: String,
        /// The node's disk is lost: it can never rejoin with its old data, and ranges may lose data that only it had.
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        admin: Admin,
    },
}

#[derive(Debug, Args)]
struct NodeOptions {
    /// Id of the node, as `bifroctl cluster` shows it; without one, the node whose admin endpoint is asked.
    node: Option<String>,
    #[command(flatten)]
    admin: Admin,
}

impl NodeArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match &self.command {
            NodeCommand::List(args) => args.run(console),
            NodeCommand::Drain { node, no_wait } => {
                let id = node.id()?;
                print(console, &send_command(&node.admin, &id, "drain")?)?;
                if *no_wait { Ok(()) } else { watch(console, &node.admin, &id) }
            }
            NodeCommand::Undrain { node } => print(console, &send_command(&node.admin, &node.id()?, "undrain")?),
            NodeCommand::Remove { node, lost, admin } => {
                let command = if *lost { "remove?lost" } else { "remove" };
                print(console, &send_command(admin, &parse_node_id(node)?, command)?)
            }
        }
    }
}

impl NodeOptions {
    fn id(&self) -> Result<String, CtlError> {
        let alone = || CtlError::Usage("this node is alone: its configuration has no [cluster]".to_owned());
        match &self.node {
            Some(node) => parse_node_id(node),
            None => page(&self.admin)?.local.ok_or_else(alone),
        }
    }
}

/// Validates a node id and returns its canonical form.
pub(super) fn parse_node_id(node: &str) -> Result<String, CtlError> {
    let wrong = |_| CtlError::Usage(format!("{node:?} is no id of a node: `bifroctl cluster` shows them"));
    node.parse().map(|id: NodeId| id.to_string()).map_err(wrong)
}

fn send_command(admin: &Admin, node: &str, command: &str) -> Result<String, CtlError> {
    admin.ask(Method::POST, &format!("/cluster/nodes/{node}/{command}"))
}

/// Prints a node's remaining replicas and connections until it is drained.
fn watch(console: &mut Console<'_>, admin: &Admin, id: &str) -> Result<(), CtlError> {
    let mut shown = None;
    loop {
        let page = page(admin)?;
        let node = page.nodes.iter().find(|node| node.id == id);
        let node = node.ok_or_else(|| CtlError::Usage(format!("{id} is not there any more")))?;
        if !["alive", "suspect"].contains(&node.status.as_str()) {
            return Err(CtlError::Usage(format!("{id} is {} and was not drained", node.status)));
        }
        if !node.draining {
            return Err(CtlError::Usage(format!("{id} is not to be drained any more")));
        }
        let left = node.load.map(|load| (load.replicas, load.connections));
        if let Some((replicas, connections)) = left.filter(|left| shown.replace(*left) != Some(*left)) {
            if (replicas, connections) == (0, 0) {
                return print(console, &format!("{id} is drained: it can be stopped, or removed\n"));
            }
            print(console, &format!("{replicas} replicas, {connections} connections\n"))?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

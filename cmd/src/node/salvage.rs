//! `--salvage`: saves what is readable in a damaged data directory that no other node can repair.

use super::StartError;
use super::storage::{directory, repair_of, store_config};
use bifro_broker::TenantRegistry;
use bifro_config::Loaded;
use bifro_control::files;
use bifro_control::policies::Policies;
use bifro_core::ids::{RangeId, ShardId};
use bifro_core::tenant::TenantName;
use bifro_genesis::ClusterGenesis;
use bifro_services::{Cells, Placement, RangeServices};
use bifro_store::fatal::exit_process;
use bifro_store::host::{HostError, Node, NodeDir, Repaired};
use bifro_transport::clock::Clock;
use std::path::Path;
use std::sync::Arc;

/// Repairs the data directory of a stopped node. Returns a report for the operator.
///
/// # Errors
/// There is no directory, or it cannot be used.
pub fn salvage(loaded: &Loaded) -> Result<String, StartError> {
    let data_dir = &loaded.config.node.data_dir;
    if !Path::new(data_dir).exists() {
        return Err(StartError::DataDir(format!("{data_dir} does not exist: pass the node's --config with --salvage")));
    }
    let mut report = files::salvage::run(Path::new(data_dir), loaded.config.cluster.is_some())
        .map_err(|error| StartError::DataDir(format!("{data_dir} cannot be salvaged: {error}")))?;
    match salvage_ranges(loaded).map_err(|error| error.explained(data_dir)) {
        Ok(lines) => report.extend(lines),
        Err(error) if report.is_empty() => return Err(error),
        // A second run would not say which records are lost.
        Err(error) => return Err(StartError::DataDir(format!("{}\n{error}", report.join("\n")))),
    }
    if report.is_empty() {
        return Ok(format!("{data_dir}: nothing is damaged"));
    }
    Ok(format!("{}\nthe rest is saved: start the node without --salvage", report.join("\n")))
}

fn salvage_ranges(loaded: &Loaded) -> Result<Vec<String>, StartError> {
    let (mut report, mut discarded) = (Vec::new(), Vec::new());
    while let Some(dir) = directory(loaded)? {
        let Some(cluster) = dir.ledger()?.decided else { break };
        let mut repair = repair_of(loaded, &dir, &cluster);
        repair.discarded.extend(discarded.last());
        let repaired = dir.repair(&repair, &store_config(loaded, cluster.ranges), &exit_process())?;
        if let Some(Repaired { report: lines, kept_in }) = repaired {
            report.extend(lines);
            report.push(format!("the damaged files are kept in {}", kept_in.display()));
        }
        match load(loaded, dir, cluster) {
            // The leaders of a cluster load its sessions.
            Ok(()) | Err(HostError::Member { .. }) => break,
            Err(error) => {
                let range = unusable(&error).filter(|range| !discarded.contains(range)).ok_or(error)?;
                report.push(format!("the records of {range} do not fit together"));
                discarded.push(range);
            }
        }
    }
    Ok(report)
}

const fn unusable(error: &HostError) -> Option<RangeId> {
    match error {
        HostError::Record { range, .. } | HostError::Restore { range, .. } | HostError::Damaged { range, .. } => {
            Some(*range)
        }
        _ => None,
    }
}

/// Loads all ranges as a start would.
fn load(loaded: &Loaded, dir: NodeDir, cluster: ClusterGenesis) -> Result<(), HostError> {
    let config = store_config(loaded, cluster.ranges);
    let node = Node::open(dir, cluster, config, exit_process())?;
    let tenants = TenantRegistry::new(Arc::new(Policies::of(loaded)));
    let tenant = |name: &str| tenants.intern(&TenantName::from(name)).unwrap_or_else(|| tenants.all()[0].clone());
    let placement = Placement { shard: ShardId(0), shards: 1, metrics: Arc::default(), cells: Cells::new(1) };
    let (thread, now) = (std::thread::current(), Clock::start().now());
    RangeServices::durable(placement, &node, Arc::new(move || thread.unpark()), exit_process(), now, &tenant).map(drop)
}

//! `bifroctl cluster rebalance`.

use super::Console;
use super::cluster::print;
use super::endpoint::Admin;
use super::error::CtlError;
use super::progress::Progress;
use bifro_api_types::cluster::{Rebalance, RebalanceState, route};
use bifro_api_types::request::{Nothing, Query};
use clap::Args;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Do not wait.
    #[arg(long)]
    no_wait: bool,
    /// End the rebalance that runs.
    #[arg(long, conflicts_with = "no_wait")]
    cancel: bool,
}

impl RebalanceArgs {
    pub(crate) fn run(&self, console: &mut Console<'_>, admin: &Admin, is_json: bool) -> Result<(), CtlError> {
        let (endpoint, nothing) = (admin.open()?, Query(Nothing {}));
        let mut body = match self.cancel {
            true => endpoint.send(route::CancelRebalance, &nothing)?,
            false => endpoint.send(route::StartRebalance, &nothing)?,
        };
        let mut progress = Progress::new(console.notes);
        if !self.cancel && !self.no_wait {
            progress.note("the rebalance goes on if you interrupt this command; --cancel ends it");
        }
        let rebalance = loop {
            let rebalance: Rebalance = endpoint.parse(&body)?;
            if self.no_wait || rebalance.state != RebalanceState::Running {
                break rebalance;
            }
            progress.update(|| figures(&rebalance));
            std::thread::sleep(POLL_INTERVAL);
            body = endpoint.send(route::ShowRebalance, &nothing)?;
        };
        print(console, &format!("{}\n", if is_json { body } else { figures(&rebalance) }))?;
        match rebalance.state {
            RebalanceState::Stopped if !self.cancel => Err(CtlError::Usage(rebalance.detail)),
            _ if is_json => Ok(()),
            _ => print(console, &format!("{}\n", rebalance.detail)),
        }
    }
}

fn figures(Rebalance { moved, connections, .. }: &Rebalance) -> String {
    let counts = Vec::from_iter(connections.values().map(u64::to_string));
    format!("{moved} connections closed; the nodes have {}", counts.join(", "))
}

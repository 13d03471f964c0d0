//! The preStop hook. What a pod does before it stops depends on whether it will come back.
//!
//! | the pod | it stops |
//! |---|---|
//! | is restarted | when it has reserved its stop, so that every range keeps a majority |
//! | is scaled away | when it is drained |
//! | goes with all others | at once |

use super::{DRAINED, Pod, broker_pid, kubernetes, local_id, replicas_of_chart, resolves, split};
use crate::cluster::{page, ranges};
use crate::endpoint::Admin;
use crate::error::CtlError;
use crate::node::can_stop;
use bifro_api_types::cluster::{NodeName, NodePage, Removal, route};
use bifro_api_types::request::Body;
use clap::Args;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a waiting pod says why.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// With fewer replicas, a range needs each of them, and waiting is of no use.
const REPLICAS_MIN: u32 = 3;

#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Seconds for load balancers to drop the pod.
    #[arg(long)]
    delay: u64,
    /// Seconds for which the pod waits for others at most.
    #[arg(long)]
    wait: u64,
    /// Also drain the node before a restart, for at most so many seconds.
    #[arg(long)]
    drain: Option<u64>,
    /// The policy is OrderedReady: no pod is replaced while this one terminates.
    #[arg(long)]
    in_order: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Duty {
    None,
    Reserve,
    /// To the pods that remain, which are so many.
    HandOver(u32),
}

impl StopArgs {
    const fn duty(&self, ordinal: u32, replicas: u32) -> Duty {
        match replicas {
            0 => Duty::None,
            _ if ordinal >= replicas => Duty::HandOver(replicas),
            _ if replicas < REPLICAS_MIN || self.in_order => Duty::None,
            _ => Duty::Reserve,
        }
    }

    pub(super) fn run(&self, pod: &Pod, admin: &Admin) -> Result<(), CtlError> {
        sleep(Duration::from_secs(self.delay));
        let (mut replicas, mut has_warned) = (0, false);
        let waited = repeat(admin, self.wait, || {
            replicas = remaining(pod, &mut has_warned)?;
            match self.duty(pod.ordinal, replicas) {
                Duty::None => Ok(()),
                Duty::Reserve => reserve(admin),
                Duty::HandOver(remaining) => remove_obsolete(admin, pod, remaining).and_then(|()| drain(admin)),
            }
        });
        if let Some(seconds) = self.drain.filter(|_| pod.ordinal < replicas && replicas > 1) {
            // This only adds copies, so the stop is safe without it.
            _ = repeat(admin, seconds, || drain(admin));
        }
        waited.map_err(|why| {
            let text = format!("the pod stops after shutdown.waitSeconds; keep its volume, and start it again: {why}");
            say(&text);
            CtlError::Usage(text)
        })
    }
}

/// Repeats a step until it succeeds. A node that does not run, or has never joined, is needed by nobody.
fn repeat(admin: &Admin, seconds: u64, mut step: impl FnMut() -> Result<(), CtlError>) -> Result<(), CtlError> {
    let (began, mut report_after) = (Instant::now(), POLL_INTERVAL);
    while ["/healthz", "/foundedz"].iter().all(|probe| admin.probe(probe).is_ok()) {
        let Err(why) = step() else { break };
        let Some(left) = Duration::from_secs(seconds).checked_sub(began.elapsed()) else { return Err(why) };
        if began.elapsed() >= report_after {
            say(&format!("the pod is terminating, and waits for up to {} s more: {why}", left.as_secs()));
            report_after = began.elapsed() + REPORT_INTERVAL;
        }
        sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Writes into the broker's log, because Kubernetes shows nothing of a hook that still runs.
fn say(text: &str) {
    let log = broker_pid().and_then(|pid| OpenOptions::new().append(true).open(format!("/proc/{pid}/fd/2")).ok());
    // The wait goes on without its explanation.
    _ = log.map(|mut log| log.write_all(format!("preStop: {}\n", bifro_events::logging::printable(text)).as_bytes()));
}

/// How many pods remain. An uninstall or a rollback takes away the right to ask Kubernetes. Then DNS tells whether any
/// pod is ready and not terminating.
fn remaining(pod: &Pod, has_warned: &mut bool) -> Result<u32, CtlError> {
    kubernetes::replicas(pod).or_else(|error| {
        if !std::mem::replace(has_warned, true) {
            say(&format!("Kubernetes does not say whether the pod will come back: {error}"));
        }
        let ready = pod.domain.replacen("-headless.", "-ready.", 1);
        let mut answers = (0..3).map(|attempt| (sleep(attempt * POLL_INTERVAL), resolves(&ready)).1);
        if answers.any(|resolves| resolves) { replicas_of_chart() } else { Ok(0) }
    })
}

fn reserve(admin: &Admin) -> Result<(), CtlError> {
    // The check comes first, because each attempt to reserve is a line of the audit log.
    match can_stop(admin, &[], false) {
        Ok(_) => can_stop(admin, &[], true).map(drop),
        Err(_) if has_few_replicas(admin)? => Ok(()),
        Err(why) => Err(why),
    }
}

fn has_few_replicas(admin: &Admin) -> Result<bool, CtlError> {
    let page = ranges(admin)?;
    let most = page.of_sessions().map(|range| range.voters.len()).max();
    Ok(most.is_some_and(|voters| (1..REPLICAS_MIN as usize).contains(&voters)))
}

/// Starts the drain of this node. Fails until that is complete.
fn drain(admin: &Admin) -> Result<(), CtlError> {
    let id = local_id(admin)?;
    match page(admin)?.nodes.into_iter().find(|node| node.id == id && node.draining).and_then(|node| node.load) {
        Some(load) if load.replicas == 0 => Ok(()),
        Some(load) => Err(CtlError::Usage(format!("{} replicas have not moved to other pods yet", load.replicas))),
        None => {
            let marker = Path::new(DRAINED);
            let marked = File::create(marker).and_then(|_| File::open(marker.with_file_name("."))?.sync_all());
            marked.map_err(CtlError::file(marker, "write it"))?;
            Err(CtlError::Usage(admin.command(route::DrainNode, &Body(NodeName { node: id }))?.trim().to_owned()))
        }
    }
}

/// The nodes that are down for good, as is certain when all remaining pods run. Ranges could not shrink past them.
fn obsolete<'n>(nodes: &'n [NodePage], set: &str, remaining: u32) -> Vec<&'n str> {
    let hosts = || nodes.iter().filter(|node| node.is_up()).filter_map(|node| split(node.host.as_deref()?));
    let do_all_run = (0..remaining).all(|ordinal| hosts().any(|host| host == (set, ordinal)));
    let is_ours = |node: &&NodePage| node.host.as_deref().and_then(split).is_some_and(|(of, _)| of == set);
    let is_down =
        |node: &&NodePage| do_all_run && !node.draining && ["dead", "evicted", "left"].contains(&&*node.status);
    nodes.iter().filter(is_ours).filter(is_down).map(|node| node.id.as_str()).collect()
}

fn remove_obsolete(admin: &Admin, pod: &Pod, remaining: u32) -> Result<(), CtlError> {
    let nodes = page(admin)?.nodes;
    for id in obsolete(&nodes, &pod.set, remaining) {
        admin.command(route::RemoveNode, &Body(Removal { node: id.to_owned(), lost: false, force: false }))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_waits_only_for_what_can_happen() {
        let parallel = StopArgs { delay: 0, wait: 0, drain: None, in_order: false };
        let duties = [0, 1, 2, 3].map(|replicas| parallel.duty(1, replicas));
        assert_eq!(duties, [Duty::None, Duty::HandOver(1), Duty::None, Duty::Reserve]);
        let ordered = StopArgs { in_order: true, ..parallel };
        assert_eq!([2, 3].map(|ordinal| ordered.duty(ordinal, 3)), [Duty::None, Duty::HandOver(3)]);
    }

    #[test]
    fn a_node_is_removed_only_while_all_remaining_pods_run() {
        let node = |(host, status)| {
            let page = json!({
                "id": host, "host": host, "status": status, "address": "", "health": "", "starts": 1, "shards": 1,
                "roles": [], "draining": false,
            });
            serde_json::from_value::<NodePage>(page).expect("a node")
        };
        let nodes = [("a-0", "alive"), ("a-1", "dead"), ("a-2", "alive"), ("b-1", "dead")].map(node);
        assert_eq!([1, 2].map(|remaining| obsolete(&nodes, "a", remaining)), [vec!["a-1"], vec![]]);
    }
}

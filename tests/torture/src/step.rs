//! One process: opens the directory, verifies all data, works, and ends as the seed dictates.

use crate::disk::{self, Fault, Faults, Setting};
use crate::ledger::Ledger;
use crate::links::Links;
use crate::plan::{Life, Step};
use crate::seat::{Seat, Shared, id_of, time};
use crate::served::{self, Shards};
use bifro_core::ids::NodeId;
use bifro_core::rng::Prng;
use bifro_raft::Membership;
use bifro_store::fatal::{self, Fatal, Wake};
use bifro_store::host::{Host, HostError, Node, NodeDir, Repair, StoreConfig};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The exit code for a failed check.
pub const WRONG: i32 = 3;
/// The exit code if the storage does not open.
pub const REFUSED: i32 = 4;
/// How long a process works before its fault is forced.
const PATIENCE: Duration = Duration::from_secs(4);
/// How long a start may take, with all that is compared.
const START: Duration = Duration::from_secs(15);
/// How long nothing may be acknowledged.
const STALL: Duration = Duration::from_secs(20);

/// Prints the reason and exits at once, whatever the other threads are doing.
fn end(code: i32, output: &str) -> ! {
    eprintln!("{output}");
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}

fn chain(error: &dyn Error) -> String {
    let mut output = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        output = format!("{output}: {error}");
        source = error.source();
    }
    output
}

/// The hook through which the storage ends the process.
pub(crate) fn exit_on_failure() -> Fatal {
    Arc::new(|reason| {
        // A harmless debug assertion of raft-engine 0.4.2, absent from release builds. It counts as a kill.
        let code = if reason.contains("recycled_len <= remains_capacity") { disk::EXIT_CODE } else { fatal::EXIT_CODE };
        end(code, &format!("the storage ends the process: {reason}"))
    })
}

pub(crate) fn open(dir: &Path, life: &Life, config: StoreConfig, fatal: Fatal) -> Result<Node, HostError> {
    // Any other node that finds damage is mistaken, and must not hide that by a repair.
    let is_victim = life.damage && dir.ends_with("0");
    let dir = NodeDir::open(dir)?;
    let cluster = dir.alone(life.ranges as u16)?;
    if is_victim {
        let repair = Repair { ranges: (0..life.ranges).map(id_of).collect(), has_peers: true, discarded: Vec::new() };
        return Node::open_repairing(dir, cluster, config, fatal, &repair);
    }
    Node::open(dir, cluster, config, fatal)
}

/// Runs the step in `dir`, and returns if nothing has ended it.
pub fn run(dir: &Path, life: Life, number: u64, is_quiet: bool) {
    let mut step = life.step(number);
    if is_quiet {
        step.faults.fault = Fault::None;
    }
    let (root, aside) = (dir.join("data"), dir.join("aside"));
    let _there_is_none = std::fs::remove_dir_all(&aside);
    for dir in [&aside, &root] {
        std::fs::create_dir_all(dir).expect("a directory that can be written to");
    }
    let ledger = Ledger::open(&dir.join("ledger"), life.writers()).expect("a directory that can be written to");
    let (directories, seed) = (life.directories, step.seed);
    let faults = if life.scenario.is_some() { Faults::NONE } else { step.faults };
    disk::insert(Setting { root: root.clone(), aside, directories, faults, seed });
    let shared = Shared {
        life,
        ledger,
        compared: AtomicU64::new(0),
        complete: AtomicU64::new(0),
        is_over: AtomicBool::new(false),
    };
    if let Some(scenario) = shared.life.scenario {
        return scenario.run(dir, &shared, &step).unwrap_or_else(|violation| end(WRONG, &chain(&*violation)));
    }
    for round in 1..=step.rounds {
        shared.compared.store(0, Ordering::Relaxed);
        shared.complete.store(0, Ordering::Relaxed);
        shared.is_over.store(false, Ordering::Relaxed);
        open_and_work(&root, &shared, &step, round);
    }
}

/// One round: from opening the storage to closing it.
fn open_and_work(root: &Path, shared: &Shared, step: &Step, round: u64) {
    let began = Instant::now();
    let is_started = Arc::new(AtomicBool::new(false));
    let started = is_started.clone();
    std::thread::spawn(move || {
        std::thread::sleep(START);
        if !started.load(Ordering::Relaxed) {
            end(WRONG, "it has not started in 15 s");
        }
    });
    let fatal = exit_on_failure();
    let open = |number: usize| {
        let dir = root.join(number.to_string());
        let node = open(&dir, &shared.life, shared.life.config(), fatal.clone())
            .unwrap_or_else(|error| end(REFUSED, &chain(&error)));
        if shared.life.clients > 0 {
            node.cells().format().set(step.format).unwrap_or_else(|error| end(REFUSED, &chain(&error)));
        }
        node
    };
    let nodes: Vec<Node> = (0..shared.life.nodes).map(open).collect();
    std::thread::scope(|scope| {
        if shared.life.clients > 0 {
            scope.spawn(|| serve(&nodes[0], step.shards as u16, shared, &fatal));
        } else {
            for (number, part) in parts(&nodes, &shared.life, step.shards).into_iter().enumerate() {
                let (fatal, rng) = (fatal.clone(), Prng::new(step.seed).derive(round).derive(number as u64));
                let work = move || run_shard(part, shared, fatal, rng, began);
                let name = format!("shard {number}");
                std::thread::Builder::new().name(name).spawn_scoped(scope, work).expect("a thread");
            }
        }
        watch(shared, step, round, began, &is_started);
        shared.is_over.store(true, Ordering::Relaxed);
    });
}

/// What a thread is given.
struct Part<'a> {
    node: &'a Node,
    links: Option<Links>,
    ranges: Vec<usize>,
    founders: Membership,
}

/// The ranges of a node that is alone are shared among its threads; of several nodes each has a thread, and may have a
/// replica of each.
fn parts<'a>(nodes: &'a [Node], life: &Life, shards: usize) -> Vec<Part<'a>> {
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.genesis().node).collect();
    let founders = Membership::new(ids.iter().copied().take(3), []);
    if let [node] = nodes {
        let ranges = |shard: usize| (shard..life.ranges).step_by(shards).collect();
        let part = |shard| Part { node, links: None, ranges: ranges(shard), founders: founders.clone() };
        return (0..shards).map(part).collect();
    }
    let ends = nodes.iter().zip(Links::between(&ids));
    let part = |(node, links)| Part {
        node,
        links: Some(links),
        ranges: (0..life.ranges).collect(),
        founders: founders.clone(),
    };
    ends.map(part).collect()
}

/// Wakes the calling thread.
pub(crate) fn wake() -> Wake {
    let thread = std::thread::current();
    Arc::new(move || thread.unpark())
}

fn serve(node: &Node, shards: u16, shared: &Shared, fatal: &Fatal) {
    let shards = Shards::open(node, shards, &wake(), fatal).unwrap_or_else(|error| end(REFUSED, &chain(&error)));
    if let Err(wrong) = served::run(shards, shared) {
        end(WRONG, &wrong);
    }
}

fn run_shard(part: Part<'_>, shared: &Shared, fatal: Fatal, rng: Prng, began: Instant) {
    let Part { node, links, ranges, founders } = part;
    let founded = ranges.iter().map(|number| (id_of(*number), founders.clone()));
    let host =
        Host::open(node, founded, wake(), fatal, time(began)).unwrap_or_else(|error| end(REFUSED, &chain(&error)));
    let mut seat = Seat::new(shared, (host, links), &ranges, rng, began);
    if let Err(wrong) = seat.run(node) {
        end(WRONG, &wrong);
    }
}

/// Waits until enough batches are acknowledged, or the fault ends the process.
fn watch(shared: &Shared, step: &Step, round: u64, began: Instant, is_started: &AtomicBool) {
    let before = shared.ledger.acknowledged();
    let (mut last, mut since) = (before, Instant::now());
    let is_fatal = matches!(step.faults.fault, Fault::PowerCut | Fault::Kill);
    loop {
        std::thread::sleep(Duration::from_millis(2));
        let is_healed = !shared.life.damage || shared.complete.load(Ordering::Relaxed) == shared.life.nodes as u64;
        if shared.is_compared() && is_healed && !is_started.swap(true, Ordering::Relaxed) {
            eprintln!("started in {} ms", began.elapsed().as_millis());
        }
        let acknowledged = shared.ledger.acknowledged();
        if acknowledged > last {
            (last, since) = (acknowledged, Instant::now());
        }
        if since.elapsed() > STALL {
            end(WRONG, "nothing was acknowledged for 20 s");
        }
        let is_enough = is_started.load(Ordering::Relaxed) && last >= before + step.batches;
        if is_fatal && round == step.rounds {
            if began.elapsed() > PATIENCE {
                disk::fail_now();
            }
        } else if is_enough && !disk::is_full() {
            // Writes that a full disk refused have resumed.
            return;
        }
    }
}

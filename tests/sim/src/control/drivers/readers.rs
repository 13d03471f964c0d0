//! Chooses and runs the readers of a few partitions. A partition is only its leader and its epoch.

use crate::control::calls::Answer;
use crate::control::cluster::{Cluster, Node};
use crate::queue::Moment;
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_protocols::Process;
use bifro_protocols::readers::{Choice, candidates};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

pub(in crate::control) const PARTITIONS: usize = 3;
const ROUND: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a reader reads, and how often a partition without a leader gets one.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::control) struct Partition {
    leader: Cell<Option<NodeId>>,
    pub(in crate::control) epoch: Cell<u64>,
    pub(in crate::control) claimed_at: Cell<Moment>,
}

/// The readers of a node, by partition.
pub(in crate::control) type Readers = RefCell<BTreeMap<usize, (Choice, Rc<Reader>)>>;

#[derive(Default)]
pub(in crate::control) struct Reader {
    pub(in crate::control) epoch: Cell<Option<u64>>,
    /// Another reader has claimed a later epoch.
    pub(in crate::control) is_deposed: Cell<bool>,
}

pub(in crate::control) fn transfer(cluster: &Cluster, to: NodeId) {
    cluster.partitions[cluster.below(PARTITIONS as u64) as usize].leader.set(Some(to));
}

/// Stands in for Raft.
pub(in crate::control) async fn elect_leaders(cluster: Rc<Cluster>) {
    loop {
        cluster.tasks.sleep(INTERVAL).await;
        let able = cluster.serving_nodes().into_iter().filter(|node| node.members().has_majority());
        let able = Vec::from_iter(able.map(|node| node.process.id));
        for partition in cluster.partitions.iter().filter(|it| it.leader.get().is_none_or(|id| !able.contains(&id))) {
            partition.leader.set(cluster.pick(able.clone()));
        }
    }
}

fn leads(node: &Node, partition: usize) -> bool {
    node.cluster.partitions[partition].leader.get() == Some(node.process.id)
}

pub(super) fn start(node: &Rc<Node>) {
    node.spawn(run_rounds(node.clone()));
}

async fn run_rounds(node: Rc<Node>) {
    let mut chosen = [None; PARTITIONS];
    loop {
        let began = node.now();
        let led = [0, 1, 2].map(|partition| leads(&node, partition));
        for (partition, reader) in chosen.iter_mut().enumerate() {
            *reader = if led[partition] { choose(&node, partition, *reader).await } else { None };
        }
        node.readers.borrow_mut().retain(|_, (choice, _)| choice.holds(node.process.id, began, node.now()));
        node.sleep(ROUND).await;
    }
}

async fn choose(node: &Rc<Node>, partition: usize, before: Option<NodeId>) -> Option<NodeId> {
    let leader = node.process.id;
    for to in candidates(&node.members(), before, "lasting", &partition.to_string()) {
        let call = node.call(to, CALL_TIMEOUT, |callee| async move { Ok(run_reader(&callee, partition, leader)) });
        if matches!(call.answer().await, Ok(true)) {
            return Some(to.id);
        }
    }
    None
}

/// Returns false if the node cannot read the partition.
fn run_reader(node: &Rc<Node>, partition: usize, leader: NodeId) -> bool {
    if !node.is_ready.get() || !node.machine.runs_connectors {
        return false;
    }
    let Some(process) = node.members().live.into_iter().find(|process| process.id == leader) else { return false };
    let mut readers = node.readers.borrow_mut();
    if let Some((choice, reader)) = readers.get_mut(&partition)
        && !reader.is_deposed.get()
        && choice.is_by(process)
    {
        *choice = Choice::new(process, node.now());
        return true;
    }
    let reader = Rc::new(Reader::default());
    node.spawn(read(node.clone(), partition, process, Rc::downgrade(&reader)));
    readers.insert(partition, (Choice::new(process, node.now()), reader));
    node.cluster.narrate(format_args!("{} reads partition {partition} for {leader}", node.process.id));
    node.cluster.report.borrow_mut().readers += 1;
    true
}

/// Ends when the reader is dropped or deposed.
async fn read(node: Rc<Node>, partition: usize, leader: Process, reader: Weak<Reader>) {
    while let Some(own) = reader.upgrade().map(|reader| reader.epoch.get()) {
        let call = node.call(leader, CALL_TIMEOUT, |callee| epoch_of(callee, partition, own.is_none()));
        if let (Ok(epoch), Some(reader)) = (call.answer().await, reader.upgrade()) {
            if own.is_some_and(|own| own != epoch) {
                return reader.is_deposed.set(true);
            }
            reader.epoch.set(Some(epoch));
        }
        node.sleep(INTERVAL).await;
    }
}

async fn epoch_of(node: Rc<Node>, index: usize, claims: bool) -> Answer<u64> {
    if !leads(&node, index) {
        return Err(Problem::unavailable("it has another leader"));
    }
    let partition = &node.cluster.partitions[index];
    if claims {
        partition.epoch.update(|epoch| epoch + 1);
        partition.claimed_at.set(node.cluster.now());
    }
    Ok(partition.epoch.get())
}

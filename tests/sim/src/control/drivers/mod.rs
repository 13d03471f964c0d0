//! Drives the protocols of a simulated node, as `bifro-control` drives them in a broker.

pub(super) mod deletion;
pub(super) mod quotas;
pub(super) mod readers;
pub(super) mod records;

use super::cluster::{Cluster, Machine, Node};
use super::invariants::caught_up;
use super::membership;
use bifro_protocols::Process;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Starts a process on a machine, unless it has one.
pub(super) fn start(cluster: &Rc<Cluster>, machine: &Rc<Machine>) {
    if machine.node().is_some() {
        return;
    }
    cluster.narrate(format_args!("{} starts", machine.id));
    let others = cluster.machines().into_iter().filter(|other| other.id != machine.id);
    let node = Rc::new(Node {
        cluster: cluster.clone(),
        machine: machine.clone(),
        process: Process { id: machine.id, nonce: 1 + cluster.below(u64::MAX - 1) },
        is_ready: Cell::new(false),
        view: RefCell::new(others.map(|other| (other.id, None)).collect()),
        records: records::Records::read(machine),
        quotas: quotas::Quotas::new(cluster.machines().len()),
        deletions: deletion::Deletions::default(),
        readers: readers::Readers::default(),
    });
    machine.node.replace(Some(node.clone()));
    caught_up::note_return(&node);
    node.spawn(membership::follow(node.clone()));
    node.clone().spawn(async move {
        node.probe(|| true);
        records::start(&node).await;
        quotas::start(&node).await;
        readers::start(&node);
        deletion::start(&node);
        node.is_ready.set(true);
    });
}

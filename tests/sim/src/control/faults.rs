//! Injects the faults of an episode, and heals them.

use super::cluster::{Cluster, Machine, Node};
use super::invariants::{caught_up, new_owner};
use super::{Kind, drivers};
use bifro_core::timing::ROUTE_LEASE;
use std::rc::Rc;
use std::time::Duration;

const PAUSE_BETWEEN_FAULTS_MAX: Duration = Duration::from_secs(4);
/// How long a node is down or frozen.
const OUTAGE_MAX: Duration = Duration::from_secs(12);
const STEPS_PER_CUT: u64 = 4;

/// Runs until the episode is healed.
pub(super) async fn inject(cluster: Rc<Cluster>) {
    // With few kinds at a time, the rare effects of each are not hidden by the others.
    let rarity = 1 + cluster.below(4);
    let kinds =
        Kind::ALL.into_iter().map(|(kind, _)| kind).filter(|&kind| kind == Kind::Loss || cluster.one_in(rarity));
    let mut kinds = Vec::from_iter(kinds.filter(|kind| !cluster.options.without.contains(kind)));
    cluster.narrate(format_args!("an episode begins with {kinds:?}"));
    cluster.faults.replace(kinds.clone());
    loop {
        cluster.tasks.sleep(cluster.up_to(PAUSE_BETWEEN_FAULTS_MAX)).await;
        let Some(kind) = cluster.pick(kinds.clone()).filter(|_| !cluster.is_healed.get()) else { return };
        let machine = cluster.pick(cluster.machines()).expect("a cluster has a machine");
        cluster.narrate(format_args!("{kind:?} at {}", machine.id));
        match kind {
            // Calls and saves draw these faults themselves.
            Kind::Loss | Kind::Disks => {}
            Kind::Cuts => split(&cluster),
            Kind::Crashes => crash(&cluster, &machine),
            Kind::Damage => damage(&cluster, &machine),
            Kind::Freezes => freeze(&cluster, &machine),
            Kind::Clocks => set_clocks(&cluster, &machine),
            Kind::Changes => {
                change_members(&cluster, &machine);
                // Two changes in a row could leave two majorities without a common node.
                kinds.retain(|&kind| kind != Kind::Changes);
            }
            Kind::Transfers => drivers::readers::transfer(&cluster, machine.id),
        }
    }
}

pub(super) fn heal(cluster: &Rc<Cluster>) {
    cluster.narrate(format_args!("all faults are healed"));
    cluster.is_healed.set(true);
    cluster.faults.take();
    for machine in cluster.machines() {
        machine.side.set(false);
        machine.wall_ahead_ms.set(0);
        drivers::start(cluster, &machine);
    }
}

fn split(cluster: &Cluster) {
    let is_split = !cluster.one_in(3);
    cluster.machines().iter().for_each(|machine| machine.side.set(is_split && cluster.one_in(3)));
    cluster.report.borrow_mut().cuts += u64::from(is_split);
}

/// Sometimes cuts a node off at a step of a protocol. A cut at a random time would seldom fall between two calls.
pub(super) fn cut_off_sometimes(node: &Node) {
    let cluster = &node.cluster;
    if cluster.has(Kind::Cuts) && cluster.one_in(STEPS_PER_CUT) {
        cluster.narrate(format_args!("{} is cut off", node.process.id));
        cluster.machines().iter().for_each(|machine| machine.side.set(machine.id == node.process.id));
        cluster.report.borrow_mut().cuts += 1;
    }
}

fn stop(cluster: &Cluster, machine: &Machine) {
    if let Some(node) = machine.node.take() {
        cluster.tasks.cancel(|owner| owner == Some(node.process.nonce));
        cluster.report.borrow_mut().crashes += 1;
    }
    machine.frozen_until.set(cluster.now());
}

fn crash(cluster: &Rc<Cluster>, machine: &Machine) {
    stop(cluster, machine);
    let (restarted, id) = (cluster.clone(), machine.id);
    let restart = async move { restarted.machine(id).iter().for_each(|machine| drivers::start(&restarted, machine)) };
    cluster.tasks.spawn(None, cluster.up_to(OUTAGE_MAX), Box::pin(restart));
}

/// Whether the other machines could refill or replace one more disk.
fn can_lose_a_disk(cluster: &Cluster) -> bool {
    let machines = cluster.machines();
    machines.len() > 1 && machines.iter().all(|machine| machine.disk.borrow().iter().all(Option::is_some))
}

fn note_other_disks(cluster: &Cluster) {
    cluster.ledger.borrow_mut().note_other_disks(&cluster.machines());
    new_owner::note_other_disks(cluster);
}

fn damage(cluster: &Rc<Cluster>, machine: &Machine) {
    if can_lose_a_disk(cluster) {
        crash(cluster, machine);
        machine.disk.replace([None, None]);
        note_other_disks(cluster);
    }
}

fn freeze(cluster: &Cluster, machine: &Machine) {
    let Some(node) = machine.node().filter(|node| !node.is_frozen()) else { return };
    let length = cluster.up_to(OUTAGE_MAX);
    machine.frozen_until.set(cluster.now() + length);
    cluster.report.borrow_mut().freezes += 1;
    if length > ROUTE_LEASE {
        node.records.pauses.update(|pauses| pauses + 1);
        // Just before the end, so that no task of the node runs earlier.
        let before_end = length - Duration::from_micros(1);
        cluster.tasks.spawn(None, before_end, Box::pin(async move { caught_up::note_return(&node) }));
    }
}

fn set_clocks(cluster: &Cluster, machine: &Machine) {
    let most_ms = if cluster.one_in(20) { 3_600_000 } else { 10_000 };
    machine.wall_ahead_ms.set(cluster.below(2 * most_ms) as i64 - most_ms as i64);
    machine.clock.borrow_mut().set_rate(cluster.now(), 950_000 + cluster.below(100_000));
    cluster.report.borrow_mut().jumps += 1;
}

fn change_members(cluster: &Rc<Cluster>, machine: &Machine) {
    let machines = cluster.machines();
    // The first machine stays, because it can run connectors.
    let may_remove = machines.len() >= cluster.options.nodes.max(3) && machine.id != machines[0].id;
    if may_remove && can_lose_a_disk(cluster) && cluster.one_in(2) {
        stop(cluster, machine);
        cluster.remove_machine(machine.id);
        cluster.report.borrow_mut().removals += 1;
    } else if machines.len() <= cluster.options.nodes {
        cluster.add_machine();
        drivers::start(cluster, cluster.machines().last().expect("it was just added"));
        cluster.report.borrow_mut().joins += 1;
    }
    note_other_disks(cluster);
}

//! The operator changes records on any node, deletes tenants, and gives their names to new owners.

use super::cluster::{Cluster, Node};
use super::drivers::{deletion, records};
use bifro_protocols::deletion::{SETTINGS, closure_of};
use bifro_protocols::records::{Key, Record, Shelf, day_of};
use std::rc::Rc;
use std::time::Duration;

const PAUSE_BETWEEN_CHANGES_MAX: Duration = Duration::from_millis(800);
const PAUSE_BETWEEN_STEPS_MAX: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Bans end early here, so that runs of minutes see records being forgotten.
const BAN_MAX: Duration = Duration::from_secs(10);
/// Few keys, so that writes meet.
const KEYS: u64 = 12;

fn write(node: &Rc<Node>, shelf: Shelf, mut records: Vec<Record>) -> Vec<Record> {
    let known = node.records.table(shelf);
    if shelf == Shelf::Directory {
        records.iter_mut().for_each(|record| known.supersede(record, node.process.id, node.date()));
    }
    let (writer, sent) = (node.clone(), records.clone());
    node.spawn(async move { drop(records::send(&writer, shelf, sent, &known).await) });
    records
}

fn write_account(node: &Rc<Node>, key: Key<'_>, value: Option<u64>) -> Vec<Record> {
    write(node, Shelf::Accounts, vec![node.records.table(Shelf::Accounts).stamp(key, &value, node.date())])
}

/// Runs until the episode is healed.
pub(super) async fn change_records(cluster: Rc<Cluster>) {
    let mut last_ban: Option<Record> = None;
    while !cluster.is_healed.get() {
        if let Some(node) = cluster.pick(cluster.serving_nodes()) {
            let (name, value) = (cluster.below(KEYS), (!cluster.one_in(3)).then(|| cluster.below(1_000)));
            match (cluster.below(3), value) {
                (0, _) => drop(write_account(&node, Key::User { tenant: "lasting", name: &name.to_string() }, value)),
                (1, _) => last_ban = write(&node, Shelf::Directory, vec![next_ban(&node, last_ban, value)]).pop(),
                (_, Some(_)) => drop(write(&node, Shelf::Directory, vec![Record::new(plan(name), &value, None)])),
                (_, None) => drop(write(&node, Shelf::Directory, vec![Record::deletion(plan(name), node.date())])),
            }
        }
        cluster.tasks.sleep(cluster.up_to(PAUSE_BETWEEN_CHANGES_MAX)).await;
    }
}

fn plan(setting: u64) -> String {
    format!("plan/small/{setting}")
}

/// Changes the last ban if the node has it, and otherwise makes a new one. A record outlives only what its writer
/// knows. In the broker, the 30 days of a deletion make up for that.
fn next_ban(node: &Node, last: Option<Record>, value: Option<u64>) -> Record {
    let (cluster, table) = (&node.cluster, node.records.table(Shelf::Directory));
    let last = last.filter(|last| table.get(last.key()).is_some_and(|known| !last.is_newer_than(known)));
    let last = last.filter(|last| !last.is_deleted());
    let key = last.map_or_else(|| format!("ban/lasting/{}", cluster.now().0), |last| last.key().to_owned());
    let is_brief = value.is_none() || cluster.one_in(2);
    Record::new(key, &value, is_brief.then(|| node.date().after(cluster.up_to(BAN_MAX))))
}

/// Runs until the episode is healed.
pub(super) async fn replace_tenants(cluster: Rc<Cluster>) {
    while !cluster.is_healed.get() {
        let name = format!("t{}", cluster.tenants.borrow().len());
        cluster.tenants.borrow_mut().insert(name.clone(), deletion::Tenant::default());
        if let Some(node) = next_step(&cluster).await {
            let newest = set_up(&node, &name, Vec::new()).iter().map(Record::version).max();
            cluster.tenants.borrow_mut().get_mut(&name).expect("it was added").newest_write = newest.unwrap_or(0);
        }
        // An impatient operator asks several nodes.
        for _ in 0..=cluster.below(3) {
            next_step(&cluster).await.inspect(|node| deletion::request(node, &name));
        }
        cluster.spawn(create_again(cluster.clone(), name));
    }
}

/// Waits, and returns the node to ask. `None` after the faults, or if no node serves.
async fn next_step(cluster: &Cluster) -> Option<Rc<Node>> {
    cluster.tasks.sleep(cluster.up_to(PAUSE_BETWEEN_STEPS_MAX)).await;
    cluster.pick(cluster.serving_nodes()).filter(|_| !cluster.is_healed.get())
}

/// Returns the records that a deletion would end.
fn set_up(node: &Rc<Node>, tenant: &str, mut records: Vec<Record>) -> Vec<Record> {
    records.push(Record::new(format!("{SETTINGS}{tenant}/maximum_qos"), &1, None));
    write_account(node, Key::Usage { day: day_of(node.date()), tenant, node: "n" }, Some(1));
    [write(node, Shelf::Directory, records), write_account(node, Key::User { tenant, name: "u" }, Some(1))].concat()
}

/// Gives the name to a new owner, once a node has confirmed the end of its last deletion. The later change wins by the
/// clocks, so the new owner also waits until its node's clock has passed the versions that the name had by then.
async fn create_again(cluster: Rc<Cluster>, name: String) {
    while !cluster.is_healed.get() {
        let Some(node) = next_step(&cluster).await else { continue };
        let confirm = |node| deletion::confirm_end(node, name.clone());
        let Ok(Some(end)) = node.call(node.process, REQUEST_TIMEOUT, confirm).answer().await else { continue };
        let deletion::Tenant { newest_mark, newest_write, .. } = cluster.tenants.borrow()[&name];
        let serves = cluster.serving_nodes().iter().any(|it| it.process == node.process);
        if serves && end > newest_mark && node.date().0 > newest_write && !cluster.is_healed.get() {
            cluster.narrate(format_args!("{name} is created again on {}", node.process.id));
            let opening = closure_of(&name).map(|key| Record::deletion(key, node.date()));
            let records = set_up(&node, &name, opening.into());
            cluster.tenants.borrow_mut().get_mut(&name).expect("it was set up").of_new_owner = records;
            cluster.report.borrow_mut().new_owners += 1;
            return;
        }
    }
}

/// As the manual says, the operator repeats a deletion that was interrupted.
pub(super) fn repeat_deletions(cluster: &Cluster) {
    let names = Vec::from_iter(cluster.tenants.borrow().keys().cloned());
    for name in names {
        let unfinished = cluster.serving_nodes().into_iter().filter(|node| deletion::is_marked(node, &name));
        // Only one of them may have the newest mark.
        unfinished.for_each(|node| deletion::request(&node, &name));
    }
}

//! Deletes tenants. Their sessions and messages are only a number.

use super::records::{intact_table, replicate, send};
use crate::control::calls::Answer;
use crate::control::cluster::{Node, SHELVES};
use crate::control::faults;
use crate::control::invariants::erased;
use bifro_api_types::Unanswered;
use bifro_core::timing::api::CALL_TIMEOUT;
use bifro_protocols::deletion::{self, Deletion, SETTLE_PAUSE, Step, mark_of};
use bifro_protocols::records::{Record, Shelf};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The tenants that a node is deleting.
pub(in crate::control) type Deletions = RefCell<BTreeSet<String>>;

/// What the simulation knows of a tenant.
#[derive(Default)]
pub(in crate::control) struct Tenant {
    pub(in crate::control) data: Data,
    /// The highest version that a mark has got, and the highest of any other write before the new owner.
    pub(in crate::control) newest_mark: u64,
    pub(in crate::control) newest_write: u64,
    pub(in crate::control) of_new_owner: Vec<Record>,
    /// All disks that had the end of the deletion are lost or removed.
    pub(in crate::control) is_end_lost: bool,
}

/// The sessions and messages of the first owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::control) enum Data {
    #[default]
    Stored,
    /// All is erased, but a last message is on its way.
    OnItsWay,
    Arrived,
    Erased,
}

fn with_tenant<T>(node: &Node, name: &str, change: impl FnOnce(&mut Tenant) -> T) -> T {
    change(node.cluster.tenants.borrow_mut().get_mut(name).expect("the operator has set it up"))
}

pub(in crate::control) fn is_marked(node: &Node, name: &str) -> bool {
    node.records.table(Shelf::Directory).get(&mark_of(name)).is_some_and(|mark| !mark.is_deleted())
}

/// Begins a deletion, or goes on with it.
pub(in crate::control) fn request(node: &Rc<Node>, name: &str) {
    if is_marked(node, name) {
        return resume(node, name);
    }
    let (mut mark, known) = (deletion::mark(name), node.records.table(Shelf::Directory));
    known.supersede(&mut mark, node.process.id, node.date());
    with_tenant(node, name, |tenant| tenant.newest_mark = tenant.newest_mark.max(mark.version()));
    let (writer, name) = (node.clone(), name.to_owned());
    node.spawn(async move {
        if send(&writer, Shelf::Directory, vec![mark], &known).await.is_ok() {
            resume(&writer, &name);
        }
    });
}

/// Returns the version of the deletion's end, if a majority has saved it.
pub(in crate::control) async fn confirm_end(node: Rc<Node>, name: String) -> Answer<Option<u64>> {
    let Some(end) = deletion::end_of(&node.records.table(Shelf::Directory), &name) else { return Ok(None) };
    let (nodes, version) = (node.view.borrow().len() + 1, end.version());
    let missed = replicate(&node, Shelf::Directory, &[end]).await?;
    deletion::check_end(nodes, &missed).map(|()| Some(version))
}

pub(super) fn start(node: &Rc<Node>) {
    let names = Vec::from_iter(node.cluster.tenants.borrow().keys().cloned());
    names.iter().filter(|name| is_marked(node, name)).for_each(|name| resume(node, name));
}

fn resume(node: &Rc<Node>, name: &str) {
    if node.deletions.borrow_mut().insert(name.to_owned()) {
        let mark = node.records.table(Shelf::Directory).version_of(&mark_of(name));
        node.spawn(run(node.clone(), name.to_owned(), mark));
    }
}

async fn run(node: Rc<Node>, name: String, mark: u64) {
    let (mut deletion, mut step) = (Deletion::new(name.clone()), Step::Erase(Duration::ZERO));
    let mut known = SHELVES.map(|shelf| node.records.table(shelf));
    loop {
        node.cluster.narrate(format_args!("{} deletes {name} with the mark {mark}: {step:?}", node.process.id));
        let next = match step {
            Step::Erase(pause) => {
                node.sleep(pause).await;
                let goes_on = goes_on(&node, &name, mark).await;
                goes_on.map(|goes_on| deletion.handle_erased(if goes_on { erase(&node, &name) } else { 0 }))
            }
            Step::ReadTables => {
                known = SHELVES.map(|shelf| node.records.table(shelf));
                let newest = known.iter().flat_map(|table| table.below("", "")).filter(|it| it.key().contains(&name));
                let end = newest.map(|record| record.version() + 1).fold(node.date().0, u64::max);
                with_tenant(&node, &name, |tenant| tenant.newest_write = tenant.newest_write.max(end));
                Ok(deletion.handle_tables(known.each_ref(), Vec::new(), node.process.id, node.date()))
            }
            Step::Ask => goes_on(&node, &name, mark).await.map(|goes_on| {
                node.cluster.report.borrow_mut().overtaken_deletions += u64::from(!goes_on);
                deletion.handle_answer(goes_on)
            }),
            Step::Write(shelf, records) => {
                erased::check(&node.cluster, &name);
                if shelf == Shelf::Directory {
                    faults::cut_off_sometimes(&node);
                }
                send(&node, shelf, records, &known[shelf as usize]).await.map(|()| {
                    node.cluster.report.borrow_mut().deletions += u64::from(shelf == Shelf::Directory);
                    deletion.handle_written()
                })
            }
            Step::Done => break,
        };
        step = next.unwrap_or_else(|_| deletion.handle_failure());
    }
    node.deletions.borrow_mut().remove(&name);
}

async fn goes_on(node: &Rc<Node>, name: &str, mark: u64) -> Answer<bool> {
    let read_mark = |callee: Rc<Node>| {
        let key = mark_of(name);
        async move { Ok(intact_table(&callee, Shelf::Directory)?.deleted_at(&key)) }
    };
    let calls = Vec::from_iter(node.members().live.into_iter().map(|to| (to, node.call(to, CALL_TIMEOUT, read_mark))));
    let (mut answers, mut unanswered) = (Vec::new(), node.absent());
    for (to, call) in calls {
        match call.answer().await {
            Ok(answer) => answers.push(answer),
            Err(problem) => unanswered.push(Unanswered::new(Some(to.id), problem)),
        }
    }
    deletion::goes_on(mark, &answers, &unanswered)
}

/// Returns how much it has found.
fn erase(node: &Rc<Node>, name: &str) -> usize {
    let (left, found) = match with_tenant(node, name, |tenant| tenant.data) {
        Data::Stored => {
            let (receiver, name) = (node.clone(), name.to_owned());
            let arrive = async move { with_tenant(&receiver, &name, |tenant| tenant.data = Data::Arrived) };
            node.cluster.tasks.spawn(None, node.cluster.up_to(SETTLE_PAUSE / 2), Box::pin(arrive));
            (Data::OnItsWay, node.cluster.below(2) as usize)
        }
        Data::Arrived => (Data::Erased, 1),
        data @ (Data::OnItsWay | Data::Erased) => (data, 0),
    };
    with_tenant(node, name, |tenant| tenant.data = left);
    found
}

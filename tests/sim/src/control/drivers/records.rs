//! Writes, saves and compares the records of a node.

use crate::control::Kind;
use crate::control::calls::{Answer, Call};
use crate::control::cluster::{Machine, Node, SHELVES};
use crate::control::invariants::{acknowledged, caught_up, two_disks};
use crate::control::ledger::Acknowledged;
use bifro_api_types::{Problem, Unanswered};
use bifro_core::timing::api::CALL_TIMEOUT;
use bifro_protocols::Process;
use bifro_protocols::records::{
    COMPARE_INTERVAL, CatchUp, Copies, LOOK_INTERVAL, Question, Record, Shelf, Sources, Table,
};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const MERGE_TIMEOUT: Duration = Duration::from_secs(6);
const SAVE_MAX: Duration = Duration::from_millis(20);
const SLOW_SAVE_MAX: Duration = Duration::from_secs(3);
const REFILL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(in crate::control) struct Records {
    tables: RefCell<[Table; 2]>,
    catch_up: RefCell<CatchUp>,
    /// The number of long pauses.
    pub(in crate::control) pauses: Cell<u64>,
    pub(in crate::control) missed: RefCell<Option<caught_up::Missed>>,
}

impl Records {
    pub(super) fn read(machine: &Machine) -> Self {
        Self { tables: SHELVES.map(|shelf| machine.saved(shelf).unwrap_or_default()).into(), ..Self::default() }
    }

    pub(in crate::control) fn table(&self, shelf: Shelf) -> Table {
        self.tables.borrow()[shelf as usize].clone()
    }
}

/// The table, if other nodes may rely on it.
pub(super) fn intact_table(node: &Node, shelf: Shelf) -> Answer<Table> {
    node.machine.saved(shelf).map(|_| node.records.table(shelf)).ok_or_else(|| Problem::storage("it is damaged"))
}

fn take(node: &Node, shelf: Shelf, records: Vec<Record>) {
    node.records.tables.borrow_mut()[shelf as usize].merge(records, node.date());
}

async fn merge(node: Rc<Node>, shelf: Shelf, records: Vec<Record>) -> Answer<bool> {
    take(&node, shelf, records);
    let is_faulty = node.cluster.has(Kind::Disks) && node.cluster.one_in(5);
    node.sleep(node.cluster.up_to(if is_faulty { SLOW_SAVE_MAX } else { SAVE_MAX })).await;
    if is_faulty && node.cluster.one_in(2) {
        return Err(Problem::storage("the disk is full"));
    }
    let disk = &mut node.machine.disk.borrow_mut()[shelf as usize];
    Ok(disk.as_mut().map(|journal| *journal = node.records.table(shelf)).is_some())
}

/// Writes records that have got their versions from the table `known`.
pub(in crate::control) async fn send(node: &Rc<Node>, shelf: Shelf, records: Vec<Record>, known: &Table) -> Answer<()> {
    let (cluster, nodes) = (&node.cluster, node.view.borrow().len() + 1);
    let disk_changes = cluster.ledger.borrow().disk_changes;
    let outcome = replicate(node, shelf, &records).await;
    cluster.narrate(format_args!("{} has written {records:?}: {outcome:?}", node.process.id));
    outcome.inspect_err(|_| cluster.report.borrow_mut().refused_writes += 1)?;
    cluster.report.borrow_mut().writes += 1;
    // A disk that has answered may be lost already.
    if disk_changes == cluster.ledger.borrow().disk_changes {
        for record in records {
            let change = Acknowledged { shelf, replaced: Vec::from_iter(known.get(record.key()).cloned()), record };
            acknowledged::check_answer(&change);
            two_disks::check(cluster, &change, nodes);
            cluster.ledger.borrow_mut().note_change(change);
        }
    }
    Ok(())
}

/// Returns the nodes that get the records later.
pub(super) async fn replicate(node: &Rc<Node>, shelf: Shelf, records: &[Record]) -> Answer<Vec<Unanswered>> {
    let merge_on = |to| node.call(to, MERGE_TIMEOUT, |callee| merge(callee, shelf, records.to_vec()));
    let mut copies = Copies::new(shelf, node.absent(), node.view.borrow().is_empty());
    let here = (shelf == Shelf::Directory).then(|| merge_on(node.process));
    for (to, call) in Vec::from_iter(node.others().into_iter().map(|to| (to, merge_on(to)))) {
        copies.handle_answer(to.id, call.answer().await);
    }
    copies.check()?;
    let saved = here.unwrap_or_else(|| merge_on(node.process)).answer().await;
    copies.conclude(node.process.id, saved)
}

async fn fetch(node: &Rc<Node>, source: Process, shelf: Shelf) -> Answer<()> {
    let mut question = Question::Digest(node.records.table(shelf).digest());
    loop {
        let answer = |callee: Rc<Node>| {
            let question = question.clone();
            async move { Ok(intact_table(&callee, shelf)?.answer(&question)) }
        };
        let differences = node.call(source, CALL_TIMEOUT, answer).answer().await?;
        if !differences.entries.is_empty() {
            _ = merge(node.clone(), shelf, differences.entries).await;
        }
        let Some(from) = differences.next else { return Ok(()) };
        question = node.records.table(shelf).question(from);
    }
}

async fn fetch_all(node: &Rc<Node>, source: Process) -> Answer<()> {
    fetch(node, source, Shelf::Directory).await?;
    fetch(node, source, Shelf::Accounts).await
}

/// Returns whether the start must wait.
fn look(node: &Rc<Node>) -> bool {
    let Records { catch_up, pauses, .. } = &node.records;
    let found = catch_up.borrow_mut().look(&node.members(), &node.others(), pauses.get(), node.now());
    for order in found.fetches {
        let node = node.clone();
        node.clone().spawn(async move {
            let is_complete = fetch_all(&node, order.source).await.is_ok();
            node.records.catch_up.borrow_mut().handle_fetched(order, is_complete, node.now());
            if is_complete {
                look(&node);
            }
        });
    }
    if found.trusted_for.is_some_and(|period| !period.is_zero()) {
        caught_up::check(node);
    }
    found.is_fetching
}

async fn refill(node: &Rc<Node>, shelf: Shelf) {
    while node.machine.saved(shelf).is_none() {
        node.sleep(REFILL_PAUSE).await;
        let mut sources = Sources::new(node.absent().len());
        let fetch_from = |source| -> Call<()> {
            node.call(node.process, 10 * CALL_TIMEOUT, |node| async move { fetch(&node, source, shelf).await })
        };
        for call in Vec::from_iter(node.others().into_iter().map(fetch_from)) {
            sources.count(call.answer().await);
        }
        if sources.are_enough() {
            node.machine.disk.borrow_mut()[shelf as usize] = Some(node.records.table(shelf));
            node.cluster.report.borrow_mut().refills += u64::from(shelf == Shelf::Accounts);
        }
    }
}

pub(super) async fn start(node: &Rc<Node>) {
    for shelf in SHELVES {
        refill(node, shelf).await;
    }
    while look(node) {
        node.sleep(LOOK_INTERVAL).await;
    }
    let (looking, comparing) = (node.clone(), node.clone());
    node.spawn(async move {
        loop {
            looking.sleep(LOOK_INTERVAL).await;
            look(&looking);
        }
    });
    node.spawn(async move {
        for round in 0..usize::MAX {
            take(&comparing, Shelf::Directory, Vec::new());
            comparing.sleep(COMPARE_INTERVAL).await;
            let others = comparing.others();
            if let Some(other) = round.checked_rem(others.len()) {
                _ = fetch_all(&comparing, others[other]).await;
            }
        }
    });
}

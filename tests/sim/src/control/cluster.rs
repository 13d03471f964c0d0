//! The state of a simulated cluster: its machines, the processes on them, and what the invariants remember.

use super::drivers::{deletion, quotas, readers, records};
use super::executor::Executor;
use super::ledger::Ledger;
use super::membership::View;
use super::{Kind, Options, Report};
use crate::clock::Clock;
use crate::queue::Moment;
use bifro_api_types::Timestamp;
use bifro_core::ids::NodeId;
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_protocols::Process;
use bifro_protocols::records::{Shelf, Table};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

pub(super) const SHELVES: [Shelf; 2] = [Shelf::Directory, Shelf::Accounts];
/// The true time at the beginning.
const BEGINNING_MS: u64 = 1_900_000_000_000;

pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) tasks: Executor,
    pub(super) report: RefCell<Report>,
    rng: RefCell<Prng>,
    /// Those that are not removed.
    machines: RefCell<Vec<Rc<Machine>>>,
    /// The kinds of fault of this episode, until it is healed.
    pub(super) faults: RefCell<Vec<Kind>>,
    pub(super) is_healed: Cell<bool>,
    pub(super) ledger: RefCell<Ledger>,
    pub(super) tenants: RefCell<BTreeMap<String, deletion::Tenant>>,
    pub(super) partitions: [readers::Partition; readers::PARTITIONS],
}

/// What outlasts a process.
pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) runs_connectors: bool,
    /// The journal of each shelf. `None` while it is lost.
    pub(super) disk: RefCell<[Option<Table>; 2]>,
    pub(super) node: RefCell<Option<Rc<Node>>>,
    /// Only machines on the same side reach each other.
    pub(super) side: Cell<bool>,
    pub(super) frozen_until: Cell<Moment>,
    pub(super) clock: RefCell<Clock>,
    pub(super) wall_ahead_ms: Cell<i64>,
}

/// A running process.
pub(super) struct Node {
    pub(super) cluster: Rc<Cluster>,
    pub(super) machine: Rc<Machine>,
    pub(super) process: Process,
    /// It has started, and serves clients and requests.
    pub(super) is_ready: Cell<bool>,
    pub(super) view: RefCell<View>,
    pub(super) records: records::Records,
    pub(super) quotas: quotas::Quotas,
    pub(super) deletions: deletion::Deletions,
    pub(super) readers: readers::Readers,
}

impl Cluster {
    pub(super) fn new(seed: u64, options: Options) -> Rc<Self> {
        let (report, machines, faults, is_healed, ledger, tenants, partitions) = Default::default();
        let (tasks, rng) = (Executor::new(), Prng::new(seed).into());
        Rc::new(Self { options, tasks, report, rng, machines, faults, is_healed, ledger, tenants, partitions })
    }

    /// Tasks and processes refer to the cluster, so it would never be freed.
    pub(super) fn shut_down(&self) {
        self.tasks.cancel(|_| true);
        self.machines.take().iter().for_each(|machine| drop(machine.node.take()));
    }

    pub(super) fn now(&self) -> Moment {
        self.tasks.now()
    }

    pub(super) fn narrate(&self, what: fmt::Arguments<'_>) {
        if self.options.narrate_from.is_some_and(|second| self.now().0 >= second * 1_000_000) {
            eprintln!("{}: {what}", self.now());
        }
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    pub(super) fn one_in(&self, chances: u64) -> bool {
        self.below(chances) == 0
    }

    pub(super) fn up_to(&self, most: Duration) -> Duration {
        Duration::from_micros(1 + self.below(most.as_micros() as u64))
    }

    pub(super) fn pick<T>(&self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len() as u64) as usize))
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.faults.borrow().contains(&kind)
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.spawn(None, Duration::ZERO, Box::pin(task));
    }

    pub(super) fn run_for(&self, duration: Duration) {
        // After a pause, the tasks of a process run in any order.
        self.tasks.run_for(duration, |nonce| {
            let machines = self.machines.borrow();
            let mut frozen = machines.iter().filter(|machine| machine.frozen_until.get() > self.now());
            let machine = frozen.find(|machine| machine.node().is_some_and(|node| node.process.nonce == nonce))?;
            Some(machine.frozen_until.get() + self.up_to(Duration::from_millis(1)))
        });
    }

    pub(super) fn add_machine(&self) {
        let machine = Machine {
            id: NodeId(self.machines.borrow().len() as u64 + 100 * self.below(10_000_000)),
            runs_connectors: self.machines.borrow().is_empty() || self.one_in(2),
            disk: [Some(Table::default()), Some(Table::default())].into(),
            node: RefCell::default(),
            side: Cell::new(false),
            frozen_until: Cell::default(),
            clock: Clock::new(Instant::from_micros(self.below(1 << 40))).into(),
            wall_ahead_ms: Cell::new(0),
        };
        self.machines.borrow_mut().push(Rc::new(machine));
    }

    pub(super) fn remove_machine(&self, id: NodeId) {
        self.machines.borrow_mut().retain(|machine| machine.id != id);
    }

    pub(super) fn machines(&self) -> Vec<Rc<Machine>> {
        self.machines.borrow().clone()
    }

    pub(super) fn machine(&self, id: NodeId) -> Option<Rc<Machine>> {
        self.machines.borrow().iter().find(|machine| machine.id == id).cloned()
    }

    pub(super) fn nodes(&self) -> Vec<Rc<Node>> {
        self.machines.borrow().iter().filter_map(|machine| machine.node()).collect()
    }

    /// The nodes that would answer a request now.
    pub(super) fn serving_nodes(&self) -> Vec<Rc<Node>> {
        self.nodes().into_iter().filter(|node| node.is_ready.get() && !node.is_frozen()).collect()
    }
}

impl Machine {
    pub(super) fn node(&self) -> Option<Rc<Node>> {
        self.node.borrow().clone()
    }

    pub(super) fn saved(&self, shelf: Shelf) -> Option<Table> {
        self.disk.borrow()[shelf as usize].clone()
    }
}

impl Node {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.cluster.tasks.spawn(Some(self.process.nonce), Duration::ZERO, Box::pin(task));
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.cluster.tasks.sleep(duration).await;
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.machine.frozen_until.get() > self.cluster.now()
    }

    /// The monotonic clock.
    pub(super) fn now(&self) -> Instant {
        self.machine.clock.borrow().read(self.cluster.now())
    }

    /// The wall clock.
    pub(super) fn date(&self) -> Timestamp {
        let true_ms = BEGINNING_MS + self.cluster.now().0 / 1_000;
        let date = Timestamp(true_ms.saturating_add_signed(self.machine.wall_ahead_ms.get()));
        self.cluster.ledger.borrow_mut().note_date(date);
        date
    }
}

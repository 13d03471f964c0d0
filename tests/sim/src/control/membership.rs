//! A model of the membership: each node learns of the others with a delay of its own.

use super::cluster::Node;
use crate::queue::Moment;
use bifro_api_types::Unanswered;
use bifro_core::ids::NodeId;
use bifro_protocols::{Members, Process};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// A node that has been silent for this long is taken for dead.
const DEAD_AFTER: Duration = Duration::from_secs(2);

/// The other nodes. A live one has the nonce of its process, and the time when it was last reached.
pub(super) type View = BTreeMap<NodeId, Option<(u64, Moment)>>;

impl Node {
    pub(super) fn members(&self) -> Members {
        let mut live = self.others();
        live.insert(live.partition_point(|other| other.id < self.process.id), self.process);
        Members { me: self.process, absent: self.view.borrow().len() + 1 - live.len(), live }
    }

    pub(super) fn others(&self) -> Vec<Process> {
        self.view.borrow().iter().filter_map(|(&id, seen)| Some(Process { id, nonce: seen.as_ref()?.0 })).collect()
    }

    pub(super) fn absent(&self) -> Vec<Unanswered> {
        let view = self.view.borrow();
        view.iter().filter(|(_, seen)| seen.is_none()).map(|(&id, _)| Unanswered::of(id, "it is dead")).collect()
    }

    /// Brings the view up to date, for those nodes for which `learns` returns true.
    pub(super) fn probe(&self, learns: impl Fn() -> bool) {
        let (view, now) = (&mut *self.view.borrow_mut(), self.cluster.now());
        view.retain(|&id, _| self.cluster.machine(id).is_some() || !learns());
        for machine in self.cluster.machines().iter().filter(|machine| machine.id != self.process.id && learns()) {
            let reached = machine.node().filter(|node| !node.is_frozen() && machine.side == self.machine.side);
            match (reached, view.get_mut(&machine.id)) {
                (Some(node), _) => _ = view.insert(machine.id, Some((node.process.nonce, now))),
                (None, Some(seen)) => _ = seen.take_if(|(_, at)| now.since(*at) >= DEAD_AFTER),
                (None, None) => {}
            }
        }
    }
}

pub(super) async fn follow(node: Rc<Node>) {
    loop {
        node.sleep(PROBE_INTERVAL).await;
        node.probe(|| !node.cluster.one_in(3));
    }
}

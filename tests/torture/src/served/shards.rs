//! The services of all shards of a node, and the mesh between them.

use super::history::Numbered;
use crate::seat::time;
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::ports::{
    Asker, Completion, InboxAnswer, InboxMessage, InboxRequest, InsertAnswer, Matches, Out, OwnerRef, RetainAnswer,
};
use bifro_core::settings::{Quota, QuotaLimits, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_services::{Cells, Message, Placement, RangeServices};
use bifro_store::fatal::{Fatal, Wake};
use bifro_store::host::{HostError, Node};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// A node's services, stepped by one thread.
pub struct Shards {
    services: Vec<RangeServices>,
    /// For each shard, with the senders.
    mesh: Vec<Vec<(ShardId, Message)>>,
    tenant: Arc<TenantCtx>,
    began: std::time::Instant,
    last_req: u64,
    pub(super) turns: u64,
    awaited_turn: u64,
    pub(super) answers: HashMap<ReqId, Completion>,
    pub(super) pushed: HashMap<ConnRef, VecDeque<InboxMessage>>,
    pub(super) acknowledging: HashMap<ConnRef, Acknowledging>,
}

/// A connection that acknowledges the copies of one message as soon as they are pushed.
pub(super) struct Acknowledging {
    pub(super) inbox: (RangeIdx, Slot),
    pub(super) epoch: u64,
    pub(super) number: u64,
}

impl Acknowledging {
    fn commit(&self, services: &mut RangeServices, now: Instant, pushed: &[InboxMessage]) {
        let number = |it: &InboxMessage| {
            it.message.blob().map_or_else(|| Numbered::number_in(it.message.payload()), |blob| blob.id().key[1])
        };
        let copies = pushed.iter().filter(|it| number(it) == self.number);
        let (range, inbox) = self.inbox;
        let (owner, done) = (OwnerRef { inbox, epoch: self.epoch }, copies.filter_map(|copy| copy.seq).collect());
        services.ask_inbox(now, ReqId::NONE, range, InboxRequest::Commit { owner, done });
    }
}

/// The tenant of all clients, with an unused quota.
pub(crate) fn tenant() -> Arc<TenantCtx> {
    let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&QuotaLimits::default())));
    Arc::new(TenantCtx { idx: TenantIdx(0), name: "t".into(), settings, quota })
}

impl Shards {
    /// Loads what the node's storage holds.
    ///
    /// # Errors
    /// The storage is refused.
    pub fn open(node: &Node, shards: u16, wake: &Wake, fatal: &Fatal) -> Result<Self, HostError> {
        let tenant = tenant();
        let (cells, began) = (Cells::new(shards), std::time::Instant::now());
        let open = |shard| {
            let placement = Placement { shard: ShardId(shard), shards, metrics: Arc::default(), cells: cells.clone() };
            let mut services =
                RangeServices::durable(placement, node, wake.clone(), fatal.clone(), time(began), &|_| tenant.clone())?;
            services.set_tenant(tenant.clone());
            Ok(services)
        };
        let services = (0..shards).map(open).collect::<Result<_, HostError>>()?;
        let mesh = (0..shards).map(|_| Vec::new()).collect();
        let (answers, pushed, acknowledging) = Default::default();
        Ok(Self {
            services,
            mesh,
            tenant,
            began,
            last_req: 0,
            turns: 0,
            awaited_turn: 0,
            answers,
            pushed,
            acknowledging,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.services.len()
    }

    pub(super) fn are_recovered(&self) -> bool {
        self.services.iter().all(RangeServices::is_recovered)
    }

    /// Makes a request of one shard.
    pub(super) fn call(
        &mut self,
        shard: ShardId,
        call: impl FnOnce(&mut RangeServices, Instant, ReqId, &TenantCtx),
    ) -> ReqId {
        self.last_req += 1;
        call(&mut self.services[shard.index()], time(self.began), ReqId(self.last_req), &self.tenant);
        ReqId(self.last_req)
    }

    pub(super) fn matches(&mut self, shard: ShardId, topic: &str) -> Rc<Matches> {
        self.services[shard.index()].matches(self.tenant.idx, topic, &mut 0)
    }

    /// The number of the next turn, which counts as work.
    pub(super) const fn ask_for_turn(&mut self) -> u64 {
        self.awaited_turn = self.turns + 1;
        self.awaited_turn
    }

    /// A turn of each shard. False if none had anything to do.
    pub(super) fn turn(&mut self) -> bool {
        self.turns += 1;
        let mut worked = self.turns == self.awaited_turn;
        for (shard, services) in (0..).map(ShardId).zip(&mut self.services) {
            let (now, mut out) = (time(self.began), Out::default());
            services.begin_turn(now);
            if self.mesh[shard.index()].is_empty() {
                services.note_idle(now);
            }
            worked |= services.poll(now);
            for (from, message) in self.mesh[shard.index()].drain(..) {
                services.receive(now, from, message);
            }
            if services.next_timeout().is_some_and(|at| at <= now) {
                services.handle_timeout(now);
            }
            worked |= services.end_turn(now);
            services.drain(&mut out);
            worked |= !out.is_empty();
            for (to, message) in out.sends {
                self.mesh[to.index()].push((shard, message));
            }
            for completion in out.completions {
                match completion {
                    Completion::Inbox(Asker::Request(req), _)
                    | Completion::BlobLoaded { req, .. }
                    | Completion::Insert(InsertAnswer::Inserted { req, .. })
                    | Completion::Retain(req, RetainAnswer::Set(_) | RetainAnswer::Found { .. }) => {
                        self.answers.insert(req, completion);
                    }
                    Completion::Inbox(Asker::Owner(slot), InboxAnswer::Push(messages)) => {
                        let conn = ConnRef { node: NodeIdx::HERE, shard, slot };
                        if let Some(acknowledging) = self.acknowledging.get(&conn) {
                            acknowledging.commit(services, now, &messages);
                        }
                        self.pushed.entry(conn).or_default().extend(messages);
                    }
                    _ => {}
                }
            }
        }
        worked
    }
}

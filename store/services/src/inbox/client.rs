//! The caller's side of replicated ranges: requests and connections follow the leader when it changes.
//!
//! # Requests
//! A request and its answer use the caller's own link, so they fail together. If the leader changes first, the request
//! goes to the next one. It carries the term, and only the leader of that term executes it. So each leader executes it
//! at most once, and the last execution counts. Answers and pushes are accepted from the current leader only.
//! A [perishable](is_perishable) request fails instead of waiting for the next leader.
//!
//! # Connections
//! ```text
//!              new leader          driver reattaches              leader pushes
//! Confirmed ───────────────► Moved ─────────────────► Reattaching ─────────────► Confirmed
//!     └─ no leader ─► Orphaned ─┘ new leader
//! ```
//! A connection tells the new leader which messages it has, and gets the rest. The leader knows from its records which
//! sessions had owners, and waits [`REATTACH_WITHIN`](bifro_core::timing::REATTACH_WITHIN) for them. It does the same
//! when it loses a link from a live node. A connection is closed if the leader refuses it, or if there is no leader
//! for [`INBOX_ORPHANED_MAX`], or a longer grace. From then on, new connections are refused too, except just after a
//! node has returned.

use super::{Caller, LeaderAnswer, LeaderRequest};
use crate::context::Context;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, Slot};
use bifro_core::ports::{Asker, Completion, InboxAnswer, InboxRequest, PortError, Via};
use bifro_core::time::Instant;
use bifro_core::timing::{FAILOVER, INBOX_ORPHANED_MAX, LINK_IDLE};
use hashbrown::{HashMap, HashSet};
use litemap::LiteMap;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The announced leader of a range. A greater one is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leader {
    pub(crate) term: u64,
    pub(crate) node: NodeIdx,
    /// This shard's number for the announcement. A node that announces the same term again, over a new link, counts
    /// as a new leader. Requests carry the number, and answers return it.
    pub(crate) announcement: u32,
}

impl Leader {
    const fn address(self, cx: &Context, req: ReqId, range: RangeIdx, request: InboxRequest) -> LeaderRequest {
        let caller = Caller { node: NodeIdx::HERE, shard: cx.layout.shard, announcement: self.announcement };
        LeaderRequest { to: caller.reply_to(req), range, term: self.term, request }
    }

    fn send(self, cx: &mut Context, now: Instant, req: ReqId, range: RangeIdx, request: InboxRequest) {
        self.address(cx, req, range, request).send(cx, now, self.node);
    }
}

/// The state of a connection that has an inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attachment {
    /// The leader has confirmed it as the owner.
    Confirmed,
    /// Its range has no leader.
    Orphaned,
    /// The driver was asked to reattach it.
    Moved,
    /// The new leader was asked, and may still refuse it.
    Reattaching,
}

/// What waits for the planned transfer of a range.
#[derive(Debug, Default)]
struct Held {
    /// Pending requests that no leader has been sent.
    unsent: HashSet<ReqId>,
    /// Connections that the new leader may not have confirmed yet.
    moved: Vec<Slot>,
}

/// This shard as a client of all inbox ranges.
#[derive(Debug, Default)]
pub(crate) struct InboxClient {
    /// The current leader of each range.
    leaders: Vec<Option<Leader>>,
    /// When each range has last pushed a message to this shard.
    pushed_at: Vec<Instant>,
    /// Requests that have not been answered yet.
    pending: BTreeMap<ReqId, (RangeIdx, InboxRequest)>,
    attachments: HashMap<Slot, (RangeIdx, Attachment)>,
    /// The same connections by range, so that a change of leader looks only at its own.
    attached: Vec<BTreeSet<Slot>>,
    /// Ranges that lost their leader or got a request without one, each with its deadline. `None` once it has passed.
    leaderless: LiteMap<RangeIdx, Option<Instant>>,
    held: LiteMap<RangeIdx, Held>,
}

impl InboxClient {
    pub(super) fn new(ranges: u16) -> Self {
        let ranges = usize::from(ranges);
        let (leaders, pushed_at) = (vec![None; ranges], vec![Instant::default(); ranges]);
        Self { leaders, pushed_at, attached: vec![BTreeSet::new(); ranges], ..Self::default() }
    }

    pub(super) fn leader(&self, range: RangeIdx) -> Option<Leader> {
        *self.leaders.get(range.index())?
    }

    pub(super) fn ask(&mut self, cx: &mut Context, now: Instant, req: ReqId, range: RangeIdx, request: InboxRequest) {
        if let InboxRequest::Reattach { conn, .. } = request
            && !self.begin_reattach(conn.slot)
        {
            return;
        }
        let leader = self.leader(range);
        if leader.is_none() {
            let has_given_up = self
                .leaderless
                .entry(range)
                .or_insert(Some(now + cx.links.nodes().grace.max(INBOX_ORPHANED_MAX)))
                .is_none();
            if has_given_up && is_connect(&request) {
                return refuse_connect(cx, req);
            }
            if is_perishable(&request) {
                return refuse_step(cx, req);
            }
        }
        // A request that expects no answer is not kept: a message whose commit is lost is pushed again.
        if req != ReqId::NONE {
            self.pending.insert(req, (range, request.clone()));
            if let Some(held) = self.held.get_mut(&range).filter(|_| waits_for_transfer(&request)) {
                held.unsent.insert(req);
                return;
            }
        }
        if let Some(leader) = leader {
            leader.send(cx, now, req, range, request);
        }
    }

    /// Sends the commit of a connection that has nothing else in flight, so its inbox has no reason to hold messages
    /// back. If the range has pushed nothing lately, the message is written too, and nobody waits for the commit.
    pub(super) fn commit_last(&mut self, cx: &mut Context, now: Instant, range: RangeIdx, commit: InboxRequest) {
        let is_late = || self.pushed_at[range.index()] + cx.ack_wait.longest() <= now;
        match self.leader(range).filter(|leader| leader.node != NodeIdx::HERE && is_late()) {
            Some(leader) => {
                let request = Remote::InboxRequest(leader.address(cx, ReqId::NONE, range, commit));
                cx.send_remote_lazily(Via::To(leader.node), &request);
            }
            None => self.ask(cx, now, ReqId::NONE, range, commit),
        }
    }

    /// Accepts an answer. Returns false if it is unexpected or not from the current leader.
    pub(super) fn accept(&mut self, now: Instant, LeaderAnswer { caller, asker, answer }: &LeaderAnswer) -> bool {
        let is_current = |range: RangeIdx| match self.leaders.get(range.index()) {
            Some(Some(leader)) => leader.announcement == caller.announcement,
            _ => false,
        };
        match *asker {
            Asker::Owner(slot) => {
                let attachment = self.attachments.get_mut(&slot).filter(|(range, _)| is_current(*range));
                let Some((range, state)) = attachment else { return false };
                self.pushed_at[range.index()] = now;
                match (answer, *state) {
                    (InboxAnswer::Lost, _) => self.detach(slot),
                    (InboxAnswer::Push(_), Attachment::Reattaching) => {
                        *state = Attachment::Confirmed;
                        true
                    }
                    _ => *state == Attachment::Confirmed,
                }
            }
            Asker::Request(req) => {
                let Entry::Occupied(pending) = self.pending.entry(req) else { return false };
                if !is_current(pending.get().0) {
                    return false;
                }
                if let (range, InboxRequest::Attach { conn, .. }) = pending.remove()
                    && let InboxAnswer::Attached(Ok(_)) = answer
                {
                    self.attachments.insert(conn.slot, (range, Attachment::Confirmed));
                    self.attached[range.index()].insert(conn.slot);
                }
                true
            }
        }
    }

    pub(super) fn is_confirmed(&self, conn: Slot) -> bool {
        matches!(self.attachments.get(&conn), Some((_, Attachment::Confirmed)))
    }

    /// Returns whether a reattach is to be sent. If the leader has gone meanwhile, the driver is asked again later.
    fn begin_reattach(&mut self, conn: Slot) -> bool {
        let Some(&(range, Attachment::Moved)) = self.attachments.get(&conn) else { return false };
        let is_led = self.leader(range).is_some();
        self.attachments.insert(conn, (range, if is_led { Attachment::Reattaching } else { Attachment::Orphaned }));
        is_led
    }

    /// Returns false if the connection has lost its inbox already.
    pub(super) fn detach(&mut self, conn: Slot) -> bool {
        self.attachments.remove(&conn).is_some_and(|(range, _)| self.attached[range.index()].remove(&conn))
    }

    /// Sets or clears the leader of a range.
    pub(crate) fn set_leader(&mut self, cx: &mut Context, now: Instant, range: RangeIdx, leader: Option<Leader>) {
        self.leaders[range.index()] = leader;
        self.pending.retain(|&req, (of, request)| {
            let is_refused = *of == range && is_perishable(request);
            if is_refused {
                refuse_step(cx, req);
            }
            !is_refused
        });
        let mut affected = Vec::new();
        for &slot in &self.attached[range.index()] {
            if let Some((_, state)) = self.attachments.get_mut(&slot).filter(|(_, state)| *state != Attachment::Moved) {
                *state = if leader.is_some() { Attachment::Moved } else { Attachment::Orphaned };
                affected.push(slot);
            }
        }
        let Some(leader) = leader else {
            self.leaderless.insert(range, Some(now + cx.links.nodes().grace.max(INBOX_ORPHANED_MAX)));
            return;
        };
        self.leaderless.remove(&range);
        for (&req, (_, request)) in self.pending.iter().filter(|(_, (of, _))| *of == range) {
            leader.send(cx, now, req, range, request.clone());
        }
        for &slot in &affected {
            cx.out.complete(Completion::InboxMoved { conn: cx.layout.conn(slot) });
        }
        if let Some(held) = self.held.get_mut(&range) {
            *held = Held { unsent: HashSet::new(), moved: affected };
        }
    }

    /// Lets [some requests](waits_for_transfer) wait for the next leader, or for [`Self::release`].
    pub(crate) fn hold(&mut self, range: RangeIdx) {
        self.held.entry(range).or_default();
    }

    /// Whether all such requests that were sent are answered.
    pub(crate) fn is_settled(&self, range: RangeIdx) -> bool {
        let mut open = self.pending.iter().filter(|(_, (of, request))| *of == range && waits_for_transfer(request));
        self.held.get(&range).is_some_and(|held| open.all(|(req, _)| held.unsent.contains(req)))
    }

    /// Whether a connection waits for the new leader of a held range.
    pub(crate) fn is_reattaching(&mut self, range: RangeIdx) -> bool {
        let Some(Held { moved, .. }) = self.held.get_mut(&range) else { return false };
        while moved.pop_if(|slot| self.attachments.get(slot) != Some(&(range, Attachment::Reattaching))).is_some() {}
        !moved.is_empty()
    }

    pub(crate) fn release(&mut self, cx: &mut Context, now: Instant, range: RangeIdx) {
        let (Some(held), Some(leader)) = (self.held.remove(&range), self.leader(range)) else { return };
        for (&req, (_, request)) in self.pending.iter().filter(|(req, _)| held.unsent.contains(*req)) {
            leader.send(cx, now, req, range, request.clone());
        }
    }

    /// A node that may lead has come. New connections wait again, for as long as a link and an election may take.
    pub(crate) fn expect_leaders(&mut self, now: Instant) {
        for (_, deadline) in &mut self.leaderless {
            deadline.get_or_insert(now + LINK_IDLE + FAILOVER);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.leaderless.values().flatten().copied().min()
    }

    /// Closes and refuses the connections of ranges that have had no leader for too long.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        let mut due = Vec::new();
        for (&range, deadline) in &mut self.leaderless {
            if deadline.take_if(|at| *at <= now).is_some() {
                due.push(range);
            }
        }
        if due.is_empty() {
            return;
        }
        tracing::warn!(
            ranges = ?due,
            "no leader for too long: check that a majority of the nodes with their replicas is alive, and reachable \
             from this node"
        );
        for slot in due.iter().flat_map(|range| std::mem::take(&mut self.attached[range.index()])) {
            self.attachments.remove(&slot);
            cx.out.complete(Completion::Inbox(Asker::Owner(slot), InboxAnswer::Lost));
        }
        self.pending.retain(|&req, (range, request)| {
            let is_refused = due.contains(range) && is_connect(request);
            if is_refused {
                refuse_connect(cx, req);
            }
            !is_refused
        });
    }

    pub(super) fn validate(&self) {
        let is_led = |range: &RangeIdx| self.leader(*range).is_some();
        assert!(!self.leaderless.keys().any(is_led), "a range with a leader is not given up");
        for (range, request) in self.pending.values().filter(|(range, _)| !is_led(range)) {
            let has_deadline = matches!(self.leaderless.get(range), Some(Some(_)));
            assert!(has_deadline || !is_connect(request), "no CONNECT waits without a deadline");
        }
        assert!(self.attachments.iter().all(|(slot, (range, _))| self.attached[range.index()].contains(slot)));
        assert_eq!(self.attachments.len(), self.attached.iter().map(BTreeSet::len).sum::<usize>());
        for (range, state) in self.attachments.values().filter(|(_, state)| *state != Attachment::Moved) {
            assert_eq!(*state == Attachment::Orphaned, !is_led(range), "orphaned means that there is no leader");
        }
    }
}

/// Whether a CONNECT waits for the request.
const fn is_connect(request: &InboxRequest) -> bool {
    matches!(request, InboxRequest::Attach { .. } | InboxRequest::Discard { .. })
}

/// Whether a request must not wait for a later leader. A leader refuses a stale [`InboxRequest::Give`] by fences that
/// are only in its memory, and only for a short time.
const fn is_perishable(request: &InboxRequest) -> bool {
    matches!(request, InboxRequest::Give { .. })
}

/// Whether a request waits while its range is in transfer, because a second execution could have another result. The
/// steps of QoS 2 exchanges go on, since open work needs them to finish.
const fn waits_for_transfer(request: &InboxRequest) -> bool {
    use InboxRequest::{Forget, ForgetOrigins, Give, Hold, Inquire, Receive, Release};
    !matches!(
        request,
        Receive(_) | Release(_) | Hold { .. } | Forget { .. } | ForgetOrigins(_) | Inquire(_) | Give { .. }
    )
}

fn refuse_connect(cx: &mut Context, req: ReqId) {
    cx.out.complete(Completion::Inbox(Asker::Request(req), InboxAnswer::Attached(Err(PortError::Unavailable))));
}

fn refuse_step(cx: &mut Context, req: ReqId) {
    cx.out.complete(Completion::Inbox(Asker::Request(req), InboxAnswer::Done(Err(PortError::Unavailable))));
}

//! Persistent sessions.
//!
//! ```text
//! driver ─► InboxClient ── InboxRequest ──► leader of the range: InboxTable
//!   ▲            │                                  │ effects, held until durable
//!   └────────────┴─────────◄── InboxAnswer ─────────┘
//! ```
//! Without replication there is no [`InboxClient`]: a request goes straight to the range's shard. Messages are stored
//! by [`insertion`], which never leaves the node. [`envelope`] takes a request to the leader's node, and there to the
//! range's shard. [`ranges`] calls the table, and carries out its effects.
//!
//! A new operation needs a variant of [`InboxRequest`], a line in [`execution`], and a method of [`InboxTable`].

mod admin;
mod ahead;
mod backlogs;
mod client;
mod clock_steps;
mod delayed;
mod envelope;
mod execution;
mod fanout;
mod insertion;
mod partitions;
mod ranges;
mod resumption;

pub(crate) use backlogs::PageId;
pub(crate) use client::Leader;
pub(crate) use envelope::{Caller, Envelope, LeaderAnswer, LeaderRequest};
pub(crate) use resumption::{resumption_of, resumption_req};

use super::context::{Context, Layout};
use super::dist::DistService;
use super::links::Peer;
use super::mutation::Mutation;
use super::ranges::RangeSet;
use super::retain::Summaries;
use super::wire::Remote;
use bifro_core::delayed::ClockLead;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, Slot};
use bifro_core::ports::{Asker, Completion, DetachState, InboxAnswer, InboxOwner, InboxRequest};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::{Allowance, InboxEffect, InboxTable, Retired, SendWindow};
use client::InboxClient;
use clock_steps::ClockSteps;
use execution::execute;
use ranges::FIGURES;
use resumption::Resumptions;
use std::collections::VecDeque;

/// One shard's part of the inbox service.
pub(crate) struct InboxService {
    pub(crate) ranges: RangeSet<InboxTable, FIGURES>,
    /// The shard's memory budget, and what each session may use of it.
    budget_bytes: u64,
    allowance: Allowance,
    send_window: SendWindow,
    pub(super) clock_lead: ClockLead,
    /// For each range here, the term in which this node serves it. Unused without replication.
    terms: Vec<Option<u64>>,
    pub(crate) clock_steps: ClockSteps,
    /// None without replication.
    client: Option<Box<InboxClient>>,
    retained: Summaries,
    resumptions: Resumptions,
    pub(crate) fanouts: fanout::Fanouts,
    backlogs: backlogs::Backlogs,
    /// Oldest first.
    unwritten: VecDeque<ahead::Unwritten>,
    commands: admin::Commands,
    operations: partitions::Operations,
    delayed: delayed::DelayedCommands,
    /// The routes of sessions loaded at startup. They are added in the first turn, when all tenants are known.
    recovered: Vec<(RangeIdx, InboxEffect)>,
    /// The tables of past leaderships that are not freed yet. At most one for each range.
    retired: VecDeque<(RangeIdx, Retired)>,
    /// What the metrics have already.
    counts_reported: ranges::Counts,
    /// Scratch space, empty between calls.
    effects: Vec<InboxEffect>,
}

impl InboxService {
    pub(crate) fn new(layout: &Layout, retained: Summaries) -> Self {
        let tables = layout.local_ranges().map(|range| (range, InboxTable::new(range, layout.seed)));
        Self {
            ranges: RangeSet::new(tables, ranges::figures),
            budget_bytes: u64::MAX,
            allowance: Allowance::default(),
            send_window: SendWindow::default(),
            clock_lead: ClockLead::NONE,
            terms: layout.local_ranges().map(|_| None).collect(),
            clock_steps: ClockSteps::new(layout.local_ranges().count()),
            client: None,
            retained,
            resumptions: Resumptions::default(),
            fanouts: fanout::Fanouts::default(),
            backlogs: backlogs::Backlogs::new(layout.shards),
            unwritten: VecDeque::new(),
            commands: admin::Commands::default(),
            operations: partitions::Operations::default(),
            delayed: delayed::DelayedCommands::default(),
            recovered: Vec::new(),
            retired: VecDeque::new(),
            counts_reported: ranges::Counts::default(),
            effects: Vec::new(),
        }
    }

    /// Enables replication. No range has a known leader yet.
    pub(crate) fn replicate(&mut self, layout: &Layout) {
        self.client = Some(Box::new(InboxClient::new(layout.ranges)));
    }

    /// Sends a request to the leader of a range, now or as soon as there is one.
    pub(crate) fn ask(&mut self, cx: &mut Context, now: Instant, req: ReqId, range: RangeIdx, request: InboxRequest) {
        match &mut self.client {
            Some(client) => client.ask(cx, now, req, range, request),
            // Without replication, the leader never changes.
            None if matches!(request, InboxRequest::Reattach { .. }) => {}
            None => cx.out.send_to_range(range, Envelope::Request { range, req, request }),
        }
    }

    /// See `RangeServices::commit_last`.
    pub(crate) fn commit_last(&mut self, cx: &mut Context, now: Instant, range: RangeIdx, commit: InboxRequest) {
        match &mut self.client {
            Some(client) => client.commit_last(cx, now, range, commit),
            None => self.ask(cx, now, ReqId::NONE, range, commit),
        }
    }

    pub(crate) fn detach(
        &mut self,
        cx: &mut Context,
        now: Instant,
        req: ReqId,
        owner: InboxOwner<'_>,
        state: DetachState,
    ) {
        if let Some(client) = &mut self.client {
            client.detach(owner.conn.slot);
        }
        let (client, state) = (owner.client.clone(), Box::new(state));
        self.ask(cx, now, req, owner.inbox.0, InboxRequest::Detach { owner: owner.claim(), client, state });
    }

    /// See `RangeServices::owns_inbox`.
    pub(crate) fn is_owner(&self, conn: Slot) -> bool {
        self.client.as_ref().is_none_or(|client| client.is_confirmed(conn))
    }

    /// This shard as a client of replicated ranges.
    pub(crate) fn client(&mut self) -> &mut InboxClient {
        self.client.as_mut().expect("leaderships come with a client")
    }

    pub(crate) fn next_leader_timeout(&self) -> Option<Instant> {
        self.client.as_ref()?.next_timeout()
    }

    /// Whether this node serves a range of this shard.
    pub(crate) fn serves(&self, cx: &Context, range: RangeIdx) -> bool {
        self.client.is_none() || self.terms[cx.layout.local(range)].is_some()
    }

    /// The term in which it does so. Without replication, that is 0.
    pub(crate) fn term(&self, cx: &Context, range: RangeIdx) -> Option<u64> {
        if self.client.is_none() { Some(0) } else { self.terms[cx.layout.local(range)] }
    }

    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        from: ShardId,
        envelope: Envelope,
    ) {
        let sender = Caller { node: NodeIdx::HERE, shard: from, announcement: 0 };
        match envelope {
            Envelope::Request { range, req, request } => {
                self.execute(cx, now, dist, sender.reply_to(req), range, request)
            }
            Envelope::Answer(asker, answer) => self.deliver(cx, asker, answer),
            Envelope::ToLeader(request) => {
                let LeaderRequest { to, range, term, request } = *request;
                // A caller with another term learns of the new leader and retries.
                if self.terms[cx.layout.local(range)] == Some(term) {
                    self.execute(cx, now, dist, to, range, request);
                }
            }
            Envelope::FromLeader(answer) if answer.caller.node == NodeIdx::HERE => {
                if self.client.as_mut().is_some_and(|client| client.accept(now, &answer)) {
                    self.deliver(cx, answer.asker, answer.answer);
                }
            }
            Envelope::FromLeader(answer) => answer.send_back(cx, now),
            Envelope::PagePushed(page) => self.page_pushed(cx, now, page),
            Envelope::PageSent { to, page } => cx.send_remote(to.via(), None, &Remote::PageSent(page)),
            Envelope::PageReceived(page) => self.page_received(cx, now, page),
            Envelope::Insert(req, insertion) => self.admit(cx, now, dist, sender.reply_to(req), insertion),
            Envelope::InsertAnswer(answer) => cx.out.complete(Completion::Insert(answer)),
        }
    }

    fn execute(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        to: ReplyTo,
        range: RangeIdx,
        mut request: InboxRequest,
    ) {
        // Many devices subscribe again after each CONNECT. If no retained message matches now, a later one arrives
        // through the route that exists. So nothing is owed, and the subscription may need no write.
        if let InboxRequest::Subscribe { owner, filter, wants_retained: wants_retained @ true, .. } = &mut request
            && let Some(tenant) = self.table(cx, range).tenant_if_routed(*owner, filter)
        {
            *wants_retained = self.retained.may_match(cx, now, tenant, filter);
        }
        if cx.is_planted(Mutation::AnswerBeforeDeletions) && matches!(request, InboxRequest::Commit { .. }) {
            execute(&mut self.ranges[cx.layout.local(range)].machine, cx, now, to, request, &mut self.effects);
            return self.carry_out(cx, dist, range);
        }
        self.call(cx, dist, range, |table, cx, effects| execute(table, cx, now, to, request, effects));
    }

    /// Answers a request to a range here.
    pub(crate) fn answer(&mut self, cx: &mut Context, to: ReplyTo, answer: InboxAnswer) {
        match to.announcement {
            admin::OPERATOR => self.commands.answered(to.req, &answer),
            partitions::PARTITION => self.operations.answered(to.req, &answer),
            _ => self.send_answer(cx, to.into(), Asker::Request(to.req), answer),
        }
    }

    /// Sends an answer from a range here towards its caller.
    fn send_answer(&self, cx: &mut Context, caller: Caller, asker: Asker, answer: InboxAnswer) {
        let Caller { node, shard, .. } = caller;
        if self.client.is_none() {
            return cx.out.send(shard, Envelope::Answer(asker, answer));
        }
        let to = if node == NodeIdx::HERE { shard } else { cx.links.arrives_at(Peer { node, shard }) };
        cx.out.send(to, Envelope::FromLeader(Box::new(LeaderAnswer { caller, asker, answer })));
    }

    /// Handles an answer that has reached the caller's shard.
    fn deliver(&mut self, cx: &mut Context, asker: Asker, answer: InboxAnswer) {
        if let Asker::Request(req) = asker
            && let Some((token, _)) = resumption_of(req)
        {
            self.continue_resumption(cx, token);
        } else {
            cx.out.complete(Completion::Inbox(asker, answer));
        }
    }

    pub(crate) fn validate(&self) {
        assert!(self.effects.is_empty(), "all effects are carried out or held");
        assert!(!self.has_resumptions_to_start(), "a resumption starts within the call that causes it");
        self.ranges.validate(InboxTable::validate);
        self.fanouts.validate();
        self.backlogs.validate();
        self.client.iter().for_each(|client| client.validate());
    }
}

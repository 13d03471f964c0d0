//! Executes admin commands on the ranges of a shard. Every shard of the node gets every command, maybe twice.

use crate::RangeServices;
use crate::leaderships::{Urgency, is_slow};
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeId, RangeId, RangeIdx, RangeKind};
use bifro_core::ranges::{Held, RangeAnswer, RangeCommand, ReplicaReport};
use bifro_core::time::Instant;
use bifro_raft::{Membership, Poll, Term, TransferError};

impl RangeServices {
    /// Executes an admin command on the ranges of this shard.
    pub fn operate(&mut self, now: Instant, command: RangeCommand) -> RangeAnswer {
        self.turn.is_touched = true;
        match command {
            RangeCommand::Show => RangeAnswer { replicas: self.report(now), refusal: None },
            RangeCommand::Lead(id, to) => self.on_inbox_range(id, |this, range| this.lead(now, range, to)),
            RangeCommand::Recover(id, term) => self.on_inbox_range(id, |this, range| this.recover(now, range, term)),
        }
    }

    /// Runs a command if `id` is an inbox range of this shard.
    fn on_inbox_range(
        &mut self,
        id: RangeId,
        run: impl FnOnce(&mut Self, RangeIdx) -> Result<(), String>,
    ) -> RangeAnswer {
        let layout = self.cx.layout;
        RangeAnswer::of(match id.parts() {
            // Another shard answers for it.
            Some((_, range)) if layout.home(range) != layout.shard => Ok(()),
            Some((RangeKind::Inbox, range)) if range.0 < layout.ranges => run(self, range),
            Some((RangeKind::Retain, _)) => Err(format!("{id}: each node leads its own copy of retained messages")),
            _ => Err(format!("there is no range {id}")),
        })
    }

    fn report(&self, now: Instant) -> Vec<ReplicaReport> {
        let mut reports = self.cx.host.as_ref().map_or_default(|host| host.report(now));
        for report in &mut reports {
            report.held = self.held_in(report.range);
        }
        reports
    }

    /// The contents of a range, if it is served here.
    fn held_in(&self, id: RangeId) -> Option<Held> {
        match id.parts().filter(|(_, range)| range.0 < self.cx.layout.ranges)? {
            (RangeKind::Inbox, range) => self.inbox.serves(&self.cx, range).then(|| {
                let totals = self.inbox.table(&self.cx, range).totals();
                Held { sessions: totals.inboxes, messages: totals.messages, bytes: totals.bytes }
            }),
            (RangeKind::Retain, range) => {
                let table = self.retain.table(&self.cx, range);
                Some(Held { sessions: 0, messages: table.messages(), bytes: table.bytes() })
            }
        }
    }

    /// Transfers the leadership to `to`. If that is this node, pins the range here instead.
    fn lead(&mut self, now: Instant, range: RangeIdx, to: NodeId) -> Result<(), String> {
        let (Some(leaderships), Some(host)) = (&mut self.leaderships, &self.cx.host) else {
            return Err("this node is alone: no other node can lead its ranges".to_owned());
        };
        let (id, nodes) = (inbox_id(range), self.cx.links.nodes());
        let members = host.membership(id).ok_or_else(|| format!("{} has no replica of {id}", nodes.me))?;
        if !members.is_voter(to) {
            return Err(format!("{to} is not a voter of {id}: `bifroctl range show {id}` lists the voters"));
        }
        let is_here = to == nodes.me;
        if !is_here && !nodes.lives(to) {
            return Err(format!("{to} does not live"));
        }
        if !is_here && leaderships.balancer.transfers.is_leaving(&self.cx, to) {
            return Err(format!("{to} is stopping: wait until it has started again"));
        }
        let is_well = if is_here { nodes.state.works() && !is_slow(&self.cx) } else { nodes.is_well(to) };
        if !is_well {
            return Err(format!("{to} is impaired, and would give {id} away at once: `bifroctl cluster` says why"));
        }
        leaderships.balancer.set_pinned(range, is_here);
        if is_here {
            return Ok(());
        }
        let transfers = &mut leaderships.balancer.transfers;
        let error = match (host.leader(id), transfers.heir(range)) {
            // The command is a duplicate.
            (Some(leader), _) if leader == to => return Ok(()),
            (leader, _) if leader != Some(nodes.me) => TransferError::NotLeader { leader },
            (_, Some(heir)) if heir != to => TransferError::Transferring { to: heir },
            _ if self.inbox.serves(&self.cx, range) && self.inbox.table(&self.cx, range).would_drop_in_transfer() => {
                return Err(format!(
                    "{id} has too many queued QoS 0 messages to pass on: try again when they are delivered"
                ));
            }
            _ => {
                transfers.begin(now, range, to, Urgency::Optional);
                return Ok(());
            }
        };
        Err(format!("{id} is not handed over to {to}: {error}"))
    }

    /// Makes this node the only voter. The sender has checked that a majority of the voters is declared lost or is
    /// damaged. This node refuses if it sees a leader with a live majority.
    fn recover(&mut self, now: Instant, range: RangeIdx, newest_term: u64) -> Result<(), String> {
        let (Some(leaderships), Some(host)) = (&self.leaderships, &mut self.cx.host) else {
            return Err("this node is alone: its ranges have no other replicas".to_owned());
        };
        let (id, nodes, none) = (inbox_id(range), self.cx.links.nodes(), Membership::default());
        let (me, members) = (nodes.me, host.membership(id).unwrap_or(&none));
        if members.is_sole_voter(me) && !host.is_refilling(id) {
            // The command is a duplicate.
            return Ok(());
        }
        if host.leader(id).is_some() && members.poll(|node| Some(node == me || nodes.lives(node))) == Poll::Won {
            return Err(format!("{id} has a leader and a majority of its voters, as {me} sees it"));
        }
        // A new replica knows no terms, and the other nodes would ignore an announcement of a past one.
        host.force(now, id, Term(newest_term.max(leaderships.table().newest_term(range))))
    }
}

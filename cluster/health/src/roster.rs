//! The members with their reports: who is a witness of whom, and which verdicts follow.
//!
//! The state of a node follows from the reports alone. So all nodes agree as soon as they have the same reports.

use crate::limits::WITNESSES;
use crate::message::{Complaint, Opinion, Process, Report};
use crate::verdict::{Cause, Verdict};
use alloc::vec::Vec;
use bifro_core::nodes::State;
use bifro_swim::{Announcement, Member};
use litemap::LiteMap;

#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// This node and all others, dead ones too.
    pub(crate) members: LiteMap<Process, Member>,
    pub(crate) reports: LiteMap<Process, Report>,
    /// Those that may be witnesses, in order. Nonces are random, so neighbours have nothing else in common.
    ring: Vec<Process>,
}

impl Roster {
    pub(crate) fn running(&self) -> impl Iterator<Item = &Announcement> + Clone {
        self.members.values().filter(|member| member.status.is_present()).map(|member| &member.announcement)
    }

    pub(crate) fn has_joined(&self, node: Process) -> bool {
        self.reports.get(&node).is_some_and(|report| report.has_joined)
    }

    /// Whether a report from the node itself has arrived. Until then, there is only an assumption with version 0.
    pub(crate) fn has_report(&self, node: Process) -> bool {
        self.reports.get(&node).is_some_and(|report| report.version > 0)
    }

    /// Such a node loses its leaders at most. To shut it out would cost it its clients.
    pub(crate) fn admits_pauses(&self, node: Process) -> bool {
        self.reports.get(&node).is_some_and(|report| report.opinion(node).is_some())
    }

    /// The fault that a node finds in itself.
    pub(crate) fn own_cause(&self, node: Process) -> Option<Cause> {
        Some(self.reports.get(&node)?.own?.cause)
    }

    /// Call it after a change of members or reports. Newcomers are witnesses only while nobody has joined.
    pub(crate) fn choose_witnesses(&mut self) {
        let running = self.running().map(|node| node.nonce);
        let is_founding = !running.clone().any(|node| self.has_joined(node));
        self.ring = running.filter(|&node| is_founding || self.has_joined(node)).collect();
    }

    /// The nearest nodes on both sides of the ring.
    pub(crate) fn witnesses(&self, of: Process) -> impl Iterator<Item = Process> + Clone {
        let before = &self.ring[..self.ring.partition_point(|&node| node < of)];
        let after = &self.ring[self.ring.partition_point(|&node| node <= of)..];
        let others = after.iter().chain(before).copied();
        let rest = (before.len() + after.len()).saturating_sub(WITNESSES / 2);
        others.clone().take(WITNESSES / 2).chain(others.rev().take(rest.min(WITNESSES / 2)))
    }

    /// What the witnesses of a node have found.
    pub(crate) fn opinions(&self, of: Process) -> impl Iterator<Item = &Opinion> + Clone {
        self.witnesses(of).filter_map(move |witness| self.reports.get(&witness)?.opinion(of))
    }

    /// A node's complaint about itself is enough. Otherwise most of its witnesses must agree, and at least two.
    /// Only a closed port needs no second witness if there is none.
    pub(crate) fn verdict(&self, of: Process) -> Verdict {
        let own = self.reports.get(&of).and_then(|report| report.own);
        let complaints = self.opinions(of).filter_map(|opinion| opinion.complaint);
        if !self.has_joined(of) {
            let causes = complaints.chain(own).map(|complaint| complaint.cause);
            let cause = causes.filter(|&cause| cause.is_total() || cause == Cause::BrokenLinks).max();
            return Verdict { state: State::Joining, cause, ..Verdict::default() };
        }
        let needed = self.witnesses(of).count() / 2 + 1;
        let mut complaints: Vec<_> =
            complaints.filter(|it| needed > 1 || matches!(it.cause, Cause::ClosedPort(_))).collect();
        if self.admits_pauses(of) {
            complaints.iter_mut().for_each(|it| it.shuts_out &= !it.fits_pauses());
        }
        bifro_core::sort::ascending(&mut complaints);
        let agreed = complaints.into_iter().rev().nth(needed - 1);
        let Some(Complaint { shuts_out, is_current, cause }) = agreed.max(own) else { return Verdict::default() };
        let state = if shuts_out { State::ShutOut } else { State::Slow };
        Verdict { state, cause: Some(cause), is_on_probation: !is_current, ..Verdict::default() }
    }
}

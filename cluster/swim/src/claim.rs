//! Checks that a process may use its node's identity, before it announces itself.
//!
//! A data directory may be a copy whose original is still running, or has been used since. So the process asks members
//! what they know about the node, and also queries any address that they report for it:
//! ```text
//! another process with this identity replies ─────────────────────────────► Taken
//! members report one alive that does not reply, until the deadline ───────► Taken
//! none is alive, and members have seen this start count or a higher one ──► Outdated
//! none is alive ──────────────────────────────────────────────────────────► Free
//! ```
//! A killed process can be replaced immediately at the same address, which no other process can hold. At another
//! address, it can be replaced as soon as the members suspect it.

use crate::limits;
use crate::member::{Incarnation, Status};
use crate::message::Report;
use alloc::vec::Vec;
use bifro_core::time::Instant;
use core::net::SocketAddr;
use core::time::Duration;
use litemap::LiteMap;

/// The result of querying one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// No reply.
    Unreachable,
    /// The process there is not a member: it is still starting, or belongs to another cluster.
    NotMember,
    /// Another member, with its entry for this node, if any.
    Member(Option<Report>),
    /// Another process with this node's identity.
    SameIdentity,
}

/// The outcome of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The process may use the identity.
    Free,
    /// The process at this address has the identity.
    Taken(SocketAddr),
    /// The data directory is stale: members have seen this higher start count. The process must exit.
    Outdated(u32),
    /// The node was expelled. The process must exit.
    Expelled,
}

#[derive(Debug)]
struct Target {
    response: Option<Response>,
    /// When to query next. `None` while a query is in flight.
    ask_at: Option<Instant>,
}

/// The state of an identity check.
#[derive(Debug)]
pub struct Claim {
    start: u32,
    targets: LiteMap<SocketAddr, Target>,
    /// The interval between queries to one address.
    pause: Duration,
    /// The deadline for members to suspect a process that this one cannot reach.
    until: Instant,
}

impl Claim {
    /// Begins a claim for start number `start`, by querying `targets`. `detection` is the longest time that members
    /// need to declare a process dead.
    pub fn new(
        start: u32,
        targets: impl IntoIterator<Item = SocketAddr>,
        pause: Duration,
        detection: Duration,
        now: Instant,
    ) -> Self {
        let target = |address| (address, Target { response: None, ask_at: Some(now) });
        let targets = targets.into_iter().take(limits::CLAIM_TARGETS).map(target).collect();
        Self { start, targets, pause, until: now + detection }
    }

    /// The addresses to query now. The caller must report a result for each, if only [`Response::Unreachable`].
    pub fn due_queries(&mut self, now: Instant) -> Vec<SocketAddr> {
        let due = self.targets.iter_mut().filter(|(_, target)| target.ask_at.is_some_and(|at| at <= now));
        let asked = due.map(|(&address, target)| {
            target.ask_at = None;
            address
        });
        asked.collect()
    }

    /// When the next query is due.
    pub fn next_timeout(&self) -> Option<Instant> {
        self.targets.values().filter_map(|target| target.ask_at).min()
    }

    /// Records the result of a query.
    pub fn handle_response(&mut self, address: SocketAddr, response: Response, now: Instant) {
        if let Response::Member(Some(Report { announcement, status })) = &response
            && status.is_present()
        {
            self.targets.entry(announcement.address).or_insert(Target { response: None, ask_at: Some(now) });
        }
        self.targets.insert(address, Target { response: Some(response), ask_at: Some(now + self.pause) });
    }

    /// The verdict, once it is known.
    pub fn verdict(&self, now: Instant) -> Option<Verdict> {
        let itself = self.targets.iter().find(|(_, target)| target.response == Some(Response::SameIdentity));
        if let Some((&address, _)) = itself {
            return Some(Verdict::Taken(address));
        }
        if self.targets.values().any(|target| target.response.is_none()) {
            return None;
        }
        let mut known = 0;
        for report in self.reports() {
            let Incarnation { start, .. } = report.announcement.incarnation;
            if report.status == Status::Removed && report.announcement.incarnation == Incarnation::LAST {
                return Some(Verdict::Expelled);
            }
            let address = report.announcement.address;
            let is_silent =
                self.targets.get(&address).is_some_and(|target| target.response == Some(Response::Unreachable));
            if report.status == Status::Alive && is_silent {
                return (now >= self.until).then_some(Verdict::Taken(address));
            }
            known = known.max(start);
        }
        Some(if known >= self.start { Verdict::Outdated(known) } else { Verdict::Free })
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.targets.values().filter_map(|target| match &target.response {
            Some(Response::Member(report)) => report.as_ref(),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::world::{address, announcement};
    use alloc::vec;

    const PAUSE: Duration = Duration::from_millis(200);
    const PATIENCE: Duration = Duration::from_secs(6);

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    /// Node 1 at its fourth start, which asks nodes 2 and 3.
    fn claim() -> Claim {
        let mut claim = Claim::new(4, [address(2), address(3)], PAUSE, PATIENCE, at(0));
        assert_eq!(claim.due_queries(at(0)), [address(2), address(3)]);
        assert_eq!((claim.due_queries(at(0)), claim.next_timeout(), claim.verdict(at(0))), (vec![], None, None));
        claim
    }

    /// A member's report that start `start` of node 1 is at the address of node `target`.
    fn knows(start: u32, target: u64, status: Status) -> Response {
        let mut announcement = announcement(1, start, 9);
        announcement.address = address(target);
        Response::Member(Some(Report { announcement, status }))
    }

    #[test]
    fn a_node_that_nobody_hears_is_free() {
        for response in [
            Response::Unreachable,
            Response::NotMember,
            Response::Member(None),
            knows(3, 1, Status::Dead),
            knows(3, 1, Status::Left),
        ] {
            let mut claim = claim();
            claim.handle_response(address(2), response, at(1));
            assert_eq!(claim.verdict(at(1)), None, "the other one may know more");
            claim.handle_response(address(3), Response::Unreachable, at(2));
            assert_eq!(claim.verdict(at(2)), Some(Verdict::Free));
        }
        assert_eq!(Claim::new(1, [], PAUSE, PATIENCE, at(0)).verdict(at(0)), Some(Verdict::Free));
    }

    #[test]
    fn whoever_is_said_to_be_the_node_is_asked_and_stays_if_it_answers() {
        let mut claim = claim();
        claim.handle_response(address(2), knows(3, 50, Status::Alive), at(1));
        claim.handle_response(address(3), Response::Unreachable, at(1));
        assert_eq!((claim.verdict(at(1)), claim.due_queries(at(1))), (None, vec![address(50)]));
        claim.handle_response(address(50), Response::SameIdentity, at(2));
        assert_eq!(claim.verdict(at(2)), Some(Verdict::Taken(address(50))));
    }

    #[test]
    fn where_somebody_else_is_the_node_is_no_more() {
        for response in [Response::NotMember, Response::Member(None)] {
            let mut claim = claim();
            claim.handle_response(address(2), knows(3, 1, Status::Alive), at(1));
            claim.handle_response(address(3), knows(3, 1, Status::Suspect), at(1));
            assert_eq!(claim.due_queries(at(1)), [address(1)]);
            claim.handle_response(address(1), response, at(2));
            assert_eq!(claim.verdict(at(2)), Some(Verdict::Free));
        }
    }

    #[test]
    fn one_that_others_hear_and_this_one_does_not_stays_unless_they_come_to_miss_it() {
        let silent = || {
            let mut claim = claim();
            claim.handle_response(address(2), knows(3, 50, Status::Alive), at(1));
            claim.handle_response(address(3), Response::Unreachable, at(1));
            claim.due_queries(at(1));
            claim.handle_response(address(50), Response::Unreachable, at(1_000));
            claim
        };
        let mut missed = silent();
        assert_eq!((missed.verdict(at(1_000)), missed.next_timeout()), (None, Some(at(201))));
        assert_eq!(missed.due_queries(at(1_200)), [address(2), address(3), address(50)]);
        missed.handle_response(address(2), knows(3, 50, Status::Suspect), at(1_201));
        assert_eq!(missed.verdict(at(1_201)), Some(Verdict::Free));
        let heard = silent();
        assert_eq!(heard.verdict(at(5_999)), None);
        assert_eq!(heard.verdict(at(6_000)), Some(Verdict::Taken(address(50))));
    }

    #[test]
    fn data_of_fewer_starts_than_members_know_of_are_old() {
        for (known, verdict) in [(3, Verdict::Free), (4, Verdict::Outdated(4)), (9, Verdict::Outdated(9))] {
            let mut claim = claim();
            claim.handle_response(address(2), knows(known, 1, Status::Dead), at(1));
            claim.handle_response(address(3), knows(2, 1, Status::Dead), at(1));
            assert_eq!(claim.verdict(at(1)), Some(verdict));
        }
    }

    #[test]
    fn an_expelled_node_stays_outside() {
        let mut claim = claim();
        let mut announcement = announcement(1, 0, 0);
        announcement.incarnation = Incarnation::LAST;
        claim.handle_response(
            address(2),
            Response::Member(Some(Report { announcement, status: Status::Removed })),
            at(1),
        );
        claim.handle_response(address(3), Response::Member(None), at(1));
        assert_eq!(claim.verdict(at(1)), Some(Verdict::Expelled));
    }
}

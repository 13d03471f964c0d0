//! The sender's side of a planned [transfer](super::transfers).
//!
//! A request to hold travels like an announcement, and its answer comes back behind all messages for the range. The
//! hold ends when the shard knows that the old leader has gone, because that node would refuse messages until then, and
//! when its connections have reattached to the new leader.

use super::announcer::Announcer;
use super::table::LeaderTable;
use super::{LeadershipMessage, Notice};
use crate::context::Context;
use crate::inbox::InboxService;
use crate::links::Peer;
use crate::small::retain_mut;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx};
use bifro_core::ports::{Completion, Via};
use bifro_core::time::Instant;
use bifro_core::timing::TRANSFER_HOLD_MAX;
use litemap::LiteMap;
use std::time::Duration;

/// The pause after transfers is as long as they were, within these bounds. Other shards may hold a little longer than
/// this one, and need time to send what they have held.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// What a shard waits for before it answers.
#[derive(Debug, PartialEq, Eq)]
enum Awaited {
    /// The answers of the peers to which it has passed the request on.
    Peers(Vec<Peer>),
    /// The messages that its driver has routed.
    Driver {
        token: u64,
    },
    /// The requests of its connections.
    Requests,
    Nothing,
}

#[derive(Debug)]
struct Hold {
    /// The leadership that is to end.
    term: u64,
    round: u64,
    awaited: Awaited,
    until: Instant,
}

/// The ranges for which this shard holds messages and requests.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    /// By range and leader. The next transfer can begin before this shard has seen the end of the last one.
    open: LiteMap<(RangeIdx, NodeIdx), Hold>,
    /// The ranges of `open`, in order.
    ranges: Vec<RangeIdx>,
    last_token: u64,
    /// Since when `ranges` is not empty.
    begun_at: Instant,
    pause_until: Instant,
}

impl Holds {
    #[inline]
    pub(crate) fn ranges(&self) -> &[RangeIdx] {
        &self.ranges
    }

    /// Whether no range of the cluster is in transfer, or has just been.
    pub(super) fn is_calm(&self, now: Instant) -> bool {
        self.ranges.is_empty() && self.pause_until <= now
    }

    /// `leader` asks this shard to hold. It has been passed on to `peers`.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        (range, leader, term): (RangeIdx, NodeIdx, u64),
        round: u64,
        peers: Vec<Peer>,
    ) {
        let hold = Hold { term, round, awaited: Awaited::Peers(peers), until: now + TRANSFER_HOLD_MAX };
        self.open.insert((range, leader), hold);
        if self.ranges.is_empty() {
            self.begun_at = now;
        }
        if let Err(at) = self.ranges.binary_search(&range) {
            self.ranges.insert(at, range);
        }
    }

    pub(super) fn release(&mut self, range: RangeIdx, leader: NodeIdx) {
        self.open.remove(&(range, leader));
    }

    pub(super) fn peer_settled(&mut self, peer: Peer, range: RangeIdx, round: u64) {
        let hold = self.open.get_mut(&(range, NodeIdx::HERE)).filter(|hold| hold.round == round);
        if let Some(Hold { awaited: Awaited::Peers(peers), .. }) = hold {
            peers.retain(|&other| other != peer);
        }
    }

    pub(crate) fn driver_settled(&mut self, token: u64) {
        if let Some((_, hold)) = self.open.iter_mut().find(|(_, hold)| hold.awaited == Awaited::Driver { token }) {
            hold.awaited = Awaited::Requests;
        }
    }

    /// Sends the answers that are due, and ends the holds that are over.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        table: &LeaderTable,
        announcer: &Announcer,
    ) {
        retain_mut(&mut self.open, |&(range, leader), hold| {
            let round = hold.round;
            match &hold.awaited {
                Awaited::Peers(peers) if !peers.iter().any(|&peer| announcer.has_peer(peer)) => {
                    self.last_token += 1;
                    hold.awaited = Awaited::Driver { token: self.last_token };
                    cx.out.complete(Completion::SettleRange { range, token: self.last_token });
                }
                Awaited::Requests if inbox.client().is_settled(range) => {
                    hold.awaited = Awaited::Nothing;
                    match leader {
                        NodeIdx::HERE => {
                            cx.out.send_to_range(range, LeadershipMessage::own(cx, Notice::Settled { range, round }))
                        }
                        _ => cx.send_remote(Via::To(leader), None, &Remote::Notice(Notice::Settled { range, round })),
                    }
                }
                _ => {}
            }
            let has_moved = table.term_of(range, leader) != Some(hold.term) && table.leader(range).is_some();
            let is_needed = !has_moved || inbox.client().is_reattaching(range);
            cx.metrics.transfer_holds_expired.add((is_needed && hold.until <= now).into());
            is_needed && now < hold.until
        });
        let is_held = |range| {
            let (Ok(at) | Err(at)) = self.open.find_index(&(range, NodeIdx::HERE));
            self.open.get_indexed(at).is_some_and(|(of, _)| of.0 == range)
        };
        for range in self.ranges.extract_if(.., |range| !is_held(*range)) {
            inbox.client().release(cx, now, range);
            self.pause_until = now + now.since(self.begun_at).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    }
}

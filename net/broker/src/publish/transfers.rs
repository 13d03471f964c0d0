//! While a range changes its leader as planned, new messages for it wait, whatever their QoS is. The leader waits for
//! the messages that are on their way.
//!
//! A message waits in the [FIFO](super::fifo) of its publisher. An offer that is going round a group waits here. What
//! another node has forwarded never waits, because the leader waits for it.

use super::event::Awaited;
use super::pending::Ack;
use super::shared::Offer;
use super::{Driver, Effect, Router};
use bifro_core::ids::{PublisherKey, RangeIdx};
use bifro_core::ports::Matches;
use bifro_core::time::Instant;
use bifro_core::timing::TRANSFER_CHECK_INTERVAL;
use std::mem::take;

/// A leader waits for the messages that are on their way to its range.
#[derive(Debug)]
struct Settling {
    range: RangeIdx,
    token: u64,
    /// Forwarded messages up to this place in the FIFOs may be for the range.
    last_place: u64,
}

/// What waits for transfers, and what they wait for.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The publishers whose FIFOs hold messages.
    pub(super) publishers: Vec<PublisherKey>,
    offers: Vec<Offer>,
    offered_bytes: u64,
    settling: Vec<Settling>,
    check_at: Instant,
}

impl Transfers {
    #[inline]
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (self.publishers.len() + self.offers.len() + self.settling.len() > 0).then_some(self.check_at)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.offered_bytes
    }

    pub(super) fn hold_offer(&mut self, offer: Offer) {
        self.offered_bytes += offer.message.footprint_bytes() as u64;
        self.offers.push(offer);
    }
}

/// Whether one of these ranges is in transfer.
#[inline]
pub(super) fn any_in_transfer(mut ranges: impl Iterator<Item = RangeIdx>, driver: &impl Driver) -> bool {
    let cluster = driver.cluster();
    !cluster.transfers.is_empty() && ranges.any(|range| cluster.is_in_transfer(range))
}

impl Offer {
    /// The ranges that it may need. That of the publisher notes who gets an exchange.
    pub(super) fn ranges(&self) -> impl Iterator<Item = RangeIdx> {
        self.group.ranges().chain(self.origin.as_ref().map(|origin| origin.inbox.0))
    }
}

impl Router {
    /// Whether a publish needs a range that is in transfer.
    #[inline(always)]
    pub(super) fn meets_transfer(&self, matches: &Matches, ack: Ack, driver: &impl Driver) -> bool {
        !driver.cluster().transfers.is_empty() && any_in_transfer(self.ranges_for(matches, ack), driver)
    }

    #[cold]
    fn ranges_for(&self, matches: &Matches, ack: Ack) -> impl Iterator<Item = RangeIdx> {
        let own = ack.id().and_then(|id| Some(self.pending.get(&id)?.exchange.as_ref()?.origin.inbox.0));
        let groups = matches.groups.iter().flat_map(|group| group.ranges());
        matches.inboxes.iter().map(|(range, _)| *range).chain(groups).chain(own)
    }

    pub(super) fn settle_range(&mut self, range: RangeIdx, token: u64, driver: &mut impl Driver) {
        self.try_settle(Settling { range, token, last_place: self.fifos.last_number }, driver);
    }

    fn try_settle(&mut self, settling: Settling, driver: &mut impl Driver) {
        let Settling { range, token, last_place } = settling;
        let needs_range = |awaited: &Awaited| match awaited {
            Awaited::Insertion(_, of) => *of == range,
            Awaited::Member(offer) | Awaited::Given(_, offer) => offer.ranges().any(|of| of == range),
            _ => false,
        };
        let is_busy = self.requests.values().any(needs_range)
            || self.nodes.values().any(|node| node.has_request_for(range))
            || self.fifos.has_forwarded(last_place);
        if !is_busy {
            driver.apply(Effect::RangeSettled(token));
        } else if driver.cluster().is_in_transfer(range) {
            self.transfers.settling.push(settling);
        }
    }

    /// Answers the leaders that may go on, and routes what has waited long enough. Offers are older than the FIFOs.
    #[inline]
    pub(super) fn continue_transfers(&mut self, driver: &mut impl Driver) {
        if self.transfers.next_timeout().is_some_and(|at| at <= driver.now()) {
            self.check_transfers(driver);
        }
    }

    #[inline(never)]
    fn check_transfers(&mut self, driver: &mut impl Driver) {
        (self.transfers.check_at, self.transfers.offered_bytes) = (driver.now() + TRANSFER_CHECK_INTERVAL, 0);
        take(&mut self.transfers.settling).into_iter().for_each(|settling| self.try_settle(settling, driver));
        take(&mut self.transfers.offers).into_iter().for_each(|offer| self.offer(offer, driver));
        take(&mut self.transfers.publishers).into_iter().for_each(|publisher| self.release_fifo(publisher, driver));
    }
}

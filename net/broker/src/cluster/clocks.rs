//! Tracks the wall clock relative to the shard's monotonic time and to the clocks of other nodes.
//!
//! Timeouts use monotonic instants, which steps of the wall clock do not affect. Dates are used for stored data, which
//! a later process or another node reads, and for external timestamps, such as those in tokens. The shard reads the
//! wall clock once a second and passes any step on to the users of dates.
//!
//! Stored dates must mean the same on all nodes, so shard 0 requests the time from the other nodes, and tells the other
//! shards. These ask only a node whose clock they do not know yet.
//!
//! Stored dates follow the median clock. Of an even number, either middle one may be right: see [`Calendar::between`].
//! Tokens are checked against the local clock, so that no other node influences who is admitted here.

use crate::clients::Clients;
use crate::frames;
use crate::hub::Hub;
use crate::hub::peers::ShardMessage;
use crate::hub::remotes::Remotes;
use bifro_core::delayed::ClockLead;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::nodes::Nodes;
use bifro_core::ports::Via;
use bifro_core::time::{Calendar, Instant};
use litemap::LiteMap;
use std::time::Duration;

/// How often the wall clock is read, and the time is requested from other nodes. After a step, leaders disagree about
/// dates for about this long.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// A slower reply is too imprecise to use.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);
/// A difference of this size means that a clock was stepped or is wrong. Less is harmless to dates in seconds.
const STEP_US: u64 = 1_000_000;

/// The clock for stored dates follows a change of this size, such as a pause. Less may be the error of a comparison.
const FOLLOWED_US: u64 = ROUND_TRIP_MAX.as_micros() as u64 / 2;

/// How far another node's clock is ahead, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Offset {
    last_us: i64,
    /// The smaller of the last two. A node that stands still in a turn reports an old time.
    confirmed_us: i64,
}

/// A shard's view of the wall clocks in the cluster.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// This machine's clock.
    own: Calendar,
    read_at: Instant,
    others: LiteMap<NodeIdx, Offset>,
    /// [`Self::lead_over`] for the last nodes that have gone, whose ranges this one may lead now.
    lead_over_gone: Duration,
    /// What the services know of [`Self::lead`].
    told_lead: ClockLead,
    /// The current difference has been logged.
    is_reported: bool,
}

impl Clocks {
    /// The median of all clocks.
    fn median(&self) -> Calendar {
        let mut all: Vec<i64> = self.others.values().map(|offset| offset.last_us).chain([0]).collect();
        bifro_core::sort::ascending(&mut all);
        let [earlier, later] = [all[(all.len() - 1) / 2], all[all.len() / 2]]
            .map(|offset| if offset.unsigned_abs() < STEP_US { 0 } else { offset })
            .map(|offset| self.own.ahead_us().saturating_add(offset));
        Calendar::between(earlier, later)
    }

    /// How far this clock is ahead of some others, although the difference is too small to be corrected.
    fn lead_over(&self, is_meant: impl Fn(&NodeIdx) -> bool) -> Option<Duration> {
        let behind = self.others.iter().filter(|(node, _)| is_meant(node)).map(|(_, it)| it.confirmed_us.min(0));
        behind
            .map(|us| Some(us.unsigned_abs()).filter(|us| *us < STEP_US).unwrap_or(0))
            .max()
            .map(Duration::from_micros)
    }

    /// Two nodes may each have missed a small change of their clocks, in opposite directions.
    fn lead(&self) -> ClockLead {
        // Rounded, because each comparison has another result.
        let known = Duration::from_millis(self.lead_over(|_| true).unwrap_or_default().as_millis() as u64);
        ClockLead { known, unknown: Duration::from_micros(2 * FOLLOWED_US) + self.lead_over_gone.saturating_sub(known) }
    }

    /// Makes a comparison due at once. A new link calls for one before any date is stored.
    pub(crate) fn compare_now(&mut self) {
        self.read_at = Instant::default();
    }

    fn note(&mut self, node: NodeIdx, ahead_us: i64) {
        let offset = self.others.entry(node).or_default();
        let confirmed_us = std::cmp::min_by_key(offset.last_us, ahead_us, |us| us.unsigned_abs());
        *offset = Offset { last_us: ahead_us, confirmed_us };
    }

    /// The node with the largest offset, and that offset.
    fn worst(&self, read: fn(&Offset) -> i64) -> (NodeIdx, i64) {
        let offsets = self.others.iter().map(|(&node, offset)| (node, read(offset)));
        offsets.max_by_key(|(_, ahead_us)| ahead_us.unsigned_abs()).unwrap_or((NodeIdx::HERE, 0))
    }

    /// Replies to another node's request for the time.
    pub(crate) fn send_date(&self, now: Instant, remotes: &mut Remotes, via: Via, asked_at: Instant) {
        let date = self.own.date(now);
        if let Some(batch) = remotes.batch(via) {
            frames::put_date(asked_at, date, batch);
        }
    }

    fn report_difference(&mut self, Clients { shard, metrics, .. }: &Clients, nodes: &Nodes) {
        let is_first_shard = *shard == ShardId(0);
        let (node, ahead_us) = self.worst(|offset| offset.confirmed_us);
        if is_first_shard {
            metrics.clock_difference_ms.set(self.worst(|offset| offset.last_us).1.unsigned_abs() / 1_000);
        }
        let differs = ahead_us.unsigned_abs() >= STEP_US;
        let was_reported = std::mem::replace(&mut self.is_reported, differs);
        if differs && !was_reported && is_first_shard {
            let node = nodes.get(node).map(|node| node.id);
            tracing::warn!(
                ?node,
                ahead = seconds(ahead_us),
                "the clock of another node differs from this node's clock: synchronise both with NTP. Until then, \
                 sessions and messages expire by the clock that most nodes have"
            );
        }
    }

    /// Notifies the services and the sessions if the clock for stored dates has changed.
    fn agree_on_dates(&mut self, hub: &mut Hub) {
        let agreed = self.median();
        if agreed.distance_us(hub.services.calendar()) >= FOLLOWED_US {
            hub.services.set_calendar(agreed);
        }
        let lead = self.lead();
        if lead != self.told_lead {
            self.told_lead = lead;
            hub.services.ask().set_clock_lead(lead);
        }
        hub.update_delays();
    }

    /// Whether it is time to call [`Self::set_own`].
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.read_at <= now
    }

    /// Records a reading of the wall clock.
    pub(crate) fn set_own(&mut self, hub: &mut Hub, nodes: &Nodes, reading: Calendar) {
        self.read_at = hub.clients.now + READ_INTERVAL;
        let before = std::mem::replace(&mut self.own, reading);
        let step = reading.ahead_us().saturating_sub(before.ahead_us());
        if step != 0 {
            self.others.iter_mut().for_each(|(_, other)| other.last_us = other.last_us.saturating_sub(step));
        }
        if step.unsigned_abs() >= STEP_US {
            if hub.clients.shard == ShardId(0) {
                hub.clients.metrics.clock_steps.add(1);
                tracing::warn!(
                    by = seconds(step),
                    "the clock of this machine was set: sessions and messages keep the time that they have left. \
                     Make sure that the clock is set before the broker starts (time-sync.target)"
                );
            }
            hub.clients.reckon_credentials(step);
        }
        self.compare(&hub.clients, &mut hub.remotes, nodes);
        self.agree_on_dates(hub);
    }

    fn compare(&mut self, clients: &Clients, remotes: &mut Remotes, nodes: &Nodes) {
        let live = remotes.nodes();
        if let Some(lead) = self.lead_over(|node| !live.contains(node)) {
            self.lead_over_gone = lead;
        }
        self.others.retain(|node, _| live.contains(node));
        self.report_difference(clients, nodes);
        for node in live {
            let must_ask = clients.shard == ShardId(0) || !self.others.contains_key(&node);
            if must_ask && let Some(batch) = remotes.batch(Via::To(node)) {
                frames::put_ask_date(clients.now, batch);
            }
        }
    }

    /// Handles another node's reply with its time.
    pub(super) fn receive_date(
        &mut self,
        hub: &mut Hub,
        nodes: &Nodes,
        node: NodeIdx,
        asked_at: Instant,
        date: Instant,
    ) {
        let (now, is_first_shard) = (hub.clients.now, hub.clients.shard == ShardId(0));
        let took = now.since(asked_at);
        if is_first_shard {
            hub.services.ask().note_round_trip(node, took);
        }
        if asked_at > now || took > ROUND_TRIP_MAX {
            return;
        }
        let ahead_us = i64::try_from(i128::from(date.as_micros()) - i128::from((asked_at + took / 2).as_micros()));
        let clock = Calendar::ahead_by(ahead_us.unwrap_or(i64::MAX));
        if is_first_shard {
            hub.peers.broadcast(|| ShardMessage::Clock(node, clock));
        }
        self.set_other(hub, nodes, node, clock);
    }

    /// Records the wall clock of another node.
    pub(crate) fn set_other(&mut self, hub: &mut Hub, nodes: &Nodes, node: NodeIdx, clock: Calendar) {
        self.note(node, clock.ahead_us().saturating_sub(self.own.ahead_us()));
        self.report_difference(&hub.clients, nodes);
        self.agree_on_dates(hub);
    }
}

fn seconds(us: i64) -> String {
    format!("{:+.1} s", us as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lead_counts_only_slower_clocks_that_are_not_corrected() {
        let mut clocks = Clocks::default();
        for (node, ahead_us) in [(1, 900_000), (2, -700_000), (3, -5_000_000)] {
            (0..2).for_each(|_| clocks.note(NodeIdx(node), ahead_us));
        }
        assert_eq!(clocks.lead(), ClockLead { known: Duration::from_millis(700), unknown: Duration::from_millis(500) });
    }

    #[test]
    fn one_reply_with_an_old_time_is_not_reported() {
        let mut clocks = Clocks::default();
        let reported = [-1_200_000, 0, -1_200_000, -1_300_000, 0].map(|ahead_us| {
            clocks.note(NodeIdx(1), ahead_us);
            clocks.worst(|offset| offset.confirmed_us).1
        });
        assert_eq!(reported, [0, 0, 0, -1_200_000, 0]);
    }
}

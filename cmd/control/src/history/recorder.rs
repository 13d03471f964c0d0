//! Records the last hour of this node, whether or not anybody watches: an operator opens the page after the event.

use super::History;
use crate::Answer;
use crate::calls::Call;
use crate::calls::walk::ListParts;
use crate::cells::nodes;
use crate::inserted;
use crate::local::Local;
use crate::local::tasks::spawn;
use crate::tenants::figures::Count;
use bifro_access::lock;
use bifro_api_types::Timestamp;
use bifro_api_types::ranges::Leaderless;
use bifro_api_types::status::{RefusalCount, Sample};
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::timing::FAILOVER;
use bifro_events::clock;
use bifro_events::reports::refusals::is_refusal;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time between two looks at the nodes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two readings. They are taken at its multiples, so that those of all nodes can be added.
const STEP_MS: u64 = 10_000;
/// The steps of a minute, and of an hour.
const MINUTE: usize = 6;
const HOUR: usize = 360;

calls! { Local: ListLed = "list_led" }

/// The counters of a node at one time.
#[derive(Debug)]
struct Reading {
    at: Timestamp,
    taken: Instant,
    clients: u64,
    /// Messages received and sent, bytes received and sent, connects.
    counters: [u64; 5],
    /// In the order of [`refusal_counts`].
    refusals: Vec<u64>,
}

fn sample_between(before: &Reading, now: &Reading) -> Sample {
    let seconds = (now.taken - before.taken).as_secs_f64().max(1.0);
    let rate =
        |at: usize| (now.counters[at].saturating_sub(before.counters[at]) as f64 / seconds * 10.0).round() / 10.0;
    Sample {
        at: now.at,
        clients: now.clients,
        messages_received_per_s: rate(0),
        messages_sent_per_s: rate(1),
        bytes_received_per_s: rate(2),
        bytes_sent_per_s: rate(3),
        connects_per_s: rate(4),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Recording {
    readings: VecDeque<Reading>,
    /// The sessions of each range, as its leader has last reported them. Without a leader nobody can count them.
    sessions: HashMap<RangeId, u64>,
}

impl Recording {
    pub(crate) fn samples(&self) -> Vec<Sample> {
        let pairs = self.readings.iter().zip(self.readings.iter().skip(1));
        pairs.map(|(before, now)| sample_between(before, now)).collect()
    }

    /// The sessions of `ranges`. One that was never counted is taken as the mean of the others, because a hash spreads
    /// sessions evenly. `None` if that is needed and no range was counted.
    pub(crate) fn sessions_of(&self, ranges: &[RangeId]) -> Option<u64> {
        let counts: Vec<u64> = ranges.iter().filter_map(|range| self.sessions.get(range).copied()).collect();
        let estimate = match (ranges.len() - counts.len()) as u64 {
            0 => 0,
            uncounted => (uncounted * self.sessions.values().sum::<u64>()).checked_div(self.sessions.len() as u64)?,
        };
        Some(counts.iter().sum::<u64>() + estimate)
    }
}

/// Asks a node for the ranges that it leads, with their numbers of sessions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListLed {}

impl Call for ListLed {
    type Answer = Vec<(u16, u64)>;

    async fn run(self, local: &Arc<Local>) -> Answer<Self::Answer> {
        Ok(ListParts {}.run(local).await?.served)
    }
}

/// Runs as long as the node.
pub(crate) async fn record(history: Arc<History>) {
    let mut last_step = None;
    loop {
        history.local.state.note_replaced_nodes();
        let step = clock::now().0 / STEP_MS;
        if last_step != Some(step) {
            last_step = Some(step);
            take_reading(&history, Timestamp(step * STEP_MS)).await;
            // Apart, because it waits for others.
            spawn(record_ranges(history.clone(), step));
        }
        let (nodes, leaderless) =
            (nodes::page(&history.local.state.cluster, &HashMap::new()).nodes, leaderless(&history));
        {
            let mut changes = lock(&history.changes);
            changes.see_nodes(&nodes);
            changes.see_leaderless(leaderless.map_or(0, |leaderless| leaderless.ranges.len()));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

async fn take_reading(history: &History, at: Timestamp) {
    let counted = history.peers.call_here(Count { tenants: Vec::new() }).await.expect("counting cannot fail");
    let (all, connects) = (counted.all, counted.totals.connects);
    let counters = [all.messages_received, all.messages_sent, all.bytes_received, all.bytes_sent, connects];
    let refusals = refusal_counts(&history.local).map(|(_, count)| count).collect();
    let readings = &mut lock(&history.recording).readings;
    // The clock may have been set back.
    readings.retain(|reading| reading.at < at && at.0 - reading.at.0 <= HOUR as u64 * STEP_MS);
    readings.push_back(Reading { at, taken: Instant::now(), clients: all.clients, counters, refusals });
}

/// Asks this node, and one other in turn, so that the cost does not grow with the cluster.
async fn record_ranges(history: Arc<History>, turn: u64) {
    if history.local.state.cluster.handle().is_none() {
        return;
    }
    let (me, others): (Vec<_>, Vec<_>) = history.peers.members().0.into_iter().partition(|one| one.remote.is_none());
    for member in me.iter().chain(others.get(turn as usize % others.len().max(1))) {
        let Ok(led) = history.peers.call(member, ListLed {}).await else { continue };
        if member.remote.is_none() {
            let ranges = led.iter().map(|(range, _)| *range).collect();
            lock(&history.changes).see_led(member.id.to_string(), ranges);
        }
        let named = |(range, sessions)| (RangeId::of(RangeKind::Inbox, RangeIdx(range)), sessions);
        lock(&history.recording).sessions.extend(led.into_iter().map(named));
    }
}

pub(crate) fn leaderless(history: &History) -> Option<Leaderless> {
    let (_, longest) = history.local.state.storage.get()?.unled_for(FAILOVER)?;
    let unled = history.local.state.unled();
    Some(Leaderless {
        ranges: unled.iter().map(ToString::to_string).collect(),
        for_s: longest.as_secs(),
        sessions: lock(&history.recording).sessions_of(&unled),
    })
}

fn refusal_counts(local: &Local) -> impl Iterator<Item = (&'static str, u64)> {
    local.state.events.counts().filter(|(kind, _)| is_refusal(*kind)).map(|(kind, count)| (kind.name(), count))
}

/// The causes for which this node has refused somebody in the last hour.
pub(crate) fn recent_refusals(history: &History) -> BTreeMap<String, RefusalCount> {
    let readings = &lock(&history.recording).readings;
    let count = |(at, (kind, now)): (usize, (&str, u64))| {
        let since = |steps: usize| {
            let then = readings.get(readings.len().saturating_sub(steps + 1));
            now.saturating_sub(then.map_or(0, |reading| reading.refusals[at]))
        };
        let count = RefusalCount { last_minute: since(MINUTE), last_hour: since(HOUR) };
        (count.last_hour > 0).then(|| (kind.to_owned(), count))
    };
    inserted(refusal_counts(&history.local).enumerate().filter_map(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_that_was_never_counted_is_taken_as_the_mean_of_the_others() {
        let ranges = [0, 1, 2, 3].map(|nth| RangeId::of(RangeKind::Inbox, RangeIdx(nth)));
        let mut recording = Recording::default();
        assert_eq!((recording.sessions_of(&[]), recording.sessions_of(&ranges)), (Some(0), None));
        recording.sessions.extend([(ranges[0], 10), (ranges[1], 21)]);
        assert_eq!(recording.sessions_of(&ranges[..1]), Some(10));
        assert_eq!(recording.sessions_of(&ranges[1..]), Some(21 + 31));
    }
}

//! Every message of a run and what became of it. Loss, order, duplicates and silences are read from here.
//!
//! A *flow* is what one publisher sends to one topic. A message *waits* from the time it is due until it, or a later
//! one of its flow, arrives. The longest wait is the *silence*: unlike the time between two arrivals, it does not
//! depend on how seldom a device gets a message. Times count from the start of the run.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// Flows that are measured together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Group {
    BystandersQos0,
    BystandersQos1,
    Commands,
    Telemetry,
    Qos0,
    Qos1,
    Qos2,
    Retained,
    Shared,
    Broadcasts,
    Wills,
    /// Here and in the next group, a message stands for a request, and arrives with the answer.
    Connect,
    Subscribe,
}

impl Group {
    /// The groups of every run.
    pub(super) const ALL: [Self; 4] = [Self::BystandersQos0, Self::BystandersQos1, Self::Commands, Self::Telemetry];

    /// The groups that `--maintenance` adds.
    pub(super) const ADDED: [Self; 9] = [
        Self::Connect,
        Self::Subscribe,
        Self::Qos0,
        Self::Qos1,
        Self::Qos2,
        Self::Retained,
        Self::Shared,
        Self::Broadcasts,
        Self::Wills,
    ];

    /// A shared group has no order [MQTT5-4.6.0-6], nor have the packets of different clients.
    const fn has_order(self) -> bool {
        !matches!(self, Self::Telemetry | Self::Shared | Self::Wills | Self::Connect | Self::Subscribe)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::BystandersQos0 => "bystanders, QoS 0",
            Self::BystandersQos1 => "bystanders, QoS 1",
            Self::Commands => "commands",
            Self::Telemetry => "telemetry",
            Self::Qos0 => "QoS 0",
            Self::Qos1 => "QoS 1",
            Self::Qos2 => "QoS 2",
            Self::Retained => "retained, QoS 1",
            Self::Shared => "shared, QoS 2",
            Self::Broadcasts => "broadcasts",
            Self::Wills => "wills",
            Self::Connect => "CONNECT",
            Self::Subscribe => "SUBSCRIBE",
        }
    }
}

/// What became of the messages of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(super) struct Tally {
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
    /// Duplicates are not included.
    pub(super) received: u64,
    /// Acknowledged, and not received.
    pub(super) lost: u64,
    pub(super) reordered: u64,
    pub(super) duplicates: u64,
}

/// What the clients of nodes in service have noticed of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(super) struct Noticed {
    pub(super) checked: u64,
    /// Not received or not answered, at any QoS.
    pub(super) lost: u64,
    pub(super) duplicates: u64,
    pub(super) reordered: u64,
    pub(super) refused: u64,
    /// Until the message has arrived, and its publisher has the last answer.
    pub(super) longest_wait_s: f64,
    /// When that wait began.
    pub(super) longest_at_s: f64,
}

#[derive(Debug)]
struct Message {
    flow: usize,
    due: Duration,
    arrived: Option<Duration>,
    waited_until: Option<Duration>,
    is_acknowledged: bool,
    is_refused: bool,
    /// Since when its publisher expects nothing more.
    answered: Option<Duration>,
    is_overtaken: bool,
    duplicates: u32,
}

#[derive(Debug)]
struct Flow {
    group: Group,
    waiting: VecDeque<usize>,
}

/// Flows and messages, each numbered from zero.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    flows: Vec<Flow>,
    messages: Vec<Message>,
}

impl Ledger {
    pub(super) fn add_flow(&mut self, group: Group) -> usize {
        self.flows.push(Flow { group, waiting: VecDeque::new() });
        self.flows.len() - 1
    }

    pub(super) fn add_message(&mut self, flow: usize, due: Duration) -> usize {
        let number = self.messages.len();
        self.flows[flow].waiting.push_back(number);
        self.messages.push(Message {
            flow,
            due,
            arrived: None,
            waited_until: None,
            is_acknowledged: false,
            is_refused: false,
            answered: Some(due),
            is_overtaken: false,
            duplicates: 0,
        });
        number
    }

    /// The flow of message `number` and when it was due, if there is such a message.
    pub(super) fn origin(&self, number: usize) -> Option<(usize, Duration)> {
        self.messages.get(number).map(|message| (message.flow, message.due))
    }

    pub(super) fn acknowledge(&mut self, number: usize) {
        self.messages[number].is_acknowledged = true;
    }

    pub(super) fn refuse(&mut self, number: usize) {
        self.messages[number].is_refused = true;
    }

    /// Notes the time of the last answer, or with `None` that an answer is expected.
    pub(super) fn set_answered(&mut self, number: usize, at: Option<Duration>) {
        self.messages[number].answered = at;
    }

    /// Whether message `number` has arrived and is answered.
    pub(super) fn is_done(&self, number: usize) -> bool {
        self.messages[number].arrived.and(self.messages[number].answered).is_some()
    }

    pub(super) fn arrive(&mut self, number: usize, now: Duration) {
        let message = &mut self.messages[number];
        if message.arrived.is_some() {
            message.duplicates += 1;
            return;
        }
        message.arrived = Some(now);
        message.is_overtaken = message.waited_until.is_some();
        let waiting = &mut self.flows[message.flow].waiting;
        let ended = waiting.partition_point(|earlier| *earlier <= number);
        for earlier in waiting.drain(..ended) {
            self.messages[earlier].waited_until = Some(now);
        }
    }

    /// Whether message `number` waits, and no later one could end that.
    pub(super) fn is_last_waiting(&self, number: usize) -> bool {
        self.flows[self.messages[number].flow].waiting.back() == Some(&number)
    }

    /// For how long the oldest waiting message of `flow` has been due.
    pub(super) fn wait(&self, flow: usize, now: Duration) -> Duration {
        self.flows[flow].waiting.front().map_or(Duration::ZERO, |oldest| now.saturating_sub(self.messages[*oldest].due))
    }

    /// The longest [`Self::wait`] in `group`.
    pub(super) fn longest_wait(&self, group: Group, now: Duration) -> Duration {
        let flows = (0..self.flows.len()).filter(|flow| self.flows[*flow].group == group);
        flows.map(|flow| self.wait(flow, now)).max().unwrap_or_default()
    }

    /// The longest wait among the flows of `group` that are `chosen`, as far as it lies in `window`.
    pub(super) fn silence(
        &self,
        group: Group,
        window: &Range<Duration>,
        chosen: impl Fn(usize) -> bool,
    ) -> Option<Duration> {
        let inside = |message: &Message| {
            let end = message.waited_until.map_or(window.end, |until| until.min(window.end));
            end.checked_sub(message.due.max(window.start))
        };
        self.of(group).filter(|message| chosen(message.flow)).filter_map(inside).max()
    }

    /// The length of each stretch of `window` in which messages of `group` waited for longer than `least`. Waits that
    /// overlap are one stretch.
    pub(super) fn silences(&self, group: Group, window: &Range<Duration>, least: Duration) -> Vec<Duration> {
        let mut stretches: Vec<Range<Duration>> = Vec::new();
        for wait in self.waits(group, window).filter(|wait| wait.end - wait.start > least) {
            match stretches.last_mut() {
                Some(last) if wait.start <= last.end => last.end = last.end.max(wait.end),
                _ => stretches.push(wait),
            }
        }
        stretches.iter().map(|stretch| stretch.end - stretch.start).collect()
    }

    /// The wait that 99 % of the messages of `group` did not exceed, among those that were due in `window`.
    pub(super) fn p99(&self, group: Group, window: &Range<Duration>) -> Option<Duration> {
        let mut waits: Vec<_> = self.waits(group, window).map(|wait| wait.end - wait.start).collect();
        let rank = (waits.len() * 99).div_ceil(100).checked_sub(1)?;
        Some(*waits.select_nth_unstable(rank).1)
    }

    /// The waits that began in `window`, in order. Those that still last count until its end.
    fn waits(&self, group: Group, window: &Range<Duration>) -> impl Iterator<Item = Range<Duration>> {
        let due = self.of(group).filter(|message| window.contains(&message.due));
        due.map(|message| message.due..message.waited_until.unwrap_or(window.end))
    }

    /// For each `step` until `end`: the messages of `group` that arrived in it, and the longest wait so far of those
    /// that waited in it.
    pub(super) fn series(&self, group: Group, step: Duration, end: Duration) -> Vec<(u32, Duration)> {
        let index = |time: Duration| time.min(end).div_duration_f64(step) as usize;
        let mut series = vec![(0, Duration::ZERO); index(end) + 1];
        for message in self.of(group) {
            if let Some(arrived) = message.arrived {
                series[index(arrived)].0 += 1;
            }
            let until = message.waited_until.unwrap_or(end);
            let first = index(message.due);
            for ((_, longest), at) in series[first..=index(until)].iter_mut().zip(first as u32..) {
                *longest = until.min(step * (at + 1)).saturating_sub(message.due).max(*longest);
            }
        }
        series
    }

    pub(super) fn tally(&self, group: Group) -> Tally {
        let mut tally = Tally::default();
        for message in self.of(group) {
            // A refused message may still arrive, at any time.
            let has_order = group.has_order() && (message.is_acknowledged || group == Group::BystandersQos0);
            tally.sent += 1;
            tally.acknowledged += u64::from(message.is_acknowledged);
            tally.received += u64::from(message.arrived.is_some());
            tally.lost += u64::from(message.is_acknowledged && message.arrived.is_none());
            tally.reordered += u64::from(has_order && message.is_overtaken);
            tally.duplicates += u64::from(message.duplicates);
        }
        tally
    }

    /// Checks the messages of `group` that were due in `window`. `are_served` tells for a flow and a time whether its
    /// publisher and its receiver were clients of nodes in service.
    pub(super) fn noticed(
        &self,
        group: Group,
        window: &Range<Duration>,
        are_served: impl Fn(usize, Duration) -> [bool; 2],
    ) -> Noticed {
        let mut noticed = Noticed::default();
        for message in self.of(group).filter(|message| window.contains(&message.due)) {
            let [true, is_receiver_served] = are_served(message.flow, message.due) else { continue };
            let mut done = message.answered;
            if is_receiver_served {
                done = done.zip(message.arrived).map(|(answered, arrived)| answered.max(arrived));
                noticed.duplicates += u64::from(message.duplicates);
                noticed.reordered += u64::from(group.has_order() && message.is_overtaken);
            }
            noticed.checked += 1;
            noticed.refused += u64::from(message.is_refused);
            noticed.lost += u64::from(done.is_none() && !message.is_refused);
            let wait_s = done.unwrap_or_default().saturating_sub(message.due).as_secs_f64();
            if wait_s > noticed.longest_wait_s {
                (noticed.longest_wait_s, noticed.longest_at_s) = (wait_s, message.due.as_secs_f64());
            }
        }
        noticed
    }

    fn of(&self, group: Group) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |message| self.flows[message.flow].group == group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// One flow whose three messages are due at 0, 10 and 20 s. Arrivals are a number and a time.
    fn ledger(group: Group, acknowledged: &[usize], arrivals: &[(usize, u64)]) -> Ledger {
        let mut ledger = Ledger::default();
        let flow = ledger.add_flow(group);
        for due in [0, 10, 20] {
            ledger.add_message(flow, s(due));
        }
        acknowledged.iter().for_each(|number| ledger.acknowledge(*number));
        arrivals.iter().for_each(|(number, at)| ledger.arrive(*number, s(*at)));
        ledger
    }

    /// Lost, reordered, duplicates.
    fn faults(group: Group, acknowledged: &[usize], arrivals: &[usize]) -> (u64, u64, u64) {
        let arrivals: Vec<_> = arrivals.iter().map(|number| (*number, 30)).collect();
        let tally = ledger(group, acknowledged, &arrivals).tally(group);
        (tally.lost, tally.reordered, tally.duplicates)
    }

    #[test]
    fn an_acknowledged_message_that_does_not_arrive_is_lost_even_if_it_is_the_last() {
        assert_eq!(faults(Group::Commands, &[0, 1, 2], &[0, 1, 2]), (0, 0, 0));
        assert_eq!(faults(Group::Commands, &[0, 1, 2], &[0, 2]), (1, 0, 0));
        assert_eq!(faults(Group::Telemetry, &[0, 1, 2], &[0, 1]), (1, 0, 0));
        assert_eq!(faults(Group::Commands, &[0, 2], &[0, 2]), (0, 0, 0));
    }

    #[test]
    fn a_swap_is_found_where_order_is_promised() {
        assert_eq!(faults(Group::Commands, &[0, 1, 2], &[0, 2, 1]), (0, 1, 0));
        assert_eq!(faults(Group::BystandersQos0, &[], &[1, 0]), (0, 1, 0));
        assert_eq!(faults(Group::Commands, &[0, 2], &[0, 2, 1]), (0, 0, 0));
        assert_eq!(faults(Group::Telemetry, &[0, 1, 2], &[0, 2, 1]), (0, 0, 0));
    }

    #[test]
    fn each_end_of_a_flow_counts_while_its_node_is_in_service() {
        let mut ledger = ledger(Group::Qos2, &[], &[(1, 11), (0, 12), (0, 13)]);
        ledger.set_answered(1, Some(s(15)));
        ledger.refuse(0);
        let noticed = |ledger: &Ledger, ends| ledger.noticed(Group::Qos2, &(s(0)..s(30)), |_, _| ends);
        let publisher =
            Noticed { checked: 3, refused: 1, longest_wait_s: 5.0, longest_at_s: 10.0, ..Noticed::default() };
        let both =
            Noticed { lost: 1, duplicates: 1, reordered: 1, longest_wait_s: 12.0, longest_at_s: 0.0, ..publisher };
        assert_eq!(noticed(&ledger, [true, true]), both);
        assert_eq!(noticed(&ledger, [true, false]), publisher);
        assert_eq!(noticed(&ledger, [false, true]), Noticed::default());
        ledger.set_answered(1, None);
        assert_eq!(noticed(&ledger, [true, false]).lost, 1);
    }

    #[test]
    fn a_duplicate_is_counted_and_is_no_swap() {
        assert_eq!(faults(Group::Commands, &[0, 1, 2], &[0, 1, 0, 1, 2]), (0, 0, 2));
    }

    #[test]
    fn silence_is_the_wait_for_a_message_and_not_the_time_between_two() {
        let silence =
            |arrivals, window| ledger(Group::Commands, &[], arrivals).silence(Group::Commands, &window, |_| true);
        assert_eq!(silence(&[(0, 1), (1, 13), (2, 21)], s(0)..s(30)), Some(s(3)));
        assert_eq!(silence(&[(0, 1), (2, 21)], s(0)..s(30)), Some(s(11)), "a later message ends the wait");
        assert_eq!(silence(&[(0, 1)], s(15)..s(19)), Some(s(4)), "only the part in the window counts");
        assert_eq!(silence(&[(0, 1)], s(2)..s(9)), None);
    }

    #[test]
    fn long_waits_that_overlap_are_one_silence() {
        let silences =
            |arrivals| ledger(Group::Commands, &[], arrivals).silences(Group::Commands, &(s(0)..s(30)), s(1));
        assert_eq!(silences(&[(0, 2), (1, 11), (2, 23)]), [s(2), s(3)]);
        assert_eq!(silences(&[(0, 12), (1, 14)]), [s(14), s(10)]);
    }

    #[test]
    fn the_p99_leaves_out_the_slowest_hundredth_and_what_was_due_earlier() {
        let mut ledger = Ledger::default();
        for number in 0..300 {
            let flow = ledger.add_flow(Group::Commands);
            ledger.add_message(flow, s(number as u64));
            ledger.arrive(number, s(300));
        }
        assert_eq!(ledger.p99(Group::Commands, &(s(100)..s(300))), Some(s(198)));
        assert_eq!(ledger.p99(Group::Commands, &(s(315)..s(300))), None);
    }

    #[test]
    fn a_series_shows_a_wait_as_it_grows() {
        let series = ledger(Group::Commands, &[], &[(0, 1), (1, 17), (2, 21)]).series(Group::Commands, s(5), s(24));
        assert_eq!(series, [(1, s(1)), (0, s(0)), (0, s(5)), (1, s(7)), (1, s(1))]);
    }
}

//! Delayed messages: their order, their window, their quota, and what a new leader or a new clock does to them.

use super::disk::{self, Page, Records};
use super::*;
use crate::record::DelayEnvelope;
use bifro_core::changes::{Change, Changes};
use bifro_core::delayed::{ClockLead, Delay, DelayedId, DelayedOp, DelayedOutcome, DelayedScan, WaitingMessage};
use bifro_core::ports::{InternalState, Origin, StoredPublish};
use bifro_core::time::Calendar;
use core::time::Duration;
use proptest::prelude::*;

const HOUR_US: i64 = 3_600_000_000;
const START: u64 = 10_000;

/// A table with its records. It has a window of two messages.
struct Rig {
    table: InboxTable,
    tenant: Arc<TenantCtx>,
    records: Records,
    now: Instant,
    /// The read under way, with what it has found.
    read: Option<(u32, Page)>,
    /// Payloads that were sent. A repetition ends with `!`.
    sent: Vec<String>,
    internals: Vec<StoredPublish>,
    /// The Message Expiry Interval of new messages, and when the sent ones expire.
    lifetime: Option<Duration>,
    expiries: Vec<Instant>,
    outcome: Option<DelayedOutcome>,
}

fn tenant(space_bytes: u64) -> Arc<TenantCtx> {
    let quota =
        Quota::new(&QuotaLimits { total_persistent_session_space_bytes: space_bytes, ..QuotaLimits::default() });
    Arc::new(TenantCtx {
        idx: TenantIdx(0),
        name: "t".into(),
        settings: TenantSettings::default(),
        quota: quota.into(),
    })
}

impl Rig {
    fn new() -> Self {
        let (table, records) = (InboxTable::durable(RangeIdx(0), SEED), Records::new());
        Self {
            table,
            tenant: tenant(0),
            records,
            now: at(START),
            read: None,
            sent: vec![],
            internals: vec![],
            lifetime: None,
            expiries: vec![],
            outcome: None,
        }
    }

    /// The next leader, whose clock is ahead by so much.
    fn successor(&self, ahead_us: i64) -> Self {
        let mut next = Self { records: self.records.clone(), now: self.now, ..Self::new() };
        next.table.set_calendar(Calendar::ahead_by(ahead_us));
        let mut loader = Loader::new(next.table, 0);
        disk::load(&mut loader, &next.records, &next.tenant);
        Self { table: loader.finish(self.now, Some(InboxSeq(1)), &mut vec![]), ..next }
    }

    /// Writes the changes, and then carries out the effects. A read is only begun.
    fn step<T>(&mut self, call: impl FnOnce(&mut InboxTable, Instant, &mut Vec<InboxEffect>) -> T) -> T {
        let mut effects = vec![];
        let result = call(&mut self.table, self.now, &mut effects);
        self.table.seal();
        for change in Changes::read(&self.table.changes().expect("it is durable").take()) {
            match change.expect("just written") {
                Change::Put { key, value, .. } => self.records.insert(key.to_vec(), value.to_vec()),
                Change::Delete { key } => self.records.remove(key),
            };
        }
        for effect in effects {
            match effect {
                InboxEffect::Publish(DuePublish::Delayed(due)) => {
                    let payload = str::from_utf8(due.delayed.message.payload()).expect("text");
                    self.sent.push(format!("{payload}{}", if due.stored.is_repeated { "!" } else { "" }));
                    self.internals.push(due.stored);
                    self.expiries.extend(due.expiry_at);
                }
                InboxEffect::ReadDelayed { schedule, spans, .. } => {
                    assert!(self.read.replace((schedule, Page::read_all(&self.records, &spans))).is_none());
                }
                InboxEffect::DelayedDone { outcome, .. } => self.outcome = Some(outcome),
                _ => {}
            }
        }
        self.table.validate();
        assert_eq!(
            self.tenant.quota.used(Resource::TotalPersistentSessionSpaceBytes),
            self.table.delayed_totals().bytes
        );
        result
    }

    fn answer_read(&mut self) -> bool {
        let Some((schedule, page)) = self.read.take() else { return false };
        self.step(|table, now, effects| table.delayed_read(now, schedule, page.fetched(), effects)).expect("whole");
        true
    }

    fn fire(&mut self) -> bool {
        let is_due = self.table.next_timeout().is_some_and(|at| at <= self.now);
        self.step(|table, now, effects| table.handle_timeout(now, effects));
        is_due
    }

    /// Returns what is sent until this second. No receiver answers.
    fn run_to(&mut self, seconds: u64) -> Vec<String> {
        self.now = at(START + seconds);
        while self.answer_read() || self.fire() {}
        core::mem::take(&mut self.sent)
    }

    fn finish_all(&mut self) {
        for internal in core::mem::take(&mut self.internals) {
            self.step(|table, now, _| table.vacate_internal(now, internal));
        }
    }

    /// As [`Self::run_to`], with receivers that answer.
    fn drain(&mut self, seconds: u64) -> Vec<String> {
        let mut sent = self.run_to(seconds);
        while !self.internals.is_empty() {
            self.finish_all();
            sent.extend(self.run_to(seconds));
        }
        sent
    }

    fn offer(&mut self, delay: Delay, payload: &str, origin: Option<Origin>) -> bool {
        let (message, tenant) = (message(payload, QoS::ExactlyOnce), self.tenant.clone());
        let view = MessageView { expiry_at: self.lifetime.map(|lifetime| self.now + lifetime), ..message.view() };
        let envelope = DelayEnvelope::new(delay, &view, &client("c"), self.now, self.now);
        let envelope = envelope.around(&view).to_message();
        self.step(|table, now, effects| table.delay(now, TO, &tenant, (&envelope, origin), effects))
    }

    fn delay(&mut self, seconds: u64, payload: &str) -> bool {
        self.offer(Delay::For(Duration::from_secs(seconds)), payload, None)
    }

    fn operate(&mut self, op: DelayedOp) -> (Vec<WaitingMessage>, Option<DelayedId>) {
        let tenant = self.tenant.clone();
        self.step(|table, now, effects| table.operate_on_delayed(now, 1, &tenant, op, effects));
        while self.answer_read() {}
        let Some(DelayedOutcome::Done(messages, next)) = self.outcome.take() else { panic!("it is not done") };
        (messages, next)
    }

    fn walk(&mut self, op: fn(DelayedScan) -> DelayedOp) -> Vec<WaitingMessage> {
        let (mut all, mut next) = (vec![], Some(DelayedId::default()));
        while let Some(from) = next {
            let some;
            (some, next) = self.operate(op(DelayedScan { from, to: None, limit: 3, filter: None, selection: None }));
            all.extend(some);
        }
        all
    }
}

const NONE: [&str; 0] = [];

#[test]
fn the_expiry_of_an_overdue_message_counts_from_its_due_time_also_after_a_restore() {
    let mut rig = Rig { lifetime: Some(Duration::from_secs(60)), ..Rig::new() };
    rig.delay(10, "late");
    let mut restored = Rig { now: at(START + 30), ..Rig::new() };
    restored.operate(DelayedOp::Restore(rig.walk(DelayedOp::Export)));
    for mut rig in [rig.successor(0), restored] {
        assert_eq!(rig.drain(40), ["late"]);
        assert_eq!(rig.expiries, [at(START + 70)]);
    }
}

#[test]
fn a_backup_has_a_due_message_until_its_receivers_have_it() {
    let mut rig = Rig::new();
    rig.delay(10, "due");
    assert_eq!(rig.run_to(11), ["due"]);
    assert_eq!([rig.walk(DelayedOp::List).len(), rig.walk(DelayedOp::Export).len()], [0, 1]);
    assert_eq!(rig.table.delayed_of(&rig.tenant.name).0, 1);
    rig.finish_all();
    assert!(rig.walk(DelayedOp::Export).is_empty());
}

#[test]
fn a_clock_that_may_be_ahead_waits_longer_and_most_for_the_messages_of_an_earlier_leader() {
    let mut rig = Rig::new();
    rig.delay(10, "inherited");
    let mut next = rig.successor(0);
    let lead = ClockLead { known: Duration::from_secs(2), unknown: Duration::from_secs(4) };
    next.table.set_send_window(SendWindow::of(DelayedTotals::default(), lead));
    next.delay(20, "own");
    assert_eq!([15, 16, 21, 23].map(|seconds| next.drain(seconds)), [&[][..], &["inherited"], &[], &["own"]]);
}

#[test]
fn messages_come_when_they_are_due_and_leave_no_record() {
    let mut rig = Rig::new();
    for (seconds, payload) in [(60, "c"), (10, "a"), (10, "b"), (0, "now")] {
        rig.delay(seconds, payload);
    }
    rig.offer(Delay::Until(at(START + 30)), "dated", None);
    rig.offer(Delay::Until(at(1)), "past", None);
    assert_eq!(rig.drain(9), ["now", "past"]);
    assert_eq!([rig.drain(11), rig.drain(29), rig.drain(30)], [&["a", "b"][..], &[], &["dated"]]);
    assert_eq!([rig.drain(59), rig.drain(60)], [&[][..], &["c"]]);
    assert_eq!((rig.records.len(), rig.table.next_timeout()), (0, None));
}

#[test]
fn a_slow_receiver_keeps_the_window_shut_but_holds_up_no_transfer() {
    let mut rig = Rig::new();
    ["a", "b", "c", "d"].iter().for_each(|payload| _ = rig.delay(1, payload));
    assert_eq!(rig.run_to(2), ["a", "b"]);
    assert!(rig.table.is_sending());
    for internal in rig.internals.clone() {
        assert!(rig.step(|table, now, effects| table.finish_internal(now, internal, effects)));
        assert_eq!(rig.table.internal_state(internal), InternalState::Gone);
    }
    assert!(rig.run_to(3).is_empty() && !rig.table.is_sending());
    assert_eq!(rig.successor(0).drain(3), ["c", "d"]);
    rig.finish_all();
    assert_eq!(rig.drain(3), ["c", "d"]);
}

#[test]
fn a_large_message_goes_alone_and_waits_while_the_shard_has_too_many() {
    let (mut rig, large) = (Rig::new(), "x".repeat(1_000));
    ["a", &large, "b"].iter().for_each(|payload| _ = rig.delay(1, payload));
    assert_eq!(rig.run_to(2), ["a"]);
    let crowded = DelayedTotals { sending_bytes: u64::MAX, ..DelayedTotals::default() };
    rig.table.set_send_window(SendWindow::of(crowded, ClockLead::NONE));
    assert_eq!(rig.drain(3), NONE);
    rig.table.set_send_window(SendWindow::default());
    assert_eq!(rig.run_to(4), [large]);
    assert_eq!(rig.drain(4), ["b"]);
}

#[test]
fn a_nearly_full_disk_holds_all_but_the_messages_that_were_begun() {
    let mut rig = Rig::new();
    ["a", "b", "c"].iter().for_each(|payload| _ = rig.delay(1, payload));
    assert_eq!(rig.run_to(2), ["a", "b"]);
    let mut next = rig.successor(0);
    next.table.set_send_window(SendWindow::default().with_space(true));
    assert_eq!(next.drain(3), ["a!", "b!"]);
    assert_eq!((next.drain(9), next.table.delayed_totals().held), (vec![], 1));
    next.table.set_send_window(SendWindow::default());
    assert_eq!((next.drain(10), next.table.delayed_totals().held), (vec!["c".into()], 0));
}

#[test]
fn waiting_messages_do_not_hold_each_other_when_the_quota_is_lowered() {
    let mut rig = Rig::new();
    ["a", "b", "c"].iter().for_each(|payload| _ = rig.delay(1, payload));
    rig.tenant.quota.set_limits(&QuotaLimits { total_persistent_session_space_bytes: 1, ..QuotaLimits::default() });
    assert_eq!(rig.drain(2), ["a", "b", "c"]);
}

#[test]
fn the_next_leader_repeats_what_was_begun_and_nobody_can_cancel_that() {
    let mut rig = Rig::new();
    ["a", "b", "c"].iter().for_each(|payload| _ = rig.delay(1, payload));
    assert_eq!(rig.run_to(2), ["a", "b"]);
    let mut next = rig.successor(0);
    assert_eq!(next.walk(DelayedOp::Cancel).len(), 1);
    assert_eq!(next.drain(2), ["a!", "b!"]);
    assert!(next.records.is_empty());
}

#[test]
fn a_repeated_publish_is_stored_once_and_the_quota_keeps_room_for_the_receivers() {
    let bytes = queued_bytes(&message("a", QoS::ExactlyOnce));
    let mut rig = Rig { tenant: tenant(8 * bytes), ..Rig::new() };
    let origin = Origin::numbered(None, 0, [1, 2, 3]);
    assert!((0..2).all(|_| rig.offer(Delay::For(Duration::from_secs(1)), "a", Some(origin))));
    assert_eq!((0..10).filter(|_| rig.delay(5, "b")).count(), 6);
    assert_eq!(rig.drain(4), ["a"]);
    assert_eq!((rig.delay(5, "c"), rig.delay(5, "d")), (true, false));
}

#[test]
fn no_step_of_the_clock_sends_a_message_early() {
    for ahead_us in [HOUR_US, -HOUR_US] {
        let mut rig = Rig::new();
        rig.delay(100, "a");
        rig.step(|table, _, _| table.set_calendar(Calendar::ahead_by(ahead_us)));
        for mut leader in [rig.successor(ahead_us), rig] {
            assert_eq!([leader.drain(99), leader.drain(100)], [&[][..], &["a"]]);
        }
    }
}

#[test]
fn a_clock_that_is_wrong_at_the_start_costs_at_most_the_time_since_the_last_write() {
    let mut rig = Rig::new();
    rig.delay(7_200, "a");
    rig.now = at(START + 10);
    let mut behind = rig.successor(-HOUR_US);
    assert_eq!([behind.drain(7_209), behind.drain(7_210)], [&[][..], &["a"]]);
    let mut ahead = rig.successor(HOUR_US);
    ahead.step(|table, _, _| table.set_calendar(Calendar::default()));
    assert_eq!([ahead.drain(7_199), ahead.drain(7_200)], [&[][..], &["a"]]);
}

#[test]
fn a_restore_keeps_dates_and_order_and_may_be_repeated() {
    let mut rig = Rig::new();
    let payloads = ["a", "b", "c", "d", "e", "f"];
    payloads.iter().enumerate().for_each(|(at, payload)| _ = rig.delay(if at < 2 { 5 } else { 60 }, payload));
    let saved = rig.walk(DelayedOp::List);
    let mut restored = Rig { now: at(START + 10), ..Rig::new() };
    restored.operate(DelayedOp::Restore(saved.clone()));
    restored.operate(DelayedOp::Restore(saved[2..].to_vec()));
    assert_eq!([restored.drain(59), restored.drain(61)], [&payloads[..2], &payloads[2..]]);
}

proptest! {
    /// Reads stay open while messages arrive, fall due and end.
    #[test]
    fn whatever_overlaps_each_message_comes_once_in_order_and_not_early(steps in prop::collection::vec(0_u64..9, 0..80)) {
        let (mut rig, mut due) = (Rig::new(), vec![]);
        for step in steps {
            match step {
                0..4 => {
                    rig.delay(step, &format!("{}", due.len()));
                    due.push((rig.now + Duration::from_secs(step), due.len()));
                }
                4 => _ = rig.answer_read(),
                5 => rig.finish_all(),
                6 => rig.now = rig.now + Duration::from_millis(700),
                _ => _ = rig.fire(),
            }
            prop_assert!(rig.sent.iter().all(|sent| due[sent.parse::<usize>().expect("a number")].0 <= rig.now));
        }
        due.sort_unstable();
        prop_assert_eq!(rig.drain(100), Vec::from_iter(due.iter().map(|(_, nth)| format!("{nth}"))));
        prop_assert!(rig.records.is_empty());
    }
}

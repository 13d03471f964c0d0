//! Setting the clock by hours does not change the remaining lifetime of a session.

use super::durable::Kept;
use super::*;
use bifro_core::time::Calendar;
use core::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

fn set_by(hours: i64) -> Calendar {
    Calendar::ahead_by(hours * HOUR.as_micros() as i64)
}

/// A session of client 1, detached with two hours to live. `calendars` are the clock before and after the detach.
fn left_for_two_hours(calendars: [Calendar; 2]) -> Kept {
    let mut kept = Kept::new();
    kept.now = at(24 * 3600);
    kept.attach(1, false);
    kept.table.set_calendar(calendars[0]);
    kept.detach(1, 2 * 3600);
    kept.table.set_calendar(calendars[1]);
    kept.pass(Duration::ZERO);
    kept
}

impl Kept {
    fn pass(&mut self, time: Duration) {
        self.now = self.now + time;
        self.run(|kept, effects| kept.table.handle_timeout(kept.now, effects));
    }

    /// The next process, on a machine whose clock shows what `calendar` does by now.
    fn restarted(&self, calendar: Calendar) -> Self {
        let (mut next, _) = self.recovered();
        next.now = calendar.date(self.now);
        next
    }

    fn sessions_after(mut self, time: Duration) -> u64 {
        self.pass(time);
        self.table.totals().inboxes
    }
}

#[test]
fn a_session_ends_when_it_should_whether_or_not_the_process_is_another_by_then() {
    for hours in [5, -5, 50 * 365 * 24] {
        for calendars in [[set_by(hours); 2], [set_by(0), set_by(hours)]] {
            let kept = || left_for_two_hours(calendars);
            let case = format!("{calendars:?}");
            assert_eq!(kept().sessions_after(HOUR), 1, "{case}");
            assert_eq!(kept().sessions_after(3 * HOUR), 0, "{case}");
            assert_eq!(kept().restarted(calendars[1]).sessions_after(HOUR), 1, "{case}, restarted");
            assert_eq!(kept().restarted(calendars[1]).sessions_after(3 * HOUR), 0, "{case}, restarted");
        }
    }
}

#[test]
fn a_session_of_an_earlier_process_ends_at_its_date_though_the_clock_was_wrong_at_the_start() {
    let started_behind = || {
        let mut kept = left_for_two_hours([set_by(0); 2]).restarted(set_by(-10));
        assert_eq!(kept.table.next_timeout(), Some(kept.now + 12 * HOUR));
        kept.table.set_calendar(set_by(10));
        kept
    };
    assert_eq!(started_behind().sessions_after(HOUR), 1);
    assert_eq!(started_behind().sessions_after(3 * HOUR), 0);
    // The date is correct, so it is not rewritten, and the next process finds it too.
    assert_eq!(started_behind().restarted(set_by(10)).sessions_after(HOUR), 1);
}

#[test]
fn a_session_that_was_written_and_loaded_under_the_wrong_clock_keeps_its_time() {
    let next_leader = Some(InboxSeq(1 << 40));
    for (first, hours) in [(next_leader, 1), (next_leader, 24), (next_leader, 50 * 365 * 24), (None, 50 * 365 * 24)] {
        let set = || {
            let (mut kept, _) = left_for_two_hours([set_by(0); 2]).loaded(first);
            kept.table.set_calendar(set_by(hours));
            kept.pass(Duration::ZERO);
            kept
        };
        assert_eq!((set().sessions_after(HOUR), set().sessions_after(3 * HOUR)), (1, 0), "{first:?} {hours}");
        assert_eq!(set().restarted(set_by(hours)).sessions_after(HOUR), 1, "{first:?} {hours}: its date is rewritten");
    }
    // The whole cluster has started in 1970, but the date is of the right clock.
    let (mut kept, _) = left_for_two_hours([set_by(50 * 365 * 24); 2]).loaded(next_leader);
    kept.table.set_calendar(set_by(50 * 365 * 24));
    assert_eq!(kept.sessions_after(3 * HOUR), 0);
}

#[test]
fn a_leader_that_comes_after_the_step_finds_sessions_whether_or_not_their_dates_were_rewritten() {
    let right = set_by(50 * 365 * 24);
    for written in [set_by(0), right] {
        for (time, sessions) in [(HOUR, 1), (3 * HOUR, 0)] {
            let mut table = InboxTable::durable(RangeIdx(0), 1);
            table.set_calendar(right);
            table.expect_dates_of(set_by(0));
            let (mut kept, _) = left_for_two_hours([written; 2]).loaded_into(table, Some(InboxSeq(1 << 40)));
            kept.pass(Duration::ZERO);
            assert_eq!(kept.sessions_after(time), sessions, "{written:?}");
        }
    }
}

#[test]
fn records_are_written_anew_a_bounded_number_at_a_time() {
    const SESSIONS: u32 = crate::limits::SESSIONS_REDATED_PER_CALL_MAX as u32 + 1;
    let mut kept = Kept::new();
    for who in 0..SESSIONS {
        kept.attach(who, false);
        kept.detach(who, 100);
    }
    kept.table.set_calendar(set_by(1));
    for _ in 0..2 {
        assert_eq!(kept.table.next_timeout(), Some(Instant::default()), "at once");
        kept.pass(Duration::ZERO);
    }
    assert_eq!(kept.table.next_timeout(), Some(kept.now + Duration::from_secs(100)));
}

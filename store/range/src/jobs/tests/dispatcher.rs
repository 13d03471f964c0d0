//! A job is written as its ordinal. `#2` follows in its second delivery, `!` for a suspect, and `!!` for one on trial.

use super::*;
use crate::jobs::limits::{OPEN_BYTES_MAX, OPEN_JOBS_MAX, ORDER_BYTES_MAX, STEP_MAX};
use alloc::format;
use alloc::string::{String, ToString};
use bifro_core::jobs::Trouble;
use bifro_core::queue::{Batch, Note, Position, Settlement};

const fn worker(number: u64) -> WorkerRef {
    WorkerRef { site: Site::here(ShardId(0)), number }
}

fn describe(effect: &DispatcherEffect) -> String {
    let job = |Job { id, is_suspect, is_on_trial, .. }: &Job| {
        let again = if id.delivery > 1 { format!("#{}", id.delivery) } else { String::new() };
        format!(" {}{again}{}", id.ordinal, "!".repeat(usize::from(*is_suspect) + usize::from(*is_on_trial)))
    };
    match effect {
        DispatcherEffect::Read(_, from) => format!("read {}", from.messages),
        DispatcherEffect::Tell(to, Order::Take(jobs)) => {
            format!("w{} takes{}", to.number, String::from_iter(jobs.iter().map(job)))
        }
        DispatcherEffect::Tell(to, Order::Forget(jobs)) => {
            format!("w{} forgets {:?}", to.number, Vec::from_iter(jobs.iter().map(|id| id.ordinal)))
        }
        DispatcherEffect::Tell(to, order) => format!("w{} {order:?}", to.number),
        DispatcherEffect::Commit(Settlement { upto, note, dead, expired, .. }) => {
            let mut text = format!("commit {}", upto.messages);
            text.extend(note.runs().map(|run| format!(", settled {run:?}")));
            text.extend(note.counts().map(|(ordinal, count)| format!(", {ordinal} had {count}")));
            text.extend(dead.iter().map(|letter| format!(", dead {}: {}", letter.topic, letter.reason)));
            text.extend((*expired > 0).then(|| format!(", {expired} expired")));
            text
        }
    }
}

struct Rig {
    dispatcher: Dispatcher,
    now: Instant,
    bytes_max: usize,
    steps: usize,
}

impl Rig {
    /// Its workers have these windows, and have not answered the greeting yet.
    fn greeting(note: Note, windows: &[u16]) -> Self {
        let mut dispatcher = Dispatcher::new(at(0), SHARE, JobTerms { is_paced: true, ..TERMS }, 1, note);
        (0..).zip(windows).for_each(|(number, &window)| dispatcher.handle_offer(worker(number), window));
        let mut rig = Self { dispatcher, now: at(0), bytes_max: OPEN_BYTES_MAX, steps: 0 };
        let greetings = (0..windows.len()).map(|number| format!("w{number} Greet"));
        assert_eq!(rig.advance(0), Vec::from_iter(["read 0".to_string()].into_iter().chain(greetings)));
        rig
    }

    fn new(windows: &[u16], keys: &str) -> Self {
        let mut rig = Self::greeting(Note::default(), windows);
        (0..windows.len() as u64).for_each(|number| rig.answer(number, &[]));
        rig.read(keys);
        rig
    }

    /// The backlog has one job for each letter, which is its key.
    fn read(&mut self, keys: &str) {
        let entries = (0..keys.len()).map(|nth| PartitionEntry::new(&keys[nth..=nth], b"")).collect();
        self.dispatcher.handle_batch(Batch { from: Position::default(), chunks: vec![entries] });
    }

    fn answer(&mut self, number: u64, reports: &[Report]) {
        self.dispatcher.handle_reports(self.now, worker(number), true, reports);
    }

    fn report(&mut self, number: u64, job: JobRef, fate: Fate) -> &mut Self {
        self.dispatcher.handle_reports(self.now, worker(number), false, &[(job, Some(fate))]);
        self
    }

    fn committed(&mut self, had_room: bool) -> &mut Self {
        self.dispatcher.handle_committed(self.now, had_room);
        self
    }

    fn advance(&mut self, ms: u64) -> Vec<String> {
        let mut effects = Vec::new();
        self.now = at(ms);
        loop {
            self.dispatcher.advance(self.now, self.bytes_max, true, &mut effects);
            self.dispatcher.validate();
            self.steps += 1;
            if self.dispatcher.next_timeout().is_none_or(|due| due > self.now) {
                break;
            }
        }
        effects.iter().map(describe).collect()
    }
}

#[test]
fn a_free_worker_gets_the_next_job_whose_key_is_free() {
    let mut rig = Rig::new(&[1, 1], "aabcd");
    assert_eq!(rig.advance(0), ["read 5", "w0 takes 0", "w1 takes 2"]);
    assert_eq!(rig.report(1, id(2, 1), Fate::Done).advance(1), ["w1 takes 3", "commit 0, settled 2..3"]);
    assert_eq!(rig.report(1, id(3, 1), Fate::Expired).advance(2), ["w1 takes 4"]);
    assert_eq!(rig.report(1, id(4, 1), Fate::Done).committed(true).advance(3), ["w1 forgets [2]"]);
    assert_eq!(rig.report(0, id(0, 1), Fate::Done).advance(21), ["w0 takes 1", "commit 1, settled 2..5, 1 expired"]);
}

#[test]
fn a_key_is_bound_only_while_it_has_jobs_out() {
    let mut rig = Rig::new(&[2, 2], "aaa");
    assert_eq!(rig.advance(0), ["read 3", "w0 takes 0 1"]);
    assert_eq!(rig.report(0, id(0, 1), Fate::Done).advance(0), ["commit 1"]);
    assert_eq!(rig.report(0, id(1, 1), Fate::Done).advance(0), ["w1 takes 2"]);
}

#[test]
fn a_window_counts_keys_and_limits_the_length_of_a_run() {
    assert_eq!(Rig::new(&[2], "aaabbbc").advance(0), ["read 7", "w0 takes 0 1 3 4"]);
}

#[test]
fn a_refused_job_holds_only_its_key_pauses_ever_longer_and_becomes_a_dead_letter() {
    let mut rig = Rig::new(&[1], "aab");
    assert_eq!(rig.advance(0), ["read 3", "w0 takes 0"]);
    assert_eq!(rig.report(0, id(0, 1), REFUSED).advance(0), ["w0 takes 2", "commit 0, 0 had 1"]);
    assert_eq!(rig.dispatcher.trouble(), Some(Trouble::Retrying(Some(Failure::Refused(0x80)))));
    assert_eq!(rig.report(0, id(2, 1), Fate::Done).advance(999), NOTHING);
    assert_eq!(rig.advance(1_000), ["w0 takes 0#2"]);
    assert_eq!(rig.report(0, id(0, 2), REFUSED).advance(2_999), NOTHING);
    assert_eq!(rig.advance(3_000), ["w0 takes 0#3"]);
    let commit = "commit 1, settled 2..3, dead a: in delivery 3, a worker has refused it with the reason code 0x80";
    assert_eq!(rig.report(0, id(0, 3), REFUSED).committed(true).advance(3_000), ["w0 forgets [0]", commit]);
    assert_eq!(rig.dispatcher.trouble(), None);
    assert_eq!(rig.committed(true).advance(3_000), ["w0 forgets [2, 0, 0]", "w0 takes 1"]);
}

#[test]
fn suspects_go_alone_and_none_is_given_up_for_a_suspicion() {
    let mut rig = Rig::new(&[2], "abc");
    rig.dispatcher.set_terms(JobTerms { deliveries_max: 1, ..TERMS });
    assert_eq!(rig.advance(0), ["read 3", "w0 takes 0 1"]);
    rig.report(0, id(0, 1), Fate::Suspected).report(0, id(1, 1), Fate::Suspected);
    assert_eq!(rig.advance(0), ["w0 takes 0#2!", "commit 0, 0 had 1, 1 had 1"]);
    assert_eq!(rig.report(0, id(0, 2), Fate::Done).advance(0), ["w0 takes 1#2!"]);
    assert_eq!(rig.report(0, id(1, 2), Fate::Failed(Failure::Crashed)).advance(0), ["w0 takes 2"]);
    assert!(rig.dispatcher.is_dying(1));
}

#[test]
fn interrupted_jobs_go_together_again_unless_it_is_their_last_delivery() {
    for (deliveries_max, expected) in [(3, "w1 takes 0#2 1#2 2#2"), (2, "w1 takes 0#2!")] {
        let mut rig = Rig::new(&[4], "aab");
        rig.dispatcher.set_terms(JobTerms { deliveries_max, ..TERMS });
        assert_eq!(rig.advance(0), ["read 3", "w0 takes 0 1 2"]);
        (0..3).for_each(|ordinal| _ = rig.report(0, id(ordinal, 1), Fate::Interrupted));
        assert_eq!(rig.dispatcher.trouble(), None);
        rig.dispatcher.handle_offer(worker(0), 0);
        assert_eq!(rig.advance(0), ["commit 0, 0 had 1, 1 had 1, 2 had 1"]);
        assert_eq!(rig.committed(true).advance(0), ["w0 forgets [0, 1, 2]"]);
        rig.dispatcher.remove_worker(worker(0));
        assert!(!rig.dispatcher.is_needless(), "the next dispatcher would take them for suspects");
        rig.dispatcher.handle_offer(worker(1), 4);
        rig.answer(1, &[]);
        assert_eq!(rig.advance(0), ["w1 Greet", expected]);
    }
}

#[test]
fn a_suspect_is_on_trial_only_if_its_worker_has_sent_disconnect() {
    for (fate, expected) in [
        (Fate::Suspected, "w0 takes 0#3!!"),
        (Fate::Failed(Failure::Left), "w0 takes 0#3!!"),
        (Fate::Failed(Failure::Crashed), "w0 takes 0#3!"),
    ] {
        let mut rig = Rig::new(&[1], "a");
        assert_eq!(rig.advance(0), ["read 1", "w0 takes 0"]);
        assert_eq!(rig.report(0, id(0, 1), Fate::Suspected).advance(0), ["w0 takes 0#2!", "commit 0, 0 had 1"]);
        assert_eq!(rig.report(0, id(0, 2), fate).advance(2_000), [expected]);
    }
}

#[test]
fn a_new_dispatcher_goes_on_from_the_note_and_the_answers_of_the_workers() {
    let mut note = Note::default();
    note.set_deliveries(0, 1);
    note.settle(1);
    let mut rig = Rig::greeting(note, &[4, 0]);
    let of_another_partition = JobRef { stamp: 9, ..id(5, 1) };
    rig.answer(0, &[(id(0, 1), Some(REFUSED)), (id(2, 1), Some(Fate::Done)), (of_another_partition, Some(Fate::Done))]);
    rig.read("abcdde");
    assert_eq!(rig.advance(0), ["read 6", "commit 0, settled 1..3, 0 had 1"]);
    rig.answer(1, &[(id(3, 1), None)]);
    assert_eq!(rig.advance(0), ["w0 takes 5"]);
    assert_eq!(rig.report(1, id(3, 1), Fate::Done).advance(0), ["w0 takes 4"]);
    assert_eq!(rig.advance(1_000), ["w0 takes 0#2!"]);
}

#[test]
fn a_silent_worker_delays_the_start_once_and_a_lost_one_is_not_counted_against_its_jobs() {
    let mut rig = Rig::greeting(Note::default(), &[1, 1]);
    rig.answer(0, &[]);
    rig.read("ab");
    assert_eq!(rig.advance(2_999), ["read 2"]);
    assert_eq!(rig.advance(3_000), ["w0 takes 0"]);
    rig.dispatcher.remove_worker(worker(0));
    rig.answer(1, &[]);
    assert_eq!(rig.advance(3_000), ["w1 takes 0"]);
}

#[test]
fn a_job_that_waits_for_a_busy_worker_moves_to_an_idle_one_and_the_next_jobs_avoid_it_for_a_while() {
    let mut rig = Rig::new(&[1, 1], "aaaa");
    assert_eq!(rig.advance(0), ["read 4", "w0 takes 0"]);
    assert_eq!(rig.advance(100), ["w0 Recall"]);
    assert_eq!(rig.report(0, id(0, 1), Fate::Returned).advance(100), ["w1 takes 0"]);
    assert_eq!(rig.report(1, id(0, 1), Fate::Done).advance(101), ["w1 takes 1", "commit 1"]);
    assert_eq!(rig.report(1, id(1, 1), Fate::Done).advance(2_100), ["w1 takes 2"]);
    assert_eq!(rig.report(1, id(2, 1), Fate::Done).advance(2_101), ["w0 takes 3"]);
}

#[test]
fn the_window_of_a_slow_worker_shrinks_and_that_of_a_fast_one_grows() {
    let mut rig = Rig::new(&[64, 64], "abcdefghijklmnopqrstuvwxyz");
    assert_eq!(rig.advance(0), ["read 26", "w0 takes 0 2 4 6 8 10 12 14", "w1 takes 1 3 5 7 9 11 13 15"]);
    assert_eq!(rig.report(0, id(0, 1), Fate::Done).advance(500), ["w0 takes 16 17", "commit 1"]);
    (1..16).step_by(2).for_each(|ordinal| _ = rig.report(1, id(ordinal, 1), Fate::Done));
    assert_eq!(rig.advance(500), ["w1 takes 18"]);
}

#[test]
fn a_skipped_job_stays_while_the_dead_letters_are_full_and_the_others_go_on() {
    let mut rig = Rig::new(&[2], "ab");
    assert_eq!(rig.advance(0), ["read 2", "w0 takes 0 1"]);
    assert_eq!(rig.dispatcher.skip(), None);
    assert_eq!(rig.report(0, id(1, 1), REFUSED).dispatcher.skip(), Some(1));
    assert_eq!(rig.advance(0), ["commit 0, settled 1..2, dead b: an operator has skipped it"]);
    assert_eq!(rig.committed(false).report(0, id(0, 1), Fate::Done).advance(20), ["commit 1, 1 had 1"]);
    assert_eq!(rig.committed(true).advance(999), ["w0 forgets [1, 0]"]);
    assert_eq!(rig.dispatcher.trouble(), Some(Trouble::LettersFull));
    assert_eq!(rig.advance(1_000), ["commit 2, dead b: an operator has skipped it"]);
    assert_eq!(rig.committed(true).dispatcher.trouble(), None);
}

#[test]
fn beyond_the_limits_of_open_jobs_other_keys_wait() {
    for (open, bytes_max) in [(OPEN_JOBS_MAX, OPEN_BYTES_MAX), (2, 100)] {
        let mut rig = Rig { bytes_max, steps: 0, ..Rig::new(&[1, 1], &("a".repeat(open) + "b")) };
        assert_eq!(rig.advance(0), ["w0 takes 0"]);
        assert_eq!(rig.steps, open.div_ceil(STEP_MAX));
        assert!(rig.dispatcher.is_crowded(bytes_max));
        assert_eq!(
            rig.report(0, id(0, 1), Fate::Done).advance(0),
            [&format!("w0 takes {open}"), "w1 takes 1", "commit 1"]
        );
    }
}

#[test]
fn large_jobs_go_in_several_orders_and_a_key_stays_in_one() {
    let mut rig = Rig::greeting(Note::default(), &[8]);
    rig.answer(0, &[]);
    let payload = vec![0_u8; ORDER_BYTES_MAX / 3];
    let entries = ["a", "a", "a", "b", "c", "d"].into_iter().map(|key| PartitionEntry::new(key, &payload)).collect();
    rig.dispatcher.handle_batch(Batch { from: Position::default(), chunks: vec![entries] });
    assert_eq!(rig.advance(0), ["read 6", "w0 takes 0 1", "w0 takes 3 4", "w0 takes 5"]);
}

#[test]
fn one_idle_worker_recalls_the_jobs_of_one_busy_worker_at_a_time() {
    let mut rig = Rig::new(&[1, 1, 1], "ab");
    assert_eq!(rig.advance(0), ["read 2", "w0 takes 0", "w1 takes 1"]);
    assert_eq!(rig.advance(100), ["w0 Recall"]);
    assert_eq!(rig.advance(200), ["w1 Recall"]);
}

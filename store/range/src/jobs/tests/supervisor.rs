//! One worker, and dispatchers that are named by their partition and their term.

use super::*;
use crate::jobs::limits::STAYING_ANSWERS;
use alloc::format;
use alloc::string::String;
use bifro_core::ids::{InboxSeq, NodeIdx, Slot, TenantIdx};
use bifro_core::jobs::Departure;

const CONN: Slot = Slot { index: 1, generation: 1 };
const NODE: NodeIdx = NodeIdx(1);

/// Each job has its own key.
fn job(ordinal: u8) -> Job {
    of_key(&format!("{ordinal}"), ordinal)
}

fn of_key(key: &str, ordinal: u8) -> Job {
    let entry = Entries::from_iter([PartitionEntry::new(key, &[ordinal])]).as_bytes().into();
    Job { id: id(ordinal.into(), 1), is_suspect: false, is_on_trial: false, goes_first: false, entry }
}

fn describe(effect: SupervisorEffect) -> String {
    let report = |(id, fate): Report| format!(" {} {}", id.ordinal, fate.map_or("held".into(), |it| format!("{it:?}")));
    match effect {
        SupervisorEffect::Announce(.., FromWorker::Offers(offer)) => format!("offers {}", offer.window),
        SupervisorEffect::Announce(.., FromWorker::Gone(_)) => "gone".into(),
        SupervisorEffect::Tell(NODE, 1, FromWorker::Reports { to, reports, .. }) => {
            format!("p{}t{}:{}", to.number, to.term, String::from_iter(reports.into_iter().map(report)))
        }
        SupervisorEffect::Send(handout) => {
            let ordinal = |mut entry: &[u8]| PartitionEntry::read(&mut entry).expect("an entry").payload[0];
            format!("send {:?}", Vec::from_iter(handout.jobs.iter().map(|job| ordinal(&job.1))))
        }
        SupervisorEffect::Dismiss(CONN) => "dismiss".into(),
        other => panic!("{other:?}"),
    }
}

struct Rig(Supervisor);

impl Rig {
    /// The worker has a second for each job. The first partition has given it `count` jobs.
    fn new(window: u8, count: u8) -> Self {
        Self::with(TERMS, window, count)
    }

    fn with(terms: JobTerms, window: u8, count: u8) -> Self {
        let (mut rig, offer) = (Self(Supervisor::default()), Offer { queue: "q".into(), window: window.into() });
        rig.0.set_offers(at(0), CONN, TenantIdx(0), vec![(offer, terms)]);
        assert_eq!(rig.order(0, 1, Order::Greet), [&format!("offers {window}"), "p0t1:"]);
        assert_eq!(rig.order(1, 1, Order::Greet), ["p1t1:"]);
        let sent = format!("send {:?}", Vec::from_iter(0..count.min(window)));
        assert_eq!(rig.order(0, 1, Order::Take((0..count).map(job).collect())), [sent]);
        rig
    }

    fn call(&mut self, call: impl FnOnce(&mut Supervisor)) -> Vec<String> {
        call(&mut self.0);
        self.0.effects().map(describe).collect()
    }

    fn order(&mut self, index: u8, term: u64, order: Order) -> Vec<String> {
        let (from, share) = (DispatcherRef { term, number: index.into(), shard: ShardId(0) }, Share { index, ..SHARE });
        self.call(|supervisor| supervisor.handle_order(at(0), NODE, ToWorker { worker: 1, from, share, order }))
    }

    /// The client answers the job that was the `nth` to be sent.
    fn finish(&mut self, ms: u64, nth: u64, fate: Fate) -> Vec<String> {
        self.call(|supervisor| supervisor.finish(at(ms), CONN, [InboxSeq(InboxSeq::FIRST_TICKET.0 + nth)], fate))
    }

    fn wait(&mut self, ms: u64) -> Vec<String> {
        self.call(|supervisor| supervisor.handle_timeout(at(ms)))
    }
}

#[test]
fn all_partitions_share_one_window_and_a_job_that_has_waited_elsewhere_goes_first() {
    let mut rig = Rig::new(2, 3);
    assert_eq!(rig.order(1, 1, Order::Take(vec![Job { goes_first: true, ..job(7) }])), NOTHING);
    assert_eq!(rig.finish(0, 1, Fate::Done), ["p0t1: 1 Done", "send [7]"]);
    assert_eq!(rig.order(0, 1, Order::Recall), ["p0t1: 2 Returned"]);
}

#[test]
fn a_suspect_is_alone_among_the_jobs_of_all_partitions() {
    let mut rig = Rig::new(8, 1);
    assert_eq!(rig.order(1, 1, Order::Take(vec![Job { is_suspect: true, ..job(7) }])), NOTHING);
    assert_eq!(rig.order(0, 1, Order::Take(vec![job(1)])), NOTHING);
    assert_eq!(rig.order(1, 1, Order::Recall), NOTHING);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done", "send [7]"]);
    assert_eq!(
        rig.call(|supervisor| supervisor.close(at(0), CONN, Departure::Abrupt)),
        ["offers 0", "p0t1: 1 Returned", "p1t1: 7 Failed(Crashed)"]
    );
}

#[test]
fn of_the_jobs_of_a_lost_worker_only_the_oldest_and_the_repeated_ones_are_suspects() {
    for departure in [Departure::Abrupt, Departure::Orderly] {
        let mut rig = Rig::new(8, 3);
        assert_eq!(rig.order(0, 1, Order::Take(vec![Job { id: id(3, 2), ..job(3) }])), ["send [3]"]);
        assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done"]);
        let effects = rig.call(|supervisor| supervisor.close(at(0), CONN, departure));
        assert_eq!(effects, ["offers 0", "p0t1: 1 Suspected 2 Interrupted 3 Suspected"]);
    }
}

#[test]
fn the_time_of_a_job_runs_while_it_is_the_oldest_and_a_worker_that_hangs_is_dismissed() {
    let mut rig = Rig::new(8, 3);
    assert_eq!(rig.finish(900, 0, Fate::Done), ["p0t1: 0 Done"]);
    assert_eq!(rig.wait(1_899), NOTHING);
    assert_eq!(rig.wait(2_000), ["dismiss", "offers 0", "p0t1: 1 Suspected 2 Suspected"]);
    assert_eq!(rig.wait(62_100), ["gone"]);
}

#[test]
fn one_missing_answer_is_overdue_while_others_come_and_keeps_its_place_in_the_window() {
    let mut rig = Rig::new(2, 3);
    assert_eq!(rig.finish(900, 1, Fate::Done), ["p0t1: 1 Done", "send [2]"]);
    assert_eq!(rig.wait(1_100), ["p0t1: 0 Failed(Overdue)"]);
    assert_eq!(rig.order(0, 1, Order::Take(vec![job(3)])), NOTHING);
    assert_eq!(rig.finish(1_200, 0, Fate::Done), ["send [3]"]);
}

/// The worker has job 0 with its own key, and the first jobs of the runs 1, 2, 3 and 4, 5.
fn with_runs() -> Rig {
    let mut rig = Rig::new(8, 1);
    let jobs = ["a", "a", "a", "b", "b"].into_iter().zip(1..).map(|(key, ordinal)| of_key(key, ordinal));
    assert_eq!(rig.order(0, 1, Order::Take(jobs.collect())), ["send [1, 4]"]);
    rig
}

#[test]
fn the_next_job_of_a_key_is_sent_when_the_one_before_is_done() {
    let mut rig = with_runs();
    assert_eq!(rig.finish(0, 2, Fate::Done), ["p0t1: 4 Done", "send [5]"]);
    assert_eq!(rig.finish(0, 1, Fate::Expired), ["p0t1: 1 Expired", "send [2]"]);
    assert_eq!(rig.order(0, 1, Order::Recall), ["p0t1: 3 Returned"]);
    assert_eq!(rig.finish(0, 4, Fate::Done), ["p0t1: 2 Done"]);
}

#[test]
fn no_job_overtakes_a_failed_one_of_its_key_and_other_keys_go_on() {
    let mut rig = with_runs();
    assert_eq!(rig.finish(0, 1, REFUSED), ["p0t1: 1 Failed(Refused(128)) 2 Returned 3 Returned"]);
    assert_eq!(rig.finish(0, 2, Fate::Done), ["p0t1: 4 Done", "send [5]"]);
}

#[test]
fn the_rest_of_a_run_ends_with_its_worker_or_its_dispatcher() {
    let effects = with_runs().call(|supervisor| supervisor.close(at(0), CONN, Departure::Abrupt));
    assert_eq!(effects, ["offers 0", "p0t1: 2 Returned 3 Returned 5 Returned 0 Suspected 1 Interrupted 4 Interrupted"]);
    let mut rig = with_runs();
    assert_eq!(rig.order(0, 2, Order::Greet), ["p0t2: 0 held 1 held 4 held"]);
    assert_eq!(rig.finish(0, 1, Fate::Done), ["p0t2: 1 Done"]);
}

#[test]
fn a_new_dispatcher_learns_what_is_not_durable_and_the_old_one_is_ignored() {
    let mut rig = Rig::new(1, 4);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done", "send [1]"]);
    assert_eq!(rig.finish(0, 1, Fate::Done), ["p0t1: 1 Done", "send [2]"]);
    assert_eq!(rig.order(0, 1, Order::Forget(vec![id(0, 1)])), NOTHING);
    assert_eq!(rig.order(0, 2, Order::Greet), ["p0t2: 1 Done 2 held"]);
    assert_eq!(rig.order(0, 1, Order::Take(vec![job(4)])), NOTHING);
    assert_eq!(rig.finish(0, 2, Fate::Done), ["p0t2: 2 Done"]);
}

#[test]
fn a_worker_that_unsubscribes_finishes_its_jobs_and_stays_until_that_is_durable() {
    let mut rig = Rig::new(1, 2);
    assert_eq!(
        rig.call(|supervisor| supervisor.set_offers(at(0), CONN, TenantIdx(0), vec![])),
        ["offers 0", "p0t1: 1 Returned"]
    );
    assert_eq!(rig.order(0, 1, Order::Take(vec![job(2)])), ["p0t1: 2 Returned"]);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done"]);
    assert_eq!(rig.order(0, 1, Order::Forget(vec![id(0, 1)])), ["gone"]);
}

#[test]
fn a_lost_link_and_a_stop_of_the_broker_blame_no_job() {
    let mut rig = Rig::new(1, 2);
    assert_eq!(rig.call(|supervisor| supervisor.link_down(at(0), NODE)), NOTHING);
    assert_eq!(
        rig.call(|supervisor| supervisor.close(at(0), CONN, Departure::SentAway)),
        ["offers 0", "p0t1: 0 Returned", "gone"]
    );
}

/// A worker that has had a suspect for `job_ms`.
fn after_a_suspect(terms: JobTerms, job_ms: u64) -> Rig {
    let mut rig = Rig::with(terms, 64, 1);
    rig.finish(0, 0, Fate::Done);
    assert_eq!(rig.order(0, 1, Order::Take(vec![Job { is_suspect: true, ..job(1) }])), ["send [1]"]);
    assert_eq!(rig.order(0, 1, Order::Take((2..=u8::MAX).cycle().take(998).map(job).collect())), NOTHING);
    assert_eq!(rig.wait(job_ms), NOTHING);
    rig
}

fn count_sent(effects: &[String]) -> u64 {
    effects.iter().filter_map(|effect| effect.strip_prefix("send")).flat_map(|jobs| jobs.split(',')).count() as u64
}

/// The worker answers only when it has done all jobs that it has.
#[test]
fn after_a_suspect_a_worker_has_as_many_jobs_as_it_can_do_in_time() {
    for (timeout_s, job_ms, threads, expected) in [
        (60, 1, 1, 64),
        (60, 5_000, 1, 4),
        (900, 5_000, 1, 4),
        (60, 35_000, 1, 2),
        (3, 2_000, 1, 2),
        (60, 35_000, 8, 16),
        (60, 55_000, 64, 64),
    ] {
        let mut rig = after_a_suspect(JobTerms { is_paced: true, ack_timeout: timeout_s * SECOND, ..TERMS }, job_ms);
        let (mut held, mut ms, mut most) = (1..2_u64, 0, 0);
        while !held.is_empty() {
            ms += (held.end - held.start).div_ceil(threads) * job_ms;
            assert_eq!(rig.wait(ms), NOTHING);
            let sent: u64 = held.clone().map(|nth| count_sent(&rig.finish(ms, nth, Fate::Done))).sum();
            (most, held) = (most.max(sent), held.end..held.end + sent);
        }
        assert!(held.end == 1_000 && (expected / 2..=expected).contains(&most), "{job_ms} ms: {most} jobs");
    }
}

#[test]
fn a_slow_worker_keeps_its_whole_window_unless_a_suspect_has_shown_its_pace() {
    let paced = JobTerms { is_paced: true, ..TERMS };
    assert_eq!(Rig::with(paced, 64, 99).finish(900, 0, Fate::Done)[1], "send [64]");
    for (terms, fate, expected) in [(paced, Fate::Done, 2), (paced, Fate::Expired, 64), (TERMS, Fate::Done, 64)] {
        assert_eq!(count_sent(&after_a_suspect(terms, 900).finish(900, 1, fate)), expected);
    }
}

#[test]
fn an_answer_out_of_order_gives_the_whole_window_back() {
    let mut rig = after_a_suspect(JobTerms { is_paced: true, ..TERMS }, 900);
    assert_eq!(rig.finish(900, 1, Fate::Done)[1], "send [2, 3]");
    assert_eq!(count_sent(&rig.finish(1_800, 3, Fate::Done)), 63);
}

#[test]
fn a_job_is_blamed_for_a_disconnect_only_if_the_worker_was_not_leaving_anyway() {
    for (answers, is_on_trial, leaves_at_ms, expected) in [
        (1, false, 100, "Suspected"),
        (1, true, 1_900, "Returned"),
        (1, true, 2_100, "Failed(Left)"),
        (STAYING_ANSWERS, true, 100, "Failed(Left)"),
    ] {
        let mut rig = Rig::new(64, answers as u8);
        (0..answers).for_each(|nth| _ = rig.finish(0, nth, Fate::Done));
        rig.order(1, 1, Order::Take(vec![Job { is_suspect: true, is_on_trial, ..job(7) }]));
        rig.wait(leaves_at_ms);
        let effects = rig.call(|supervisor| supervisor.close(at(leaves_at_ms), CONN, Departure::Orderly));
        assert_eq!(effects, ["offers 0", &format!("p1t1: 7 {expected}")]);
    }
    let at_its_first_job = Rig::new(64, 1).call(|supervisor| supervisor.close(at(0), CONN, Departure::Orderly));
    assert_eq!(at_its_first_job, ["offers 0", "p0t1: 0 Failed(Left)"]);
}

#[test]
fn after_a_pause_no_job_is_sent_that_another_worker_may_have_done() {
    let mut rig = Rig::new(1, 2);
    rig.call(Supervisor::hold);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done"]);
    assert_eq!(rig.order(1, 1, Order::Take(vec![job(7)])), NOTHING);
    assert_eq!(rig.call(|supervisor| supervisor.release(at(0))), ["p0t1: 1 Returned", "p1t1: 7 Returned"]);
    assert_eq!(rig.order(1, 1, Order::Take(vec![job(7)])), ["send [7]"]);
}

#[test]
fn a_worker_with_enough_jobs_gets_the_next_ones_together_unless_it_answers_out_of_order() {
    let mut rig = Rig::new(6, 10);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done"]);
    assert_eq!(rig.finish(2, 1, Fate::Done), ["p0t1: 1 Done", "send [6, 7]"]);
    assert_eq!(rig.finish(4, 2, Fate::Done), ["p0t1: 2 Done"]);
    assert_eq!(rig.0.next_timeout(), Some(at(20)));
    assert_eq!(rig.wait(20), ["send [8]"]);
    assert_eq!(rig.finish(22, 4, Fate::Done), ["p0t1: 4 Done", "send [9]"]);
}

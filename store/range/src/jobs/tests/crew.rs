//! One worker, and dispatchers that are named by their partition and their term.

use super::*;
use alloc::format;
use alloc::string::String;
use bifro_core::ids::{InboxSeq, NodeIdx, Slot, TenantIdx};
use core::time::Duration;

const CONN: Slot = Slot { index: 1, generation: 1 };
const NODE: NodeIdx = NodeIdx(1);

fn job(ordinal: u8) -> Job {
    Job { id: id(ordinal.into(), 1), is_suspect: false, goes_first: false, entry: [ordinal].into() }
}

fn describe(effect: CrewEffect) -> String {
    let report = |(id, fate): Report| format!(" {} {}", id.ordinal, fate.map_or("held".into(), |it| format!("{it:?}")));
    match effect {
        CrewEffect::Announce(.., FromWorker::Offers(offer)) => format!("offers {}", offer.window),
        CrewEffect::Announce(.., FromWorker::Gone(_)) => "gone".into(),
        CrewEffect::Tell(NODE, 1, FromWorker::Reports { to, reports, .. }) => {
            format!("p{}t{}:{}", to.number, to.term, String::from_iter(reports.into_iter().map(report)))
        }
        CrewEffect::Send(handout) => format!("send {:?}", Vec::from_iter(handout.jobs.iter().map(|job| job.1[0]))),
        CrewEffect::Dismiss(CONN) => "dismiss".into(),
        other => panic!("{other:?}"),
    }
}

struct Rig(Crew);

impl Rig {
    /// The worker has a second for each job. The first partition has given it `count` jobs.
    fn new(window: u8, count: u8) -> Self {
        let (mut rig, offer) =
            (Self(Crew::default()), Offer { queue: "q".into(), window: window.into(), acknowledges: true });
        rig.0.set_offers(at(0), CONN, TenantIdx(0), vec![(offer, Duration::from_secs(1))]);
        assert_eq!(rig.order(0, 1, Order::Greet), [&format!("offers {window}"), "p0t1:"]);
        assert_eq!(rig.order(1, 1, Order::Greet), ["p1t1:"]);
        let sent = format!("send {:?}", Vec::from_iter(0..count.min(window)));
        assert_eq!(rig.order(0, 1, Order::Take((0..count).map(job).collect())), [sent]);
        rig
    }

    fn call(&mut self, call: impl FnOnce(&mut Crew)) -> Vec<String> {
        call(&mut self.0);
        self.0.effects().map(describe).collect()
    }

    fn order(&mut self, index: u8, term: u64, order: Order) -> Vec<String> {
        let (from, share) = (DispatcherRef { term, number: index.into(), shard: ShardId(0) }, Share { index, ..SHARE });
        self.call(|crew| crew.handle_order(at(0), NODE, ToWorker { worker: 1, from, share, order }))
    }

    /// The client answers the job that was the `nth` to be sent.
    fn finish(&mut self, ms: u64, nth: u64, fate: Fate) -> Vec<String> {
        self.call(|crew| crew.finish(at(ms), CONN, [InboxSeq(InboxSeq::FIRST_TICKET.0 + nth)], fate))
    }

    fn wait(&mut self, ms: u64) -> Vec<String> {
        self.call(|crew| crew.handle_timeout(at(ms)))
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
        rig.call(|crew| crew.close(at(0), CONN, false)),
        ["offers 0", "p0t1: 1 Returned", "p1t1: 7 Failed(Crashed)"]
    );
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

#[test]
fn no_unsent_job_overtakes_a_refused_one() {
    assert_eq!(Rig::new(1, 2).finish(0, 0, REFUSED), ["p0t1: 0 Failed(Refused(128)) 1 Returned"]);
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
    assert_eq!(rig.call(|crew| crew.set_offers(at(0), CONN, TenantIdx(0), vec![])), ["offers 0", "p0t1: 1 Returned"]);
    assert_eq!(rig.order(0, 1, Order::Take(vec![job(2)])), ["p0t1: 2 Returned"]);
    assert_eq!(rig.finish(0, 0, Fate::Done), ["p0t1: 0 Done"]);
    assert_eq!(rig.order(0, 1, Order::Forget(vec![id(0, 1)])), ["gone"]);
}

#[test]
fn a_lost_link_and_a_stop_of_the_broker_blame_no_job() {
    let mut rig = Rig::new(1, 2);
    assert_eq!(rig.call(|crew| crew.link_down(at(0), NODE)), NOTHING);
    assert_eq!(rig.call(|crew| crew.close(at(0), CONN, true)), ["offers 0", "p0t1: 0 Returned", "gone"]);
}

//! Tests of the limits, the rates and the demands of a quota.

use super::*;

const CONNECTS: Resource = Resource::TotalConnectPerSecond;
const INBOUND: Resource = Resource::TotalInboundBytesPerSecond;

fn at(ms: u64) -> Instant {
    Instant::from_micros(1_700_000_000_000_000 + ms * 1_000)
}

#[test]
fn a_level_is_refused_at_its_limit_and_free_again_after_release() {
    let quota = Quota::new(&QuotaLimits { total_connections: 2, ..QuotaLimits::default() });
    assert!(quota.acquire(Resource::TotalConnections, 2));
    assert!(!quota.acquire(Resource::TotalConnections, 1));
    assert_eq!(quota.used(Resource::TotalConnections), 2);
    quota.release(Resource::TotalConnections, 1);
    assert!(quota.acquire(Resource::TotalConnections, 1));
    assert!(quota.acquire(Resource::TotalRetainTopics, 1 << 40), "no limit is no limit");
}

#[test]
fn a_rate_admits_a_burst_of_one_second_and_then_its_rate_however_often_it_is_asked() {
    let quota = Quota::new(&QuotaLimits { total_connect_per_second: 5, ..QuotaLimits::default() });
    assert_eq!((0..9).filter(|_| quota.spend(CONNECTS, 1, at(0))).count(), 5);
    assert_eq!((1..=10_000).filter(|&ms| quota.spend(CONNECTS, 1, at(ms))).count(), 50);
}

#[test]
fn more_than_a_seconds_worth_passes_and_the_next_waits_for_it() {
    let quota = Quota::new(&QuotaLimits { total_inbound_bytes_per_second: 1_000, ..QuotaLimits::default() });
    assert!(quota.spend(INBOUND, 4_999, at(0)));
    assert_eq!(quota.publish_wait(false, at(1_000)), Some((Duration::from_secs(3), INBOUND)));
    assert_eq!(quota.publish_wait(false, at(4_000)), None);
    assert!(quota.borrow(INBOUND, 20_000, at(4_000)) && !quota.borrow(INBOUND, 1, at(4_000)));
}

#[test]
fn a_node_keeps_to_its_part_of_a_divided_limit() {
    let limits = QuotaLimits {
        total_connections: 10,
        total_connect_per_second: 1,
        total_retain_topics: 10,
        ..QuotaLimits::default()
    };
    let quota = Quota::new(&limits);
    quota.divide(Some(4));
    let room = |level| (0..20).filter(|_| quota.acquire(level, 1)).count();
    assert_eq!([Resource::TotalConnections, Resource::TotalRetainTopics].map(room), [2, 10]);
    assert_eq!((0..12_000).filter(|&ms| quota.spend(CONNECTS, 1, at(ms))).count(), 3);
    assert_eq!([(); 2].map(|()| quota.take_demand(CONNECTS)), [true, false]);
    quota.set_part(Resource::TotalConnections, 5);
    quota.divide(Some(4));
    assert_eq!(room(Resource::TotalConnections), 3);
    quota.divide(None);
    assert_eq!(room(Resource::TotalConnections), 5);
}

#[test]
fn the_cost_of_matching_rises_at_once_and_fades() {
    let quota = Quota::default();
    quota.note_match(8_000);
    quota.note_match(1);
    assert_eq!(quota.match_steps(), 7_000);
    (0..30).for_each(|_| quota.note_match(1));
    assert_eq!(quota.match_steps(), 0);
}

#[test]
fn ranges_count_queued_bytes_apart_and_a_new_limit_sees_them_all() {
    let quota = Quota::new(&QuotaLimits::default());
    assert!((0..16).all(|range| quota.acquire_queued(RangeIdx(range), 10)));
    assert_eq!(quota.queued.each_ref().map(|stripe| stripe.0.load(Relaxed)), [10; 16]);
    quota.set_limits(&QuotaLimits { total_persistent_session_space_bytes: 165, ..QuotaLimits::default() });
    quota.release_queued(RangeIdx(3), 10);
    assert_eq!([16, 15].map(|bytes| quota.has_room(QUEUED, bytes)), [false, true]);
    assert_eq!([16, 15, 1].map(|bytes| quota.acquire_queued(RangeIdx(0), bytes)), [false, true, false]);
    assert_eq!(quota.used(QUEUED), 165);
}

#[test]
fn only_a_client_with_a_new_demand_wakes() {
    struct Count(AtomicU32);
    impl alloc::task::Wake for Count {
        fn wake(self: alloc::sync::Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }
    let (wakes, now) = (alloc::sync::Arc::new(Count(0.into())), Instant::from_micros(1));
    let limits =
        QuotaLimits { total_connections: 1, total_transient_fan_out_bytes_per_second: 1, ..QuotaLimits::default() };
    let quota = Quota::new(&limits).waking(wakes.clone().into());
    let connect = || (quota.acquire(Resource::TotalConnections, 1), wakes.0.load(Relaxed));
    assert_eq!([connect(), connect(), connect()], [(true, 0), (false, 1), (false, 1)]);
    assert!(quota.take_demand(Resource::TotalConnections));
    assert_eq!(connect(), (false, 2));

    quota.charge(FanOut::Transient.rate(), 100, now);
    assert!(quota.is_overdrawn(FanOut::Transient, now) && quota.take_demand(FanOut::Transient.rate()));
    assert_eq!(wakes.0.load(Relaxed), 2, "a look at the debt wakes nobody");
    assert!(quota.publish_wait(false, now).is_some());
    assert_eq!(wakes.0.load(Relaxed), 3);
}

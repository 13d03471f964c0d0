//! What each lane gets of a full cable.

use super::cable::{Cable, Path};

const fn path(mbit_per_s: u64, round_trip_ms: u64, queue_ms: u64) -> Path {
    Path { mbit_per_s, round_trip_ms, queue_ms, late_percent: 0 }
}

#[test]
fn bulk_fills_any_cable_and_keeps_nobody_waiting() {
    let paths = [path(10, 1, 5), path(10, 1, 1_000), path(10, 150, 1_000), path(100, 1, 2), path(100, 1, 1_000)];
    for (path, (senders, shards)) in paths.into_iter().flat_map(|path| [(1, 1), (2, 4), (2, 16)].map(|it| (path, it))) {
        let seconds = if path.mbit_per_s < 100 { 8 } else { 2 };
        let [control, bulk, _] = Cable::new(path, senders, shards).run(seconds, [2.0, 150.0, 0.0]);
        assert!(bulk.percent > 55.0 && control.wait_ms < 200, "{path:?}, {shards} shards: {control:?}, {bulk:?}");
    }
}

#[test]
fn bulk_yields_to_clients_and_takes_the_cable_back() {
    for queue_ms in [2, 1_000] {
        let mut cable = Cable::new(path(50, 1, queue_ms), 2, 4);
        cable.run(1, [0.0, 150.0, 0.0]);
        let [control, ..] = cable.run(2, [60.0, 100.0, 0.0]);
        assert!(control.percent > 58.0 && control.wait_ms < 200, "{queue_ms} ms: {control:?}");
        let [_, bulk, _] = cable.run(2, [0.0, 100.0, 0.0]);
        assert!(bulk.percent > 60.0, "{queue_ms} ms: {bulk:?}");
    }
}

#[test]
fn clients_that_fill_the_cable_starve_neither_leases_nor_bulk() {
    for (queue_ms, shards) in [(20, 4), (5_000, 1), (5_000, 16)] {
        let [control, bulk, urgent] = Cable::new(path(20, 1, queue_ms), 2, shards).run(8, [150.0, 100.0, 1.0]);
        let is_fair = control.percent > 65.0 && bulk.percent > 5.0 && urgent.wait_ms < 500;
        assert!(is_fair, "{queue_ms} ms, {shards} shards: {control:?}, {bulk:?}, {urgent:?}");
    }
}

#[test]
fn both_lanes_find_their_rate_again_when_the_path_gets_longer() {
    for offered in [[100.0, 0.0, 0.0], [0.0, 100.0, 0.0]] {
        let mut cable = Cable::new(path(10, 1, 100), 1, 1);
        cable.run(1, offered);
        cable.path.round_trip_ms = 150;
        cable.run(12, offered);
        let [control, bulk, _] = cable.run(3, offered);
        assert!(control.percent + bulk.percent > 70.0, "{control:?}, {bulk:?}");
    }
}

#[test]
fn packets_that_come_late_do_not_slow_a_lane_down() {
    for offered in [[100.0, 0.0, 0.0], [0.0, 100.0, 0.0]] {
        let [control, bulk, _] = Cable::new(Path { late_percent: 1, ..path(300, 1, 20) }, 1, 1).run(1, offered);
        assert!(control.percent + bulk.percent > 80.0, "{control:?}, {bulk:?}");
    }
}

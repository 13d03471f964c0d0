//! Ranges that change little have checkpoints as well.

use super::*;

/// Advances by `time`, in turns of 100 ms.
fn pass(rig: &mut Rig, time: Duration) {
    let end = rig.now + time;
    while rig.now < end {
        rig.now = rig.now + Duration::from_millis(100);
        rig.turn();
    }
}

#[test]
fn a_range_that_has_changed_little_waits_six_hours_for_its_checkpoint_unless_it_has_deleted_a_record() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::open(&dir, config());
    let gate = rig.record(A, b"k", Some(b"1"));
    rig.wait(A, gate);
    pass(&mut rig, Duration::from_secs(6 * 3_600 - 100));
    assert_eq!(figure(&rig, "kv_checkpoints"), 0);
    pass(&mut rig, Duration::from_secs(200));
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 1 && rig.host.replicas.ranges[&A].is_rested());
    let gate = rig.record(A, b"k", None);
    rig.wait(A, gate);
    pass(&mut rig, Duration::from_secs(65));
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 2);
}

#[test]
fn an_idle_range_has_a_checkpoint_within_minutes_and_then_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut rig = Rig::open(&dir, config());
    let gates =
        [A, B].map(|range| (range, rig.record(range, b"k", Some(&vec![1; crate::host::replica::QUIET_BYTES_MAX]))));
    gates.into_iter().for_each(|(range, gate)| rig.wait(range, gate));
    pass(&mut rig, Duration::from_secs(50));
    assert_eq!(figure(&rig, "kv_checkpoints"), 0);
    pass(&mut rig, Duration::from_secs(15));
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 2);
    pass(&mut rig, Duration::from_secs(300));
    assert_eq!(figure(&rig, "kv_checkpoints"), 2, "there is nothing more to give back");
    assert_eq!(rig.records(A).len(), 1);
}

#[test]
fn a_node_short_of_space_makes_checkpoints_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let probe = free.clone();
    let mut settings = config();
    settings.wal.space_probe = Some(Arc::new(move || Ok(probe.load(Ordering::SeqCst))));
    let reserve = settings.wal.reserve_bytes;
    let mut rig = Rig::open(&dir, settings);
    let gate = rig.record(A, b"k", Some(b"1"));
    rig.wait(A, gate);
    free.store(reserve - 1, Ordering::SeqCst);
    rig.turn_until(|rig| rig.host.space() == Space::Short);
    assert_eq!(figure(&rig, "kv_checkpoints"), 0);
    pass(&mut rig, Duration::from_secs(6));
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 1);
}

#[test]
fn a_busy_range_has_a_part_of_the_memory_that_idle_ones_do_not_use() {
    let dir = tempfile::tempdir().expect("a directory");
    let space = SpaceLimits { buffer_bytes: 10_000, ..SpaceLimits::default() };
    let mut rig = Rig::with_ranges(&dir, StoreConfig { space, ..config() }, 64);
    for key in 0..7 {
        let gate = rig.record(A, &[key], Some(&[0; 10_000]));
        rig.wait(A, gate);
    }
    assert!(!rig.host.replicas.ranges[&A].space.is_checkpointing() && figure(&rig, "kv_checkpoints") == 0);
    assert!((70_000..80_000).contains(&rig.host.held_bytes()));
    rig.record(A, b"more", Some(&[0; 10_000]));
    rig.turn_until(|rig| figure(rig, "kv_checkpoints") == 1);
    assert_eq!(rig.host.held_bytes(), 0);
}

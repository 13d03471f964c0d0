//! The pauses of the admin thread. In a long one, the other nodes may have left this node out of their writes.

use super::RecordStore;
use bifro_access::lock;
use bifro_core::pause::{Pause, PauseDetector};
use bifro_core::timing::ROUTE_LEASE_RENEWAL;
use bifro_transport::clock::Clock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A pause is measured from the last check, so this thread checks as often as a shard does.
const CHECK_INTERVAL: Duration = ROUTE_LEASE_RENEWAL;

/// The detector, and the number of long pauses that it has found. None until [`watch`] begins.
#[derive(Debug)]
pub(crate) struct Pauses {
    clock: Clock,
    found: Mutex<Option<(PauseDetector, u64)>>,
}

impl Pauses {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, found: Mutex::default() }
    }
}

/// The number of long pauses until now.
pub(crate) fn count(store: &RecordStore) -> u64 {
    let Some((detector, count)) = &mut *lock(&store.pauses.found) else { return 0 };
    let pause = detector.check(store.pauses.clock.read());
    if pause.is_some_and(Pause::may_be_long) {
        *count += 1;
        store.followers().iter().for_each(|follower| follower.note_thaw());
    }
    *count
}

/// Shows the detector that the thread runs.
pub(crate) async fn watch(store: Arc<RecordStore>) {
    *lock(&store.pauses.found) = Some((PauseDetector::new(store.pauses.clock.read()), 0));
    loop {
        count(&store);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

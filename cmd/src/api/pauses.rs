//! The pauses of the admin thread. In a long one, the other nodes may have left this node out of their writes.

use super::{Api, lock};
use bifro_core::pause::{Pause, PauseDetector};
use bifro_core::timing::ROUTE_LEASE_RENEWAL;
use bifro_transport::clock::Clock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A pause is measured from the last check, so this thread checks as often as a shard does.
pub(super) const CHECK_INTERVAL: Duration = ROUTE_LEASE_RENEWAL;

/// The detector, and the number of long pauses that it has found. None until [`watch`] begins.
#[derive(Debug)]
pub(super) struct Pauses {
    clock: Clock,
    found: Mutex<Option<(PauseDetector, u64)>>,
}

impl Pauses {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, found: Mutex::default() }
    }
}

/// The number of long pauses until now.
pub(super) fn count(api: &Api) -> u64 {
    let Some((detector, count)) = &mut *lock(&api.pauses.found) else { return 0 };
    if detector.check(api.pauses.clock.read()).is_some_and(Pause::may_be_long) {
        *count += 1;
        api.queues.note_thaw();
    }
    *count
}

/// Shows the detector that the thread runs.
pub(super) async fn watch(api: Arc<Api>) {
    *lock(&api.pauses.found) = Some((PauseDetector::new(api.pauses.clock.read()), 0));
    loop {
        count(&api);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

//! The pauses of the admin thread. In a long one, the other nodes may have left this node out of their writes.

use super::{Control, lock};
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
pub(super) fn count(control: &Control) -> u64 {
    let Some((detector, count)) = &mut *lock(&control.pauses.found) else { return 0 };
    if detector.check(control.pauses.clock.read()).is_some_and(Pause::may_be_long) {
        *count += 1;
        control.queues.note_thaw();
    }
    *count
}

/// Shows the detector that the thread runs.
pub(super) async fn watch(control: Arc<Control>) {
    *lock(&control.pauses.found) = Some((PauseDetector::new(control.pauses.clock.read()), 0));
    loop {
        count(&control);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

//! QUIC's usual congestion control, except that it ignores what was lost on a link's previous [way](super::relay).
//!
//! A link gets a new controller with each way. If the old losses counted, they would end its slow start at once, and
//! the link would send its backlog with the smallest window.

use quinn_proto::RttEstimator;
use quinn_proto::congestion::{Controller, ControllerFactory, Cubic};
use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

/// Makes the controller of each way.
pub(super) struct CubicForEachWay;

impl ControllerFactory for CubicForEachWay {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(CubicSince { cubic: Cubic::new(Arc::default(), now, mtu), since: now })
    }
}

#[derive(Clone)]
struct CubicSince {
    cubic: Cubic,
    since: Instant,
}

impl Controller for CubicSince {
    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        if sent >= self.since {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool, rtt: &RttEstimator) {
        self.cubic.on_ack(now, sent, bytes, is_app_limited, rtt);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_a_loss_on_the_present_way_shrinks_the_window() {
        let before = Instant::now();
        let changed = before + Duration::from_secs(1);
        let mut controller = Arc::new(CubicForEachWay).build(changed, 1_200);
        controller.on_congestion_event(changed, before, true, 1_200);
        assert_eq!(controller.window(), controller.initial_window());
        controller.on_congestion_event(changed, changed, false, 1_200);
        assert!(controller.window() < controller.initial_window());
    }
}

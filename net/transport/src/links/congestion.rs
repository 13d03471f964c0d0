//! Congestion control: Cubic (RFC 9438), with three changes.
//!
//! - A standing queue counts as a loss. Cubic alone fills a queue of any depth, and heartbeats and leases would wait
//!   there too.
//! - On a short path, stray losses do not count. QUIC takes a packet for lost there if it is one millisecond late.
//! - What was lost on a link's previous [way](super::relay) does not count. It would end the slow start on the new way
//!   at once, and the link would send its backlog with the smallest window.

use super::signals::{Delays, Losses, Queue};
use quinn_proto::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::{RttEstimator, TransportConfig};
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A packet that others have overtaken is lost after so many round trips, however many they are (RFC 8985).
const LOST_AFTER_ROUND_TRIPS: f32 = 1.25;
/// Below this round trip, that leaves a late packet too little time.
const SHORT_PATH: Duration = Duration::from_millis(8);

/// Makes connections keep the queues of their path at about `queue_max`, and bear reordered packets.
pub fn control_congestion(transport: &mut TransportConfig, queue_max: Duration) {
    transport
        .congestion_controller_factory(Arc::new(Factory { queue_max }))
        .packet_threshold(u32::MAX)
        .time_threshold(LOST_AFTER_ROUND_TRIPS);
}

/// Makes the controller of each way.
struct Factory {
    queue_max: Duration,
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Congestion {
            cubic: Cubic::new(Arc::default(), now, mtu),
            since: now,
            mtu,
            delays: Delays::new(self.queue_max, Duration::MAX),
            losses: Losses::default(),
            is_path_short: false,
        })
    }
}

#[derive(Clone)]
struct Congestion {
    cubic: Cubic,
    since: Instant,
    mtu: u16,
    delays: Delays,
    losses: Losses,
    is_path_short: bool,
}

impl Congestion {
    fn is_slowest(&self) -> bool {
        self.cubic.window() <= 2 * u64::from(self.mtu)
    }
}

impl Controller for Congestion {
    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        // Without lost bytes, a router has reported the congestion.
        let may_be_stray = self.is_path_short && !is_persistent && lost_bytes > 0;
        if sent < self.since {
            return;
        }
        let is_lossy = self.losses.overflow(lost_bytes.div_ceil(self.mtu.into()));
        if is_lossy || !may_be_stray {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool, rtt: &RttEstimator) {
        self.losses.count_packets(1);
        self.is_path_short = rtt.get() < SHORT_PATH;
        match self.delays.judge(now, now.saturating_duration_since(sent), self.is_slowest()) {
            Queue::Short => self.cubic.on_ack(now, sent, bytes, is_app_limited, rtt),
            Queue::Long => {}
            Queue::Standing(_) if is_app_limited => {}
            Queue::Standing(_) => self.cubic.on_congestion_event(now, sent, false, 0),
            Queue::Foreign => {
                self.cubic = Cubic::new(Arc::default(), now, self.mtu);
                // This makes room for two large datagrams.
                self.cubic.on_mtu_update(self.mtu);
            }
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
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

    #[test]
    fn only_a_loss_on_the_present_way_shrinks_the_window() {
        let before = Instant::now();
        let changed = before + Duration::from_secs(1);
        let mut controller = Arc::new(Factory { queue_max: Duration::ZERO }).build(changed, 1_200);
        controller.on_congestion_event(changed, before, true, 1_200);
        assert_eq!(controller.window(), controller.initial_window());
        controller.on_congestion_event(changed, changed, false, 1_200);
        assert!(controller.window() < controller.initial_window());
    }
}

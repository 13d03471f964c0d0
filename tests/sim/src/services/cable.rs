//! The network cable of a node, which all its links share. It can be narrow for a time.
//!
//! The model gives each lane what the tests of the real links show: urgent messages wait only in the queue of the
//! network, and bulk data gets what the ordinary lane leaves, but at least its share.

use crate::queue::Moment;
use bifro_transport::links::Lane;
use bifro_transport::links::limits::{BULK_SHARE, LINK_QUEUE};
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Cable {
    narrow_until: Moment,
    bytes_per_s: u64,
    /// For each direction: when the ordinary lane and the bulk lane have sent all that they have.
    free_at: [(Moment, Moment); 2],
    /// The longest time that a message on the ordinary lane has needed.
    pub(crate) longest_wait: Duration,
}

impl Cable {
    pub(crate) fn narrow(bytes_per_s: u64, until: Moment) -> Self {
        Self { narrow_until: until, bytes_per_s, ..Self::default() }
    }

    /// Queues bytes, and returns how long they need to get through.
    pub(crate) fn pass(&mut self, now: Moment, is_outbound: bool, lane: Lane, bytes: usize) -> Duration {
        if self.narrow_until <= now {
            return Duration::ZERO;
        }
        let time = Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_s);
        let (control, bulk) = &mut self.free_at[usize::from(is_outbound)];
        (*control, *bulk) = (now.max(*control), now.max(*bulk));
        let passed_at = match lane {
            Lane::Urgent => (now + LINK_QUEUE).min(*control),
            Lane::Control => {
                *control = *control + time;
                self.longest_wait = self.longest_wait.max(Duration::from_micros(control.0 - now.0));
                *control
            }
            Lane::Bulk => {
                *bulk = ((*bulk).max(*control) + time).min(*bulk + time * BULK_SHARE as u32);
                *bulk
            }
        };
        Duration::from_micros(passed_at.min(self.narrow_until).0 - now.0)
    }
}

//! Slows down the clients of a tenant that has used up a rate of its quota.
//!
//! A PUBLISH or SUBSCRIBE waits before it is decoded, and the bytes behind it stay in the socket. So nothing is lost. A
//! connection that has waited may send one packet even if others were faster, so all connections of the tenant get a
//! turn.

use super::Clients;
use super::conn::PauseReasons;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use std::time::Duration;

/// A longer wait is decided again after this time, because the quota may change.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Packet types in the first byte, and the RETAIN flag of a PUBLISH.
const PUBLISH: u8 = 3;
const SUBSCRIBE: u8 = 8;
const RETAIN: u8 = 1;

impl Clients {
    /// Returns whether the packet that begins with `first` must wait. Then reading is paused until a timer fires.
    #[inline(never)]
    pub(crate) fn throttle(&mut self, slot: Slot, first: u8) -> bool {
        let Some(conn) =
            self.conns.get_mut(slot).filter(|conn| conn.admitted && matches!(first >> 4, PUBLISH | SUBSCRIBE))
        else {
            return false;
        };
        let activity = conn.activity.to_mut();
        if activity.ending.is_taken_over || activity.ending.is_overdue {
            activity.throttled_until = None;
            return false;
        }
        if activity.throttled_until.is_none() {
            let has_waited = std::mem::take(&mut activity.has_waited);
            let quota = &self.tenants.ctx(conn.session.tenant()).quota;
            let wait = match first >> 4 {
                PUBLISH => quota.publish_wait(first & RETAIN != 0, self.now),
                _ => quota.subscribe_wait(self.now),
            };
            let Some((wait, rate)) = wait.filter(|(wait, _)| !has_waited || *wait > WAIT_MAX) else { return false };
            activity.throttled_until = Some(self.now + wait.min(WAIT_MAX));
            self.metrics.clients_slowed.add(1);
            if self.now.since(self.slowed_at) >= WAIT_MAX {
                self.slowed_at = self.now;
                let detail = "a client is slowed down, because its tenant has used up a rate";
                let event = Event::of(EventKind::OutOfTenantResource, conn.session.client(), detail);
                self.report(&event.because_of(rate.setting()));
            }
            self.schedule(slot);
        }
        self.pause(slot, PauseReasons::SESSION);
        true
    }

    /// Lets a connection go on if its wait is over.
    pub(crate) fn end_throttle(&mut self, slot: Slot) {
        let Some(activity) = self.conns.get_mut(slot).and_then(|conn| conn.activity.get_mut()) else { return };
        if activity.throttled_until.take_if(|until| *until <= self.now).is_some() {
            activity.has_waited = true;
            self.resumable.push(slot);
        }
    }
}

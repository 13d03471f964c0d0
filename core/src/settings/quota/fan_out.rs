//! Slows down publishers whose subscribers are on other nodes.
//!
//! A rate of fan-out is charged where a message is delivered, and that node drops nothing. The publisher's node does
//! not know how many subscribers there are. So it counts each forwarded message once, in a bucket of its own, which
//! bounds a burst. A node that is overdrawn all the same asks the others to hold back, until its debt has drained.

use super::{Quota, Resource};
use crate::limits::RATE_DEBT_MAX;
use crate::time::Instant;
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// How long one request holds publishers back. It ends by itself, because the node that has asked may die.
const HOLD_S: u64 = 1;

/// The two rates of fan-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FanOut {
    /// To clean sessions.
    Transient,
    /// To persistent sessions.
    Persistent,
}

impl FanOut {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Transient, Self::Persistent];

    pub(super) const fn rate(self) -> Resource {
        match self {
            Self::Transient => Resource::TotalTransientFanOutBytesPerSeconds,
            Self::Persistent => Resource::TotalPersistentFanOutBytesPerSeconds,
        }
    }
}

impl Quota {
    /// Counts a message that goes to subscribers on other nodes.
    pub fn charge_forwarded(&self, kind: FanOut, bytes: u64, now: Instant) {
        self.forwarded[kind as usize].overdraw(bytes, now);
    }

    pub(super) fn forwarding_wait(&self, now: Instant) -> Option<(Duration, Resource)> {
        FanOut::ALL
            .into_iter()
            .find_map(|kind| Some((self.client_wait(&self.forwarded[kind as usize], now)?, kind.rate())))
    }

    /// Whether the other nodes must hold back. A debt counts as demand, but wakes nobody: the caller is the task that
    /// would be woken.
    pub fn is_overdrawn(&self, kind: FanOut, now: Instant) -> bool {
        let account = self.of(kind.rate());
        let Some(wait) = account.wait(now) else { return false };
        account.mark_refusal();
        wait.as_secs() >= HOLD_S
    }

    /// Another node is overdrawn. Makes the publishers here wait, unless they have forwarded nothing lately.
    pub fn hold_back(&self, kind: FanOut, now: Instant) {
        let account = &self.forwarded[kind as usize];
        if account.second.load(Relaxed) + HOLD_S + 1 >= now.as_unix_secs() {
            // A node that is held back counts as forwarding.
            account.overdraw(0, now);
            // The bucket stays full after the wait, so no new burst follows.
            account.debt.fetch_max(account.limit.load(Relaxed).saturating_mul(1 + HOLD_S), Relaxed);
        }
    }

    /// Whether the rates of fan-out admit a message whose publisher cannot be slowed down.
    pub fn admits_unpaced(&self, now: Instant) -> bool {
        FanOut::ALL.into_iter().all(|kind| {
            let forwarded = self.client_wait(&self.forwarded[kind as usize], now);
            self.borrow(kind.rate(), 0, now) && forwarded.is_none_or(|wait| wait < RATE_DEBT_MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::QuotaLimits;

    #[test]
    fn an_overdrawn_node_holds_back_only_nodes_that_forward() {
        let limits = QuotaLimits { total_transient_fan_out_bytes_per_second: 1_000, ..QuotaLimits::default() };
        let [sender, bystander, receiver] = [(); 3].map(|()| Quota::new(&limits));
        let (kind, at) = (FanOut::Transient, |s: u64| Instant::from_micros((100 + s) * 1_000_000));
        sender.charge_forwarded(kind, 500, at(0));
        receiver.charge(kind.rate(), 40 * 500, at(0));
        assert!(sender.publish_wait(false, at(0)).is_none() && !receiver.admits_unpaced(at(0)));
        for now in (0..=18).map(at) {
            assert!(receiver.is_overdrawn(kind, now));
            sender.hold_back(kind, now);
            bystander.hold_back(kind, now);
            assert!(sender.publish_wait(false, now).is_some() && bystander.publish_wait(false, now).is_none());
        }
        assert!(!receiver.is_overdrawn(kind, at(20)) && receiver.admits_unpaced(at(20)));
        assert!(sender.publish_wait(false, at(20)).is_none());
    }
}

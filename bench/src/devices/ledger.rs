//! What the broker has promised for each device, and what has arrived. All threads share it.
//!
//! The messages of a device are numbered through all its connections, wills included. The members of a shared group
//! have no common order, so order is checked at each receiver, and loss over all receivers.

use crate::check::{Findings, Flow};
use std::sync::{Mutex, MutexGuard};

/// Who has received a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Device(u32),
    Member(u32),
    /// Reads the retained values after the load.
    Auditor,
}

/// The messages from and to one device.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// This many must arrive.
    pub(super) promised: u64,
    flow: Flow,
    arrived: u64,
    /// The highest number that each receiver has seen.
    highest: Vec<(Receiver, u64)>,
    reordered: u64,
    strays: u64,
    retained: Option<u64>,
}

impl Account {
    pub(super) const fn missing(&self) -> u64 {
        self.promised.saturating_sub(self.arrived)
    }

    /// Whether a message has arrived that is not due yet, such as the will of a connected device.
    pub(super) const fn has_surplus(&self) -> bool {
        self.arrived > self.promised
    }

    /// Whether the auditor has seen the newest message.
    pub(super) fn is_retained(&self) -> bool {
        self.retained >= self.promised.checked_sub(1)
    }

    fn check_order(&mut self, receiver: Receiver, sequence: u64) {
        match self.highest.iter_mut().find(|(known, _)| *known == receiver) {
            Some((_, highest)) if *highest > sequence => self.reordered += 1,
            Some((_, highest)) => *highest = sequence,
            None => self.highest.push((receiver, sequence)),
        }
    }
}

#[derive(Debug)]
pub(super) struct Ledger(Vec<Mutex<Account>>);

impl Ledger {
    pub(super) fn new(devices: u32) -> Self {
        Self((0..devices).map(|_| Mutex::default()).collect())
    }

    pub(super) fn account(&self, device: u32) -> MutexGuard<'_, Account> {
        self.0[device as usize].lock().expect("no thread panics with an account")
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = MutexGuard<'_, Account>> {
        (0..self.0.len() as u32).map(|device| self.account(device))
    }

    /// Records an arrival. Returns whether the message is new.
    pub(super) fn arrive(&self, receiver: Receiver, device: u32, sequence: u64) -> bool {
        let Some(Ok(mut account)) = self.0.get(device as usize).map(Mutex::lock) else { return false };
        match receiver {
            Receiver::Auditor => account.retained = Some(sequence),
            Receiver::Device(other) if other != device => account.strays += 1,
            _ if account.flow.record(sequence) => {
                account.arrived += 1;
                account.check_order(receiver, sequence);
                return true;
            }
            _ => {}
        }
        false
    }

    pub(super) fn findings(&self) -> Findings {
        let mut all = Findings::default();
        for account in self.accounts() {
            all.add(&Findings { reordered: account.reordered, strays: account.strays, ..account.flow.findings() });
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::Receiver::{Auditor, Device, Member};
    use super::*;

    /// A device with two promised messages, after these arrivals.
    fn after(arrivals: &[(Receiver, u64)]) -> Ledger {
        let ledger = Ledger::new(1);
        ledger.account(0).promised = 2;
        for &(receiver, sequence) in arrivals {
            ledger.arrive(receiver, 0, sequence);
        }
        ledger
    }

    #[test]
    fn neither_a_duplicate_nor_a_stray_hides_a_loss() {
        let ledger = after(&[(Member(0), 0), (Member(1), 0), (Device(7), 1), (Auditor, 1)]);
        assert_eq!(ledger.account(0).missing(), 1);
        assert_eq!(ledger.findings(), Findings { received: 2, duplicates: 1, strays: 1, ..Findings::default() });
    }

    #[test]
    fn order_counts_at_each_member() {
        assert_eq!(after(&[(Member(0), 1), (Member(1), 0)]).findings().reordered, 0);
        assert_eq!(after(&[(Member(0), 1), (Member(0), 0)]).findings().reordered, 1);
    }

    #[test]
    fn only_the_newest_retained_value_passes() {
        let passes = |arrivals| after(arrivals).account(0).is_retained();
        assert_eq!([passes(&[]), passes(&[(Auditor, 0)]), passes(&[(Auditor, 1)])], [false, false, true]);
    }
}

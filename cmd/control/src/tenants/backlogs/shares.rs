//! How much of the disks a persistent session may use.
//!
//! All backlogs together get half of the smallest disk. A session may hold as much as is still free of that. So the
//! limit falls as sessions fill up, and the largest ones refuse first. The sessions of a tenant that holds much get
//! less, which keeps room for the other tenants.

use serde::{Deserialize, Serialize};

/// The part of the smallest disk for all backlogs, and for one session unless `inbox_bytes_max` is set.
const POOL_PARTS: u64 = 2;
const SESSION_PARTS: u64 = 8;
/// A tenant leaves the others what it holds, divided by this. Alone, it gets four fifths of the pool.
const LEFT_TO_OTHERS_PARTS: u64 = 4;

/// The disk of a node that stores sessions, in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Disk {
    pub(super) size: u64,
    /// What is free above `store.disk_reserve_mib`.
    pub(super) spare: u64,
    /// The size of the data directory.
    pub(super) stored: u64,
}

/// The room for backlogs in a cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pool {
    smallest_disk: u64,
    used: u64,
    free: u64,
}

impl Pool {
    /// `queued` is the sum of all backlogs. Returns `None` without a disk.
    pub(super) fn of(disks: &[Disk], queued: u64) -> Option<Self> {
        // A message for many sessions counts for each of them, but is stored once.
        let used_of = |disk: &Disk| disk.stored.min(queued);
        let unused = disks.iter().map(|disk| (disk.size / POOL_PARTS).saturating_sub(used_of(disk))).min()?;
        let mut spares = Vec::from_iter(disks.iter().map(|disk| disk.spare));
        bifro_core::sort::ascending(&mut spares);
        // Other programs may fill a disk. Three nodes can do without one.
        let spare = spares[usize::from(spares.len() >= 3)];
        Some(Self {
            smallest_disk: disks.iter().map(|disk| disk.size).min()?,
            used: disks.iter().map(used_of).max()?,
            free: unused.min(spare / POOL_PARTS),
        })
    }

    /// The share of each session of a tenant whose backlogs have `queued` bytes.
    pub(super) fn share(&self, queued: u64, has_own_limit: bool) -> u64 {
        let share = self.free.saturating_sub(queued.min(self.used) / LEFT_TO_OTHERS_PARTS);
        if has_own_limit { share } else { share.min(self.smallest_disk / SESSION_PARTS) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Only the backlogs limit its room.
    const fn empty(size: u64) -> Disk {
        Disk { size, spare: size, stored: size }
    }

    fn share(disks: &[Disk], queued: u64, of_tenant: u64) -> u64 {
        Pool::of(disks, queued).expect("there is a disk").share(of_tenant, false)
    }

    #[test]
    fn a_session_gets_an_eighth_of_the_smallest_disk_unless_its_tenant_has_a_limit() {
        let disks = [empty(800 * GIB), empty(80 * GIB), empty(800 * GIB)];
        assert_eq!(share(&disks, 0, 0), 10 * GIB);
        assert_eq!(Pool::of(&disks, 0).map(|pool| pool.share(0, true)), Some(40 * GIB));
    }

    #[test]
    fn the_many_sessions_of_one_tenant_leave_room_for_another_tenant() {
        let (disks, sessions, mut each) = ([empty(100 * GIB)], 1_000, 0);
        while each < share(&disks, sessions * each, sessions * each) {
            each += 1 << 16;
        }
        assert_eq!((sessions * each).div_ceil(GIB), 40);
        assert!(share(&disks, sessions * each, 0) > 9 * GIB);
    }

    #[test]
    fn a_broadcast_to_many_absent_sessions_counts_as_it_is_stored() {
        let disks = [Disk { stored: GIB, ..empty(80 * GIB) }];
        assert_eq!(share(&disks, 1_000 * GIB, 1_000 * GIB), 10 * GIB);
    }

    #[test]
    fn a_disk_that_others_have_filled_counts_unless_the_cluster_can_do_without_it() {
        let (full, good) = (Disk { spare: 2 * GIB, ..empty(80 * GIB) }, empty(80 * GIB));
        assert_eq!(share(&[full, good], 0, 0), GIB);
        assert_eq!(share(&[full, good, good], 0, 0), 10 * GIB);
        assert_eq!(share(&[full, full, good], 0, 0), GIB);
    }
}

//! The wills of clients that stay connected, and the idle clients that cannot change their node.
//!
//! A device that connects again hastens its will. Only an idle client shows how long a will takes without that.

use super::Traffic;
use crate::fleet::peer::{Peer, Role};
use crate::fleet::sessions::RETRY_AFTER;
use crate::frames::Stamp;
use futures_util::lock::MutexGuard;

pub(in crate::fleet) const WILL_TOPIC: &str = "wills";

/// The publisher in the stamp of such a will. Its sequence is the number of the peer.
const WILL: u32 = u32::MAX;

const DEVICES_PER_IDLER: u32 = 10;

/// The filters of `--subscriptions` that one client has.
const FILTERS_PER_IDLER: u32 = 2_000;

impl Traffic {
    pub(super) fn add_will_clients(&mut self) {
        let role = Role::Resident { clean: false, filters: vec![WILL_TOPIC.to_owned()] };
        self.peers.push(Peer::new("fleet-will-reader".to_owned(), role));
        let count = self.options.connected.min(self.options.devices).div_ceil(DEVICES_PER_IDLER);
        for nth in 0..count as usize {
            self.add_idler(self.node_in_service(nth), vec![format!("idlers/{nth}")]);
        }
    }

    pub(super) fn add_subscriptions(&mut self) {
        let all = self.options.subscriptions;
        for first in (0..all).step_by(FILTERS_PER_IDLER as usize) {
            let filters = (first..all.min(first + FILTERS_PER_IDLER)).map(|nth| format!("things/{nth}/cmd"));
            self.add_idler(self.options.targets.len(), filters.collect());
        }
    }

    fn add_idler(&mut self, node: usize, filters: Vec<String>) {
        self.peers.push(Peer::new(format!("fleet-idler-{}", self.peers.len()), Role::Idler { node, filters }));
    }

    /// Idlers wait for their node, and connect one at a time. All their filters at once would outlast any timeout.
    pub(in crate::fleet) async fn turn_to_connect(&self, peer: &Peer) -> Option<MutexGuard<'_, ()>> {
        let Role::Idler { node, .. } = peer.role else { return None };
        while self.down.borrow().contains(&node) {
            monoio::time::sleep(RETRY_AFTER).await;
        }
        Some(self.idler_connects.lock().await)
    }

    /// The payload of a peer's will, if it has one.
    pub(in crate::fleet) fn will_of(&self, peer: usize) -> Option<Vec<u8>> {
        let has_will = self.options.all_kinds && matches!(self.peers[peer].role, Role::Device | Role::Idler { .. });
        has_will.then(|| Stamp { publisher: WILL, sequence: peer as u64, intended_ns: 0 }.to_payload())
    }

    /// Returns false if the stamp is not that of such a will.
    pub(super) fn note_will(&self, stamp: Stamp) -> bool {
        let is_will = stamp.publisher == WILL;
        if is_will {
            self.arrived_wills.borrow_mut().entry(stamp.sequence as usize).or_insert(self.now());
        }
        is_will
    }

    /// The peers that have a will on a node that is out of service.
    pub(in crate::fleet) fn stranded_wills(&self) -> Vec<usize> {
        let is_stranded = |peer: &Peer| peer.node().is_some_and(|node| self.down.borrow().contains(&node));
        (0..self.peers.len()).filter(|&peer| is_stranded(&self.peers[peer]) && self.will_of(peer).is_some()).collect()
    }
}

//! What the rest of the process sees of the cluster.

use bifro_core::ids::ClusterId;
use bifro_core::metric_cells;
use bifro_core::version::Levels;
use bifro_health::Verdicts;
use bifro_swim::{Announcement, Member, Peer, Record};
use std::sync::{Arc, Mutex, PoisonError};

/// A snapshot of the membership.
#[derive(Clone, Debug)]
pub struct View {
    /// The cluster id. `None` if this node has no storage, and has not met a node that has.
    pub cluster: Option<ClusterId>,
    /// This node.
    pub me: Announcement,
    /// All other known members, including those that are dead or have left.
    pub members: Vec<Member>,
    /// Members that an earlier process knew, and this one has not met yet.
    pub unseen: Vec<Peer>,
    /// The records that nodes and operators have published.
    pub records: Vec<Record>,
    /// How well the running nodes work.
    pub verdicts: Verdicts,
}

impl View {
    /// The view of a node that knows only these members, none of which is sick.
    pub fn new(cluster: Option<ClusterId>, me: Announcement, members: Vec<Member>) -> Self {
        Self { cluster, me, members, unseen: Vec::new(), records: Vec::new(), verdicts: Verdicts::default() }
    }

    /// This node, and the members that are alive or suspected.
    pub fn running(&self) -> impl Iterator<Item = &Announcement> {
        let present = self.members.iter().filter(|member| member.status.is_present());
        present.map(|member| &member.announcement).chain([&self.me])
    }

    /// What the members can do.
    pub fn levels(&self) -> Levels {
        bifro_swim::levels(self.me.id, &self.members, &self.unseen, &self.records)
    }

    /// The members as the services see them: see [`Verdicts::apply`].
    pub fn judged_members(&self) -> impl Iterator<Item = Member> {
        self.members.iter().filter_map(|member| self.verdicts.apply(member))
    }
}

/// The newest [`View`], replaced by the underlay and read by any thread.
#[derive(Clone, Debug)]
pub struct ViewCell(Arc<Mutex<Arc<View>>>);

impl ViewCell {
    pub(crate) fn new(view: View) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(view))))
    }

    /// The newest view.
    pub fn get(&self) -> Arc<View> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, view: View) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(view);
    }
}

metric_cells! {
    /// The cells of the underlay, written by its thread. Names as in [`bifro_core::metrics::ShardMetrics`], after
    /// `bifro_cluster_`.
    UnderlayMetrics {
        members_present: Gauge, "Nodes that take part in the cluster, this one included.";
        members_suspect: Gauge, "Members that missed a probe and have not responded since.";
        members_dead: Gauge, "Members that are considered dead, except those that left in order.";
        addresses_lost: Gauge, "Addresses of seeds and dead members that this node keeps contacting.";
        local_health: Gauge, "Lifeguard's local health multiplier: 0 is healthy, 8 the worst.";
        connections: Gauge, "Connections to and from other nodes.";
        connects_failed: Counter, "Connections to other nodes that could not be made.";
        handshakes_refused: Counter, "Incoming connections closed because the peer did not prove the cluster's secret, or belongs to another \
             cluster.";
        messages_sent: Counter, "Membership messages sent.";
        messages_received: Counter, "Membership messages received.";
        sent_bytes: Counter, "Bytes of membership messages sent.";
        messages_malformed: Counter, "Frames received that are not valid membership messages.";
        messages_dropped: Counter, "Membership messages dropped because a queue was full or a connection was missing.";
        suspicions: Counter, "Members suspected.";
        shutouts: Counter, "Times that a node was shut out, this one included.";
        deaths: Counter, "Members declared dead.";
    }
}

//! The cluster, as the membership thread shows it.

use bifro_cluster::Handle;
use bifro_core::traffic::{Place, Rule, Traffic};
use bifro_swim::{Key, Record};
use std::sync::{Arc, OnceLock};

/// The cluster, once the node has joined one.
#[derive(Clone, Debug, Default)]
pub struct ClusterCell(Arc<OnceLock<Handle>>);

impl ClusterCell {
    /// The node has joined.
    pub fn show(&self, handle: Handle) {
        // A node joins once; a second call would be of the same cluster.
        let _ = self.0.set(handle);
    }

    /// Announces this node's new groups and server reference to the cluster. Do not call it from an async task.
    pub fn set_place(&self, place: &Place) {
        if let Some(handle) = self.0.get() {
            handle.set_place(place.to_string());
        }
    }

    /// `None` until the node has joined.
    pub fn handle(&self) -> Option<&Handle> {
        self.0.get()
    }

    /// The current members, once this node has joined a cluster.
    pub fn view(&self) -> Option<Arc<bifro_cluster::View>> {
        self.handle().map(|handle| handle.view.get())
    }

    /// The verdict on this node, if it says that the node can serve no clients.
    pub fn why_unfit(&self) -> Option<String> {
        let view = self.view()?;
        let verdict = view.verdicts.of(view.me.id);
        verdict.explain(&view.me).filter(|_| !verdict.state.works() || verdict.is_total())
    }

    /// Whether this node is being drained.
    pub fn is_draining(&self) -> bool {
        self.0.get().is_some_and(|handle| handle.view.get().me.duties.is_draining)
    }
}

/// The traffic rules and node groups in `records`. Unreadable records come from a newer version and are skipped.
pub fn traffic(records: &[Record]) -> Traffic {
    let mut traffic = Traffic::default();
    for Record { key, text, .. } in records.iter().filter(|record| !record.text.is_empty()) {
        match key {
            Key::Node(id) => traffic.places.extend(text.parse().ok().map(|place| (*id, place))),
            Key::Shared(key) => traffic.rules.extend(Rule::read(key, text)),
        }
    }
    traffic
}

//! The nodes of the cluster, as the control plane sees them.

use super::Served;
use super::detours::Detours;
use crate::local::Local;
use bifro_api_types::Unanswered;
use bifro_core::config::NodeConfig;
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::version::FeatureLevel;
use bifro_protocols::{Members, Process};
use bifro_swim::{Announcement, Status};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A live node.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// Identifies its process.
    pub(crate) nonce: u64,
    pub(crate) keeps_retained: bool,
    /// None for this node.
    pub(crate) remote: Option<Announcement>,
}

impl Member {
    pub(crate) const fn process(&self) -> Process {
        Process { id: self.id, nonce: self.nonce }
    }

    fn of(remote: &Announcement) -> Self {
        let Announcement { id, nonce, duties, .. } = *remote;
        Self { id, nonce, keeps_retained: duties.roles.has(Roles::RETAIN), remote: Some(remote.clone()) }
    }
}

/// The nodes that can be called.
pub struct Peers {
    pub(crate) local: Arc<Local>,
    pub(super) detours: Detours,
    /// The calls by their names.
    pub(super) served: OnceLock<HashMap<&'static str, Served>>,
    /// How long an absent node counts as missing.
    eviction_grace: Duration,
}

/// The advice for a node that holds up an upgrade.
pub(crate) fn remedy(absent: NodeId) -> String {
    format!(" (if it will never return, run `bifroctl node remove {absent} --lost`)")
}

impl Peers {
    pub(crate) fn new(local: &Arc<Local>, config: &NodeConfig) -> Self {
        let eviction_grace =
            config.cluster.as_ref().map_or_default(|it| Duration::from_secs(it.eviction_grace_s.into()));
        Self { local: local.clone(), detours: Detours::default(), served: OnceLock::new(), eviction_grace }
    }

    /// Whether no other node is running or expected to return.
    pub(crate) fn is_alone(&self) -> bool {
        let Some(view) = self.local.state.cluster.view() else { return true };
        view.unseen.is_empty() && view.members.iter().all(|member| member.status == Status::Removed)
    }

    /// The level that all members have, including those that are down.
    pub(crate) fn level(&self) -> FeatureLevel {
        let state = &self.local.state;
        let own =
            state.storage.get().map_or(FeatureLevel::NEWEST, |cells| cells.format().level().max(FeatureLevel::V0_6));
        state.cluster.view().map_or(own, |view| view.levels().lowest())
    }

    /// Names the members that run an older release, or that may come back with it.
    pub(crate) fn older_members(&self) -> Option<String> {
        let view = self.local.state.cluster.view()?;
        let describe = |(id, _)| match view.running().any(|node| node.id == id) {
            true => format!("{id} runs an older release"),
            false => format!("{id} is down, and last ran an older release{}", remedy(id)),
        };
        let levels = view.levels();
        let older = levels.behind().filter(|(_, level)| *level < FeatureLevel::V0_6);
        older.map(describe).reduce(|all, one| format!("{all}; {one}"))
    }

    /// Whether this is a node of the cluster, in any state.
    pub(crate) fn knows(&self, id: NodeId) -> bool {
        let view = self.local.state.cluster.view();
        let is_member = view.iter().flat_map(|view| &view.members).any(|member| member.announcement.id == id);
        is_member || view.iter().flat_map(|view| &view.unseen).any(|peer| peer.id == id) || id == self.local.node()
    }

    pub(crate) fn me(&self) -> Member {
        let view = self.local.state.cluster.view();
        let keeps_retained = view.is_none_or(|view| view.me.duties.roles.has(Roles::RETAIN));
        Member { id: self.local.node(), nonce: self.local.nonce(), keeps_retained, remote: None }
    }

    /// False while this node is joining or shut out.
    pub(crate) fn works(&self) -> bool {
        self.local.state.cluster.view().is_none_or(|view| view.verdicts.of(view.me.id).state.works())
    }

    /// The live nodes in the order of their ids, this one included, and the dead ones that may be just cut off.
    ///
    /// The others choose their coordinators without a node that does not work. So such a node sees only itself.
    pub(crate) fn members(&self) -> (Vec<Member>, Vec<Unanswered>) {
        let (mut live, mut dead) = self.members_in_any_state();
        if !self.works() {
            for Member { id, .. } in live.extract_if(.., |member| member.remote.is_some()) {
                dead.push(Unanswered::of(id, format!("{id} is not asked while this node is joining or shut out")));
            }
        }
        (live, dead)
    }

    /// As [`Self::members`], for the protocols.
    pub(crate) fn roster(&self) -> Members {
        let (live, dead) = self.members();
        Members { me: self.me().process(), live: live.iter().map(Member::process).collect(), absent: dead.len() }
    }

    /// As [`Self::members`], even if this node does not work. For calls that need no coordinator.
    pub(crate) fn members_in_any_state(&self) -> (Vec<Member>, Vec<Unanswered>) {
        let (mut live, mut dead) = (vec![self.me()], Vec::new());
        let view = self.local.state.cluster.view();
        for member in view.iter().flat_map(|view| view.judged_members()) {
            let id = member.announcement.id;
            if member.status.is_present() {
                live.push(Member::of(&member.announcement));
            } else if member.status == Status::Dead && !member.evicted {
                let verdict = view.as_ref().and_then(|view| view.verdicts.of(id).explain(&member.announcement));
                dead.push(Unanswered::of(id, verdict.unwrap_or_else(|| format!("{id} is dead, or cut off"))));
            }
        }
        if self.local.uptime() < self.eviction_grace {
            for id in view.iter().flat_map(|view| &view.unseen).map(|peer| peer.id) {
                dead.push(Unanswered::of(id, format!("{id} has not been reached since this node started")));
            }
        }
        bifro_core::sort::by_key(&mut live, |member| member.id);
        (live, dead)
    }

    /// This node, and those that are alive or suspected, whether they work or not.
    pub(crate) fn running(&self) -> Vec<Member> {
        let view = self.local.state.cluster.view();
        let present = view.iter().flat_map(|view| &view.members).filter(|member| member.status.is_present());
        present.map(|member| Member::of(&member.announcement)).chain([self.me()]).collect()
    }

    /// The live nodes without this one, even if this node does not work.
    pub(crate) fn others(&self) -> Vec<Member> {
        self.members_in_any_state().0.into_iter().filter(|member| member.remote.is_some()).collect()
    }
}

//! A copy that follows the leader on another node.
//!
//! ```text
//!        digests            buckets fetched
//! Asking ───────► Fetching ─────────────────► InStep: confirms each change, and renews its lease
//! ```
//! A watch lasts as long as the leader's announcement, so no part of its stream is lost. If the copies differ all the
//! same, the next grant shows it, and a new watch begins.

use super::coalition::Replicas;
use super::copy::Then;
use super::fetching::Purpose;
use super::notes::{Item, Report, Request};
use super::{Env, Range, RangeMessage, Role};
use crate::context::Context;
use crate::inbox::Leader;
use crate::ranges::inbox_id;
use bifro_core::ids::NodeIdx;
use bifro_core::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Asking,
    Fetching,
    InStep,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Watch {
    number: u32,
    pub(super) leader: Leader,
    stage: Stage,
    /// The last change that has arrived.
    received: u64,
    /// The last change that is in the sections.
    installed: u64,
    /// A renewal that is not later than this belongs to an earlier watch.
    began_at: Instant,
    /// The digest of the copy when a grant has last shown that it equals the leader's.
    checked: Option<u64>,
}

impl Range {
    pub(super) fn set_leader(&mut self, env: &mut Env<'_>, leader: Option<Leader>) {
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.end_watch(env);
            self.watch(env);
        }
    }

    /// Begins to watch the announced leader, unless this node leads or watches.
    pub(super) fn watch(&mut self, env: &mut Env<'_>) {
        let (Role::Idle, Some(leader)) = (&self.role, self.leader) else { return };
        if env.cx.links.nodes().get(leader.node).is_some() {
            env.common.last_watch = env.common.last_watch.wrapping_add(1);
            let (number, stage, began_at) = (env.common.last_watch, Stage::Asking, env.common.now);
            let watch = Watch { number, leader, stage, received: 0, installed: 0, began_at, checked: None };
            self.role = Role::Watching(watch);
            self.renew_watch(env);
        }
    }

    pub(super) fn end_watch(&mut self, env: &mut Env<'_>) {
        if matches!(self.role, Role::Watching(_)) {
            self.role = Role::Idle;
            env.common.fetches.cancel(|fetch| fetch.range == self.idx && matches!(fetch.purpose, Purpose::Watch));
        }
    }

    pub(super) fn renew_watch(&mut self, env: &mut Env<'_>) {
        let Role::Watching(Watch { number, leader, stage, checked, .. }) = self.role else { return self.watch(env) };
        // Only a note can be answered by `Unknown`, so one follows a renewal that was not granted.
        let is_unchanged = checked == Some(self.copy.routes().digest()) && self.is_granted(env.common.now);
        match stage {
            Stage::Asking => {
                let request = Request::Watch { watch: number, term: leader.term, digest: self.copy.routes().digest() };
                env.common.post.request(leader.node, self.idx, request);
            }
            Stage::Fetching => {}
            Stage::InStep if env.common.is_retiring => {}
            Stage::InStep if is_unchanged => {
                env.common.post.renewal(leader.node).ask_lease(&env.cx.layout, self.idx);
            }
            Stage::InStep => self.report(env, Report::Renew { at: env.common.now.as_micros() }),
        }
    }

    pub(super) fn handle_item(&mut self, env: &mut Env<'_>, number: u32, item: Item) {
        let watch = match &mut self.role {
            Role::Watching(watch) if watch.number == number => watch,
            _ => return,
        };
        match (item, watch.stage) {
            (Item::IsTermCurrent { at }, _) => {
                if self.is_term_current(env.cx) {
                    self.report(env, Report::TermIsCurrent { at });
                }
            }
            (Item::Digests { seq, digests }, Stage::Asking) => {
                (watch.stage, watch.received, self.term) = (Stage::Fetching, seq, watch.leader.term);
                let buckets = self.copy.routes().differing(&digests);
                self.copy.end_step(Then::Changed { watch: number, seq });
                if buckets.is_empty() {
                    watch.stage = Stage::InStep;
                    self.renew_watch(env);
                } else {
                    env.common.fetches.push(self.idx, watch.leader.node, Purpose::Watch, buckets);
                }
                self.pass_legacy(env);
            }
            (Item::Changed { seq, is_added, record }, Stage::Fetching | Stage::InStep) if seq == watch.received + 1 => {
                watch.received = seq;
                if is_added {
                    self.copy.add(env, &record);
                } else {
                    self.copy.remove(env, &record);
                }
                self.copy.end_step(Then::Changed { watch: number, seq });
            }
            (Item::Granted { at, confirmed, seq, digest, replicas }, Stage::InStep)
                if seq != watch.received || digest == self.copy.routes().digest() =>
            {
                watch.checked = (seq == watch.received).then_some(digest);
                if confirmed <= watch.received {
                    // The time comes from the peer, so cap it.
                    self.take_grant(Instant::from_micros(at).min(env.common.now));
                }
                self.set_replicas(env, replicas);
            }
            _ => self.end_watch(env),
        }
    }

    /// Whether this node's replica knows no later term than that of the leader which it watches.
    pub(super) fn is_term_current(&self, cx: &Context) -> bool {
        let term = cx.host.as_ref().and_then(|host| host.term(inbox_id(self.idx)));
        matches!((&self.role, term), (Role::Watching(watch), Some(term)) if term <= watch.leader.term)
    }

    /// A node has granted the lease that the renewal of `at` has asked for.
    pub(super) fn take_unchanged_grant(&mut self, node: NodeIdx, at: Instant) {
        if matches!(self.role, Role::Watching(watch) if watch.leader.node == node && watch.began_at < at) {
            self.take_grant(at);
        }
    }

    /// Spares the direct successor of this node the wait for unknown leases.
    fn pass_legacy(&mut self, env: &mut Env<'_>) {
        if let (Some(legacy), Some(leader)) = (self.legacy.take(), self.leader)
            && legacy.term + 1 == leader.term
        {
            let holders = legacy.holders.at(env.common.now).map(|node| node.0).collect();
            self.report(env, Report::Preceded { holders });
        }
    }

    /// The differing buckets are in the sections.
    pub(super) fn set_in_step(&mut self, env: &mut Env<'_>) {
        let Role::Watching(watch) = &mut self.role else { return };
        watch.stage = Stage::InStep;
        let Watch { number, installed, .. } = *watch;
        self.change_installed(env, number, installed);
        self.renew_watch(env);
    }

    pub(super) fn change_installed(&mut self, env: &mut Env<'_>, number: u32, seq: u64) {
        let watch = match &mut self.role {
            Role::Watching(watch) if watch.number == number => watch,
            _ => return,
        };
        watch.installed = seq;
        if watch.stage == Stage::InStep {
            let holders = self.holders.at(env.common.now).map(|node| node.0).collect();
            self.report(env, Report::Installed { seq, holders });
        }
    }

    /// Tells all shards if the replicas have changed.
    pub(super) fn set_replicas(&self, env: &mut Env<'_>, replicas: Replicas) {
        if env.common.coalition.replicas(self.idx) != Some(&replicas) {
            env.cx.out.broadcast(RangeMessage::Replicas { range: self.idx, replicas });
        }
    }

    fn report(&self, env: &mut Env<'_>, report: Report) {
        if let Role::Watching(watch) = &self.role {
            env.common.post.request(watch.leader.node, self.idx, Request::Watcher { watch: watch.number, report });
        }
    }
}

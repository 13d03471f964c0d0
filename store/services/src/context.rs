//! The shard state that all services share. It does not depend on any one service.

use super::Message;
use super::links::Links;
use super::mutation::Mutation;
use super::wire::Remote;
use bifro_core::ids::{ConnRef, NodeIdx, RangeIdx, ShardId, Slot, TenantIdx};
use bifro_core::message::QoS;
use bifro_core::metrics::ShardMetrics;
use bifro_core::pause::LeaseClock;
use bifro_core::ports::{Completion, Lane, Out, Policy, RemoteSend, Via};
use bifro_core::ranges::Placement;
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_core::timing::ACK_WAIT;
use bifro_range::inbox::AckWait;
use bifro_store::host::Host;
use bifro_store::wal::Space;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// Shared shard state, passed to every call of a service.
pub(crate) struct Context {
    pub(crate) layout: Layout,
    pub(crate) tenants: Tenants,
    pub(crate) links: Links,
    pub(crate) lease_clock: LeaseClock,
    pub(crate) out: Effects,
    /// The storage; none if nothing is stored.
    pub(crate) host: Option<Host>,
    pub(crate) ack_wait: AckWait,
    /// For backups: the messages that ended sessions have offered to other members of their shared groups.
    pub(crate) handed_back: HashMap<TenantIdx, u64>,
    /// The node is about to end, so no change may wait for a later write.
    pub(crate) is_stopping: bool,
    /// `None` without a broker.
    pub(crate) policy: Option<Policy>,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) mutation: Option<Mutation>,
}

impl Context {
    pub(crate) fn new(layout: Layout, metrics: Arc<ShardMetrics>) -> Self {
        let out = Effects { layout, out: Out::default(), local: VecDeque::new() };
        Self {
            layout,
            tenants: Tenants::default(),
            links: Links::new(layout.shards),
            lease_clock: LeaseClock::default(),
            out,
            host: None,
            is_stopping: false,
            policy: None,
            ack_wait: AckWait { limit: ACK_WAIT, ..AckWait::default() },
            handed_back: HashMap::new(),
            metrics,
            mutation: Mutation::from_environment(),
        }
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.is_simulated)
    }

    /// Whether the disk is so full that new messages must be refused. Operations that free space are still allowed.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.space() == Space::Short)
    }

    /// As [`Self::is_short_of_space`]. Shortly before that, a tenant is refused if it stores more than is left, so that
    /// smaller tenants keep room.
    #[inline(always)]
    pub(crate) fn is_short_of_space_for(&self, tenant: TenantIdx) -> bool {
        let Some(spare) = self.host.as_ref().and_then(Host::spare_bytes) else { return false };
        let is_large = self.tenants.get(tenant).is_some_and(|tenant| tenant.quota.stored_bytes() >= spare);
        self.is_short_of_space() || is_large && self.tenants.has_other_than(tenant)
    }

    pub(crate) fn send_remote(&mut self, via: Via, tenant: Option<TenantIdx>, message: &Remote) {
        self.send_remote_in(message.lane(), via, tenant, message);
    }

    /// For a message that takes different lanes on different occasions.
    pub(crate) fn send_remote_in(&mut self, lane: Lane, via: Via, tenant: Option<TenantIdx>, message: &Remote) {
        self.encode_and_send(None, lane, via, tenant, message);
    }

    /// For a message that may have times in it, such as the expiry of an application message.
    pub(crate) fn send_remote_at(&mut self, now: Instant, via: Via, tenant: Option<TenantIdx>, message: &Remote) {
        self.encode_and_send(Some(now), message.lane(), via, tenant, message);
    }

    /// For a message that nobody waits for.
    pub(crate) fn send_remote_lazily(&mut self, via: Via, message: &Remote) {
        if let Some(bytes) = message.encode(self.links.version(via.node()), None) {
            self.out.out.remote.push(RemoteSend { via, tenant: None, bytes, lane: Lane::Control, is_lazy: true });
        }
    }

    /// Drops the message if the node is too old for it.
    fn encode_and_send(
        &mut self,
        now: Option<Instant>,
        lane: Lane,
        via: Via,
        tenant: Option<TenantIdx>,
        message: &Remote,
    ) {
        if let Some(bytes) = message.encode(self.links.version(via.node()), now) {
            self.out.out.remote.push(RemoteSend { via, tenant, bytes, lane, is_lazy: false });
        }
    }

    pub(crate) fn send_to_nodes(&mut self, nodes: &[NodeIdx], tenant: TenantIdx, message: &Remote) {
        nodes.iter().for_each(|&node| self.send_remote(Via::To(node), Some(tenant), message));
    }

    #[inline]
    pub(crate) fn is_planted(&self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.mutation == Some(mutation)
    }

    /// The highest QoS with which a will may come twice.
    pub(crate) fn repeatable_will_qos(&self) -> QoS {
        if self.is_planted(Mutation::PostponeQos2Wills) { QoS::ExactlyOnce } else { QoS::AtLeastOnce }
    }
}

/// Maps ranges and routes to shards. The mapping is the same on all shards of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// This shard.
    pub(crate) shard: ShardId,
    pub(crate) shards: u16,
    /// Ranges of each kind. Fixed when the data directory is made, so that data stays in its range when the number of
    /// cores changes. Without storage there is one for each shard.
    pub(crate) ranges: u16,
    /// The secret key of all hashes.
    pub(crate) seed: u64,
}

impl Layout {
    /// The shard whose section has the filters of a prefix.
    pub(crate) const fn owner_of(&self, prefix: u64) -> ShardId {
        // The index uses the highest bits.
        ShardId((prefix as u32 % self.shards as u32) as u16)
    }

    /// The range of a client id or topic. It hashes the tenant's name, because its index differs in the next process.
    pub(crate) fn range_of(&self, tenant: &TenantCtx, name: &str) -> RangeIdx {
        self.placement().range_of(&tenant.name, name)
    }

    pub(crate) const fn placement(&self) -> Placement {
        Placement { ranges: self.ranges, seed: self.seed }
    }

    /// The shard that has a range.
    pub(crate) const fn home(&self, range: RangeIdx) -> ShardId {
        ShardId(range.0 % self.shards)
    }

    /// The position of a range among [`Self::local_ranges`].
    pub(crate) fn local(&self, range: RangeIdx) -> usize {
        assert_eq!(self.home(range), self.shard, "requests go to where the range is");
        usize::from(range.0 / self.shards)
    }

    /// The ranges of this shard, ascending.
    pub(crate) fn local_ranges(&self) -> impl Iterator<Item = RangeIdx> + Clone + use<> {
        (self.shard.0..self.ranges).step_by(self.shards.into()).map(RangeIdx)
    }

    /// A connection of this shard.
    pub(crate) const fn conn(&self, slot: Slot) -> ConnRef {
        ConnRef { node: NodeIdx::HERE, shard: self.shard, slot }
    }
}

/// Tenants by index.
#[derive(Debug, Default)]
pub(crate) struct Tenants(Vec<Option<Arc<TenantCtx>>>);

impl Tenants {
    pub(crate) fn get(&self, tenant: TenantIdx) -> Option<&Arc<TenantCtx>> {
        self.0.get(tenant.0 as usize)?.as_ref()
    }

    /// The default tenant always exists, so it counts only if it is in use.
    fn has_other_than(&self, tenant: TenantIdx) -> bool {
        let is_in_use = |other: &TenantCtx| {
            other.idx != TenantIdx(0)
                || other.quota.used(Resource::TotalConnections)
                    + other.quota.resting_bytes()
                    + other.quota.stored_bytes()
                    > 0
        };
        self.0.iter().flatten().any(|other| other.idx != tenant && is_in_use(other))
    }

    pub(crate) fn set(&mut self, tenant: Arc<TenantCtx>) {
        let index = tenant.idx.0 as usize;
        if self.0.len() <= index {
            self.0.resize(index + 1, None);
        }
        self.0[index] = Some(tenant);
    }
}

/// The effects of the services, in order: messages for shards and nodes, and completions for the driver.
pub(crate) struct Effects {
    layout: Layout,
    out: Out<Message>,
    /// Messages for this shard itself. Empty between two calls of the driver.
    local: VecDeque<Message>,
}

impl Effects {
    pub(crate) fn send(&mut self, to: ShardId, message: impl Into<Message>) {
        if to == self.layout.shard {
            self.local.push_back(message.into());
        } else {
            self.out.sends.push((to, message.into()));
        }
    }

    /// Sends to the shard of this node that has the range.
    pub(crate) fn send_to_range(&mut self, range: RangeIdx, message: impl Into<Message>) {
        self.send(self.layout.home(range), message);
    }

    /// Sends to all shards of this node, including this one.
    pub(crate) fn broadcast(&mut self, message: impl Into<Message> + Clone) {
        for to in (0..self.layout.shards).map(ShardId) {
            self.send(to, message.clone());
        }
    }

    pub(crate) fn complete(&mut self, completion: Completion) {
        self.out.completions.push(completion);
    }

    /// The next message that this shard has sent to itself.
    #[inline]
    pub(crate) fn pop_local(&mut self) -> Option<Message> {
        self.local.pop_front()
    }

    #[inline]
    pub(crate) fn has_local(&self) -> bool {
        !self.local.is_empty()
    }

    /// Whether there is nothing for the driver.
    pub(crate) fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    #[inline]
    pub(crate) fn drain(&mut self, out: &mut Out<Message>) {
        debug_assert!(self.local.is_empty(), "every call handles its local messages");
        if out.is_empty() {
            return std::mem::swap(out, &mut self.out);
        }
        out.sends.append(&mut self.out.sends);
        out.remote.append(&mut self.out.remote);
        out.completions.append(&mut self.out.completions);
    }
}

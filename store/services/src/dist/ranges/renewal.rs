//! Renews the leases of all ranges of a shard with one message for each node.
//!
//! A renewal names its ranges with one bit each, and so does the answer. A bit stands for a note that would say nothing
//! new: [`Report::Renew`](super::notes::Report) or its grant, the question whether a term is current or its answer. A
//! range whose routes or replicas have changed uses these notes once. So the rules of each range stay as they are.

use super::post::RangeMessage;
use super::{Ranges, Role};
use crate::context::{Context, Layout};
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId};
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::wire;

wire!(
    /// What a shard asks a node, or the part of it to which the answer is yes.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Renewal {
        /// When it was asked, in microseconds by the clock of the shard that asks.
        at: u64,
        /// That shard, and the number of shards on its node. Bit `n` stands for range `shard + n * shards`.
        shard: u16,
        shards: u16,
        /// Ranges that the node leads: may the shard go on trusting its copy?
        leases: Bits,
        /// Ranges that the shard leads: does the node's replica know no later term?
        terms: Bits,
    }
);

wire!(
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    struct Bits {
        bytes: Vec<u8>,
    }
);

impl Bits {
    fn insert(&mut self, bit: usize) {
        self.bytes.resize(self.bytes.len().max(bit / 8 + 1), 0);
        self.bytes[bit / 8] |= 1 << (bit % 8);
    }

    fn iter(&self) -> impl Iterator<Item = usize> {
        self.bytes.iter().enumerate().flat_map(|(at, &byte)| {
            let rests = std::iter::successors(Some(byte), |rest| Some(rest & rest.wrapping_sub(1)));
            rests.take_while(|rest| *rest != 0).map(move |rest| 8 * at + rest.trailing_zeros() as usize)
        })
    }

    fn last(&self) -> Option<usize> {
        let at = self.bytes.iter().rposition(|byte| *byte != 0)?;
        Some(8 * at + self.bytes[at].ilog2() as usize)
    }

    fn filter(&self, mut keeps: impl FnMut(usize) -> bool) -> Self {
        let mut kept = Self::default();
        self.iter().filter(|&bit| keeps(bit)).for_each(|bit| kept.insert(bit));
        kept
    }
}

impl Renewal {
    pub(super) fn ask_lease(&mut self, layout: &Layout, range: RangeIdx) {
        self.leases.insert(layout.local(range));
    }

    pub(super) fn ask_term(&mut self, layout: &Layout, range: RangeIdx) {
        self.terms.insert(layout.local(range));
    }

    /// Takes the link over which the lease on the node's own routes is renewed, so that both share a datagram.
    pub(super) fn send(self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let Layout { shard, shards, .. } = cx.layout;
        let peer = Peer { node, shard };
        let via = if cx.links.has_incoming(peer) { peer.via() } else { Via::To(node) };
        cx.send_remote(via, None, &Remote::Renew(Self { at: now.as_micros(), shard: shard.0, shards, ..self }));
    }

    fn number(&self, bit: usize) -> usize {
        usize::from(self.shard) + bit * usize::from(self.shards)
    }

    /// Call it only if the renewal [is valid](Self::is_valid).
    fn range(&self, bit: usize) -> RangeIdx {
        RangeIdx(self.number(bit) as u16)
    }

    fn bits(&self) -> impl Iterator<Item = usize> {
        self.leases.iter().chain(self.terms.iter())
    }

    fn is_valid(&self, layout: &Layout) -> bool {
        self.shard < self.shards
            && self.leases.last().max(self.terms.last()).is_none_or(|bit| self.number(bit) < layout.ranges.into())
    }
}

/// Passes a peer's renewal to the shards of its ranges. Returns false if it is invalid.
pub(crate) fn route_renewal(cx: &mut Context, via: Via, asked: Renewal) -> bool {
    if !asked.is_valid(&cx.layout) {
        return false;
    }
    // Between nodes with the same number of shards, all ranges have one home.
    let named = if asked.shards == cx.layout.shards { 1 } else { usize::MAX };
    let mut homes: Vec<_> = asked.bits().take(named).map(|bit| cx.layout.home(asked.range(bit))).collect();
    homes.sort_unstable();
    homes.dedup();
    for home in homes {
        cx.out.send(home, RangeMessage::Renew { via, arrival: cx.layout.shard, asked: asked.clone() });
    }
    true
}

impl Ranges<'_> {
    /// Answers for the ranges of this shard. The link `via` ends at the shard `arrival`.
    pub(super) fn answer_renewal(&mut self, via: Via, arrival: ShardId, asked: &Renewal) {
        let (layout, node) = (self.env.cx.layout, via.node());
        let here = |bit| Some(asked.range(bit)).filter(|&range| layout.home(range) == layout.shard);
        let leases = asked.leases.filter(|bit| {
            here(bit).is_some_and(|idx| self.call(idx, |range, env| range.grant_unchanged(env, node, asked.at)))
        });
        let terms = asked.terms.filter(|bit| {
            let range = here(bit).map(|idx| &self.ranges[layout.local(idx)]);
            range.is_some_and(|range| {
                matches!(range.role, Role::Watching(watch) if watch.leader.node == node)
                    && range.is_term_current(self.env.cx)
            })
        });
        let answer = Renewal { leases, terms, ..*asked };
        if answer.bits().next().is_some() {
            self.env.cx.out.send(arrival, RangeMessage::Renewed { via, answer });
        }
    }

    /// Takes the answer of a node. Returns false if it is invalid.
    pub(crate) fn receive_renewed(&mut self, node: NodeIdx, answer: &Renewal) -> bool {
        let layout = self.env.cx.layout;
        if (answer.shard, answer.shards) != (layout.shard.0, layout.shards) || !answer.is_valid(&layout) {
            return false;
        }
        // The time comes from the peer, so cap it.
        let at = Instant::from_micros(answer.at).min(self.env.common.now);
        for bit in answer.leases.iter() {
            self.call(answer.range(bit), |range, _| range.take_unchanged_grant(node, at));
        }
        for bit in answer.terms.iter() {
            self.call(answer.range(bit), |range, env| range.note_term_is_current(env, node, at));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::{check_recorded, encoded};

    const LAYOUT: Layout = Layout { shard: ShardId(1), shards: 4, ranges: 1_024, seed: 0 };

    fn renewal(ranges: impl Iterator<Item = RangeIdx>) -> Renewal {
        let mut renewal = Renewal { at: 1 << 50, shard: 1, shards: 4, ..Renewal::default() };
        for range in ranges {
            let ask = if range.0 % 3 == 0 { Renewal::ask_term } else { Renewal::ask_lease };
            ask(&mut renewal, &LAYOUT, range);
        }
        renewal
    }

    #[test]
    fn a_range_costs_two_bits() {
        let all = renewal(LAYOUT.local_ranges());
        let mut named: Vec<_> = all.bits().map(|bit| all.range(bit)).collect();
        named.sort_unstable();
        assert_eq!(named, Vec::from_iter(LAYOUT.local_ranges()));
        assert_eq!(encoded(&Remote::Renew(all)).len(), 13 + 2 * 256 / 8);
    }

    #[test]
    fn a_renewal_names_only_ranges_that_exist() {
        let last = renewal([RangeIdx(1_021)].into_iter());
        assert!(last.is_valid(&LAYOUT));
        assert!(!last.is_valid(&Layout { ranges: 1_021, ..LAYOUT }));
        assert!(!Renewal { shards: 0, ..last.clone() }.is_valid(&LAYOUT));
        assert!(!Renewal { shards: u16::MAX, ..last }.is_valid(&LAYOUT));
    }

    #[test]
    fn renewals_are_as_recorded() {
        let few = renewal([1, 9, 41].map(RangeIdx).into_iter());
        check_recorded("renewals", &[Remote::Renew(few.clone()), Remote::Renewed(few)]);
    }
}

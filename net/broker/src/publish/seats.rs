//! Which member of a `$oshare` group belongs to a publisher.
//!
//! A hash gives each member one of 65,536 *seats*. Each publisher has an order of its own for all seats, and takes the
//! first one that has a member. That is rendezvous hashing (Thaler, Ravishankar 1998), so a member that joins or leaves
//! moves only its own publishers. But the order can also be walked from its start, which soon finds a member of a large
//! group. Members on the same seat divide its publishers.

use bifro_core::ids::{PublisherKey, Slot};
use bifro_core::ports::Receiver;
use bifro_core::rng::Prng;

/// Up to this size, a look at each member is about as fast as the walk, and needs no [`Seats`].
pub(super) const SMALL_GROUP_MEMBERS: usize = 256;

/// An odd number, and its inverse modulo 65,536.
const FACTOR: u16 = 0x88b5;
const INVERSE: u16 = 0x259d;
const _: () = assert!(FACTOR.wrapping_mul(INVERSE) == 1);

/// A publisher's permutation of the seats.
#[derive(Clone, Copy)]
struct Order(u64);

impl Order {
    const fn of(publisher: PublisherKey) -> Self {
        Self(Prng::new(publisher.0).next_u64())
    }

    fn keys(self) -> impl DoubleEndedIterator<Item = u16> {
        [0, 16, 32, 48].into_iter().map(move |shift| (self.0 >> shift) as u16)
    }

    fn rank(self, seat: u16) -> u16 {
        self.keys().fold(seat, |bits, key| fold((bits ^ key).wrapping_mul(FACTOR)))
    }

    /// The inverse of [`Self::rank`].
    fn seat(self, rank: u16) -> u16 {
        self.keys().rfold(rank, |bits, key| fold(bits).wrapping_mul(INVERSE) ^ key)
    }

    /// The first of these positions in `members`.
    fn first(self, members: &[Receiver], among: impl Iterator<Item = usize>) -> usize {
        let place = |&at: &usize| {
            let hash = hash(&members[at]);
            (self.rank(hash as u16), hash ^ self.0)
        };
        among.min_by_key(place).unwrap_or(0)
    }
}

/// Mixes the high bits into the low ones. It is its own inverse.
const fn fold(bits: u16) -> u16 {
    bits ^ bits >> 8
}

/// Its lowest bits are the member's seat.
fn hash(member: &Receiver) -> u64 {
    let (home, slot, salt) = match member {
        Receiver::Live { shard, slot } => (shard.0, *slot, 0),
        Receiver::Inbox { range, inbox, subscription } => (range.0, *inbox, u64::from(*subscription) + 1),
        Receiver::Remote { node, shard, nth } => (shard.0, Slot { index: *nth, generation: node.0.into() }, 1 << 40),
    };
    let place = u64::from(slot.index) << 32 | u64::from(slot.generation);
    Prng::new(place).derive(salt << 16 | u64::from(home)).next_u64()
}

/// The position of a publisher's member. It looks at all members.
pub(super) fn scan(publisher: PublisherKey, members: &[Receiver]) -> usize {
    Order::of(publisher).first(members, 0..members.len())
}

/// The seat and the position of each member of a group, sorted.
#[derive(Debug)]
pub(super) struct Seats(Vec<(u16, u32)>);

impl Seats {
    pub(super) fn of(members: &[Receiver]) -> Self {
        let mut seats = Vec::from_iter(members.iter().zip(0..).map(|(member, at)| (hash(member) as u16, at)));
        seats.sort_unstable();
        Self(seats)
    }

    /// The same result as [`scan`], after 65,536 / `members.len()` steps on average.
    pub(super) fn walk(&self, publisher: PublisherKey, members: &[Receiver]) -> usize {
        let order = Order::of(publisher);
        let mut seats = (0..=u16::MAX).map(|rank| self.on(order.seat(rank)).peekable());
        let taken = seats.find_map(|mut on_seat| on_seat.peek().is_some().then_some(on_seat));
        order.first(members, taken.into_iter().flatten())
    }

    /// The positions of the members on a seat.
    fn on(&self, seat: u16) -> impl Iterator<Item = usize> {
        let from = &self.0[self.0.partition_point(|&(other, _)| other < seat)..];
        from.iter().take_while(move |(other, _)| *other == seat).map(|&(_, at)| at as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::ShardId;

    fn members(count: u32) -> Vec<Receiver> {
        (0..count).map(|index| Receiver::Live { shard: ShardId(0), slot: Slot { index, generation: 0 } }).collect()
    }

    #[test]
    fn the_walk_finds_the_same_member_as_the_scan() {
        for members in [1, 300, 8_000].map(members) {
            let seats = Seats::of(&members);
            for publisher in (0..200).map(PublisherKey) {
                assert_eq!(seats.walk(publisher, &members), scan(publisher, &members));
            }
        }
    }

    #[test]
    fn a_publisher_keeps_its_member_when_another_one_leaves() {
        let all = members(8);
        for publisher in (0..100).map(PublisherKey) {
            let chosen = all[scan(publisher, &all)];
            let others = Vec::from_iter(all.iter().copied().filter(|&other| other == chosen || other != all[3]));
            assert_eq!(others[scan(publisher, &others)], chosen);
        }
    }

    #[test]
    fn publishers_spread_over_the_members() {
        for members in [2, 4, 30].map(members) {
            let mut counts = vec![0; members.len()];
            for publisher in (0..1_000 * members.len() as u64).map(PublisherKey) {
                counts[scan(publisher, &members)] += 1;
            }
            assert!(counts.iter().all(|count| (880..1_120).contains(count)), "{counts:?}");
        }
    }
}

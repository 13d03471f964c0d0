//! Chooses the *way* of the datagrams for each shard of another node: direct, or through a third node, the *relay*.
//!
//! A relay forwards the encrypted datagrams of QUIC and keeps no state. So a link stays the same link on any way, with
//! its version, its lanes and its leases, and QUIC repeats what was lost during the change.
//!
//! ```text
//!         acknowledgements are overdue             only a relay answers
//! direct ─────────────────────────────► searching ──────────────────────► relayed
//!    ▲◄──── the direct way answers ───────┘   ▲◄─── overdue again ──────────┤
//!    └───────────────────────── the direct way answers steadily ────────────┘
//! ```
//! A way changes only when a probe has come back over the new way. A peer that is dead, frozen or busy answers on no
//! way or on all, so it costs a few probes and moves no traffic.
//! A full path may lose the probes, so an acknowledgement over the direct way ends a search too.
//!
//! A header names shards, never addresses, so datagrams go only to live members. Their nonces are random,
//! so a stranger who cannot read the traffic can neither use a relay nor change a way.

mod header;
#[cfg(test)]
mod tests;

pub(super) use header::HEADER_BYTES;
pub use header::{Header, Hop, Kind, Place};

use super::limits::{DIRECT_ANSWERS, DIRECT_PROBE_INTERVAL, RELAYS_PER_ROUND};
use bifro_core::nodes::Node;
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_core::timing::{LINK_IDLE, RELAY_SEARCH_ROUND};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// What the endpoint must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this header, followed by the token.
    Send(Header, u64),
    /// The datagrams for this shard take another way now.
    Changed(Place),
    /// Since a relay has taken over, the direct way to this shard has answered nothing. An operator should look.
    Blocked(Place),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Probes of `kind` go out on the direct way and through relays.
    Searching { kind: Kind, until: Instant },
    /// A relay has answered. The direct way gets one more round.
    Found(Place),
    /// The direct way is tested now and then. Counts its answers in a row.
    Relayed { answers: u32, is_awaited: bool },
}

#[derive(Debug)]
struct Way {
    relay: Option<Place>,
    stage: Stage,
    /// Only answers with this token count.
    token: u64,
    due: Instant,
    /// When the direct way counts as blocked, unless it answers.
    blocked_at: Option<Instant>,
}

/// The ways of one shard. It does no I/O: take [`Self::pop_effect`] after the other calls.
#[derive(Debug)]
pub struct Ways {
    me: Place,
    /// The live peers, sorted by nonce.
    nodes: Vec<Node>,
    /// Direct ways that work have no entry.
    ways: BTreeMap<Place, Way>,
    rng: Prng,
    effects: VecDeque<Effect>,
}

impl Ways {
    /// All ways begin as direct ones.
    pub const fn new(me: Place, rng: Prng) -> Self {
        Self { me, nodes: Vec::new(), ways: BTreeMap::new(), rng, effects: VecDeque::new() }
    }

    /// Names the live peers.
    pub fn set_nodes(&mut self, nodes: &[Node]) {
        self.nodes = nodes.iter().copied().filter(|node| node.shards > 0).collect();
        bifro_core::sort::by_key(&mut self.nodes, |node| node.nonce);
        let lives = |place: &Place| nodes.iter().any(|node| node.nonce == place.nonce);
        let ended = self.ways.extract_if(.., |peer, way| !lives(peer) || !way.relay.iter().all(lives));
        self.effects.extend(ended.filter(|(peer, _)| lives(peer)).map(|(peer, _)| Effect::Changed(peer)));
    }

    /// Whether a datagram that has reached this shard is meant for it, and is between live nodes.
    pub fn admits(&self, hop: Hop, header: Header) -> bool {
        self.node(header.from).is_some()
            && match hop {
                Hop::Relay => header.via == Some(self.me) && self.node(header.to).is_some(),
                Hop::Destination => header.to == self.me,
            }
    }

    /// This shard.
    pub const fn me(&self) -> Place {
        self.me
    }

    /// The live node that has this shard.
    pub fn node(&self, place: Place) -> Option<&Node> {
        let at = self.nodes.binary_search_by_key(&place.nonce, |node| node.nonce).ok()?;
        self.nodes.get(at).filter(|node| place.shard < node.shards)
    }

    /// The shard that listens at an address.
    pub fn place_at(&self, address: SocketAddr) -> Option<Place> {
        let mut there =
            self.nodes.iter().filter(|node| node.address.ip().to_canonical() == address.ip().to_canonical());
        there.find_map(|node| {
            let shard = address.port().checked_sub(node.endpoint(0)?.port())?;
            (shard < node.shards).then_some(Place { nonce: node.nonce, shard })
        })
    }

    /// `None` if the way is direct.
    pub fn relay_to(&self, peer: Place) -> Option<Place> {
        self.ways.get(&peer)?.relay
    }

    /// The number of shards that are reached through a relay.
    #[inline]
    pub fn relayed(&self) -> usize {
        self.ways.values().filter(|way| way.relay.is_some()).count()
    }

    /// The next effect, in order.
    pub fn pop_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// A link misses acknowledgements from `peer`.
    pub fn handle_overdue(&mut self, now: Instant, peer: Place) {
        self.search(now, peer, Kind::Alarm);
    }

    /// A link has received an acknowledgement from `peer`, over the direct way.
    pub fn handle_acknowledgement(&mut self, peer: Place) {
        if self.relay_to(peer).is_none() {
            self.ways.remove(&peer);
        }
    }

    fn search(&mut self, now: Instant, peer: Place, kind: Kind) {
        let is_searching = self.ways.get(&peer).is_some_and(|way| !matches!(way.stage, Stage::Relayed { .. }));
        if !is_searching && self.nodes.len() > 1 && self.node(peer).is_some() {
            let (relay, stage) = (self.relay_to(peer), Stage::Searching { kind, until: now + LINK_IDLE });
            let blocked_at = self.ways.get(&peer).and_then(|way| way.blocked_at);
            self.ways.insert(peer, Way { relay, stage, token: self.rng.next_u64(), due: now, blocked_at });
        }
    }

    /// Takes a probe or an alarm.
    pub fn handle_probe(&mut self, now: Instant, header: Header, token: u64) {
        self.effects.push_back(Effect::Send(header.reply(Kind::Answer), token));
        // This end may have sent only acknowledgements, and cannot notice their loss.
        if header.kind == Kind::Alarm {
            self.search(now, header.from, Kind::Probe);
        }
    }

    /// Takes the answer to a probe or an alarm.
    pub fn handle_answer(&mut self, now: Instant, header: Header, token: u64) {
        let Some(way) = self.ways.get_mut(&header.from).filter(|way| way.token == token) else { return };
        match (way.stage, header.via) {
            (Stage::Searching { .. } | Stage::Found(_), via) if via.is_none() || via == way.relay => {
                self.choose(now, header.from, via);
            }
            (Stage::Searching { .. }, Some(relay)) => {
                (way.stage, way.due) = (Stage::Found(relay), now + RELAY_SEARCH_ROUND)
            }
            (Stage::Relayed { answers, is_awaited: true }, None) => {
                way.stage = Stage::Relayed { answers: answers + 1, is_awaited: false };
                way.blocked_at = None;
                if answers + 1 == DIRECT_ANSWERS {
                    self.choose(now, header.from, None);
                }
            }
            _ => {}
        }
    }

    fn choose(&mut self, now: Instant, peer: Place, relay: Option<Place>) {
        let Some(way) = self.ways.remove(&peer) else { return };
        if way.relay != relay {
            self.effects.push_back(Effect::Changed(peer));
        }
        if relay.is_some() {
            let stage = Stage::Relayed { answers: 0, is_awaited: false };
            let blocked_at = if way.relay.is_none() { Some(now + LINK_IDLE) } else { way.blocked_at };
            self.ways.insert(peer, Way { relay, stage, blocked_at, due: now + DIRECT_PROBE_INTERVAL, ..way });
        }
    }

    /// When [`Self::handle_timeout`] is due.
    #[inline]
    pub fn next_timeout(&self) -> Option<Instant> {
        self.ways.values().map(|way| way.due).min()
    }

    /// Sends the probes that are due, and ends searches.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some((&peer, way)) = self.ways.iter_mut().find(|(_, way)| way.due <= now) {
            let Way { relay, stage, token, .. } = *way;
            self.effects.extend(way.blocked_at.take_if(|at| *at <= now).map(|_| Effect::Blocked(peer)));
            let direct = Header { kind: Kind::Probe, from: self.me, via: None, to: peer };
            match stage {
                Stage::Searching { until, .. } if until <= now => self.choose(now, peer, relay),
                Stage::Searching { kind, .. } => {
                    way.due = now + RELAY_SEARCH_ROUND;
                    self.send_round(Header { kind, ..direct }, relay, token);
                }
                Stage::Found(relay) => self.choose(now, peer, Some(relay)),
                Stage::Relayed { answers, is_awaited } => {
                    way.stage = Stage::Relayed { answers: if is_awaited { 0 } else { answers }, is_awaited: true };
                    way.due = now + DIRECT_PROBE_INTERVAL;
                    self.effects.push_back(Effect::Send(direct, token));
                }
            }
        }
    }

    /// Probes the direct way, the current relay, and a few random shards of other nodes.
    fn send_round(&mut self, direct: Header, current: Option<Place>, token: u64) {
        let (before, from) = self.nodes.split_at(self.rng.below(self.nodes.len() as u64) as usize);
        let thirds = from.iter().chain(before).filter(|node| node.nonce != direct.to.nonce).take(RELAYS_PER_ROUND);
        let relays = thirds.map(|node| Place { nonce: node.nonce, shard: self.rng.below(node.shards.into()) as u16 });
        let ways = [None].into_iter().chain(current.into_iter().chain(relays).map(Some));
        self.effects.extend(ways.map(|via| Effect::Send(Header { via, ..direct }, token)));
    }
}

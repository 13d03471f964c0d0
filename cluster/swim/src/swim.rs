//! The SWIM state machine: its state, inputs and timers.

use crate::config::{Config, GOSSIP_FANOUT, HEAL_INTERVAL, HEAL_INTERVAL_MAX, SYNC_INTERVAL, transmissions};
use crate::effect::{Effect, Event};
use crate::gossip::Gossip;
use crate::heal::Healing;
use crate::limits;
use crate::member::{AdminCommand, Announcement, Answer, Health, Incarnation, Member, Status};
use crate::message::{Body, Message, Report, Rumour};
use crate::probe::Prober;
use crate::records::Records;
use crate::suspicion::Suspicion;
use crate::tenure::Tenure;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::rng::Prng;
use bifro_core::roles::Roles;
use bifro_core::time::{Instant, earlier};
use core::net::SocketAddr;
use core::time::Duration;
use litemap::LiteMap;

/// How often members are checked for eviction and expiry.
const HOUSEKEEPING: Duration = Duration::from_secs(1);

/// A peer that is remembered across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its id.
    pub id: NodeId,
    /// Its last known address.
    pub address: SocketAddr,
}

/// One node's view of the cluster. See the crate documentation.
#[derive(Debug)]
pub struct Swim {
    pub(crate) config: Config,
    pub(crate) me: Announcement,
    /// All other members.
    pub(crate) members: LiteMap<NodeId, Member>,
    /// Present members by address.
    pub(crate) addresses: LiteMap<SocketAddr, NodeId>,
    pub(crate) suspicions: LiteMap<NodeId, Suspicion>,
    pub(crate) gossip: Gossip,
    pub(crate) prober: Prober,
    /// Lifeguard's local health multiplier. It stretches probe timeouts when this node seems slow itself.
    pub(crate) local_health: u32,
    pub(crate) rng: Prng,
    /// The set of addresses to retry must be recomputed.
    pub(crate) healing_is_stale: bool,
    /// This node has refuted a rumour about itself since the flag was last cleared.
    pub(crate) has_refuted: bool,
    healing: Healing,
    seeds: Vec<SocketAddr>,
    remembered: Vec<Peer>,
    next_gossip: Instant,
    next_sync: Instant,
    next_housekeeping: Instant,
    effects: VecDeque<Effect>,
    pub(crate) records: Records,
    pub(crate) tenure: Tenure,
    pub(crate) phase: Phase,
}

/// The lifecycle of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Running,
    Leaving,
    /// The process must exit: its identity is taken, stale or expelled.
    Superseded,
}

impl Swim {
    /// Creates a node with an empty member table. `me` has the first incarnation of its start. `remembered` are the
    /// [`Self::peers`] of an earlier process.
    pub fn new(config: Config, me: Announcement, remembered: Vec<Peer>, rng: Prng, now: Instant) -> Self {
        Self {
            prober: Prober::new(now),
            config,
            me,
            members: LiteMap::new(),
            addresses: LiteMap::new(),
            suspicions: LiteMap::new(),
            gossip: Gossip::default(),
            local_health: 0,
            rng,
            healing_is_stale: true,
            has_refuted: false,
            healing: Healing::default(),
            seeds: Vec::new(),
            remembered,
            next_gossip: now,
            next_sync: now + SYNC_INTERVAL,
            next_housekeeping: now + HOUSEKEEPING,
            effects: VecDeque::new(),
            records: Records::default(),
            tenure: Tenure::new(now),
            phase: Phase::Running,
        }
    }

    /// This node's announcement.
    pub const fn me(&self) -> &Announcement {
        &self.me
    }

    /// All other known members, including those that are dead or have left.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Looks up another member.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The number of present members, including this node.
    pub fn present(&self) -> usize {
        1 + self.addresses.len()
    }

    /// Lifeguard's local health multiplier: 0 is healthy, [`limits::LOCAL_HEALTH`] the worst.
    pub const fn local_health(&self) -> u32 {
        self.local_health
    }

    /// The number of unreachable addresses that are being retried.
    pub fn lost(&self) -> usize {
        self.healing.len()
    }

    /// The peers to store for the next start: all that have neither left nor been removed.
    pub fn peers(&self) -> Vec<Peer> {
        let members = self.members.values().filter(|member| member.status <= Status::Dead);
        let known = members.map(|member| Peer { id: member.announcement.id, address: member.announcement.address });
        known.chain(self.unseen().copied()).collect()
    }

    /// Replaces the seed addresses. Each is retried indefinitely while no present member has it.
    pub fn set_seeds(&mut self, mut seeds: Vec<SocketAddr>, now: Instant) {
        seeds.truncate(limits::SEEDS);
        self.seeds = seeds;
        self.healing_is_stale = true;
        self.refresh_healing(now);
    }

    /// Announces this node's health, if it has changed.
    pub fn set_health(&mut self, health: Health) {
        if self.me.health != health {
            self.me.health = health;
            self.announce();
        }
    }

    /// Announces this node's drain state, if it has changed.
    pub fn set_draining(&mut self, is_draining: bool) {
        if self.me.duties.is_draining != is_draining {
            self.me.duties.is_draining = is_draining;
            self.announce();
        }
    }

    /// Sends an admin command to a member. It may be lost, and can be resent with the same `seq`. Returns false if the
    /// member is not present.
    pub fn command(&mut self, id: NodeId, seq: u64, command: AdminCommand) -> bool {
        let member = self.members.get(&id).filter(|member| member.status.is_present());
        let Some(address) = member.map(|member| member.announcement.address) else { return false };
        self.send(Some(id), address, Body::Command { seq, command });
        true
    }

    /// Sends the answer to an [`Effect::Execute`].
    pub fn answer(&mut self, to: NodeId, address: SocketAddr, seq: u64, answer: Answer) {
        self.send(Some(to), address, Body::CommandReply { seq, answer });
    }

    /// Announces that this node leaves. Keep driving the machine until [`Self::has_announced_leave`].
    pub fn leave(&mut self) {
        if self.phase == Phase::Running {
            self.phase = Phase::Leaving;
            self.me.incarnation = self.me.incarnation.next();
            self.gossip.add(Rumour::Left { id: self.me.id, incarnation: self.me.incarnation });
        }
    }

    /// Whether all queued rumours are fully transmitted, or no peer is left to receive them.
    pub fn has_announced_leave(&self) -> bool {
        self.gossip.is_empty() || self.addresses.is_empty()
    }

    /// Removes a member that is dead or has left. It is no longer retried, and is replaced immediately. Stale rumours
    /// cannot revive it, but it may rejoin unless it is expelled. An unknown node can be expelled too. Returns false if
    /// there is no such member.
    pub fn remove(&mut self, id: NodeId, is_expelled: bool, now: Instant) -> bool {
        match self.members.get(&id) {
            _ if id == self.me.id => return false,
            Some(member) if member.status.is_present() => return false,
            Some(member) => {
                let incarnation = if is_expelled { Incarnation::LAST } else { member.announcement.incarnation };
                self.apply(Rumour::Removed { id, incarnation }, now);
            }
            None if is_expelled => self.apply(Rumour::Removed { id, incarnation: Incarnation::LAST }, now),
            None => return false,
        }
        self.refresh_healing(now);
        true
    }

    /// The remembered peers that this process has not met yet.
    pub fn unseen(&self) -> impl Iterator<Item = &Peer> {
        self.remembered.iter().filter(|peer| !self.members.contains_key(&peer.id))
    }

    /// The expelled nodes, to store for the next start.
    pub fn expelled(&self) -> Vec<Peer> {
        let expelled = self.members.values().filter(|member| member.is_expelled());
        expelled.map(|member| Peer { id: member.announcement.id, address: member.announcement.address }).collect()
    }

    /// Records the expulsion of an unknown node, so that it cannot join later.
    pub(crate) fn note_expelled(&mut self, id: NodeId, now: Instant) {
        if self.members.len() < limits::MEMBERS {
            let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
            let remembered = self.remembered.iter().find(|peer| peer.id == id);
            let peer = Peer { id, address: remembered.map_or(nowhere, |peer| peer.address) };
            self.restore_expelled(&[peer], now);
            self.gossip.add(Rumour::Removed { id, incarnation: Incarnation::LAST });
            self.emit(Event::Removed(id));
        }
    }

    /// Restores the expelled nodes that an earlier process stored.
    pub fn restore_expelled(&mut self, expelled: &[Peer], now: Instant) {
        expelled.iter().for_each(|peer| _ = self.members.insert(peer.id, Member::expelled(*peer, now)));
        self.healing_is_stale = true;
    }

    /// The next effect, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Self::handle_timeout`] is due.
    pub fn next_timeout(&self) -> Option<Instant> {
        if self.phase == Phase::Superseded {
            return None;
        }
        let next = self.next_deadline();
        if self.gossip.is_empty() { next } else { earlier(next, Some(self.next_gossip)) }
    }

    /// The next deadline, excluding gossip. After a quiet period the gossip deadline is in the past, which must not be
    /// mistaken for a pause of this process.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let mut next = earlier(self.prober.next_timeout(), self.healing.next_due());
        let suspicion = self.suspicions.values().map(|suspicion| suspicion.deadline().min(suspicion.ask_at)).min();
        next = earlier(next, suspicion);
        earlier(next, Some(self.next_sync.min(self.next_housekeeping)))
    }

    /// Handles all expired timers.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.phase == Phase::Superseded {
            return;
        }
        let late = self.next_deadline().map_or(Duration::ZERO, |due| now.since(due));
        if late > self.config.probe_interval {
            self.resume_after(late, now);
        }
        self.end_suspicions(now);
        self.ask_suspects(now);
        self.probe(now);
        if self.next_gossip <= now && !self.gossip.is_empty() {
            self.spread();
            self.next_gossip = now + self.config.gossip_interval;
        }
        if self.next_sync <= now {
            self.next_sync = now + SYNC_INTERVAL / 2 + self.jitter(SYNC_INTERVAL);
            self.send_digest();
        }
        if self.next_housekeeping <= now {
            self.next_housekeeping = now + HOUSEKEEPING;
            self.expire_members(now);
        }
        self.refresh_healing(now);
        for address in self.healing.due(now, HEAL_INTERVAL_MAX, &mut self.rng) {
            let table = self.table(true);
            self.send(None, address, table);
        }
    }

    /// Compensates for a pause of this process, so that the pause does not count against other members.
    fn resume_after(&mut self, late: Duration, now: Instant) {
        self.suspicions.iter_mut().for_each(|(_, suspicion)| suspicion.extend(late));
        self.prober.reset(now);
        self.record_pause(late, now);
        self.degrade_health(1);
    }

    fn end_suspicions(&mut self, now: Instant) {
        let over: Vec<NodeId> =
            self.suspicions.iter().filter(|(_, suspicion)| suspicion.deadline() <= now).map(|(&id, _)| id).collect();
        for id in over {
            let Some(member) = self.members.get(&id) else { continue };
            self.apply_departure(id, member.announcement.incarnation, Status::Dead, now);
        }
    }

    fn ask_suspects(&mut self, now: Instant) {
        let mut due = Vec::new();
        for (&id, suspicion) in self.suspicions.iter_mut().filter(|(_, suspicion)| suspicion.ask_at <= now) {
            suspicion.ask_at = now + self.config.gossip_interval;
            due.push(id);
        }
        for id in due {
            let Announcement { incarnation, address, .. } = self.members[&id].announcement;
            self.tell(id, address, Rumour::Suspect { id, incarnation, from: self.me.id });
        }
    }

    fn spread(&mut self) {
        let targets = self.pick(GOSSIP_FANOUT, &[]);
        for (id, address) in targets {
            self.send(Some(id), address, Body::Gossip);
        }
    }

    fn send_digest(&mut self) {
        for (id, address) in self.pick(1, &[]) {
            self.send(Some(id), address, Body::Digest { digest: self.digest() });
        }
    }

    fn expire_members(&mut self, now: Instant) {
        self.check_majority(now);
        let (grace, memory) = (self.config.eviction_grace, self.config.departure_memory);
        let mut evicted = Vec::new();
        for (_, member) in &mut self.members {
            // A node that was drained before it left has no replicas to replace.
            let leaves_a_gap = match member.status {
                Status::Dead => true,
                Status::Left => !member.announcement.duties.is_draining,
                Status::Alive | Status::Suspect | Status::Removed => false,
            };
            if leaves_a_gap && !member.evicted && now.since(member.since) >= grace {
                member.evicted = true;
                evicted.push(member.announcement.id);
            }
        }
        let memory = memory.max(grace);
        let count = self.members.len();
        self.members.retain(|_, member| {
            let is_over = member.status == Status::Dead && member.announcement.duties.roles.has(Roles::VOLATILE);
            !is_over && member.status != Status::Left || now.since(member.since) < memory
        });
        self.healing_is_stale |= self.members.len() < count;
        self.bound(Status::Dead, limits::LOST);
        self.bound(Status::Removed, limits::REMOVED);
        self.forget_absences();
        self.forget_records();
        evicted.into_iter().for_each(|id| self.emit(Event::Evicted(id)));
    }

    /// Keeps at most `most` members with `status`, by forgetting the oldest. Expelled members are exempt.
    fn bound(&mut self, status: Status, most: usize) {
        let matching = self.members.values().filter(|member| member.status == status && !member.is_expelled());
        let mut matching: Vec<(Instant, NodeId)> =
            matching.map(|member| (member.since, member.announcement.id)).collect();
        if matching.len() > most {
            bifro_core::sort::ascending(&mut matching);
            for (_, id) in &matching[..matching.len() - most] {
                self.members.remove(id);
            }
            self.healing_is_stale = true;
        }
    }

    /// Recomputes the addresses to retry: seeds, remembered peers and dead members, unless a present member has the
    /// address.
    pub(crate) fn refresh_healing(&mut self, now: Instant) {
        if !core::mem::take(&mut self.healing_is_stale) {
            return;
        }
        let dead = self.members.values().filter(|member| member.status == Status::Dead);
        self.remembered.retain(|peer| !self.members.contains_key(&peer.id));
        let wanted: BTreeSet<SocketAddr> = (self.seeds.iter().copied())
            .chain(self.remembered.iter().map(|peer| peer.address))
            .chain(dead.map(|member| member.announcement.address))
            .filter(|address| *address != self.me.address && !self.addresses.contains_key(address))
            .collect();
        self.healing.set(&wanted, now, HEAL_INTERVAL);
    }

    /// Handles a received message.
    pub fn handle_message(&mut self, message: Message, now: Instant) {
        if self.phase == Phase::Superseded {
            return;
        }
        let Message { from, address, to, body, rumours } = message;
        let is_accusation = |rumour: &Rumour| matches!(rumour, Rumour::Suspect { .. } | Rumour::Dead { .. });
        let is_accused = rumours.iter().any(|rumour| rumour.subject() == self.me.id && is_accusation(rumour));
        for rumour in rumours {
            self.apply(rumour, now);
        }
        let is_own = from == self.me.id;
        if is_own || to.is_some_and(|to| to != self.me.id) {
            // The message is for a previous owner of this address, or from a process with this node's identity. Reply
            // with this node's announcement.
            if !(is_own && address == self.me.address) && self.phase != Phase::Superseded {
                self.tell(from, address, Rumour::Alive(self.me.clone()));
            }
            return;
        }
        match body {
            Body::Ping { seq } => self.send(Some(from), address, Body::Ack { seq }),
            Body::PingRequest { seq, target, address: at } => self.relay((from, address), seq, (target, at), now),
            Body::Ack { seq } => self.handle_ack(seq, now),
            Body::Nack { seq } => self.prober.handle_nack(seq),
            Body::Gossip if is_accused && self.phase == Phase::Running => {
                self.tell(from, address, Rumour::Alive(self.me.clone()));
            }
            Body::Gossip => {}
            Body::Command { seq, command } => self.effects.push_back(Effect::Execute { from, address, seq, command }),
            Body::CommandReply { seq, answer } => self.effects.push_back(Effect::Answered { from, seq, answer }),
            Body::Digest { digest } => {
                if digest != self.digest() {
                    let table = self.table(true);
                    self.send(Some(from), address, table);
                }
            }
            Body::Records { records } => self.merge_records(records),
            Body::Table { reports, records, answer } => {
                let unmet = self.unmet_absentees(&reports);
                self.handle_table((from, address), reports, answer, now);
                self.merge_records(records);
                unmet.into_iter().for_each(|id| self.note_absence(id));
            }
        }
        self.refresh_healing(now);
    }

    fn handle_table(
        &mut self,
        (from, address): (NodeId, SocketAddr),
        reports: Vec<Report>,
        answer: bool,
        now: Instant,
    ) {
        self.has_refuted = false;
        for report in reports {
            self.merge(report, from, now);
        }
        // Send a refutation directly, because the peer may have no other way to receive it.
        if answer || self.has_refuted {
            let table = self.table(false);
            self.send(Some(from), address, table);
        }
    }

    fn table(&self, answer: bool) -> Body {
        Body::Table { reports: self.reports(), records: self.records(), answer }
    }

    fn reports(&self) -> Vec<Report> {
        let status = if self.phase == Phase::Leaving { Status::Left } else { Status::Alive };
        let me = Report { announcement: self.me.clone(), status };
        let report = |member: &Member| Report { announcement: member.announcement.clone(), status: member.status };
        core::iter::once(me).chain(self.members.values().map(report)).collect()
    }

    /// A hash of the present members' ids and incarnations, and of the records. It ignores suspicions.
    fn digest(&self) -> u64 {
        let me = core::iter::once(&self.me).filter(|_| self.phase == Phase::Running);
        let present = self.members.values().filter(|member| member.status.is_present()).map(|m| &m.announcement);
        me.chain(present).fold(self.records_digest(), |digest, one| {
            let incarnation = u64::from(one.incarnation.start) << 32 | u64::from(one.incarnation.word);
            digest ^ Prng::new(one.id.0).derive(incarnation).next_u64()
        })
    }

    /// Sends a message with as many rumours as fit, starting with any that the receiver must learn about itself.
    pub(crate) fn send(&mut self, to: Option<NodeId>, address: SocketAddr, body: Body) {
        let first = to.and_then(|to| self.verdict(to, address));
        let most = transmissions(self.present());
        let mut message = Message { from: self.me.id, address: self.me.address, to, body, rumours: Vec::new() };
        if !message.is_bulk() {
            message.rumours = self.gossip.select(first, most, limits::RUMOURS_PER_MESSAGE);
        }
        self.effects.push_back(Effect::Send { address, message });
    }

    /// Sends one rumour and no others. They would be wasted on a receiver that may be dead.
    pub(crate) fn tell(&mut self, to: NodeId, address: SocketAddr, rumour: Rumour) {
        let (from, to, rumours) = (self.me.id, Some(to), alloc::vec![rumour]);
        let message = Message { from, address: self.me.address, to, body: Body::Gossip, rumours };
        self.effects.push_back(Effect::Send { address, message });
    }

    /// The rumour that a node must learn about itself: that it is not considered alive (Lifeguard's buddy system), or
    /// that a process at another address has its identity.
    fn verdict(&self, id: NodeId, address: SocketAddr) -> Option<Rumour> {
        let member = self.members.get(&id)?;
        let incarnation = member.announcement.incarnation;
        match member.status {
            Status::Alive if member.announcement.address == address => None,
            Status::Alive => Some(Rumour::Alive(member.announcement.clone())),
            Status::Suspect => Some(Rumour::Suspect { id, incarnation, from: self.me.id }),
            Status::Dead => Some(Rumour::Dead { id, incarnation }),
            Status::Left => Some(Rumour::Left { id, incarnation }),
            Status::Removed => Some(Rumour::Removed { id, incarnation }),
        }
    }

    /// At most `count` present members at random.
    pub(crate) fn pick(&mut self, count: usize, without: &[NodeId]) -> Vec<(NodeId, SocketAddr)> {
        let candidates = self.addresses.iter().filter(|(_, id)| !without.contains(id));
        let mut candidates: Vec<(NodeId, SocketAddr)> = candidates.map(|(&address, &id)| (id, address)).collect();
        let count = count.min(candidates.len());
        for at in 0..count {
            let other = at + self.rng.below((candidates.len() - at) as u64) as usize;
            candidates.swap(at, other);
        }
        candidates.truncate(count);
        candidates
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.effects.push_back(Effect::Event(event));
    }

    pub(crate) fn degrade_health(&mut self, by: u32) {
        self.local_health = (self.local_health + by).min(limits::LOCAL_HEALTH);
    }

    pub(crate) fn improve_health(&mut self) {
        self.local_health = self.local_health.saturating_sub(1);
    }

    /// Empties the gossip queue.
    #[cfg(test)]
    pub(crate) fn clear_gossip(&mut self) {
        self.gossip = Gossip::default();
    }

    fn jitter(&mut self, below: Duration) -> Duration {
        Duration::from_micros(self.rng.below(u64::try_from(below.as_micros()).unwrap_or(u64::MAX)))
    }
}

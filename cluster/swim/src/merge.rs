//! Merges rumours into the member table (SWIM, 4.2).
//!
//! At equal incarnations the later status in this list wins: alive, suspect, dead, left, removed. A higher incarnation
//! always wins, and only the node itself can raise it. An expelled node is removed at the highest incarnation, so it
//! cannot refute that. A suspicion or death at an unknown incarnation is ignored, because the announcement is still in
//! flight.
//!
//! Only its own timer makes a node declare a member dead. The verdict of another node may be old: one that was cut off
//! has declared everybody dead, and tells that when the cut ends. So a verdict counts as a confirmed suspicion.

use crate::effect::Event;
use crate::limits;
use crate::member::{Announcement, Incarnation, Member, Status};
use crate::message::{Report, Rumour};
use crate::suspicion::Suspicion;
use crate::swim::{Phase, Swim};
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

impl Swim {
    /// Applies a rumour, and gossips it if it is new.
    pub(crate) fn apply(&mut self, rumour: Rumour, now: Instant) {
        if rumour.subject() == self.me.id {
            self.apply_to_self(&rumour, now);
            return;
        }
        match rumour {
            Rumour::Alive(announcement) => self.apply_alive(announcement, now),
            Rumour::Suspect { id, incarnation, from } => self.apply_suspect(id, incarnation, from, now),
            Rumour::Dead { id, incarnation } => self.apply_verdict(id, incarnation, now),
            Rumour::Left { id, incarnation } => self.apply_departure(id, incarnation, Status::Left, now),
            Rumour::Removed { id, incarnation } => self.apply_departure(id, incarnation, Status::Removed, now),
        }
    }

    /// Merges one row of a peer's table.
    pub(crate) fn merge(&mut self, report: Report, from: NodeId, now: Instant) {
        let Report { announcement, status } = report;
        let (id, incarnation) = (announcement.id, announcement.incarnation);
        let known = self.members.get(&id).map(|member| (member.status, member.announcement.incarnation));
        match (status, known) {
            (Status::Alive | Status::Suspect, Some((Status::Dead, at))) if at == incarnation => self.challenge(id),
            (Status::Alive, _) => self.apply(Rumour::Alive(announcement), now),
            (Status::Suspect, _) => {
                self.apply(Rumour::Alive(announcement), now);
                self.apply(Rumour::Suspect { id, incarnation, from }, now);
            }
            (Status::Dead, Some((known, at))) if known.is_present() && at == incarnation => self.challenge(id),
            (Status::Dead, _) if id == self.me.id => self.apply(Rumour::Dead { id, incarnation }, now),
            (Status::Left, _) => self.apply(Rumour::Left { id, incarnation }, now),
            (Status::Removed, None) if id != self.me.id => self.note_removed(announcement, now),
            (Status::Removed, _) => self.apply(Rumour::Removed { id, incarnation }, now),
            (Status::Dead, _) => {}
        }
    }

    /// Records the removal of an unknown node, so that a stale peer cannot reintroduce it.
    fn note_removed(&mut self, announcement: Announcement, now: Instant) {
        if self.members.len() < limits::MEMBERS {
            let id = announcement.id;
            self.members.insert(id, Member { announcement, status: Status::Removed, since: now, evicted: false });
            self.healing_is_stale = true;
        }
    }

    /// Resolves a disagreement between two tables by sending the member a rumour of its death. If it is alive, it
    /// refutes the rumour.
    fn challenge(&mut self, id: NodeId) {
        let Some(member) = self.members.get(&id) else { return };
        let Announcement { incarnation, address, .. } = member.announcement;
        self.tell(id, address, Rumour::Dead { id, incarnation });
    }

    fn apply_to_self(&mut self, rumour: &Rumour, now: Instant) {
        match rumour {
            Rumour::Alive(other) if other.nonce == self.me.nonce => {}
            Rumour::Alive(other) => {
                if (other.incarnation.start, other.nonce) < (self.me.incarnation.start, self.me.nonce) {
                    self.refute(other.incarnation);
                } else if self.phase == Phase::Running && self.defend_identity(other, now) {
                    self.emit(Event::Outlasted(other.address));
                } else {
                    self.stop(Event::Superseded);
                }
            }
            // The highest incarnation cannot be refuted.
            Rumour::Removed { incarnation: Incarnation::LAST, .. } => self.stop(Event::Expelled),
            Rumour::Suspect { incarnation, .. }
            | Rumour::Dead { incarnation, .. }
            | Rumour::Left { incarnation, .. }
            | Rumour::Removed { incarnation, .. } => {
                if *incarnation < self.me.incarnation || self.phase != Phase::Running {
                    return;
                }
                if incarnation.start > self.me.incarnation.start && !self.has_tenure(now) {
                    return self.stop(Event::Outdated(incarnation.start));
                }
                self.refute(*incarnation);
                self.has_refuted = true;
                self.degrade_health(1);
            }
        }
    }

    /// Stops the machine with a fatal event, unless it is already leaving or stopped.
    fn stop(&mut self, event: Event) {
        if self.phase == Phase::Running {
            self.phase = Phase::Superseded;
            self.emit(event);
        }
    }

    /// Announces an incarnation above `received`. That may have a higher start count, if it came from a copy of the
    /// data directory that is no longer running.
    fn refute(&mut self, received: Incarnation) {
        if self.phase == Phase::Running {
            self.me.incarnation = self.me.incarnation.max(received);
            self.announce();
        }
    }

    pub(crate) fn announce(&mut self) {
        self.me.incarnation = self.me.incarnation.next();
        self.gossip.add(Rumour::Alive(self.me.clone()));
    }

    fn apply_alive(&mut self, received: Announcement, now: Instant) {
        let (id, address) = (received.id, received.address);
        let event = match self.members.get(&id) {
            None if self.members.len() >= limits::MEMBERS => return,
            None => Some(Event::Joined(id)),
            Some(known) if received.incarnation <= known.announcement.incarnation => return,
            Some(known) if !known.status.is_present() => Some(Event::Joined(id)),
            Some(known) => {
                let before = known.announcement.address;
                if self.addresses.get(&before) == Some(&id) {
                    self.addresses.remove(&before);
                }
                let same = Announcement { incarnation: received.incarnation, ..known.announcement.clone() };
                let refuted = known.status == Status::Suspect;
                (same != received).then_some(Event::Changed(id)).or(refuted.then_some(Event::Refuted(id)))
            }
        };
        self.suspicions.remove(&id);
        self.gossip.add(Rumour::Alive(received.clone()));
        let member = Member { announcement: received, status: Status::Alive, since: now, evicted: false };
        self.members.insert(id, member);
        self.healing_is_stale = true;
        if let Some(event) = event {
            if matches!(event, Event::Joined(_)) {
                self.prober.add(id, &mut self.rng);
            }
            self.emit(event);
        }
        let taken_from = self.addresses.insert(address, id).filter(|&other| other != id);
        if let Some(other) = taken_from {
            self.emit(Event::AddressTaken(other, id));
            self.suspect(other, self.me.id, now);
        }
    }

    fn apply_suspect(&mut self, id: NodeId, incarnation: Incarnation, from: NodeId, now: Instant) {
        let Some(known) = self.members.get(&id).filter(|known| known.announcement.incarnation == incarnation) else {
            return;
        };
        match known.status {
            Status::Alive => self.suspect(id, from, now),
            Status::Suspect => {
                let suspicion = self.suspicions.get_mut(&id);
                if suspicion.is_some_and(|suspicion| suspicion.add_witness(from, now)) {
                    self.gossip.add(Rumour::Suspect { id, incarnation, from });
                }
            }
            Status::Dead | Status::Left | Status::Removed => {}
        }
    }

    /// Another node has declared a member dead. The member has the shortest timeout to refute that.
    fn apply_verdict(&mut self, id: NodeId, incarnation: Incarnation, now: Instant) {
        let Some(known) = self.members.get(&id).filter(|known| known.announcement.incarnation == incarnation) else {
            return;
        };
        if known.status == Status::Alive {
            self.suspect(id, self.me.id, now);
        }
        if let Some(suspicion) = self.suspicions.get_mut(&id) {
            suspicion.confirm(now);
        }
    }

    /// Records that `from` suspects member `id`.
    pub(crate) fn suspect(&mut self, id: NodeId, from: NodeId, now: Instant) {
        let (others, span) = (self.present().saturating_sub(2), self.config.suspicion(self.present()));
        let Some(member) = self.members.get_mut(&id) else { return };
        let incarnation = member.announcement.incarnation;
        match member.status {
            Status::Alive => {
                member.status = Status::Suspect;
                member.since = now;
                let suspicion = Suspicion::new(from, others, span, now);
                self.suspicions.insert(id, suspicion);
                self.gossip.add(Rumour::Suspect { id, incarnation, from });
                self.emit(Event::Suspected(id));
            }
            Status::Suspect => self.apply_suspect(id, incarnation, from, now),
            Status::Dead | Status::Left | Status::Removed => {}
        }
    }

    pub(crate) fn apply_departure(&mut self, id: NodeId, incarnation: Incarnation, end: Status, now: Instant) {
        if end == Status::Removed && incarnation == Incarnation::LAST && !self.members.contains_key(&id) {
            return self.note_expelled(id, now);
        }
        let Some(member) = self.members.get_mut(&id) else { return };
        if incarnation < member.announcement.incarnation
            || member.status >= end && (incarnation != Incarnation::LAST || member.is_expelled())
        {
            return;
        }
        let was_present = member.status.is_present();
        let address = member.announcement.address;
        // A departure applies even if earlier announcements were missed.
        member.announcement.incarnation = incarnation;
        member.status = end;
        member.since = now;
        if member.announcement.remains(end) {
            self.note_absence(id);
        }
        self.suspicions.remove(&id);
        if was_present && self.addresses.get(&address) == Some(&id) {
            self.addresses.remove(&address);
        }
        self.healing_is_stale = true;
        let (rumour, event) = match end {
            Status::Left => (Rumour::Left { id, incarnation }, Event::Left(id)),
            Status::Removed => (Rumour::Removed { id, incarnation }, Event::Removed(id)),
            _ => (Rumour::Dead { id, incarnation }, Event::Died(id)),
        };
        self.gossip.add(rumour);
        self.emit(event);
    }
}

//! Deduplication of QoS 2 publishes, for a range's inboxes or a shard's connections. Duplicates arise when the client
//! resends a publish on a new connection [MQTT-4.3.3-2] [MQTT5-4.3.3-10], or when a node retries one whose outcome is
//! unknown.
//!
//! A *note* records an accepted publish until it is forgotten. After that the packet identifier may be reused, but old
//! copies from a closed link can still arrive for up to [`ORIGINS_FENCED_FOR`]. Such a copy is rejected if it comes
//! from an earlier connection than the request to forget, or if that request marked the publish as in doubt. A
//! copy that has arrived may wait for any time before it is checked, if it says so: see [`Origins::begin_wait`].
//!
//! Duplicates are detected by packet identifier alone, because some clients (rumqttc 0.25) do not set DUP.
//!
//! # Groups
//! A retry may choose another member of a shared group. So before a retry, the publisher's node asks which groups
//! already have the publish ([`Origins::inquire`]). From then on, copies from earlier attempts are rejected as late.

use crate::ids::{Slot, keyed_hash};
use crate::ports::{GroupName, Origin};
use crate::time::Instant;
use crate::timing::ORIGINS_FENCED_FOR;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use smallvec::SmallVec;

/// Identifies a publish across the client's connections: its inbox's range and slot, the packet identifier, and the
/// group.
pub type OriginKey = (u16, Slot, u16, u64);

/// The group id that means all groups.
const GROUPS: u64 = u64::MAX;

/// The group id under which a range notes that it has refused a publish. So that note is deleted with the other notes
/// of the publish, also by release 0.5.
pub const REFUSED: u64 = u64::MAX - 1;

/// The key of an origin.
#[must_use]
pub const fn origin_key(origin: &Origin) -> OriginKey {
    (origin.inbox.0.0, origin.inbox.1, origin.packet_id, origin.group)
}

const fn with_group((range, slot, packet_id, _): OriginKey, group: u64) -> OriginKey {
    (range, slot, packet_id, group)
}

/// The id of a tenant's shared group, as used in [`Origin::group`]. `filter` has no prefix. It is never 0 or
/// one of the reserved ids.
#[must_use]
pub fn group_id(filter: &str, group: &GroupName) -> u64 {
    let parts: [&[u8]; 3] = [filter.as_bytes(), group.name.as_bytes(), &[group.ordered.into()]];
    keyed_hash(0, &parts).clamp(1, REFUSED - 1)
}

/// The connection and sequence number of the publish that was accepted under a packet identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Note {
    /// [`Origin::epoch`].
    pub epoch: u64,
    /// [`Origin::nth`].
    pub nth: u64,
}

/// The note of an origin.
#[must_use]
pub const fn note_of(origin: &Origin) -> Note {
    Note { epoch: origin.epoch, nth: origin.nth }
}

const fn attempt_of(origin: &Origin) -> Note {
    Note { epoch: origin.epoch, nth: origin.attempt }
}

/// The result of a duplicate check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The publish is new, and is accepted.
    Never,
    /// The publish is a duplicate.
    Before,
    /// The publish is a stale copy that is fenced off.
    Late,
}

/// The accepted publishes. `T` is extra data that the caller needs to recognise a duplicate.
#[derive(Debug)]
pub struct Origins<T = ()> {
    notes: HashMap<OriginKey, (Note, T)>,
    /// For each publish (keyed with group 0), the groups that have a note.
    groups: HashMap<OriginKey, Vec<u64>>,
    /// For each publisher, the highest epoch of a forget or inquire request, and the time of the last one.
    fences: HashMap<(u16, Slot), (u64, Instant)>,
    /// Publishes that were forgotten in doubt or, under [`GROUPS`], inquired about, and when.
    doubtful: HashMap<OriginKey, (Note, Instant)>,
    sweep_at: Instant,
    /// When the copies arrived that wait to be checked, oldest first.
    waiting: VecDeque<Instant>,
}

impl<T> Default for Origins<T> {
    fn default() -> Self {
        let (fences, doubtful, sweep_at, waiting) = Default::default();
        Self { notes: HashMap::new(), groups: HashMap::new(), fences, doubtful, sweep_at, waiting }
    }
}

impl<T> Origins<T> {
    /// Checks for a duplicate. A note with the same key counts only if `is_same` accepts it.
    pub fn seen(&self, origin: &Origin, is_same: impl FnOnce(Note, &T) -> bool) -> Seen {
        let (key, note) = (origin_key(origin), note_of(origin));
        let fence = self.fences.get(&(key.0, key.1));
        let is_past =
            |group, note: Note| self.doubtful.get(&with_group(key, group)).is_some_and(|&(last, _)| note <= last);
        let is_fenced = fence.is_some_and(|&(epoch, _)| note.epoch < epoch);
        if is_fenced || is_past(0, note) || origin.group != 0 && is_past(GROUPS, attempt_of(origin)) {
            return Seen::Late;
        }
        match self.notes.get(&key) {
            Some((before, kept)) if is_same(*before, kept) => Seen::Before,
            _ => Seen::Never,
        }
    }

    /// A copy has arrived, and is checked later. Until then, no fence ends that stands now or is set meanwhile.
    pub fn begin_wait(&mut self, now: Instant) {
        self.waiting.push_back(now);
    }

    /// The copy that has waited longest is checked now.
    pub fn end_wait(&mut self) {
        self.waiting.pop_front();
    }

    /// Records a publish.
    pub fn put(&mut self, key: OriginKey, note: Note, kept: T) {
        if self.notes.insert(key, (note, kept)).is_none() && key.3 != 0 {
            self.groups.entry(with_group(key, 0)).or_default().push(key.3);
        }
    }

    /// The note for a key.
    #[must_use]
    pub fn note(&self, key: OriginKey) -> Option<Note> {
        self.notes.get(&key).map(|(note, _)| *note)
    }

    /// How many notes there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.notes.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.notes.is_empty()
    }

    /// All notes, in the order of their keys.
    #[must_use]
    pub fn noted(&self) -> Vec<(OriginKey, Note)> {
        let mut noted: Vec<_> = self.notes.iter().map(|(key, (note, _))| (*key, *note)).collect();
        noted.sort_unstable_by_key(|(key, _)| *key);
        noted
    }

    /// Removes the note for `key`, unless it is newer than `note`.
    pub fn remove(&mut self, key: OriginKey, note: Note) -> bool {
        let is_removed = self.note(key).is_some_and(|noted| noted <= note) && self.notes.remove(&key).is_some();
        if is_removed
            && key.3 != 0
            && let Entry::Occupied(mut groups) = self.groups.entry(with_group(key, 0))
        {
            groups.get_mut().retain(|group| *group != key.3);
            if groups.get().is_empty() {
                groups.remove();
            }
        }
        is_removed
    }

    /// Forgets a publish, for all its groups. If `in_doubt`, copies may still be in flight and will be rejected.
    /// Returns the removed keys. Removes nothing if the publisher has a newer connection, where it may resend the
    /// publish.
    pub fn forget(&mut self, now: Instant, origin: &Origin, in_doubt: bool) -> SmallVec<OriginKey, 1> {
        let (key, note) = (origin_key(origin), note_of(origin));
        let is_past = self.fences.get(&(key.0, key.1)).is_some_and(|&(epoch, _)| note.epoch < epoch);
        // A number has no earlier connections, and no newer message.
        if in_doubt || !origin.is_numbered() {
            self.fence(now, with_group(key, 0), note, in_doubt);
        }
        let note = if origin.is_numbered() { Note { epoch: u64::MAX, nth: u64::MAX } } else { note };
        if is_past {
            return SmallVec::new();
        }
        let groups = self.groups.get(&key).into_iter().flatten();
        let mut keys: SmallVec<OriginKey, 1> = groups.map(|&group| with_group(key, group)).collect();
        keys.push(key);
        keys.retain(|key| self.remove(*key, note));
        keys
    }

    /// Returns the groups, in ascending order, whose note of this publish satisfies `is_same`. Fences off the groups'
    /// copies from attempts up to this one, and all copies from the publisher's earlier connections.
    pub fn inquire(&mut self, now: Instant, origin: &Origin, is_same: impl Fn(&T) -> bool) -> Vec<u64> {
        let key = origin_key(origin);
        self.fence(now, with_group(key, GROUPS), attempt_of(origin), true);
        let mut groups = self.groups.get(&with_group(key, 0)).cloned().unwrap_or_default();
        groups.retain(|&group| self.notes.get(&with_group(key, group)).is_some_and(|(_, kept)| is_same(kept)));
        groups.sort_unstable();
        groups
    }

    /// Fences off the publisher's earlier connections and, if `in_doubt`, copies with this key up to `note`.
    fn fence(&mut self, now: Instant, key: OriginKey, note: Note, in_doubt: bool) {
        let fence = self.fences.entry((key.0, key.1)).or_default();
        *fence = (fence.0.max(note.epoch), now);
        if in_doubt {
            let last = self.doubtful.entry(key).or_insert((note, now));
            *last = (last.0.max(note), now);
        }
        if self.sweep_at <= now {
            self.sweep_at = now + ORIGINS_FENCED_FOR;
            let checked_until = self.waiting.front().copied().unwrap_or(now);
            self.fences.retain(|_, (_, at)| *at + ORIGINS_FENCED_FOR > checked_until);
            self.doubtful.retain(|_, (_, at)| *at + ORIGINS_FENCED_FOR > checked_until);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RangeIdx;

    const NOW: Instant = Instant::from_micros(1);

    fn origin(epoch: u64, nth: u64) -> Origin {
        Origin {
            inbox: (RangeIdx(3), Slot { index: 4, generation: 5 }),
            epoch,
            packet_id: 6,
            nth,
            group: 0,
            attempt: nth,
        }
    }

    fn noted(of: &Origin) -> Origins {
        let mut origins = Origins::default();
        origins.put(origin_key(of), note_of(of), ());
        origins
    }

    fn seen(origins: &Origins, origin: &Origin) -> Seen {
        origins.seen(origin, |_, ()| true)
    }

    #[test]
    fn whatever_has_the_identifier_was_seen_until_it_is_forgotten() {
        let mut origins = noted(&origin(7, 10));
        assert_eq!(seen(&origins, &origin(7, 10)), Seen::Before, "tried again");
        assert_eq!(seen(&origins, &origin(7, 11)), Seen::Before, "repeated, since it was not answered");
        assert_eq!(seen(&origins, &origin(8, 1)), Seen::Before, "repeated over the next connection");
        assert_eq!(seen(&origins, &Origin { packet_id: 7, ..origin(7, 10) }), Seen::Never);
        assert!(origins.forget(NOW, &origin(7, 9), false).is_empty(), "a newer message has the identifier");
        assert_eq!(*origins.forget(NOW, &origin(8, 1), false), [origin_key(&origin(7, 10))]);
        assert_eq!(seen(&origins, &origin(8, 2)), Seen::Never);
    }

    #[test]
    fn what_comes_of_an_earlier_connection_or_was_given_up_is_late_for_a_while() {
        let mut origins = noted(&origin(7, 10));
        assert_eq!(origins.forget(NOW, &origin(8, 1), false).len(), 1);
        assert_eq!(seen(&origins, &origin(7, 10)), Seen::Late);
        assert!(origins.forget(NOW, &origin(8, 2), true).is_empty(), "it has not come yet");
        assert_eq!(seen(&origins, &origin(8, 2)), Seen::Late);
        assert_eq!(seen(&origins, &origin(8, 3)), Seen::Never, "the next message under the identifier");
        let later = NOW + ORIGINS_FENCED_FOR;
        let other = Origin { inbox: (RangeIdx(1), Slot { index: 0, generation: 0 }), ..origin(1, 1) };
        assert!(origins.forget(later, &other, false).is_empty());
        assert_eq!((seen(&origins, &origin(7, 10)), seen(&origins, &origin(8, 2))), (Seen::Never, Seen::Never));
        assert_eq!((origins.fences.len(), origins.doubtful.len()), (1, 0));
    }

    #[test]
    fn a_copy_that_waits_stays_late_however_long_that_takes() {
        let mut origins = Origins::default();
        origins.begin_wait(NOW);
        origins.forget(NOW, &origin(7, 10), true);
        let other = Origin { inbox: (RangeIdx(1), Slot { index: 0, generation: 0 }), ..origin(1, 1) };
        origins.forget(NOW + ORIGINS_FENCED_FOR, &other, false);
        assert_eq!([origin(7, 10), origin(6, 1)].map(|copy| seen(&origins, &copy)), [Seen::Late; 2]);
        origins.begin_wait(NOW + ORIGINS_FENCED_FOR);
        origins.end_wait();
        origins.forget(NOW + 2 * ORIGINS_FENCED_FOR, &other, false);
        assert_eq!((origins.fences.len(), origins.doubtful.len()), (1, 0), "a later copy does not keep older fences");
    }

    #[test]
    fn a_connection_that_has_lost_its_session_has_nothing_forgotten() {
        let mut origins = noted(&origin(7, 10));
        assert!(origins.forget(NOW, &Origin { packet_id: 9, ..origin(8, 1) }, false).is_empty());
        assert!(origins.forget(NOW, &origin(7, 10), true).is_empty());
        assert_eq!(seen(&origins, &origin(8, 2)), Seen::Before, "its successor repeats the publish");
        assert_eq!(origins.forget(NOW, &origin(8, 2), false).len(), 1);
    }

    #[test]
    fn whoever_has_a_publish_says_for_which_groups_and_takes_nothing_of_the_tries_before() {
        let of = |group, attempt| Origin { group, attempt, ..origin(7, 10) };
        let mut origins = noted(&origin(7, 10));
        for group in [5, 3] {
            origins.put(origin_key(&of(group, 10)), note_of(&of(group, 10)), ());
        }
        assert_eq!(origins.inquire(NOW, &of(0, 12), |()| true), [3, 5]);
        assert_eq!(seen(&origins, &of(4, 11)), Seen::Late, "a try before");
        assert_eq!((seen(&origins, &of(4, 13)), seen(&origins, &of(3, 13))), (Seen::Never, Seen::Before));
        assert_eq!(seen(&origins, &Origin { packet_id: 7, ..of(4, 11) }), Seen::Never);
        assert_eq!(seen(&origins, &origin(7, 10)), Seen::Before, "of everybody else it is the same publish");
        assert!(origins.inquire(NOW, &Origin { packet_id: 7, ..origin(8, 1) }, |()| true).is_empty());
        assert_eq!(seen(&origins, &of(4, 13)), Seen::Late, "of an earlier connection");
        let mut gone = origins.forget(NOW, &origin(8, 0), false);
        gone.sort_unstable();
        assert_eq!(gone.iter().map(|key| key.3).collect::<Vec<_>>(), [0, 3, 5]);
        assert!(origins.is_empty() && origins.groups.is_empty());
        assert!(origins.inquire(NOW, &origin(8, 1), |()| true).is_empty());
    }
}

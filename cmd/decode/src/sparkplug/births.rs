//! Which birth holds for a message.
//!
//! A reader can be behind, can go back, and can work on some edge nodes before others. So the newest birth is not the
//! answer. Each message has a *place* in its stream, and is *scanned* once, in the order of the places. Births and what
//! ends them are kept with their places, so that any later lookup finds what held then.
//!
//! ```text
//!  place     0       1       2      3 (seq leaps)   4       5
//!  message   NBIRTH  DBIRTH  DDATA  DDATA           NBIRTH  DDATA
//!  device    ·       ●━━━━━━━━━━━━━╸gap             ·       no birth
//! ```
//! A birth has QoS 0, so a lost message may have been one. Therefore a gap in `seq` ends all tables of its edge node,
//! unless the missing messages are only [late](super::reorder).

use super::table::Table;
use super::{Kind, Payload, Topic};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Bytes of all tables at most. At the limit, those that only a replay needs end first. Then births are not kept.
pub const TABLE_BYTES_MAX: usize = if cfg!(test) { 20_000 } else { 32 << 20 };

/// Bytes that an event takes, besides its table and the names of its edge node and device.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// Why a metric was not found in a birth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Doubt {
    #[error("no birth was seen before this message")]
    NoBirth,
    #[error("a death came after the last birth")]
    Death,
    #[error("messages of its edge node are missing since the last birth, and one of them may have been a new birth")]
    Gap,
    #[error("two clients have published as this edge node since its last birth: give each its own name")]
    Twins,
    #[error("the last birth could not be decoded")]
    BadBirth,
    #[error("the births of this partition exceed the limit of {} MiB: use more partitions", TABLE_BYTES_MAX >> 20)]
    Full,
    #[error("the last birth does not have it, or has it twice")]
    NotAnnounced,
}

/// A birth, or the end of one.
pub(super) type Event = Result<Table, Doubt>;

/// An edge node. The copies that a replay brings from another queue count as another one.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) last: Last,
    /// The events of each device, by their places. Those of the edge node have the empty name, and end all others.
    pub(super) events: BTreeMap<String, BTreeMap<u64, Event>>,
}

/// What the next message of an edge node is compared with.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Last {
    #[prost(uint32, optional, tag = "1")]
    pub(super) seq: Option<u32>,
    /// The `bdSeq` of its birth.
    #[prost(uint32, optional, tag = "2")]
    session: Option<u32>,
    /// The replay that has copied it.
    #[prost(uint64, optional, tag = "3")]
    replay: Option<u64>,
    /// A hash of its client id.
    #[prost(fixed32, optional, tag = "4")]
    sender: Option<u32>,
    /// The places of the messages that others have overtaken, and that are not scanned yet.
    #[prost(uint64, repeated, tag = "5")]
    pub(super) late: Vec<u64>,
}

/// How a message has come into its stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Source<'a> {
    /// Its publisher, if that is known.
    pub client_id: &'a str,
    /// The replay that has copied it from another stream.
    pub replay: Option<u64>,
    /// The stream has missed messages before it.
    pub follows_gap: bool,
    /// The places of the messages that it has overtaken. See [`Births::missing`].
    pub overtaken: &'a [u64],
}

/// The births of one stream.
#[derive(Debug, Default)]
pub struct Births {
    pub(super) nodes: HashMap<String, Node>,
    /// The place of the next message to scan.
    pub(super) next: u64,
    pub(super) bytes: usize,
    /// For the [journal](super::journal): the changed edge nodes, with the devices and places of their new events.
    pub(super) changed: BTreeMap<String, BTreeSet<(String, u64)>>,
    /// The value of `next` in the journal.
    pub(super) journaled: u64,
    /// Births that find no room need not search for some again before this place has moved.
    forgotten_before: u64,
}

pub(super) fn key(topic: &Topic<'_>, is_copy: bool) -> String {
    [topic.group, "/", topic.node, if is_copy { "/copy" } else { "" }].concat()
}

pub(super) fn event_bytes(key: &str, device: &str, event: &Event) -> usize {
    EVENT_OVERHEAD_BYTES + key.len() + device.len() + event.as_ref().map_or(0, Table::bytes)
}

impl Node {
    fn latest(&self, device: &str, place: u64) -> Option<(&u64, &Event)> {
        self.events.get(device)?.range(..=place).next_back()
    }

    fn table(&self, device: &str, place: u64) -> Result<&Table, Doubt> {
        match (self.latest(device, place), self.latest("", place)) {
            (Some((at, event)), of_node) if of_node.is_none_or(|(since, _)| since <= at) => {
                event.as_ref().map_err(|it| *it)
            }
            (_, Some((_, Err(doubt)))) => Err(*doubt),
            _ => Err(Doubt::NoBirth),
        }
    }

    pub(super) fn has_table(&self) -> bool {
        self.events.keys().any(|device| self.table(device, u64::MAX).is_ok())
    }

    /// Drops the events that no message from `place` on needs.
    fn forget_before(&mut self, place: u64) {
        let of_node = self.latest("", place).map_or(0, |(at, _)| *at);
        self.events.retain(|_, events| {
            let own = events.range(..=place).next_back().map_or(0, |(at, _)| *at);
            *events = events.split_off(&own.max(of_node));
            !events.is_empty()
        });
    }
}

impl Births {
    /// The place of the next message to scan.
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// The table that holds for the message at `place`, which must be scanned.
    ///
    /// # Errors
    /// Why there is none.
    pub fn table(&self, place: u64, is_copy: bool, topic: &Topic<'_>) -> Result<&Table, Doubt> {
        self.nodes.get(&key(topic, is_copy)).ok_or(Doubt::NoBirth)?.table(topic.device, place)
    }

    /// The last known birth of each device that the death at `place` ends. The edge node has the empty name. A birth
    /// counts even after a gap, because its names are not used for any value.
    pub fn ended_by(&self, place: u64, is_copy: bool, topic: &Topic<'_>) -> Vec<(&str, &Table)> {
        let Some(node) = self.nodes.get(&key(topic, is_copy)) else { return Vec::new() };
        let mut ended = Vec::new();
        for (device, events) in node.events.iter().filter(|(it, _)| topic.device.is_empty() || *it == topic.device) {
            let birth = events.range(..place).rev().find_map(|(_, event)| event.as_ref().ok());
            ended.extend(birth.map(|table| (device.as_str(), table)));
        }
        ended
    }

    /// Takes the message at `place`, unless it was scanned before. `message` is `None` if it is not from an edge node,
    /// and lacks its payload if that is malformed. If room is short, the births before `oldest_open` end.
    ///
    /// Returns false if the message is a birth that has found no room.
    pub fn scan(
        &mut self,
        place: u64,
        Source { client_id, replay, follows_gap, overtaken }: Source<'_>,
        message: Option<(&Topic<'_>, Option<&Payload>)>,
        oldest_open: u64,
    ) -> bool {
        if place < self.next {
            return true;
        }
        if place > std::mem::replace(&mut self.next, place + 1) || follows_gap {
            Vec::from_iter(self.nodes.keys().cloned()).iter().for_each(|key| self.end(key, "", place, Doubt::Gap));
        }
        let Some((topic, payload)) = message.filter(|(topic, _)| topic.kind != Kind::Command) else { return true };
        let (key, is_of_node) = (key(topic, replay.is_some()), topic.device.is_empty());
        let before = self.nodes.get(&key).map_or_default(|node| node.last.clone());
        let (seq, session) = (payload.and_then(|it| it.seq).map(|seq| seq as u8), payload.and_then(Payload::session));
        let mut hash = flate2::Crc::new();
        hash.update(client_id.as_bytes());
        let sender = (!client_id.is_empty()).then(|| hash.sum());
        let is_late = before.late.contains(&place);
        let late = before.late.iter().chain(overtaken).copied().filter(|at| *at > place).collect();
        let highest = seq.filter(|_| !is_late).map(u32::from).or(before.seq);
        let mut last = Last { seq: highest, session: before.session, replay, sender, late };
        let is_next = seq.zip(before.seq).is_none_or(|(seq, before)| seq == (before as u8).wrapping_add(1));
        let follows = is_next || is_late || !overtaken.is_empty();
        match topic.kind {
            Kind::Birth if is_of_node => {
                last = Last { seq: seq.map(u32::from), session: session.map(u32::from), late: Vec::new(), ..last }
            }
            // The will of an earlier connection can come late through a bridge.
            Kind::Death if is_of_node => {
                let age = before.session.zip(session).map(|(born, dead)| (born as u8).wrapping_sub(dead));
                if !matches!(age, Some(1..128)) {
                    self.end(&key, "", place, Doubt::Death);
                }
                return true;
            }
            _ if sender.zip(before.sender).is_some_and(|(now, before)| now != before) => {
                self.end(&key, "", place, Doubt::Twins);
            }
            _ if !follows || replay != before.replay => self.end(&key, "", place, Doubt::Gap),
            _ => {}
        }
        let has_room = match topic.kind {
            Kind::Birth => self.begin(&key, topic.device, place, payload.map(Payload::table), oldest_open),
            Kind::Death => {
                self.end(&key, topic.device, place, Doubt::Death);
                true
            }
            Kind::Data | Kind::Command => true,
        };
        if let Some(node) = self.nodes.get_mut(&key) {
            node.last = last;
            self.changed.entry(key).or_default();
        }
        has_room
    }

    fn begin(
        &mut self,
        key: &str,
        device: &str,
        place: u64,
        table: Option<Result<Table, crate::Error>>,
        oldest_open: u64,
    ) -> bool {
        let Some(birth @ Ok(_)) = table.map(|table| table.map_err(|_| Doubt::BadBirth)) else {
            self.end(key, device, place, Doubt::BadBirth);
            return true;
        };
        let bytes = event_bytes(key, device, &birth);
        if self.bytes + bytes > TABLE_BYTES_MAX {
            self.forget_before(oldest_open);
        }
        let has_room = self.bytes + bytes <= TABLE_BYTES_MAX;
        if has_room {
            self.add(key, device, place, birth)
        } else {
            self.end(key, device, place, Doubt::Full)
        }
        has_room
    }

    /// Ends the table of a device, or all tables of an edge node. Without any, there is nothing to keep.
    fn end(&mut self, key: &str, device: &str, place: u64, doubt: Doubt) {
        let has_table =
            |node: &Node| if device.is_empty() { node.has_table() } else { node.table(device, place).is_ok() };
        if self.nodes.get(key).is_some_and(has_table) {
            self.add(key, device, place, Err(doubt));
        }
    }

    fn add(&mut self, key: &str, device: &str, place: u64, event: Event) {
        self.changed.entry(key.to_owned()).or_default().insert((device.to_owned(), place));
        self.put(key, device, place, event);
    }

    pub(super) fn put(&mut self, key: &str, device: &str, place: u64, event: Event) {
        self.bytes += event_bytes(key, device, &event);
        let events = self.nodes.entry(key.to_owned()).or_default().events.entry(device.to_owned()).or_default();
        self.bytes -= events.insert(place, event).map_or(0, |replaced| event_bytes(key, device, &replaced));
    }

    /// Drops the births that no message from `place` on needs. Earlier messages may then find none, but never another.
    pub fn forget_before(&mut self, place: u64) {
        if place <= self.forgotten_before {
            return;
        }
        (self.forgotten_before, self.bytes) = (place, 0);
        self.nodes.retain(|key, node| {
            node.forget_before(place);
            let all = || node.events.iter().flat_map(|(device, events)| events.values().map(move |it| (device, it)));
            let is_needed = all().any(|(_, event)| event.is_ok());
            self.bytes += all().filter(|_| is_needed).map(|(device, it)| event_bytes(key, device, it)).sum::<usize>();
            is_needed
        });
    }
}

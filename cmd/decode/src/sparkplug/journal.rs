//! How [`Births`] outlast their reader: as a sequence of entries, which the next reader applies in order.
//!
//! An entry only sets values. So a complete copy can be appended at any time, and makes all earlier entries needless.

use super::births::{Births, Doubt, Event, Last};
use super::table::{Definition, Table};
use crate::Error;
use prost::Message;

/// The size at which a complete copy goes on in another entry.
const ENTRY_BYTES: usize = if cfg!(test) { 100 } else { 256 << 10 };

/// Their indexes are stored.
const DOUBTS: [Doubt; 5] = [Doubt::Gap, Doubt::Death, Doubt::BadBirth, Doubt::Full, Doubt::Twins];

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    next: u64,
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<StoredNode>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredNode {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    last: Last,
    #[prost(message, repeated, tag = "3")]
    events: Vec<StoredEvent>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredEvent {
    #[prost(string, tag = "1")]
    device: String,
    #[prost(uint64, tag = "2")]
    place: u64,
    #[prost(message, repeated, tag = "3")]
    definitions: Vec<Definition>,
    /// Set for the end of a birth.
    #[prost(uint32, optional, tag = "4")]
    doubt: Option<u32>,
}

impl StoredEvent {
    fn of(device: &str, place: u64, event: &Event) -> Self {
        let definitions = event.as_ref().map_or_default(|table| table.definitions.clone());
        let doubt = event.as_ref().err().map(|doubt| DOUBTS.iter().position(|it| it == doubt).unwrap_or(0) as u32);
        Self { device: device.to_owned(), place, definitions, doubt }
    }
}

impl Births {
    /// Applies the next entry of the journal.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn apply(&mut self, entry: &[u8]) -> Result<(), Error> {
        let Entry { next, nodes } = Entry::decode(entry).map_err(Error::malformed)?;
        (self.next, self.journaled) = (next, next);
        for StoredNode { key, last, events } in nodes {
            for StoredEvent { device, place, definitions, doubt } in events {
                let doubt = doubt.map(|index| DOUBTS.get(index as usize).copied().unwrap_or(Doubt::Gap));
                self.put(&key, &device, place, doubt.map_or_else(|| Ok(Table::new(definitions)), Err));
            }
            self.nodes.entry(key).or_default().last = last;
        }
        Ok(())
    }

    /// The entry for what was scanned since the last call. Store it before these messages leave their stream.
    pub fn take_changes(&mut self) -> Option<Vec<u8>> {
        let nodes = std::mem::take(&mut self.changed).into_iter().map(|(key, new)| {
            let node = self.nodes.get(&key);
            let stored = |(device, place): &(String, u64)| {
                // An edge node that was forgotten meanwhile must not come back with the tables that it had.
                let event = node.and_then(|node| node.events.get(device)?.get(place));
                StoredEvent::of(device, *place, event.unwrap_or(&Err(Doubt::Gap)))
            };
            StoredNode {
                last: node.map_or_default(|node| node.last.clone()),
                events: new.iter().map(stored).collect(),
                key,
            }
        });
        let entry = Entry { next: self.next, nodes: nodes.collect() };
        (std::mem::replace(&mut self.journaled, self.next) != self.next).then(|| entry.encode_to_vec())
    }

    /// The entries of a complete copy. There must be no changes to take.
    pub fn copy(&self) -> Vec<Vec<u8>> {
        let mut entries = vec![Entry { next: self.next, nodes: Vec::new() }.encode_to_vec()];
        for (key, node) in &self.nodes {
            for (device, (place, event)) in
                node.events.iter().flat_map(|(it, all)| all.iter().map(move |one| (it, one)))
            {
                let stored = StoredNode {
                    key: key.clone(),
                    last: node.last.clone(),
                    events: vec![StoredEvent::of(device, *place, event)],
                };
                // Protobuf merges messages that follow one another.
                let part = Entry { next: self.next, nodes: vec![stored] }.encode_to_vec();
                match entries.last_mut().filter(|entry| entry.len() < ENTRY_BYTES) {
                    Some(entry) => entry.extend(part),
                    None => entries.push(part),
                }
            }
        }
        entries
    }
}

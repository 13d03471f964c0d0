//! The queue of rumours to disseminate, least transmitted first.

use crate::message::Rumour;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;

/// A rumour's transmission count, and a tie-breaker that puts newer rumours first.
type Priority = (u32, u64);

/// The queued rumours, at most one per node.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    queue: BTreeMap<Priority, Rumour>,
    priorities: BTreeMap<NodeId, Priority>,
    added: u64,
}

impl Gossip {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues a rumour, replacing any earlier one about the same node.
    pub(crate) fn add(&mut self, rumour: Rumour) {
        self.added += 1;
        self.put((0, u64::MAX - self.added), rumour);
    }

    /// Selects up to `room` rumours for one message: `first`, then the least transmitted about other nodes. A rumour is
    /// dropped after `most` transmissions.
    pub(crate) fn select(&mut self, first: Option<Rumour>, most: u32, room: usize) -> Vec<Rumour> {
        let subject = first.as_ref().map(Rumour::subject);
        let mut selected: Vec<Rumour> = first.into_iter().collect();
        let priorities = self.queue.iter().filter(|(_, rumour)| Some(rumour.subject()) != subject);
        let chosen: Vec<Priority> =
            priorities.map(|(&priority, _)| priority).take(room.saturating_sub(selected.len())).collect();
        for priority in chosen {
            let Some(rumour) = self.queue.remove(&priority) else { continue };
            self.priorities.remove(&rumour.subject());
            selected.push(rumour.clone());
            if priority.0 + 1 < most {
                self.put((priority.0 + 1, priority.1), rumour);
            }
        }
        selected
    }

    fn put(&mut self, priority: Priority, rumour: Rumour) {
        if let Some(old) = self.priorities.insert(rumour.subject(), priority) {
            self.queue.remove(&old);
        }
        self.queue.insert(priority, rumour);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Incarnation;
    use alloc::vec;

    fn dead(id: u64, word: u32) -> Rumour {
        Rumour::Dead { id: NodeId(id), incarnation: Incarnation { start: 1, word } }
    }

    #[test]
    fn the_least_told_comes_first_and_what_was_told_often_enough_is_dropped() {
        let mut gossip = Gossip::default();
        gossip.add(dead(1, 0));
        assert_eq!(gossip.select(None, 3, 1), vec![dead(1, 0)]);
        gossip.add(dead(2, 0));
        assert_eq!(gossip.select(None, 3, 1), vec![dead(2, 0)]);
        assert_eq!(gossip.select(None, 3, 9).len(), 2);
        assert_eq!(gossip.select(None, 3, 9).len(), 2);
        assert!(gossip.is_empty() && gossip.select(None, 3, 9).is_empty());
    }

    #[test]
    fn news_replace_what_was_told_about_the_same_node() {
        let mut gossip = Gossip::default();
        gossip.add(dead(1, 0));
        gossip.select(None, 3, 1);
        gossip.add(dead(1, 7));
        assert_eq!(gossip.select(Some(dead(1, 9)), 3, 9), vec![dead(1, 9)], "what is told first is not told twice");
        assert_eq!(gossip.select(None, 1, 9), vec![dead(1, 7)]);
        assert!(gossip.is_empty());
    }
}

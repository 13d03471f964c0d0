//! The promises of a queue, checked against a target that stores its position with its rows, as PostgreSQL does.
//!
//! - Every acknowledged message that matches reaches the target or the dead letters, unless it is counted as dropped.
//! - A key has one partition. The target gets the messages of a publisher and topic in order, with the exemptions of
//!   [`super::delivery`]. If a failure repeats a QoS 1 message, a full partition may keep only the later copy.
//! - An entry keeps its id, no other entry has that id, and ids rise. A QoS 2 message makes one entry.
//! - The target has each entry once, and its position passes none that it lacks. An entry is a dead letter once.
//! - A fenced reader commits nothing, and a commit that was answered stays.
//! - A full partition that refuses publishers neither grows nor drops.

use super::super::messages::{Mark, TOPICS};
use super::super::queues::{Bound, FILTERS, Report};
use super::delivery::Delivery;
use crate::queue::Moment;
use bifro_core::queue::{Batch, EntryId, PartitionEntry, PartitionOp, PartitionReport, Position, Share};
use bifro_mqtt::topic::filter_matches;
use std::collections::{BTreeMap, BTreeSet};

/// No simulated entry is larger. The last entry that a log takes may exceed its bound.
const ENTRY_BYTES_MAX: u64 = 128;

/// The target refuses one message in so many, until it was seen among the dead letters.
const BAD_ONE_IN: u32 = 10;

const fn is_bad(mark: Mark) -> bool {
    (mark.publisher + mark.topic + mark.seq).is_multiple_of(BAD_ONE_IN)
}

/// An entry that a reader has seen.
#[derive(Clone, Copy, Debug)]
struct Known {
    id: EntryId,
    mark: Mark,
    is_bad: bool,
    is_row: bool,
}

/// What was answered before an operation arrived, so that its outcome must respect it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settled {
    epoch: u64,
    /// The entries that readers before the caller have committed.
    committed: u64,
}

/// The model of one partition. A *place* counts the entries of a log up to and with an entry.
#[derive(Debug, Default)]
struct Model {
    declared_at: Option<Moment>,
    epoch: u64,
    /// The furthest place that each epoch has committed.
    committed: BTreeMap<u64, u64>,
    entries: BTreeMap<u64, Known>,
    /// The dead letters, by their places.
    letters: BTreeMap<u64, EntryId>,
    /// The position of the target: the last id that it has stored.
    position: Option<EntryId>,
    dropped: u64,
}

/// Checks the promises in the module documentation.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) bound: Bound,
    shares: Vec<Share>,
    models: Vec<Model>,
    ids: BTreeMap<EntryId, Mark>,
    /// The entries of each message.
    copies: BTreeMap<Mark, u32>,
    rows: BTreeSet<Mark>,
    /// The highest sequence number among the rows, by publisher, topic and whether the QoS is 2.
    latest: BTreeMap<(u32, u32, bool), u32>,
    dead: BTreeSet<Mark>,
}

impl Ledger {
    pub(crate) fn new(bound: Bound, shares: &[Share]) -> Self {
        Self {
            bound,
            shares: shares.to_vec(),
            models: shares.iter().map(|_| Model::default()).collect(),
            ids: BTreeMap::new(),
            copies: BTreeMap::new(),
            rows: BTreeSet::new(),
            latest: BTreeMap::new(),
            dead: BTreeSet::new(),
        }
    }

    /// The partition that must get a message.
    fn home(&self, mark: Mark) -> Option<usize> {
        let topic = TOPICS[mark.topic as usize];
        let is_wanted = FILTERS.iter().any(|filter| filter_matches(filter, topic));
        self.shares.iter().position(|share| is_wanted && share.has(topic))
    }

    /// Whether a message was first published after its partition was declared.
    pub(crate) fn is_promised(&self, mark: Mark, delivery: &Delivery) -> bool {
        let since = self.home(mark).and_then(|index| self.models[index].declared_at);
        since.is_some() && since <= delivery.published_at(mark)
    }

    pub(crate) fn is_declared(&self, index: usize) -> bool {
        self.models[index].declared_at.is_some()
    }

    pub(crate) fn declared(&mut self, index: usize, now: Moment) {
        self.models[index].declared_at.get_or_insert(now);
    }

    /// A leader that does not know yet that it is deposed may lack later commits, but none from before the claim.
    pub(crate) fn settled(&self, index: usize, op: &PartitionOp) -> Settled {
        let (model, caller) = (&self.models[index], if let PartitionOp::Next(epoch) = *op { epoch } else { 0 });
        let committed = model.committed.range(..caller).map(|(_, place)| *place).max();
        Settled { epoch: model.epoch, committed: committed.unwrap_or(0) }
    }

    pub(crate) fn claimed(&mut self, index: usize, settled: Settled, epoch: u64) {
        assert!(epoch > settled.epoch, "partition {index} gives the epoch {epoch} after {}", settled.epoch);
        self.models[index].epoch = self.models[index].epoch.max(epoch);
    }

    /// Checks a commit that has removed entries.
    pub(crate) fn committed(&mut self, index: usize, settled: Settled, epoch: u64, upto: Position) {
        assert!(epoch >= settled.epoch, "a fenced reader commits to partition {index}: {epoch} < {}", settled.epoch);
        let place = self.models[index].committed.entry(epoch).or_default();
        *place = upto.messages.max(*place);
    }

    /// Checks a batch of the backlog. Returns how many of its entries were read before.
    pub(crate) fn read(&mut self, index: usize, Settled { committed, .. }: Settled, batch: &Batch) -> u64 {
        let from = batch.from.messages;
        assert!(from >= committed, "a commit is undone: partition {index} is read from {from}, after {committed}");
        let mut repeated = 0;
        for (entry, Position { messages: place, .. }) in batch.iter() {
            let (id, mark) = (entry.id, Mark::of(entry.payload));
            let Some(known) = self.models[index].entries.get(&place) else {
                self.add(index, place, &entry);
                continue;
            };
            assert!((known.id, known.mark) == (id, mark), "an entry has changed: {known:?} is now {mark:?} as {id}");
            repeated += 1;
        }
        repeated
    }

    fn add(&mut self, index: usize, place: u64, entry: &PartitionEntry<'_>) {
        let (id, mark) = (entry.id, Mark::of(entry.payload));
        assert_eq!(entry.topic, TOPICS[mark.topic as usize], "{mark:?} has another topic");
        assert_eq!(self.home(mark), Some(index), "{mark:?} is in the wrong partition");
        let other = self.ids.insert(id, mark);
        assert!(other.is_none(), "the id {id} names two entries: {other:?} and {mark:?}");
        let (was_dead, copies) = (self.dead.contains(&mark), self.copies.entry(mark).or_default());
        *copies += 1;
        let replays = u32::from(was_dead && self.bound == Bound::Roomy);
        assert!(!mark.once || *copies <= 1 + replays, "{mark:?} is queued a second time");
        let entries = &mut self.models[index].entries;
        if let Some((_, before)) = entries.range(..place).next_back() {
            assert!(before.id.incarnation == id.incarnation && before.id < id, "the id {id} follows {}", before.id);
        }
        entries.insert(place, Known { id, mark, is_bad: is_bad(mark) && !was_dead, is_row: false });
    }

    /// The target takes entries up to the first bad one, and returns their number.
    pub(crate) fn write(
        &mut self,
        index: usize,
        entries: &[(PartitionEntry<'_>, Position)],
        delivery: &Delivery,
        report: &mut Report,
    ) -> usize {
        for (written, (_, behind)) in entries.iter().enumerate() {
            let Model { entries, position, .. } = &mut self.models[index];
            let known = entries.get_mut(&behind.messages).expect("every batch is checked");
            if Some(known.id) <= *position {
                let is_settled = known.is_row || known.is_bad || self.bound == Bound::DropsOldest;
                assert!(is_settled, "the position of the target has passed {known:?}, which it lacks");
                report.skipped += 1;
            } else if known.is_bad {
                return written;
            } else {
                (known.is_row, *position) = (true, Some(known.id));
                let mark = known.mark;
                self.add_row(mark, delivery);
                report.rows += 1;
            }
        }
        entries.len()
    }

    fn add_row(&mut self, mark: Mark, delivery: &Delivery) {
        // A replayed message comes late. So does one that was sent twice, if the first copy was dropped.
        let may_be_late = is_bad(mark) || self.bound == Bound::DropsOldest && !mark.once && delivery.is_resent(mark);
        let is_exempt = may_be_late || delivery.is_given_up(mark) || !self.is_promised(mark, delivery);
        let latest = self.latest.entry((mark.publisher, mark.topic, mark.once)).or_default();
        let is_overtaken = self.rows.insert(mark) && *latest > mark.seq;
        assert!(!is_overtaken || is_exempt, "the target gets {mark:?} for the first time after {latest}");
        *latest = mark.seq.max(*latest);
    }

    /// Checks dead letters. Returns how many of them are new.
    pub(crate) fn read_letters(&mut self, index: usize, batch: &Batch) -> u64 {
        let letters = &mut self.models[index].letters;
        let before = letters.len();
        for (letter, Position { messages: place, .. }) in batch.iter() {
            let (id, mark) = (letter.id, Mark::of(letter.payload));
            assert!(self.ids.get(&id) == Some(&mark) && !letter.reason.is_empty(), "nobody gave up {letter:?}");
            assert_eq!(*letters.entry(place).or_insert(id), id, "a dead letter of partition {index} has changed");
            let previous = letters.range(..place).next_back().map(|(_, id)| *id);
            assert!(previous < Some(id), "{mark:?} is a dead letter a second time, as {id}");
            self.dead.insert(mark);
        }
        (letters.len() - before) as u64
    }

    /// Whether all dead letters before a place were read.
    pub(crate) fn has_letters_before(&self, index: usize, place: Position) -> bool {
        self.models[index].letters.contains_key(&place.messages)
    }

    /// Checks what a leader says about its partition.
    pub(crate) fn reported(&mut self, index: usize, report: &PartitionReport, padding_bytes_max: usize) {
        let PartitionReport { terms, backlog, dead_letters, dropped, .. } = report;
        let bytes = dead_letters.bytes().max(if terms.drops_oldest { 0 } else { backlog.bytes() });
        assert!(
            bytes
                < terms.bytes_max * u64::from(report.id.share.partitions) + ENTRY_BYTES_MAX + padding_bytes_max as u64,
            "a full partition has taken more: {report:?}"
        );
        assert!(terms.drops_oldest || *dropped == 0, "a full partition drops instead of refusing: {report:?}");
        self.models[index].dropped = *dropped;
    }

    /// Describes an acknowledged message that has not arrived. Dead letters that are replayed must reach the target.
    pub(crate) fn missing(&self, delivery: &Delivery) -> Option<String> {
        let has_arrived = |mark| self.rows.contains(&mark) || self.bound != Bound::Roomy && self.dead.contains(&mark);
        self.models.iter().enumerate().find_map(|(index, Model { dropped, .. })| {
            let is_missing =
                |&mark: &Mark| !has_arrived(mark) && self.home(mark) == Some(index) && self.is_promised(mark, delivery);
            let mark = delivery.all_acknowledged().filter(is_missing).nth(*dropped as usize)?;
            Some(format!("{mark:?} was acknowledged, and is lost in partition {index}, which has dropped {dropped}"))
        })
    }
}

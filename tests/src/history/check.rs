//! Checks events against the rules described in [`super`], one at a time.
//!
//! The checker keeps a few bytes for each message and audience, so it can follow a soak of hours.

use super::{Event, Guarantee, History, Mark, Order, Promise};
use std::collections::{BTreeMap, HashSet};

/// A failure lists so many violations.
const VIOLATIONS_SHOWN: usize = 10;

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Violation {
    /// Acknowledged to the publisher, never kept by the audience.
    Lost {
        /// The audience.
        audience: u32,
        /// The message.
        mark: Mark,
    },
    /// A duplicate that MQTT does not allow.
    Repeated {
        /// The audience.
        audience: u32,
        /// The message.
        mark: Mark,
    },
    /// Came for the first time after a later one.
    OutOfOrder {
        /// The audience.
        audience: u32,
        /// The message.
        mark: Mark,
        /// The later one's number.
        after: u32,
    },
    /// Was due in a stream without gaps, but a later one came.
    Skipped {
        /// The audience.
        audience: u32,
        /// The message.
        mark: Mark,
        /// The later one's number.
        by: u32,
    },
    /// Was not published before, or not promised to this audience.
    Unexpected {
        /// The audience.
        audience: u32,
        /// The message.
        mark: Mark,
    },
    /// Two connections with one client id were served after both had received their CONNACK.
    TwoOwners {
        /// Client id.
        id: u32,
        /// The connections.
        conns: (u32, u32),
    },
}

impl Violation {
    /// The audience and message it is about, if it is about any.
    pub const fn concerns(&self) -> Option<(u32, Mark)> {
        match *self {
            Self::Lost { audience, mark }
            | Self::Repeated { audience, mark }
            | Self::OutOfOrder { audience, mark, .. }
            | Self::Skipped { audience, mark, .. }
            | Self::Unexpected { audience, mark } => Some((audience, mark)),
            Self::TwoOwners { .. } => None,
        }
    }
}

/// How many messages there were.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages that the broker has taken over.
    pub acknowledged: u64,
    /// First deliveries, to all audiences together.
    pub received: u64,
    /// Further deliveries, whether or not they were allowed.
    pub repeated: u64,
}

/// What the publisher has done with one message.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    times: u16,
    is_acknowledged: bool,
    is_refused: bool,
}

/// The deliveries of one message to one audience.
#[derive(Clone, Copy, Debug, Default)]
struct Copies {
    /// The member that got it last.
    member: u32,
    /// Deliveries without DUP, which the broker treats as separate messages.
    fresh: u16,
    has_come: bool,
    is_kept: bool,
}

/// What one audience has seen of one stream.
#[derive(Debug)]
struct Seen {
    promise: Promise,
    /// By sequence number.
    copies: Vec<Copies>,
    /// The number after the highest that has come, except for refused messages.
    next: u32,
    /// Below this number, nothing can be lost any more.
    settled: u32,
}

impl Seen {
    fn is_kept(&self, seq: u32) -> bool {
        self.copies.get(seq as usize).is_some_and(|copies| copies.is_kept)
    }

    /// Checks the first delivery of a message.
    fn disorder(&self, mark: Mark, sent: Sent) -> Option<Violation> {
        let Promise { audience, from, guarantee, order, .. } = self.promise;
        // At QoS 0 the first copy may be lost. A resent copy is then seen first, after later messages.
        let is_second_copy = guarantee == Guarantee::AtMostOnce && sent.times > 1;
        if order == Order::Any || is_second_copy || sent.is_refused {
            return None;
        }
        if mark.seq < self.next {
            return Some(Violation::OutOfOrder { audience, mark, after: self.next - 1 });
        }
        let due = Mark { seq: self.next.max(from), ..mark };
        (order == Order::Gapless && mark.seq > due.seq).then_some(Violation::Skipped {
            audience,
            mark: due,
            by: mark.seq,
        })
    }
}

#[derive(Debug, Default)]
struct Owner {
    connected: usize,
    last_cause: Option<usize>,
}

/// Compares events with promises.
#[derive(Debug, Default)]
pub struct Checker {
    /// By stream and sequence number.
    sent: BTreeMap<u32, Vec<Sent>>,
    /// By audience and stream.
    seen: BTreeMap<(u32, u32), Seen>,
    departed: HashSet<(u32, u32)>,
    owners: BTreeMap<u32, BTreeMap<u32, Owner>>,
    found: Vec<Violation>,
    counts: Counts,
    /// The logical time, as in [`History::now`].
    now: usize,
}

/// Every promise that was broken, in the order of discovery.
///
/// # Panics
/// If two promises have the same audience and stream.
pub fn check(history: &History, promises: &[Promise]) -> Vec<Violation> {
    Checker::of(history, promises).violations()
}

/// The element for a sequence number, which is added if necessary.
fn slot<T: Clone + Default>(all: &mut Vec<T>, seq: u32) -> &mut T {
    all.resize(all.len().max(seq as usize + 1), T::default());
    &mut all[seq as usize]
}

impl Checker {
    /// A checker that has seen nothing yet.
    ///
    /// # Panics
    /// As [`Self::promise`].
    pub fn new(promises: impl IntoIterator<Item = Promise>) -> Self {
        let mut checker = Self::default();
        promises.into_iter().for_each(|promise| checker.promise(promise));
        checker
    }

    /// A checker that has seen a whole history.
    pub fn of(history: &History, promises: &[Promise]) -> Self {
        let mut checker = Self::new(promises.iter().copied());
        history.events().iter().for_each(|event| checker.record(*event));
        checker
    }

    /// Adds a promise, before its first message arrives.
    ///
    /// # Panics
    /// If its audience has a promise about this stream already.
    pub fn promise(&mut self, promise: Promise) {
        let seen = Seen { promise, copies: Vec::new(), next: 0, settled: promise.from };
        let other = self.seen.insert((promise.audience, promise.stream), seen);
        assert!(other.is_none(), "one promise per audience and stream");
    }

    /// Checks the next event.
    pub fn record(&mut self, event: Event) {
        match event {
            Event::Published { mark } => {
                let sent = self.sent_mut(mark);
                sent.times = sent.times.saturating_add(1);
            }
            Event::Acknowledged { mark } => {
                let was_acknowledged = std::mem::replace(&mut self.sent_mut(mark).is_acknowledged, true);
                self.counts.acknowledged += u64::from(!was_acknowledged);
            }
            Event::Refused { mark } => self.sent_mut(mark).is_refused = true,
            Event::Received { audience, member, mark, dup, kept } => self.received(audience, member, mark, dup, kept),
            Event::Departed { audience, member } => {
                self.departed.insert((audience, member));
            }
            Event::Connected { id, conn } => {
                self.owners.entry(id).or_default().insert(conn, Owner { connected: self.now, last_cause: None });
            }
            Event::Served { id, conn, cause } => {
                if let Some(owner) = self.owners.entry(id).or_default().get_mut(&conn) {
                    owner.last_cause = owner.last_cause.max(Some(cause));
                }
            }
        }
        self.now += 1;
    }

    fn sent_mut(&mut self, mark: Mark) -> &mut Sent {
        slot(self.sent.entry(mark.stream).or_default(), mark.seq)
    }

    fn received(&mut self, audience: u32, member: u32, mark: Mark, dup: bool, kept: bool) {
        let sent = self.sent.get(&mark.stream).and_then(|all| all.get(mark.seq as usize)).filter(|sent| sent.times > 0);
        let (Some(seen), Some(&sent)) = (self.seen.get_mut(&(audience, mark.stream)), sent) else {
            self.found.push(Violation::Unexpected { audience, mark });
            return;
        };
        let before = *slot(&mut seen.copies, mark.seq);
        if before.has_come {
            self.counts.repeated += 1;
            let was_passed_on = self.departed.contains(&(audience, before.member));
            let was_sent_again = before.fresh < sent.times;
            let may_repeat = match seen.promise.guarantee {
                Guarantee::AtMostOnce => was_sent_again,
                Guarantee::AtLeastOnce => was_sent_again || was_passed_on || dup,
                Guarantee::AtLeastOnceUnmarked => true,
                Guarantee::ExactlyOnce => false,
            };
            if !may_repeat {
                self.found.push(Violation::Repeated { audience, mark });
            }
        } else {
            self.counts.received += 1;
            self.found.extend(seen.disorder(mark, sent));
        }
        let fresh = before.fresh.saturating_add(u16::from(!dup));
        seen.copies[mark.seq as usize] = Copies { member, fresh, has_come: true, is_kept: before.is_kept || kept };
        if !sent.is_refused {
            seen.next = seen.next.max(mark.seq + 1);
        }
        while seen.is_kept(seen.settled) {
            seen.settled += 1;
        }
    }

    /// The violations that no later event can mend.
    pub fn found(&self) -> &[Violation] {
        &self.found
    }

    /// The acknowledged messages that have not arrived yet, each with the audience that lacks it.
    pub fn missing(&self) -> impl Iterator<Item = (u32, Mark)> {
        self.seen.values().flat_map(|seen| self.missing_in(seen).map(|mark| (seen.promise.audience, mark)))
    }

    /// Whether an audience has all acknowledged messages.
    pub fn has_all(&self, audience: u32) -> bool {
        self.seen.range((audience, 0)..=(audience, u32::MAX)).all(|(_, seen)| self.missing_in(seen).next().is_none())
    }

    fn missing_in<'a>(&'a self, seen: &'a Seen) -> impl Iterator<Item = Mark> {
        let Promise { stream, guarantee, .. } = seen.promise;
        let owed = self.sent.get(&stream).filter(|_| guarantee != Guarantee::AtMostOnce);
        let open = owed.and_then(|all| all.get(seen.settled as usize..)).unwrap_or_default();
        let missing = (seen.settled..).zip(open).filter(|(seq, sent)| sent.is_acknowledged && !seen.is_kept(*seq));
        missing.map(move |(seq, _)| Mark { stream, seq })
    }

    /// The number after the highest that an audience has got of a stream.
    ///
    /// # Panics
    /// If the stream is not promised to it.
    pub fn next(&self, audience: u32, stream: u32) -> u32 {
        self.seen[&(audience, stream)].next
    }

    /// How many messages there were so far.
    pub const fn counts(&self) -> Counts {
        self.counts
    }

    /// Every broken promise if the history ends here, in the order of discovery.
    pub fn violations(&self) -> Vec<Violation> {
        let lost = self.missing().map(|(audience, mark)| Violation::Lost { audience, mark });
        self.found.iter().copied().chain(lost).chain(self.double_owners()).collect()
    }

    /// Ends the history.
    ///
    /// # Panics
    /// If a promise is broken.
    #[track_caller]
    pub fn assert_kept(&self) {
        self.assert_kept_with(|_, _| String::new());
    }

    /// As [`Self::assert_kept`]. `story` describes the audience and the message of the first violation.
    #[track_caller]
    pub fn assert_kept_with(&self, story: impl FnOnce(u32, Mark) -> String) {
        let violations = self.violations();
        if violations.is_empty() {
            return;
        }
        let shown = String::from_iter(violations.iter().take(VIOLATIONS_SHOWN).map(|one| format!("{one:?}\n")));
        let first = violations.iter().find_map(Violation::concerns);
        let story = first.map_or_default(|(audience, mark)| story(audience, mark));
        panic!("{} promises are broken, with {:?}:\n{shown}{story}", violations.len(), self.counts);
    }

    fn double_owners(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for (&id, conns) in &self.owners {
            let conns: Vec<_> = conns.iter().collect();
            for (index, &(&a, first)) in conns.iter().enumerate() {
                for &(&b, second) in &conns[index + 1..] {
                    let both = first.connected.max(second.connected);
                    let served = |owner: &Owner| owner.last_cause.is_some_and(|cause| cause > both);
                    if served(first) && served(second) {
                        found.push(Violation::TwoOwners { id, conns: (a, b) });
                    }
                }
            }
        }
        found
    }
}

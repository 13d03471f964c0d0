//! Judges the messages and wills of [`super::super::endings`]. A failure names each broken rule, with its first case.
//!
//! | rule | what it requires |
//! |---|---|
//! | `lost` | An acknowledged message or a [due](super::wills) will reaches every session and group. |
//! | `gap` | It also reaches a clean subscriber that stays connected. |
//! | `twice` | QoS 2 arrives once, and at one member of a group. |
//! | `order` | A will never follows a message of a later connection, and a connection's messages keep their order. |
//! | `undue` | No will is published after DISCONNECT, before its delay, or for a connection that lasts. |
//! | `retained` | A topic retains its newest message or will. |
//! | `refused` | No publish fails before its deadline. |
//! | `noticed` | Planned operations close no connection and delay nothing. |
//!
//! With only planned operations, `lost` and `twice` cover every QoS.

use super::super::endings::QUITTERS;
use super::super::messages::{ConnId, Mark, is_for};
use super::super::options::{PUBLISH_DEADLINE, WAIT_MAX};
use super::wills::{End, Fate, Habits, History, Life, client_id, is_will, source};
use crate::queue::Moment;
use bifro_core::message::QoS;
use std::collections::{BTreeMap, BTreeSet};

/// What a run may expect of the brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Promise {
    /// Only planned operations happen.
    Invisible,
    /// Anything may fail.
    #[default]
    Safe,
}

/// Who gets one copy of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    Session(usize),
    /// A shared group, by its filter.
    Group(usize),
    /// A subscriber with a clean session.
    Clean,
    /// A client that reads the retained messages at the end.
    Retained,
}

impl Audience {
    pub(crate) const fn is_persistent(self) -> bool {
        matches!(self, Self::Session(_) | Self::Group(_))
    }
}

#[derive(Clone, Copy, Debug)]
struct Published {
    at: Moment,
    is_calm: bool,
    is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    /// `None` for a member that leaves.
    receiver: Option<usize>,
    conn: ConnId,
    at: Moment,
}

/// For each broken rule, its first case and the number of cases.
#[derive(Clone, Debug, Default)]
struct Findings(BTreeMap<String, (String, usize)>);

impl Findings {
    fn add(&mut self, rule: String, case: impl FnOnce() -> String) {
        self.0.entry(rule).or_insert_with(|| (case(), 0)).1 += 1;
    }
}

/// What the clients have done and seen.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    pub(crate) promise: Promise,
    /// All nodes agree on the time.
    pub(crate) has_one_clock: bool,
    histories: Vec<History>,
    audiences: BTreeSet<Audience>,
    published: BTreeMap<Mark, Published>,
    /// Every copy, in the order of arrival.
    arrivals: Vec<(Audience, Mark, Arrival)>,
    /// The last SUBACK of the clean subscriber.
    clean_since: Moment,
    /// The value that was last read for each topic.
    retained: BTreeMap<u32, Mark>,
    findings: Findings,
}

impl Accounts {
    pub(crate) fn new(devices: impl Iterator<Item = Habits>, audiences: impl Iterator<Item = Audience>) -> Self {
        let history = |(device, habits)| History { device, habits, lives: Vec::new(), given_up: Vec::new() };
        Self {
            histories: devices.enumerate().map(history).collect(),
            audiences: audiences.collect(),
            ..Self::default()
        }
    }

    /// The will for a device's next connection.
    pub(crate) fn next_will(&self, device: usize) -> Mark {
        self.histories[device].will(self.histories[device].lives.len())
    }

    pub(crate) fn connects(&mut self, device: usize, conn: ConnId, starts_clean: bool, is_calm: bool, opened: Moment) {
        self.ended(device, End::TakenOver, opened);
        let (accepted, ended, published, timed_out) = Default::default();
        let life = Life { conn, starts_clean, is_calm, opened, accepted, ended, published, timed_out };
        self.histories[device].lives.push(life);
    }

    pub(crate) fn accepted(&mut self, device: usize, now: Moment) {
        let life = self.histories[device].lives.last_mut().expect("it has connected");
        life.accepted = Some(now);
        if self.promise == Promise::Invisible && now.since(life.opened) > WAIT_MAX {
            self.findings.add("noticed: CONNACK".into(), || format!("\"{}\" waits: {life}", client_id(device)));
        }
    }

    /// Records the end of a device's last connection, unless that has ended already.
    pub(crate) fn ended(&mut self, device: usize, end: End, now: Moment) {
        if let Some(life) = self.histories[device].lives.last_mut() {
            life.ended.get_or_insert((end, now));
        }
    }

    /// Connections that last from an earlier episode are calm no longer.
    pub(crate) fn faults_begin(&mut self) {
        let lives = self.histories.iter_mut().filter_map(|history| history.lives.last_mut());
        lives.filter(|life| life.ended.is_none()).for_each(|life| life.is_calm = false);
    }

    /// The broker has closed a connection that its client meant to keep.
    pub(crate) fn closed(&mut self, conn: ConnId, now: Moment) {
        if self.promise == Promise::Invisible {
            self.findings.add("noticed: closed".into(), || format!("{conn:?} is closed at {now}"));
        }
    }

    /// A broker reports that it has given up a will of this client.
    pub(crate) fn will_given_up(&mut self, client: &str, now: Moment) {
        let history = self.histories.iter_mut().find(|history| client_id(history.device) == client);
        history.unwrap_or_else(|| panic!("a will of {client:?} is given up, which has none")).given_up.push(now);
        if self.promise == Promise::Invisible {
            self.findings.add("noticed: given up".into(), || format!("a will of {client:?} is given up at {now}"));
        }
    }

    /// Returns the next message of a device.
    pub(crate) fn publishes(&mut self, device: usize, is_calm: bool, at: Moment) -> Mark {
        let history = &mut self.histories[device];
        let life = history.lives.len() - 1;
        let mark = history.mark(life, history.lives[life].published);
        history.lives[life].published += 1;
        self.published.insert(mark, Published { at, is_calm, is_acknowledged: false });
        mark
    }

    pub(crate) fn answered(&mut self, mark: Mark, is_taken: bool, now: Moment) {
        let published = self.published.get_mut(&mark).expect("only publishes are answered");
        published.is_acknowledged = is_taken;
        let (at, (device, life)) = (published.at, source(mark));
        let life = &mut self.histories[device].lives[life];
        let rule = if self.promise == Promise::Invisible && now.since(at) > WAIT_MAX {
            "noticed"
        } else if is_taken || at < life.timed_out {
            return;
        } else if now.since(at) >= PUBLISH_DEADLINE {
            life.timed_out = now;
            return;
        } else {
            "refused"
        };
        let mut findings = std::mem::take(&mut self.findings);
        self.blame(&mut findings, rule, mark, || format!("is answered at {now}"));
        self.findings = findings;
    }

    pub(crate) fn subscribed(&mut self, audience: Audience, now: Moment) {
        if audience == Audience::Clean {
            self.clean_since = now;
        }
    }

    pub(crate) fn received(&mut self, audience: Audience, receiver: usize, conn: ConnId, mark: Mark, at: Moment) {
        if audience == Audience::Retained {
            self.retained.insert(mark.topic, mark);
        } else {
            self.arrivals.push((audience, mark, Arrival { receiver: Some(receiver), conn, at }));
        }
    }

    /// A QoS 2 message stays with a member that was sent it [MQTT5-4.8.2-5]. A QoS 1 message must go to another.
    pub(crate) fn sent_to_leaver(&mut self, group: usize, conn: ConnId, mark: Mark, at: Moment) {
        if mark.once {
            self.arrivals.push((Audience::Group(group), mark, Arrival { receiver: None, conn, at }));
        }
    }

    /// Describes the broken rules. What is missing may still arrive.
    pub(crate) fn violations(&self) -> Option<String> {
        let mut findings = self.findings.clone();
        let arrived = self.check_arrivals(&mut findings);
        let wills = self.histories.iter().flat_map(|history| (0..history.lives.len()).map(|life| history.will(life)));
        for mark in self.published.keys().copied().chain(wills) {
            let Fate::Due(at) = self.fate(mark) else { continue };
            for &audience in self.audiences.iter().filter(|audience| self.is_owed(mark, **audience)) {
                let rule = if audience == Audience::Clean { "gap" } else { "lost" };
                match (audience, arrived.get(&(audience, mark))) {
                    (Audience::Retained, _) => self.check_retained(mark, &mut findings),
                    (_, None) => self.blame(&mut findings, rule, mark, || format!("never came to {audience:?}")),
                    (Audience::Group(_), _) => {}
                    (_, Some(copy)) if self.promise == Promise::Invisible && copy.at.since(at) > WAIT_MAX => {
                        self.blame(&mut findings, "noticed", mark, || format!("came to {audience:?} at {}", copy.at));
                    }
                    _ => {}
                }
            }
        }
        let lines = findings.0.iter().map(|(rule, (case, count))| format!("\n  [{rule}] {case} (cases: {count})"));
        (!findings.0.is_empty()).then(|| format!("broken rules:{}", lines.collect::<Vec<_>>().concat()))
    }

    /// Checks every copy. Returns the last one of each message.
    fn check_arrivals(&self, findings: &mut Findings) -> BTreeMap<(Audience, Mark), Arrival> {
        let (mut arrived, mut newest) = (BTreeMap::new(), BTreeMap::new());
        for &(audience, mark, copy) in self.without_failed_attempts() {
            let came = || format!("came to {audience:?} on {:?} at {}", copy.conn, copy.at);
            let is_early = |due| self.has_one_clock && self.is_calm(mark) && copy.at + WAIT_MAX < due;
            match self.fate(mark) {
                Fate::Forbidden => self.blame(findings, "undue", mark, came),
                Fate::Due(at) if is_early(at) => self.blame(findings, "undue", mark, came),
                _ => {}
            }
            // Each connection of a clean subscriber is a new session.
            let session = (audience == Audience::Clean).then_some(copy.conn);
            let before = arrived.insert((audience, mark), copy).filter(|of| session.is_none_or(|conn| conn == of.conn));
            if let Some(Arrival { receiver, conn, at }) = before {
                let is_resent = receiver == copy.receiver && conn != copy.conn;
                if mark.once || self.promise == Promise::Invisible && !is_resent {
                    self.blame(findings, "twice", mark, || format!("{}, and on {conn:?} at {at}", came()));
                }
            }
            let newest = newest.entry((audience, session, mark.publisher)).or_insert(mark);
            // A session may be sent old QoS 1 messages again. A clean subscriber sees only what is published again.
            let is_news = before.is_none() || session.is_some() && is_will(mark);
            if *newest > mark && is_news && self.keeps_order(mark, audience) {
                self.blame(findings, "order", mark, || format!("{}, after {newest:?}", came()));
            }
            *newest = mark.max(*newest);
        }
        arrived
    }

    /// A node may be taken for dead after it has stored a will, and then complete the CONNECT after all. Subscribers
    /// see the same as if the client had been refused and had tried again: one more will, published before CONNACK.
    fn without_failed_attempts(&self) -> impl Iterator<Item = &(Audience, Mark, Arrival)> {
        let (mut attempts, mut skipped) = (BTreeSet::new(), BTreeSet::new());
        self.arrivals.iter().filter(move |&&(audience, mark, copy)| {
            let life = self.life(mark);
            if is_will(mark) && !life.is_calm && life.accepted.is_some_and(|at| copy.at < at) {
                attempts.insert(mark);
            }
            let may_be_first = audience.is_persistent() || life.ended.is_none_or(|(_, at)| copy.at < at);
            !(attempts.contains(&mark) && may_be_first && skipped.insert((audience, mark)))
        })
    }

    fn keeps_order(&self, mark: Mark, audience: Audience) -> bool {
        match audience {
            Audience::Group(_) => false,
            _ if is_will(mark) => self.life(mark).accepted.is_some(),
            _ => self.fate(mark) != Fate::Open && self.is_owed(mark, audience),
        }
    }

    fn check_retained(&self, mark: Mark, findings: &mut Findings) {
        let value = self.retained.get(&mark.topic);
        // On two sides of a split the clocks decide, and the simulated clocks are minutes apart.
        let is_ordered = |old: Mark| self.is_calm(mark) || self.has_one_clock && self.fate(old) != Fate::Open;
        if value.is_none_or(|&old| old < mark && is_ordered(old)) {
            self.blame(findings, "retained", mark, || format!("is newer than the retained value {value:?}"));
        }
    }

    fn is_owed(&self, mark: Mark, audience: Audience) -> bool {
        let is_qos0 = self.histories[source(mark).0].habits.qos == QoS::AtMostOnce;
        match audience {
            _ if is_qos0 && self.promise != Promise::Invisible => false,
            Audience::Session(_) => true,
            // After a failure, the broker cannot know which messages it has sent to a member that was connected.
            Audience::Group(QUITTERS) if mark.once && !self.is_calm(mark) => false,
            // A member gets QoS 2 only when the publisher's session has noted that. So that session must still exist.
            Audience::Group(_) if mark.once && self.is_withdrawn(mark) => false,
            Audience::Group(group) => !is_qos0 && is_for(mark.topic, group),
            Audience::Clean => self.clean_since < self.published.get(&mark).map_or(self.life(mark).opened, |of| of.at),
            Audience::Retained => mark.is_retained(),
        }
    }

    /// Whether the publisher has discarded its session before the message was acknowledged.
    fn is_withdrawn(&self, mark: Mark) -> bool {
        let (device, life) = source(mark);
        self.published.get(&mark).is_some_and(|published| !published.is_acknowledged)
            && self.histories[device].lives.get(life + 1).is_some_and(|next| next.starts_clean)
    }

    fn fate(&self, mark: Mark) -> Fate {
        let (device, life) = source(mark);
        match self.published.get(&mark) {
            Some(of) if of.is_acknowledged || self.promise == Promise::Invisible => Fate::Due(of.at),
            Some(_) => Fate::Open,
            None => self.histories[device].fate(life, self.has_one_clock),
        }
    }

    fn life(&self, mark: Mark) -> &Life {
        let (device, life) = source(mark);
        &self.histories[device].lives[life]
    }

    fn is_calm(&self, mark: Mark) -> bool {
        self.published.get(&mark).map_or(self.life(mark).is_calm, |published| published.is_calm)
    }

    fn blame(&self, findings: &mut Findings, rule: &str, mark: Mark, what: impl FnOnce() -> String) {
        let (history, kind) = (&self.histories[source(mark).0], if is_will(mark) { "will" } else { "message" });
        findings.add(format!("{rule}: {kind}, QoS {}", history.habits.qos as u8), || {
            let sent = self.published.get(&mark).map_or_else(String::new, |of| format!(", sent at {},", of.at));
            format!("{}{sent} {}", history.describe(mark), what())
        });
    }
}

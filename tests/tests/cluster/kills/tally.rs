//! What must arrive, and what has arrived. A message is known by its payload.

use bifro_core::message::QoS;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A failure lists so many cases of each kind.
const CASES_SHOWN: usize = 10;

/// Who gets one copy of each message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    Session(u8),
    Group,
}

impl Audience {
    pub(super) const ALL: [Self; 3] = [Self::Session(0), Self::Session(1), Self::Group];

    pub(super) const fn filter(self) -> &'static str {
        match self {
            Self::Session(_) => "kills/#",
            Self::Group => "$share/g/kills/#",
        }
    }
}

pub(super) struct Tally {
    begun: Instant,
    /// Each kill, with its node.
    kills: Vec<(Duration, usize)>,
    /// When a message was acknowledged, or the connection of a will ended.
    owed: BTreeMap<String, (QoS, Duration)>,
    copies: BTreeMap<(String, Audience), (QoS, Vec<Duration>)>,
    pub(super) wills: usize,
    pub(super) refused: usize,
    pub(super) members_left: usize,
}

impl Tally {
    pub(super) fn new() -> Self {
        let (kills, owed, copies) = Default::default();
        Self { begun: Instant::now(), kills, owed, copies, wills: 0, refused: 0, members_left: 0 }
    }

    pub(super) fn killed(&mut self, node: usize) {
        self.kills.push((self.begun.elapsed(), node));
    }

    pub(super) fn owe(&mut self, text: &str, qos: QoS) {
        self.owed.insert(text.into(), (qos, self.begun.elapsed()));
    }

    pub(super) fn arrived(&mut self, text: String, qos: QoS, audience: Audience) {
        self.copies.entry((text, audience)).or_insert((qos, Vec::new())).1.push(self.begun.elapsed());
    }

    fn lost(&self) -> impl Iterator<Item = String> {
        self.owed.iter().filter_map(|(text, (qos, at))| {
            let lacks = |audience: &Audience| !self.copies.contains_key(&(text.clone(), *audience));
            let lacking: Vec<_> = Audience::ALL.into_iter().filter(lacks).collect();
            (!lacking.is_empty()).then(|| format!("{text} ({qos:?}, at {at:.3?}) never came to {lacking:?}"))
        })
    }

    fn repeated(&self, with: QoS) -> impl Iterator<Item = String> {
        let repeated = self.copies.iter().filter(move |(_, (qos, times))| *qos == with && times.len() > 1);
        repeated.map(|((text, audience), (_, times))| format!("{text} came to {audience:?} at {times:.3?}"))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.lost().next().is_none()
    }

    /// Prints the counts so far. Panics if anything is lost, or a QoS 2 message has come twice.
    pub(super) fn check(&self) {
        let Self { kills, wills, refused, members_left, .. } = self;
        let messages = self.owed.len() - wills;
        eprintln!(
            "{} kills in {:.0?}: {wills} wills, {messages} acknowledged messages, {refused} refused, {members_left} \
             members left; {} lost, {} repeated with QoS 2, {} with QoS 1",
            kills.len(),
            self.begun.elapsed(),
            self.lost().count(),
            self.repeated(QoS::ExactlyOnce).count(),
            self.repeated(QoS::AtLeastOnce).count(),
        );
        let cases: Vec<_> =
            self.lost().take(CASES_SHOWN).chain(self.repeated(QoS::ExactlyOnce).take(CASES_SHOWN)).collect();
        assert!(cases.is_empty(), "{}\nthe kills, with their nodes: {kills:.3?}", cases.join("\n"));
        assert!(*wills > 0 && messages > 0, "the clients were never served");
    }
}

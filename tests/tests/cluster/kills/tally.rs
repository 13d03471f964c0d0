//! What the clients of the kill test have sent and received, and when.

use bifro_core::message::QoS;
use bifro_tests::history::{Checker, Event, Guarantee, Mark, Order, Promise};
use std::time::{Duration, Instant};

/// Who gets one copy of each message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    FirstSession,
    SecondSession,
    Group,
}

impl Audience {
    pub(super) const ALL: [Self; 3] = [Self::FirstSession, Self::SecondSession, Self::Group];

    pub(super) const fn filter(self) -> &'static str {
        match self {
            Self::FirstSession | Self::SecondSession => "kills/#",
            Self::Group => "$share/g/kills/#",
        }
    }
}

pub(super) struct Tally {
    begun: Instant,
    /// Each kill, with its node.
    kills: Vec<(Duration, usize)>,
    checker: Checker,
    /// The name of each stream.
    streams: Vec<String>,
    events: Vec<(Duration, Event)>,
    wills: u64,
    pub(super) refused: usize,
    pub(super) members_left: usize,
}

impl Tally {
    pub(super) fn new() -> Self {
        let (kills, checker, streams, events) = Default::default();
        Self { begun: Instant::now(), kills, checker, streams, events, wills: 0, refused: 0, members_left: 0 }
    }

    pub(super) fn killed(&mut self, node: usize) {
        self.kills.push((self.begun.elapsed(), node));
    }

    /// Promises a new stream to all audiences, and returns the mark of its first message.
    pub(super) fn add_stream(&mut self, name: String, qos: QoS) -> Mark {
        let stream = self.streams.len() as u32;
        self.streams.push(name);
        let guarantee = Guarantee::through_failures(qos);
        for audience in Audience::ALL {
            self.checker.promise(Promise::new(audience as u32, stream, guarantee, Order::Any));
        }
        Mark { stream, seq: 0 }
    }

    pub(super) fn record(&mut self, event: Event) {
        self.checker.record(event);
        self.events.push((self.begun.elapsed(), event));
    }

    /// The connection with this will is about to end.
    pub(super) fn owe_will(&mut self, mark: Mark) {
        self.record(Event::Acknowledged { mark });
        self.wills += 1;
    }

    pub(super) fn is_complete(&self) -> bool {
        self.checker.missing().next().is_none()
    }

    /// Prints the counts so far. Panics if anything is lost, or a QoS 2 message has come twice.
    pub(super) fn check(&self) {
        let Self { kills, wills, refused, members_left, .. } = self;
        let counts = self.checker.counts();
        let messages = counts.acknowledged - wills;
        eprintln!(
            "{} kills in {:.0?}: {wills} wills, {messages} acknowledged messages, {refused} refused, {members_left} \
             members left; {} repeated",
            kills.len(),
            self.begun.elapsed(),
            counts.repeated,
        );
        self.checker.assert_kept_with(|_, mark| {
            let events = self.events.iter().filter(|(_, event)| event.mark() == Some(mark));
            let story = String::from_iter(events.map(|(at, event)| format!("{at:.3?}: {event:?}\n")));
            let stream = self.streams.get(mark.stream as usize);
            format!("the stream is {stream:?}\n{story}the kills, with their nodes: {kills:.3?}")
        });
        assert!(*wills > 0 && messages > 0, "the clients were never served");
    }
}

//! Polls all nodes for the events of one stream, and merges them in the order of their times.
//!
//! Wall clocks may disagree, so each node's monotonic clock is related to this one by the quickest poll. An event is
//! passed on when all nodes that answer have reported up to its time.

use super::feed::{Mark, Poll, Polled};
use super::presence::Tracker;
use super::ring::Ring;
use super::{POLL_INTERVAL, Spec, Streams, event};
use crate::Answer;
use crate::calls::Member;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_api_types::Unanswered;
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_core::ids::NodeId;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use litemap::LiteMap;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::watch;

/// How long an event is held beyond that, in microseconds: a shard may have been about to queue an earlier one.
const HELD_US: u64 = 50_000;
/// How long the others wait for a silent node.
const PATIENCE_US: u64 = 1_000_000;
/// How much worse the quickest poll counts with each further one, because clocks drift.
const DRIFT_US: u64 = 5;

/// The merged events of a stream, as server-sent events.
#[derive(Debug)]
pub(super) struct Hub {
    /// Part of each event's id.
    pub(super) id: u64,
    pub(super) frames: Mutex<Ring<Bytes>>,
    /// The nodes that do not answer; none before all were asked. Each reader holds a receiver, and new frames wake it.
    pub(super) unanswered: watch::Sender<Option<Vec<Unanswered>>>,
}

impl Hub {
    /// `next` is the number of the event that follows this one.
    pub(super) fn frame(&self, next: u64, event: &StreamEvent) -> String {
        let data = serde_json::to_string(event).expect("events are JSON");
        format!("id: {:x}-{next}\nevent: {}\ndata: {data}\n\n", self.id, event.event.name())
    }
}

/// A process of a node.
pub(super) type Process = (NodeId, u64);

/// What a hub knows of a process. Times are of this node's clock, in microseconds.
#[derive(Debug, Default)]
struct Source {
    mark: Option<Mark>,
    is_asked: bool,
    /// The duration of the quickest poll, and what it says must be added to the node's times.
    clock: Option<(u64, i64)>,
    /// The time of its last event.
    last: u64,
    complete_until: u64,
    heard_at: u64,
    problem: Option<String>,
    is_lost: bool,
}

/// What waits for its turn.
#[derive(Debug)]
enum Item {
    Event(Box<StreamEvent>),
    /// Events are missing: this many, if that is known.
    Gap(Option<u64>),
    Lost,
    Back,
    /// The process will not be back.
    Gone,
}

/// The state of a hub's task.
struct Merger {
    streams: Arc<Streams>,
    spec: Spec,
    began: u64,
    sources: LiteMap<Process, Source>,
    /// By time and arrival.
    waiting: BTreeMap<(u64, u64), (Process, Item)>,
    arrivals: u64,
    /// Where the ends of connections wait.
    ends: HashMap<String, (u64, u64)>,
    tracker: Tracker,
}

impl Merger {
    fn now(&self) -> u64 {
        self.streams.local.clock.now().as_micros()
    }

    /// Keeps the order of each source, even when its clock is corrected.
    fn queue(&mut self, from: Process, time: u64, item: Item) {
        let source = self.sources.get_mut(&from).expect("only known processes report");
        (source.last, self.arrivals) = (source.last.max(time), self.arrivals + 1);
        let place = (source.last, self.arrivals);
        if let Item::Event(event) = &item
            && let (Kind::Disconnected, Some(connection)) = (event.event, &event.connection)
        {
            self.ends.insert(connection.clone(), place);
        }
        self.waiting.insert(place, (from, item));
    }

    /// Notes which nodes have come and gone. Returns the polls to begin.
    fn polls(&mut self) -> Vec<(Member, Poll)> {
        let (now, (members, _), is_first) = (self.now(), self.streams.peers.members(), self.sources.is_empty());
        let is_absent = |(id, nonce): Process| !members.iter().any(|member| (member.id, member.nonce) == (id, nonce));
        for process in self.sources.keys().copied().filter(|&process| is_absent(process)).collect::<Vec<_>>() {
            let source = self.sources.get_mut(&process).expect("it was just listed");
            let is_gone = now - source.heard_at > self.spec.lifetime().as_micros() as u64
                || members.iter().any(|member| member.id == process.0);
            if !source.is_lost {
                source.is_lost = true;
                self.queue(process, now, Item::Lost);
            }
            if is_gone {
                self.queue(process, now, Item::Gone);
                self.sources.remove(&process);
            }
        }
        let mut polls = Vec::new();
        for member in members {
            // A node that is met later has recorded what happened before.
            let new = || Source { mark: (!is_first).then(Mark::default), heard_at: now, ..Source::default() };
            let source = self.sources.entry((member.id, member.nonce)).or_insert_with(new);
            if !source.is_asked {
                source.is_asked = true;
                polls.push((member, Poll { spec: self.spec.clone(), from: source.mark }));
            }
        }
        polls
    }

    /// Takes the answer to a poll. Returns whether the node has more.
    fn take(&mut self, from: Process, asked_at: u64, answer: Answer<Polled>) -> bool {
        let now = self.now();
        let Some(source) = self.sources.get_mut(&from) else { return false };
        (source.is_asked, source.problem) = (false, answer.as_ref().err().map(|problem| problem.detail.clone()));
        let Ok(polled) = answer else {
            source.mark.get_or_insert_default();
            return false;
        };
        let measured = (now - asked_at, asked_at.midpoint(now).cast_signed() - polled.now.cast_signed());
        let quickest = source.clock.map_or(measured, |(took, offset)| measured.min((took + DRIFT_US, offset)));
        source.clock = Some(quickest);
        let (_, offset) = quickest;
        let local = |time: u64| time.saturating_add_signed(offset);
        (source.heard_at, source.complete_until) = (now, local(polled.complete_until.unwrap_or(polled.now)));
        let known_feed = source.mark.replace(polled.mark).map_or(0, |mark| mark.feed);
        let is_back = polled.complete_until.is_none() && source.is_lost;
        if is_back {
            source.is_lost = false;
        }
        if known_feed != 0 && known_feed != polled.mark.feed {
            self.queue(from, 0, Item::Gap(None));
        }
        if polled.dropped > 0 {
            self.queue(from, 0, Item::Gap(Some(polled.dropped)));
        }
        for stamped in polled.events {
            if known_feed != 0 || local(stamped.time) >= self.began {
                self.queue(from, local(stamped.time), Item::Event(Box::new(stamped.event)));
            }
        }
        if is_back {
            self.queue(from, 0, Item::Back);
        }
        polled.complete_until.is_some()
    }

    /// The events whose turn has come.
    fn release(&mut self) -> Vec<StreamEvent> {
        let (now, mut out) = (self.now(), Vec::new());
        let awaited = self.sources.values().filter(|source| !source.is_lost && now - source.heard_at < PATIENCE_US);
        let until = awaited.map(|source| source.complete_until).min().unwrap_or(now).saturating_sub(HELD_US);
        while let Some(entry) = self.waiting.first_entry().filter(|entry| entry.key().0 <= until) {
            let ((time, _), (from, item)) = entry.remove_entry();
            // Of a takeover between two nodes, the end comes first, whatever their clocks say.
            if let Item::Event(event) = &item
                && let Some(place) = self.tracker.superseded_by(event).and_then(|connection| self.ends.get(connection))
                && let Some((from, end)) = self.waiting.remove(place)
            {
                self.pass(from, time, end, &mut out);
            }
            self.pass(from, time, item, &mut out);
        }
        self.tracker.resume(now, &mut out);
        out
    }

    fn pass(&mut self, from: Process, time: u64, item: Item, out: &mut Vec<StreamEvent>) {
        let notice =
            |kind| StreamEvent { node: from.0.to_string(), ..event::now(&self.streams.local.reporter, kind, None) };
        match item {
            Item::Event(event) => match &event.connection {
                Some(connection) => {
                    if event.event == Kind::Disconnected {
                        self.ends.remove(connection);
                    }
                    self.tracker.take(from, time, *event, out);
                }
                None => out.push(*event),
            },
            Item::Gap(count) => {
                self.streams.local.metrics.stream_events_dropped.add(count.unwrap_or(1));
                let reason =
                    Some("the node had more events than a stream takes, or was out of reach for too long".to_owned());
                out.push(StreamEvent { count, reason, ..notice(Kind::Dropped) });
                self.tracker.forget(from);
            }
            Item::Lost => {
                out.push(notice(Kind::NodeLost));
                self.tracker.lose(from, time, out);
            }
            Item::Back => self.tracker.regain(from, self.now()),
            Item::Gone => self.tracker.forget(from),
        }
    }

    /// None until every node has answered or failed once.
    fn unanswered(&self) -> Option<Vec<Unanswered>> {
        let (_, mut unanswered) = self.streams.peers.members();
        for ((node, _), source) in self.sources.iter().filter(|(_, source)| !source.is_lost) {
            if source.mark.is_none() && self.now() - self.began < PATIENCE_US {
                return None;
            }
            let silence = source.mark.is_none().then(|| format!("{node} does not answer"));
            unanswered.extend(source.problem.clone().or(silence).map(|reason| Unanswered::of(*node, reason)));
        }
        Some(unanswered)
    }

    fn publish(&mut self, hub: &Hub) {
        let (events, unanswered) = (self.release(), self.unanswered());
        let mut frames = lock(&hub.frames);
        for event in &events {
            let frame = hub.frame(frames.end() + 1, event);
            let bytes = frame.len();
            frames.push(frame.into(), bytes);
        }
        hub.unanswered.send_if_modified(|known| {
            let has_changed = *known != unanswered;
            *known = unanswered;
            has_changed || !events.is_empty()
        });
    }

    /// Runs until the hub has been without readers for a while.
    async fn run(mut self, hub: Arc<Hub>) {
        let (mut polls, mut read_at) = (FuturesUnordered::new(), Instant::now());
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while read_at.elapsed() < self.spec.linger() || hub.unanswered.receiver_count() > 0 {
            let is_due = tokio::select! {
                _ = ticks.tick() => true,
                Some((from, asked_at, answer)) = polls.next() => self.take(from, asked_at, answer),
            };
            for (member, poll) in if is_due { self.polls() } else { Vec::new() } {
                let streams = self.streams.clone();
                polls.push(async move {
                    let asked_at = streams.local.clock.now().as_micros();
                    ((member.id, member.nonce), asked_at, streams.peers.call(&member, poll).await)
                });
            }
            self.publish(&hub);
            if hub.unanswered.receiver_count() > 0 {
                read_at = Instant::now();
            }
            // A poll of this node never waits.
            tokio::task::yield_now().await;
        }
        lock(&self.streams.hubs).remove(&self.spec);
    }
}

/// The hub of a stream. It is started if need be.
pub(super) fn find_or_start(streams: &Arc<Streams>, spec: Spec) -> Arc<Hub> {
    let start = |spec: &Spec| {
        let began = streams.local.clock.now().as_micros();
        let id = streams.peers.me().nonce ^ began;
        let hub = Arc::new(Hub { id, frames: Mutex::default(), unanswered: watch::Sender::new(None) });
        let (sources, waiting, ends, tracker) = Default::default();
        let merger = Merger {
            streams: streams.clone(),
            spec: spec.clone(),
            began,
            sources,
            waiting,
            arrivals: 0,
            ends,
            tracker,
        };
        spawn(merger.run(hub.clone()));
        hub
    };
    lock(&streams.hubs).entry(spec).or_insert_with_key(start).clone()
}

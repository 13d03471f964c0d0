//! Typed events: each kind has a level, which operators can change at run time, and counters, whether it is logged or
//! not.
//!
//! A line names the client, its address, the event, and the limit or rule that applied ([`Reasons`]). Repeated events
//! are only counted ([`Repeats`]), except at debug and trace level, where every line matters.

use super::level_filter;
use super::reasons::Reasons;
use super::repeats::{Repeated, Repeats, WINDOW};
use bifro_access::acl::AclAuthorizer;
use bifro_access::lock;
use bifro_core::config::{LogConfig, LogLevel};
use bifro_core::event::{Event, EventKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;
use tracing::level_filters::LevelFilter;

const KINDS: usize = EventKind::ALL.len();

/// In the order of their numbers.
const LEVELS: [LogLevel; 6] =
    [LogLevel::Off, LogLevel::Error, LogLevel::Warn, LogLevel::Info, LogLevel::Debug, LogLevel::Trace];

/// One shard's counters, on cache lines of their own.
#[derive(Debug)]
#[repr(align(128))]
struct Stripe {
    all: [AtomicU64; KINDS],
    /// Events of a flood that [`Repeats`] has not counted yet.
    flood: [AtomicU64; KINDS],
}

/// Where events go.
#[derive(Debug)]
pub struct EventLog {
    levels: [AtomicU8; KINDS],
    stripes: Box<[Stripe]>,
    reasons: RwLock<Arc<Reasons>>,
    repeats: Mutex<Repeats>,
    /// A copy of [`Repeats::is_flooded`], so that a fleet connects without that lock.
    is_flooded: [AtomicBool; KINDS],
}

impl EventLog {
    /// For `shards` shards, with the levels of `config`.
    pub fn new(shards: usize, config: &LogConfig) -> Self {
        let zeros = || [const { AtomicU64::new(0) }; KINDS];
        let stripe = || Stripe { all: zeros(), flood: zeros() };
        let log = Self {
            levels: [const { AtomicU8::new(0) }; KINDS],
            stripes: std::iter::repeat_with(stripe).take(shards.max(1)).collect(),
            reasons: RwLock::default(),
            repeats: Mutex::default(),
            is_flooded: [const { AtomicBool::new(false) }; KINDS],
        };
        log.apply(config);
        log
    }

    /// Applies the configured levels.
    pub fn apply(&self, config: &LogConfig) {
        for &kind in EventKind::ALL {
            let level = config.events.get(kind.name()).copied().unwrap_or(default_level(kind));
            self.levels[kind as usize].store(level as u8, Ordering::Relaxed);
        }
    }

    fn level(&self, kind: EventKind) -> LogLevel {
        LEVELS[usize::from(self.levels[kind as usize].load(Ordering::Relaxed))]
    }

    /// Counts and, if its level says so, logs an event. `shard` picks the counters; any number is fine.
    pub fn log_event(&self, shard: usize, event: &Event) {
        let kind = event.kind as usize;
        let stripe = &self.stripes[shard % self.stripes.len()];
        stripe.all[kind].fetch_add(1, Ordering::Relaxed);
        let level = self.level(event.kind);
        // An event that the log's filter would drop takes no lock, and is not explained.
        if level == LogLevel::Off || level_filter(level) > LevelFilter::current() {
            return;
        }
        let is_counted = level <= LogLevel::Info;
        if !is_counted || self.admit(stripe, event) {
            self.write_line(level, event, &event.detail);
        }
    }

    /// Whether an event gets a line; else it is counted.
    fn admit(&self, stripe: &Stripe, event: &Event) -> bool {
        let is_flooded = &self.is_flooded[event.kind as usize];
        if event.client.is_some() && is_flooded.load(Ordering::Relaxed) {
            stripe.flood[event.kind as usize].fetch_add(1, Ordering::Relaxed);
            return false;
        }
        let mut repeats = lock(&self.repeats);
        let is_admitted = repeats.admit(Instant::now(), event);
        if repeats.is_flooded(event.kind) {
            is_flooded.store(true, Ordering::Relaxed);
        }
        is_admitted
    }

    /// Logs the counts of repeated events whose [`WINDOW`] has ended. Call it about once a second.
    pub fn tell_repeated(&self, now: Instant) {
        let mut repeats = lock(&self.repeats);
        for &kind in EventKind::ALL {
            if self.is_flooded[kind as usize].swap(false, Ordering::Relaxed) {
                let counts = self.stripes.iter().map(|stripe| stripe.flood[kind as usize].swap(0, Ordering::Relaxed));
                repeats.count_flood(kind, counts.sum());
            }
        }
        let due = repeats.due(now);
        drop(repeats);
        for Repeated { sample, count } in due {
            let separator = if sample.detail.is_empty() { "" } else { " " };
            let detail = format!("{}{separator}(and {count} more in {} s)", sample.detail, WINDOW.as_secs());
            self.write_line(self.level(sample.kind), &sample, &detail);
        }
    }

    /// Sets the configuration that log lines refer to.
    pub fn explain_with(&self, reasons: Reasons) {
        *self.reasons.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(reasons);
    }

    /// The access rules in force.
    pub fn acl(&self) -> Arc<AclAuthorizer> {
        self.reasons.read().unwrap_or_else(PoisonError::into_inner).acl.clone()
    }

    fn write_line(&self, level: LogLevel, event: &Event, detail: &str) {
        self.describe(event, |line| log_at(level, &Line { detail, ..line }));
    }

    /// Passes the fields of an event's log line to `read`.
    pub(crate) fn describe<R>(&self, event: &Event, read: impl FnOnce(Line<'_>) -> R) -> R {
        let reasons = Arc::clone(&self.reasons.read().unwrap_or_else(PoisonError::into_inner));
        read(Line::new(event, &reasons))
    }

    /// How often each kind has happened.
    pub fn counts(&self) -> impl Iterator<Item = (EventKind, u64)> {
        let sum = |kind: usize| self.stripes.iter().map(|stripe| stripe.all[kind].load(Ordering::Relaxed)).sum();
        EventKind::ALL.iter().map(move |&kind| (kind, sum(kind as usize)))
    }
}

/// By default, connects, disconnects and failures are logged, but not individual packets.
const fn default_level(kind: EventKind) -> LogLevel {
    use EventKind as E;
    match kind {
        E::AuthError
        | E::ServerBusy
        | E::InboxTransientError
        | E::Overflowed
        | E::SessionFull
        | E::SessionAbandoned
        | E::WillDistError
        | E::PubDistError
        | E::OversizePublish
        | E::MsgRetainedError
        | E::MatchRetainError
        | E::ListenerPaused => LogLevel::Warn,
        E::PingReq
        | E::Probed
        | E::WillDisted
        | E::PubAcked
        | E::PubReced
        | E::MsgRetained
        | E::RetainMsgCleared
        | E::RetainMsgMatched
        | E::Pushed
        | E::Dropped
        | E::Confirmed
        | E::SubAcked
        | E::UnsubAcked
        | E::MqttSessionStart
        | E::MqttSessionStop => LogLevel::Debug,
        _ => LogLevel::Info,
    }
}

/// Client-supplied text is truncated to this many bytes.
const SHOWN_BYTES_MAX: usize = 256;

pub fn shown(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// An unauthenticated user name for the log. It is hidden if it looks like a JSON Web Token, which is a secret.
pub fn shown_claim(user: &str) -> &str {
    if user.contains("eyJ") && user.contains('.') || user.starts_with("eyJ") { "(a token)" } else { shown(user) }
}

/// The fields of a log line.
pub(crate) struct Line<'e> {
    event: &'e Event,
    pub(crate) tenant: Option<&'e str>,
    pub(crate) client_id: Option<&'e str>,
    pub(crate) user: Option<&'e str>,
    pub(crate) peer: Option<SocketAddr>,
    listener: Option<&'e str>,
    pub(crate) topic: Option<&'e str>,
    pub(crate) decided_by: Option<String>,
    pub(crate) detail: &'e str,
}

impl<'e> Line<'e> {
    fn new(event: &'e Event, reasons: &'e Reasons) -> Self {
        let (client, unauthenticated) = (event.client.as_deref(), event.unauthenticated.as_deref());
        let claims = unauthenticated.and_then(|unauthenticated| unauthenticated.user.as_deref());
        Self {
            event,
            tenant: event.tenant(),
            client_id: event.client_id().map(shown),
            user: client.map(|client| shown(&client.user)).or(claims.map(shown_claim)),
            peer: client.map_or_else(|| unauthenticated?.peer, |client| client.peer.map(SocketAddr::from)),
            listener: unauthenticated.and_then(|unauthenticated| reasons.listener(unauthenticated.listener)),
            topic: event.topic.as_deref().map(shown),
            decided_by: reasons.behind(event),
            detail: &event.detail,
        }
    }
}

/// Client-supplied text is always a field, never the message: fields are quoted and escaped, so that a client id with a
/// line break cannot forge a line.
macro_rules! log_line {
    ($level:ident, $line:expr) => {{
        let line: &Line<'_> = $line;
        tracing::event!(
            target: "bifro::event",
            tracing::Level::$level,
            kind = line.event.kind.name(),
            tenant = line.tenant,
            client_id = line.client_id,
            user = line.user,
            peer = line.peer.map(tracing::field::display),
            listener = line.listener,
            topic = line.topic,
            qos = line.event.qos.map(|qos| qos as u8),
            dropped = line.event.dropped.map(tracing::field::debug),
            decided_by = line.decided_by.as_deref(),
            detail = line.detail,
        );
    }};
}

fn log_at(level: LogLevel, line: &Line<'_>) {
    match level {
        LogLevel::Off => {}
        LogLevel::Error => log_line!(ERROR, line),
        LogLevel::Warn => log_line!(WARN, line),
        LogLevel::Info => log_line!(INFO, line),
        LogLevel::Debug => log_line!(DEBUG, line),
        LogLevel::Trace => log_line!(TRACE, line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::client::{Client, ClientInfo};

    fn client(client_id: &str) -> Client {
        ClientInfo { client_id: client_id.into(), ..(*crate::message::publisher("acme", "u", "t")).clone() }.into()
    }

    #[test]
    fn a_fleet_is_counted_without_the_lock_and_nobody_is_missing_from_the_sum() {
        let (log, start) = (EventLog::new(2, &LogConfig::default()), Instant::now());
        let gets_line = |n: &usize| {
            let event = Event::of(EventKind::ClientConnected, Some(&client(&n.to_string())), "");
            log.admit(&log.stripes[n % 2], &event)
        };
        assert_eq!((0..5_001).filter(gets_line).count(), 1_000);
        assert_eq!(log.stripes[1].flood[EventKind::ClientConnected as usize].load(Ordering::Relaxed), 2_000);
        log.tell_repeated(start);
        let due = log.repeats.lock().expect("nothing has panicked").due(Instant::now() + WINDOW);
        assert_eq!(Vec::from_iter(due.iter().map(|repeated| repeated.count)), [4_001]);
        assert!(gets_line(&0), "the flood is over");
    }
}

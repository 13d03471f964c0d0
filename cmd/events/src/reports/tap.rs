//! The end of a stream that runs on the shards: it picks events, samples them, and queues them for the admin thread.

use super::Reporter;
use super::Stamped;
use super::event;
use crate::message::{self, PREVIEW_BYTES};
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_core::client::ClientInfo;
use bifro_mqtt::codec::{DecodeOptions, decode};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::topic::filter_matches;
use bifro_process::{ConnectionTerms, Observed, Observer};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;

/// Events of presence, or for the webhook, that wait for the admin thread at most.
const WAITING_MAX: usize = 100_000;
/// A trace or tail takes this many events in each window on a node, and drops the rest: 1,000 a second.
const SAMPLED_MAX: u64 = 250;
const WINDOW_US: u64 = 250_000;

/// What a stream is about.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Spec {
    Presence {
        tenant: Option<String>,
    },
    Trace {
        tenant: Option<String>,
        client_id: String,
        #[serde(rename = "with_strangers")]
        with_unauthenticated: bool,
    },
    Tail {
        tenant: String,
        filter: String,
    },
}

impl Spec {
    pub fn tenant(&self) -> Option<&str> {
        match self {
            Self::Presence { tenant } | Self::Trace { tenant, .. } => tenant.as_deref(),
            Self::Tail { tenant, .. } => Some(tenant),
        }
    }

    pub const fn is_presence(&self) -> bool {
        matches!(self, Self::Presence { .. })
    }

    /// How long a hub goes on without readers, so that one can resume.
    pub const fn linger(&self) -> Duration {
        Duration::from_secs(if self.is_presence() { 60 } else { 5 })
    }

    /// How long a feed goes on without polls, so that a hub can catch up after a cut.
    pub const fn lifetime(&self) -> Duration {
        Duration::from_secs(if self.is_presence() { 600 } else { 5 })
    }
}

/// The sending end of a queue of events.
#[derive(Debug)]
pub struct Tap {
    pub spec: Spec,
    queue: mpsc::Sender<Box<Stamped>>,
    dropped: AtomicU64,
    /// The current window, and the events in it. A race between shards only blurs the limit.
    sampled: (AtomicU64, AtomicU64),
}

impl Tap {
    pub fn new(spec: Spec) -> (Arc<Self>, mpsc::Receiver<Box<Stamped>>) {
        let (queue, events) = mpsc::channel(if spec.is_presence() { WAITING_MAX } else { 4 * SAMPLED_MAX as usize });
        (Arc::new(Self { spec, queue, dropped: AtomicU64::new(0), sampled: Default::default() }), events)
    }

    /// Makes and queues an event, if there is room.
    pub(super) fn offer(&self, reporter: &Reporter, event: impl FnOnce() -> StreamEvent) {
        self.offer_with(reporter, None, event);
    }

    fn offer_with(&self, reporter: &Reporter, terms: Option<ConnectionTerms>, event: impl FnOnce() -> StreamEvent) {
        let time = reporter.clock.now().as_micros();
        let (window, count) = &self.sampled;
        if window.load(Relaxed) != time / WINDOW_US {
            window.store(time / WINDOW_US, Relaxed);
            count.store(0, Relaxed);
        }
        let is_sampled = self.spec.is_presence() || count.fetch_add(1, Relaxed) < SAMPLED_MAX;
        match is_sampled.then(|| self.queue.try_reserve().ok()).flatten() {
            Some(room) => room.send(Box::new(Stamped { time, event: event(), terms })),
            None => _ = self.dropped.fetch_add(1, Relaxed),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.capacity() == self.queue.max_capacity()
    }

    /// The events dropped since the last call.
    pub fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Relaxed)
    }

    /// Whether this is a trace of the client. It has no tenant before it is authenticated.
    fn traces(&self, of_tenant: Option<&str>, id: &str) -> bool {
        let Spec::Trace { tenant, client_id, with_unauthenticated } = &self.spec else { return false };
        client_id == id
            && of_tenant.map_or(*with_unauthenticated, |of| tenant.as_deref().is_none_or(|tenant| tenant == of))
    }
}

/// The taps of one kind, as one shard has them.
#[derive(Debug)]
pub struct Taps {
    pub reporter: Arc<Reporter>,
    pub shard: usize,
    pub taps: Vec<Arc<Tap>>,
}

impl Taps {
    fn show_to(&self, tap: &Tap, observed: Observed<'_>) {
        let (reporter, traces) =
            (&*self.reporter, |client: &ClientInfo| tap.traces(Some(&client.tenant), &client.client_id));
        match observed {
            Observed::Connected(client, slot, &terms) => {
                tap.offer_with(reporter, Some(terms), || {
                    event::of_presence(reporter, client, (self.shard, slot), None)
                });
            }
            Observed::Disconnected(client, slot, &terms, closed) => {
                tap.offer_with(reporter, Some(terms), || {
                    event::of_presence(reporter, client, (self.shard, slot), Some(closed))
                });
            }
            Observed::Received(Some(client), packet) if traces(client) => {
                tap.offer(reporter, || event::of_packet(reporter, Kind::Received, Some(client), packet));
            }
            Observed::Received(None, packet @ Packet::Connect(connect)) if tap.traces(None, connect.client_id) => {
                tap.offer(reporter, || event::of_packet(reporter, Kind::Received, None, packet));
            }
            Observed::Sent(client, wire) if traces(client) => {
                let bytes = wire.pieces().collect::<Vec<_>>().concat();
                let (mut rest, options) =
                    (&bytes[..], DecodeOptions { version: Some(client.version), packet_bytes_max: u32::MAX });
                while let Ok(Some((packet, length))) = decode(rest, &options) {
                    tap.offer(reporter, || event::of_packet(reporter, Kind::Sent, Some(client), &packet));
                    rest = &rest[length..];
                }
            }
            Observed::Event(event) if event.client_id().is_some_and(|id| tap.traces(event.tenant(), id)) => {
                tap.offer(reporter, || event::logged(reporter, event));
            }
            Observed::Published(of, client, view) => {
                if matches!(&tap.spec, Spec::Tail { tenant, filter } if tenant == of && filter_matches(filter, view.topic))
                {
                    tap.offer(reporter, || StreamEvent {
                        message: Some(Box::new(message::show(&reporter.clock, view, PREVIEW_BYTES))),
                        ..event::now(reporter, Kind::Published, client.map(|client| &**client))
                    });
                }
            }
            Observed::Received(..) | Observed::Sent(..) | Observed::Event(_) => {}
        }
    }
}

impl Observer for Taps {
    fn observe(&self, observed: Observed<'_>) {
        self.taps.iter().for_each(|tap| self.show_to(tap, observed));
    }
}

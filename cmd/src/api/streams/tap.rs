//! The end of a stream that runs on the shards: it picks events, samples them, and queues them for the admin thread.

use super::event;
use super::{Spec, Stamped, Streams};
use crate::api::local::Local;
use crate::api::lock;
use crate::api::message::{self, PREVIEW_BYTES};
use crate::api::shards::SHARD_TIMEOUT;
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_core::client::ClientInfo;
use bifro_mqtt::codec::{DecodeOptions, decode};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::topic::filter_matches;
use bifro_net::broker::{AdminCommand, Observed, Observer, Observers};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::mpsc;

/// Events of presence, or for the webhook, that wait for the admin thread at most.
const WAITING_MAX: usize = 100_000;
/// A trace or tail takes this many events in each window on a node, and drops the rest: 1,000 a second.
const SAMPLED_MAX: u64 = 250;
const WINDOW_US: u64 = 250_000;

/// The sending end of a queue of events.
#[derive(Debug)]
pub(in crate::api) struct Tap {
    spec: Spec,
    queue: mpsc::Sender<Box<Stamped>>,
    dropped: AtomicU64,
    /// The current window, and the events in it. A race between shards only blurs the limit.
    sampled: (AtomicU64, AtomicU64),
}

impl Tap {
    pub(super) fn new(spec: Spec) -> (Arc<Self>, mpsc::Receiver<Box<Stamped>>) {
        let (queue, events) = mpsc::channel(if spec.is_presence() { WAITING_MAX } else { 4 * SAMPLED_MAX as usize });
        (Arc::new(Self { spec, queue, dropped: AtomicU64::new(0), sampled: Default::default() }), events)
    }

    /// Makes and queues an event, if there is room.
    pub(in crate::api) fn offer(&self, local: &Local, event: impl FnOnce() -> StreamEvent) {
        let time = local.clock.now().as_micros();
        let (window, count) = &self.sampled;
        if window.load(Relaxed) != time / WINDOW_US {
            window.store(time / WINDOW_US, Relaxed);
            count.store(0, Relaxed);
        }
        let is_sampled = self.spec.is_presence() || count.fetch_add(1, Relaxed) < SAMPLED_MAX;
        match is_sampled.then(|| self.queue.try_reserve().ok()).flatten() {
            Some(room) => room.send(Box::new(Stamped { time, event: event() })),
            None => _ = self.dropped.fetch_add(1, Relaxed),
        }
    }

    pub(in crate::api) fn is_empty(&self) -> bool {
        self.queue.capacity() == self.queue.max_capacity()
    }

    /// The events dropped since the last call.
    pub(in crate::api) fn take_dropped(&self) -> u64 {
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
struct Taps {
    local: Arc<Local>,
    shard: usize,
    taps: Vec<Arc<Tap>>,
}

impl Taps {
    fn show_to(&self, tap: &Tap, observed: Observed<'_>) {
        let (local, traces) = (&*self.local, |client: &ClientInfo| tap.traces(Some(&client.tenant), &client.client_id));
        match observed {
            Observed::Connected(client, slot) => {
                tap.offer(local, || event::of_presence(local, client, (self.shard, slot), None));
            }
            Observed::Disconnected(client, slot, closed) => {
                tap.offer(local, || event::of_presence(local, client, (self.shard, slot), Some(closed)));
            }
            Observed::Received(Some(client), packet) if traces(client) => {
                tap.offer(local, || event::of_packet(local, Kind::Received, Some(client), packet));
            }
            Observed::Received(None, packet @ Packet::Connect(connect)) if tap.traces(None, connect.client_id) => {
                tap.offer(local, || event::of_packet(local, Kind::Received, None, packet));
            }
            Observed::Sent(client, wire) if traces(client) => {
                let bytes = wire.pieces().collect::<Vec<_>>().concat();
                let (mut rest, options) =
                    (&bytes[..], DecodeOptions { version: Some(client.version), packet_bytes_max: u32::MAX });
                while let Ok(Some((packet, length))) = decode(rest, &options) {
                    tap.offer(local, || event::of_packet(local, Kind::Sent, Some(client), &packet));
                    rest = &rest[length..];
                }
            }
            Observed::Event(event) if event.client_id().is_some_and(|id| tap.traces(event.tenant(), id)) => {
                tap.offer(local, || event::logged(local, event));
            }
            Observed::Published(of, client, view) => {
                if matches!(&tap.spec, Spec::Tail { tenant, filter } if tenant == of && filter_matches(filter, view.topic))
                {
                    tap.offer(local, || StreamEvent {
                        message: Some(Box::new(message::show(&local.clock, view, PREVIEW_BYTES))),
                        ..event::now(local, Kind::Published, client.map(|client| &**client))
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

impl Streams {
    /// A tap for the life of the process. It takes effect with [`Self::start`].
    pub(in crate::api) fn lasting_tap(&self, spec: Spec) -> (Arc<Tap>, mpsc::Receiver<Box<Stamped>>) {
        let (tap, events) = Tap::new(spec);
        lock(&self.lasting).push(tap.clone());
        (tap, events)
    }

    /// Gives the shards the present taps. Returns whether all have taken them.
    pub(super) async fn install_taps(&self) -> bool {
        let mut all = lock(&self.lasting).clone();
        all.extend(lock(&self.feeds).values().map(|feed| feed.tap.clone()));
        let install = |shard| {
            let those = |is_wanted: fn(&Spec) -> bool| {
                let taps: Vec<_> = all.iter().filter(|tap| is_wanted(&tap.spec)).cloned().collect();
                (!taps.is_empty())
                    .then(|| Arc::new(Taps { local: self.local.clone(), shard, taps }) as Arc<dyn Observer>)
            };
            let (packets, messages) =
                (those(|spec| matches!(spec, Spec::Trace { .. })), those(|spec| matches!(spec, Spec::Tail { .. })));
            let observers = Observers { presence: those(Spec::is_presence), packets, messages };
            self.local.shards.ask(shard, SHARD_TIMEOUT, |reply| AdminCommand::Observe(observers, reply))
        };
        let asked: Vec<_> = self.local.shards.all().map(install).collect();
        join_all(asked).await.iter().all(Result::is_ok)
    }
}

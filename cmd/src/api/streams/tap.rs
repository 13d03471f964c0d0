//! The end of a stream that runs on the shards: it picks events, samples them, and queues them for the admin thread.

use super::Spec;
use super::event::{Kind, Stamped, StreamEvent, why};
use crate::api::message::PREVIEW_BYTES;
use crate::api::shards::SHARD_TIMEOUT;
use crate::api::{Api, lock};
use bifro_core::client::ClientInfo;
use bifro_core::ids::Slot;
use bifro_mqtt::codec::{DecodeOptions, decode};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::topic::filter_matches;
use bifro_net::broker::{AdminCommand, Observed, Observer, Observers};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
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
    pub(in crate::api) fn offer(&self, api: &Api, event: impl FnOnce() -> StreamEvent) {
        let time = api.clock.now().as_micros();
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
        let Spec::Trace { tenant, client_id, with_strangers } = &self.spec else { return false };
        client_id == id && of_tenant.map_or(*with_strangers, |of| tenant.as_deref().is_none_or(|tenant| tenant == of))
    }
}

/// The taps of one kind, as one shard has them.
#[derive(Debug)]
struct Taps {
    api: Arc<Api>,
    shard: usize,
    taps: Vec<Arc<Tap>>,
}

impl Taps {
    fn presence(&self, kind: Kind, client: &ClientInfo, Slot { index, generation }: Slot) -> StreamEvent {
        let nonce = self.api.process.get().map_or(0, |process| process.nonce);
        let connection = Some(format!("{nonce:x}-{}-{index}-{generation}", self.shard));
        StreamEvent { connection, ..self.api.stream_event(kind, Some(client)) }
    }

    fn show_to(&self, tap: &Tap, observed: Observed<'_>) {
        let (api, traces) = (&*self.api, |client: &ClientInfo| tap.traces(Some(&client.tenant), &client.client_id));
        match observed {
            Observed::Connected(client, slot) => tap.offer(api, || self.presence(Kind::Connected, client, slot)),
            Observed::Disconnected(client, slot, closed) => {
                tap.offer(api, || StreamEvent {
                    reason: Some(why(closed)),
                    ..self.presence(Kind::Disconnected, client, slot)
                });
            }
            Observed::Received(Some(client), packet) if traces(client) => {
                tap.offer(api, || api.packet_event(Kind::Received, Some(client), packet));
            }
            Observed::Received(None, packet @ Packet::Connect(connect)) if tap.traces(None, connect.client_id) => {
                tap.offer(api, || api.packet_event(Kind::Received, None, packet));
            }
            Observed::Sent(client, wire) if traces(client) => {
                let bytes = wire.pieces().collect::<Vec<_>>().concat();
                let (mut rest, options) =
                    (&bytes[..], DecodeOptions { version: Some(client.version), packet_bytes_max: u32::MAX });
                while let Ok(Some((packet, length))) = decode(rest, &options) {
                    tap.offer(api, || api.packet_event(Kind::Sent, Some(client), &packet));
                    rest = &rest[length..];
                }
            }
            Observed::Event(event) if event.client_id().is_some_and(|id| tap.traces(event.tenant(), id)) => {
                tap.offer(api, || api.stream_event_of(event));
            }
            Observed::Published(of, client, view) => {
                if matches!(&tap.spec, Spec::Tail { tenant, filter } if tenant == of && filter_matches(filter, view.topic))
                {
                    tap.offer(api, || StreamEvent {
                        message: Some(Box::new(api.show(view, PREVIEW_BYTES))),
                        ..api.stream_event(Kind::Published, client.map(|client| &**client))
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

impl Api {
    /// A tap for the life of the process. It takes effect with [`Self::start_streams`].
    pub(in crate::api) fn tap_for_good(&self, spec: Spec) -> (Arc<Tap>, mpsc::Receiver<Box<Stamped>>) {
        let (tap, events) = Tap::new(spec);
        lock(&self.streams.lasting).push(tap.clone());
        (tap, events)
    }

    /// Gives the shards the present taps. Returns whether all have taken them.
    pub(super) async fn install_taps(self: &Arc<Self>) -> bool {
        let mut all = lock(&self.streams.lasting).clone();
        all.extend(lock(&self.streams.feeds).values().map(|feed| feed.tap.clone()));
        let install = |shard| {
            let those = |is_wanted: fn(&Spec) -> bool| {
                let taps: Vec<_> = all.iter().filter(|tap| is_wanted(&tap.spec)).cloned().collect();
                (!taps.is_empty()).then(|| Arc::new(Taps { api: self.clone(), shard, taps }) as Arc<dyn Observer>)
            };
            let (packets, messages) =
                (those(|spec| matches!(spec, Spec::Trace { .. })), those(|spec| matches!(spec, Spec::Tail { .. })));
            let observers = Observers { presence: those(Spec::is_presence), packets, messages };
            self.ask(shard, SHARD_TIMEOUT, |reply| AdminCommand::Observe(observers, reply))
        };
        let asked: Vec<_> = self.shards().map(install).collect();
        crate::api::join::join_all(asked).await.iter().all(Result::is_ok)
    }
}

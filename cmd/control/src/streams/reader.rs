//! Follows a hub. A slow reader falls out of the hub's ring, and slows nobody else.

use super::hub::{self, Hub};
use super::{Spec, Streams, event};
use crate::Answer;
use bifro_access::lock;
use bifro_api_types::keys::Principal;
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_api_types::{Problem, Unanswered};
use bifro_core::timing::api::STREAM_HEARTBEAT;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::watch;

/// Open streams of a node, and of these the ones with keys of one tenant.
pub const STREAMS_MAX: usize = 64;
const TENANT_STREAMS_MAX: usize = 8;
/// The keys of all tenants together. The rest is for the platform.
const TENANTS_STREAMS_MAX: usize = 48;
/// Hubs outlive their readers for a while, so there may be this many for each stream.
const HUBS_PER_STREAM: usize = 4;
/// Bytes that are written at once, roughly.
const CHUNK_BYTES: usize = 64 << 10;

pub struct Reader {
    streams: Arc<Streams>,
    who: Principal,
    hub: Arc<Hub>,
    news: watch::Receiver<Option<Vec<Unanswered>>>,
    /// The number of its next event.
    next: u64,
}

impl Reader {
    /// Returns the first events, and the reader of the rest. By then, all nodes that answer are recording. `last_id`
    /// names the last event that an earlier reader has got.
    pub async fn open(
        streams: &Arc<Streams>,
        spec: Spec,
        who: Principal,
        last_id: Option<&str>,
    ) -> Answer<(String, Self)> {
        streams.admit_reader(&who)?;
        let hub = hub::find_or_start(streams, spec);
        let end = lock(&hub.frames).end();
        let resumed = last_id.and_then(|id| id.strip_prefix(&format!("{:x}-", hub.id))?.parse::<u64>().ok());
        let (resumed, news) = (resumed.filter(|&next| next <= end), hub.unanswered.subscribe());
        let mut reader = Self { streams: streams.clone(), who, news, next: resumed.unwrap_or(end), hub };
        let unanswered =
            reader.news.wait_for(Option::is_some).await.ok().and_then(|news| news.clone()).unwrap_or_default();
        let started = StreamEvent { unanswered, ..event::now(&streams.local.reporter, Kind::Started, None) };
        let mut first = reader.hub.frame(reader.next, &started);
        if last_id.is_some() && resumed.is_none() {
            let reason = "the stream cannot be resumed: it was on another node, or ended too long ago";
            first += &reader.dropped(end, None, reason);
        }
        Ok((first, reader))
    }

    fn dropped(&self, next: u64, count: Option<u64>, reason: &str) -> String {
        let dropped = event::now(&self.streams.local.reporter, Kind::Dropped, None);
        self.hub.frame(next, &StreamEvent { count, reason: Some(reason.to_owned()), ..dropped })
    }

    fn read(&mut self) -> Vec<u8> {
        let ring = lock(&self.hub.frames);
        let (frames, missing, next) = ring.read(self.next, CHUNK_BYTES);
        let mut chunk = Vec::new();
        if missing > 0 {
            self.streams.local.metrics.stream_events_dropped.add(missing);
            chunk = self.dropped(self.next + missing, Some(missing), "the stream was read too slowly").into_bytes();
        }
        frames.into_iter().for_each(|frame| chunk.extend_from_slice(frame));
        self.next = next;
        chunk
    }

    /// The next events, or a heartbeat. `None` once the reader's key has ended.
    pub async fn next_chunk(mut self) -> Option<(Bytes, Self)> {
        let heartbeat = tokio::time::Instant::now() + STREAM_HEARTBEAT;
        while self.streams.api_keys.still_admits(&self.who) {
            let chunk = self.read();
            if !chunk.is_empty() {
                return Some((chunk.into(), self));
            }
            if tokio::time::timeout_at(heartbeat, self.news.changed()).await.is_err() {
                return Some((Bytes::from_static(b":\n\n"), self));
            }
        }
        None
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.streams.release_reader(&self.who);
    }
}

impl Streams {
    pub fn admit_reader(&self, who: &Principal) -> Answer<()> {
        let mut readers = lock(&self.readers);
        let (hubs, all) = (lock(&self.hubs), readers.values().sum::<usize>());
        let is_tenant_full = who.tenant.as_deref().is_some_and(|tenant| {
            let open = |tenant| readers.get(tenant).copied().unwrap_or(0);
            let (own, left) = (open(&who.tenant), TENANTS_STREAMS_MAX.saturating_sub(all - open(&None)));
            let own_hubs = hubs.keys().filter(|spec| spec.tenant() == Some(tenant)).count();
            // Each tenant leaves most of what is left to later ones.
            own >= TENANT_STREAMS_MAX || 4 * own >= left || own_hubs >= HUBS_PER_STREAM * TENANT_STREAMS_MAX
        });
        if is_tenant_full || all >= STREAMS_MAX || hubs.len() >= HUBS_PER_STREAM * STREAMS_MAX {
            self.local.metrics.streams_refused.add(1);
            let detail = format!(
                "a node serves {STREAMS_MAX} streams, and up to {TENANT_STREAMS_MAX} for the keys of one tenant: close one"
            );
            return Err(Problem::too_many(detail));
        }
        *readers.entry(who.tenant.clone()).or_default() += 1;
        self.local.metrics.streams.add(1);
        Ok(())
    }

    pub fn release_reader(&self, who: &Principal) {
        let mut readers = lock(&self.readers);
        let open = readers.get_mut(&who.tenant).expect("the reader was admitted");
        *open -= 1;
        if *open == 0 {
            readers.remove(&who.tenant);
        }
        self.local.metrics.streams.sub(1);
    }
}

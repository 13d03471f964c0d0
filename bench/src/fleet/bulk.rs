//! Events with many bytes: a large broadcast, and backlogs that fill the disks.
//!
//! Their clients run on other threads, so that they do not delay the clients whose waits are measured.

use super::options::{BROADCAST_MB_MAX, Bulk, Effect, FleetOptions};
use super::peer::PUBACK;
use super::sessions::{self, RETRY_AFTER, connect};
use super::{FleetError, POLL, block_on};
use crate::connect::{ConnectError, wait_for};
use crate::frames::{Identity, split_publish};
use crate::transport::Connection;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use futures_util::future::{join_all, try_join_all};
use monoio::time::{sleep, timeout};
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

const MB: usize = 1_000_000;
const TOPIC: &str = "firmware";
const READ_BYTES: usize = 128 << 10;

/// The sessions that get the backlogs. Enough, so that nearly every range has some.
const BACKLOGS: u32 = 1_024;
const BACKLOG_MESSAGE_BYTES: usize = 20_000;
const BACKLOG_PUBLISHERS: usize = 32;

/// Every payload is a part of these bytes, which no disk or link can compress.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = Prng::new(1);
    std::iter::repeat_with(|| rng.next_u64().to_le_bytes()).take(BROADCAST_MB_MAX * MB / 8).flatten().collect()
});

fn receiver_session(number: u32) -> (String, Vec<String>) {
    (format!("receiver-{number}"), vec![TOPIC.to_owned()])
}

fn backlog_session(number: u32) -> (String, Vec<String>) {
    (format!("backlog-{number}"), vec![backlog_topic(number)])
}

fn backlog_topic(number: u32) -> String {
    format!("backlogs/{number}")
}

/// The clients of these events.
#[derive(Debug)]
pub(super) struct BulkClients {
    options: FleetOptions,
    /// The size of the last broadcast.
    sent_bytes: AtomicUsize,
    /// For each receiver, whether it has all of that.
    has_received: Vec<AtomicBool>,
    connected: AtomicU32,
    /// Connections of receivers that have ended.
    pub(super) disconnects: AtomicU32,
    damaged: AtomicU32,
}

impl BulkClients {
    /// Makes the sessions of all receivers, and connects those that are not absent.
    pub(super) async fn prepare(options: &Rc<FleetOptions>) -> Result<Arc<Self>, FleetError> {
        let all = 0..options.receivers + options.absent;
        sessions::make(options, all.clone(), receiver_session).await?;
        if options.events.iter().any(|event| matches!(event.effect, Effect::Bulk(Bulk::Load(_)))) {
            sessions::make(options, 0..BACKLOGS, backlog_session).await?;
        }
        let clients = Arc::new(Self {
            options: FleetOptions::clone(options),
            sent_bytes: 0.into(),
            has_received: all.map(|_| false.into()).collect(),
            connected: 0.into(),
            disconnects: 0.into(),
            damaged: 0.into(),
        });
        let receivers = clients.clone();
        std::thread::spawn(move || block_on(receivers.stay_connected(0..receivers.options.receivers)));
        Ok(clients)
    }

    pub(super) fn unconnected(&self) -> usize {
        self.options.receivers.saturating_sub(self.connected.load(SeqCst)) as usize
    }

    /// Makes an event happen, and blocks until it is over.
    pub(super) fn run(&self, event: Bulk) -> Result<(), FleetError> {
        let FleetOptions { receivers, absent, .. } = self.options;
        block_on(async {
            match event {
                Bulk::Broadcast(mb) => {
                    self.sent_bytes.store(mb * MB, SeqCst);
                    self.has_received.iter().for_each(|has| has.store(false, SeqCst));
                    self.publish(0, [(TOPIC.to_owned(), &NOISE[..mb * MB])]).await?;
                    self.until_received(0..receivers).await
                }
                Bulk::Collect(count) => {
                    let returning = receivers..receivers + count.min(absent);
                    monoio::select! {
                        outcome = self.until_received(returning.clone()) => outcome,
                        () = self.stay_connected(returning) => Ok(()),
                    }
                }
                Bulk::Load(mb) => self.load(mb).await,
            }
        })?
    }

    async fn load(&self, mb: usize) -> Result<(), FleetError> {
        let publishers = (0..BACKLOG_PUBLISHERS).map(|publisher| {
            let messages = (0..BACKLOGS).cycle().zip(NOISE.as_chunks::<BACKLOG_MESSAGE_BYTES>().0.iter().cycle());
            let own = messages.take(mb * MB / BACKLOG_MESSAGE_BYTES).skip(publisher).step_by(BACKLOG_PUBLISHERS);
            self.publish(publisher, own.map(|(session, payload)| (backlog_topic(session), &payload[..])))
        });
        try_join_all(publishers).await.map(drop)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.options.patience.into())
    }

    /// Publishes on node 1, one message at a time.
    async fn publish(
        &self,
        publisher: usize,
        messages: impl IntoIterator<Item = (String, &[u8])>,
    ) -> Result<(), FleetError> {
        let (version, client_id, qos) = (Version::V5, format!("fleet-bulk-{publisher}"), QoS::AtLeastOnce);
        let identity = Identity { version, client_id, clean: true, keep_alive_s: 0, credentials: None };
        let (mut stream, mut accepted) =
            connect(self.options.targets[0], 0, &identity, &[], qos).await.map_err(FleetError::Publisher)?;
        for (ref topic, payload) in messages {
            let (packet_id, properties, mut out) = (Some(PacketId::MIN), PublishProperties::default(), Vec::new());
            let publish = Publish { dup: false, qos, retain: false, topic, packet_id, properties, payload };
            encode(&Packet::Publish(publish), version, &mut out);
            let exchange = async {
                stream.write_all(out).await.0?;
                wait_for(&mut stream, PUBACK, &mut accepted.held, |body| body.get(2).copied()).await
            };
            let answer = timeout(self.patience(), exchange).await.map_err(|_| FleetError::Unanswered)?;
            if let Some(code @ 0x80..) = answer.map_err(FleetError::Publisher)? {
                return Err(FleetError::Refused(code));
            }
        }
        Ok(())
    }

    async fn until_received(&self, receivers: Range<u32>) -> Result<(), FleetError> {
        let deadline = Instant::now() + self.patience();
        loop {
            let missing = receivers.clone().filter(|&number| !self.has_received[number as usize].load(SeqCst)).count();
            match (missing, self.damaged.load(SeqCst)) {
                (0, 0) => return Ok(()),
                (_, 0) if Instant::now() < deadline => sleep(POLL).await,
                (missing, damaged) => return Err(FleetError::Broadcast { missing, damaged }),
            }
        }
    }

    async fn stay_connected(&self, receivers: Range<u32>) {
        let receive = async |number: u32| {
            let (version, client_id) = (Version::V311, receiver_session(number).0);
            let identity = Identity { version, client_id, clean: false, keep_alive_s: 0, credentials: None };
            for &target in self.options.targets.iter().cycle().skip(number as usize) {
                if let Ok((stream, accepted)) = connect(target, number.into(), &identity, &[], QoS::AtLeastOnce).await {
                    self.connected.fetch_add(1, SeqCst);
                    // However it ends, the answer is a new connection.
                    let _ = self.receive(number, stream, accepted.held).await;
                    self.connected.fetch_sub(1, SeqCst);
                    self.disconnects.fetch_add(1, SeqCst);
                }
                sleep(RETRY_AFTER).await;
            }
        };
        join_all(receivers.map(receive)).await;
    }

    /// Compares each payload while it arrives, so that hundreds of them need no memory.
    async fn receive(&self, number: u32, mut stream: Connection, mut held: Vec<u8>) -> Result<(), ConnectError> {
        loop {
            let Some((id, payload)) = read_head(&held) else {
                held = read_more(&mut stream, held).await?;
                continue;
            };
            held.drain(..payload.start);
            let (mut checked, mut is_intact) = (0, true);
            while checked < payload.len() {
                if held.is_empty() {
                    held = read_more(&mut stream, held).await?;
                }
                let part = held.drain(..held.len().min(payload.len() - checked));
                is_intact &= NOISE.get(checked..checked + part.len()) == Some(part.as_slice());
                checked += part.len();
            }
            stream.write_all([[PUBACK, 2], id.to_be_bytes()].concat()).await.0?;
            self.damaged.fetch_add((!is_intact).into(), SeqCst);
            self.has_received[number as usize].fetch_or(is_intact && checked == self.sent_bytes.load(SeqCst), SeqCst);
        }
    }
}

/// The packet identifier of the PUBLISH that begins in `held`, and where its payload will be.
fn read_head(held: &[u8]) -> Option<(u16, Range<usize>)> {
    let (&first, rest) = held.split_first()?;
    let (digits, body) = rest.split_at(rest.iter().take(4).position(|digit| digit & 0x80 == 0)? + 1);
    let length = digits.iter().rev().fold(0, |length, digit| length << 7 | usize::from(digit & 0x7f));
    let (id, begun) = split_publish(Version::V311, first, body)?;
    Some((id, held.len() - begun.len()..1 + digits.len() + length))
}

async fn read_more(stream: &mut Connection, mut held: Vec<u8>) -> Result<Vec<u8>, ConnectError> {
    held.reserve(READ_BYTES);
    let (read, held) = stream.read_more(held).await;
    if read? == 0 { Err(ConnectError::Closed) } else { Ok(held) }
}

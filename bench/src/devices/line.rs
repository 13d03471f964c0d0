//! The connections of `devices`. A [`Line`] belongs to one task, and many tasks publish through one [`Sender`].

use super::Site;
use super::ledger::Receiver;
use crate::connect::{ConnectError, log_in, open, rotating};
use crate::frames::{Identity, Stamp, next_frame, put_disconnect, put_subscribe, put_unsubscribe, split_publish};
use crate::transport::{Connection, ReadHalf, Transport, WriteHalf};
use crate::wake::Wake;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties, Will};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const VERSION: Version = Version::V311;
pub(super) const QOS: QoS = QoS::AtLeastOnce;

/// Clients send no PINGREQ, so the keep-alive is this much longer than the run.
const KEEP_ALIVE_S: f64 = 600.0;

/// Room for one read. A device has little, because there are thousands.
const DEVICE_READ_BYTES: usize = 1024;
const MEMBER_READ_BYTES: usize = 16 * 1024;

const PUBACK: u8 = 0x40;
const SUBACK: u8 = 0x90;
const UNSUBACK: u8 = 0xB0;

pub(super) type Outcome<T = ()> = Result<T, ConnectError>;

fn closed() -> ConnectError {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the broker closed it").into()
}

/// Packets that wait to be sent.
#[derive(Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    last_id: u16,
}

impl Output {
    /// Appends a PUBLISH, and returns its packet identifier.
    pub(super) fn put(&mut self, topic: &str, payload: &[u8], retain: bool) -> u16 {
        self.last_id = self.last_id % u16::MAX + 1;
        let (packet_id, properties) = (PacketId::new(self.last_id), PublishProperties::default());
        let publish = Publish { dup: false, qos: QOS, retain, topic, packet_id, properties, payload };
        encode(&Packet::Publish(publish), VERSION, &mut self.bytes);
        self.last_id
    }
}

pub(super) struct Line {
    site: Arc<Site>,
    receiver: Receiver,
    stream: Connection,
    held: Vec<u8>,
    pub(super) out: Output,
    /// The first byte of the acknowledgement that is due.
    awaited: Option<u8>,
    /// New messages. The ledger knows them already.
    pub(super) arrived: Vec<Stamp>,
}

impl Line {
    /// With each `turn`, the client goes to the next node.
    pub(super) async fn connect(
        site: &Arc<Site>,
        transport: &Transport,
        receiver: Receiver,
        turn: u64,
        clean: bool,
        will: Option<Will<'_>>,
    ) -> Outcome<Self> {
        let load = &site.options.load;
        let (kind, number) = match receiver {
            Receiver::Device(number) => ("dev", number),
            Receiver::Member(number) => ("back", number),
            Receiver::Auditor => ("audit", 0),
        };
        let place = u64::from(number) + turn;
        let mut stream = open(transport, load.targets[place as usize % load.targets.len()], rotating(place)).await?;
        let identity = Identity {
            version: VERSION,
            client_id: format!("bench-{}-{kind}-{number}", load.seed),
            clean,
            keep_alive_s: (KEEP_ALIVE_S + load.warm_up + load.duration) as u16,
            credentials: load.credentials(),
        };
        let held = log_in(&mut stream, &identity, will).await?.held;
        site.advances.fetch_add(1, Relaxed);
        Ok(Self { site: site.clone(), receiver, stream, held, out: Output::default(), awaited: None, arrived: vec![] })
    }

    pub(super) async fn subscribe(&mut self, filter: String) -> Outcome {
        put_subscribe(VERSION, &[filter], QOS, &mut self.out.bytes);
        self.ask(SUBACK).await
    }

    pub(super) async fn unsubscribe(&mut self, filter: &str) -> Outcome {
        put_unsubscribe(VERSION, filter, &mut self.out.bytes);
        self.ask(UNSUBACK).await
    }

    /// Publishes message `sequence` of `device`. After the acknowledgement, the ledger expects it.
    pub(super) async fn publish(&mut self, topic: &str, device: u32, sequence: u64, retain: bool) -> Outcome {
        self.out.put(topic, &self.site.payload(device, sequence), retain);
        self.ask(PUBACK).await?;
        self.site.promise(device, sequence);
        Ok(())
    }

    pub(super) async fn disconnect(mut self) -> Outcome {
        put_disconnect(VERSION, &mut self.out.bytes);
        self.flush().await
    }

    async fn ask(&mut self, answer: u8) -> Outcome {
        self.awaited = Some(answer);
        while self.awaited.is_some() {
            self.exchange().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Outcome {
        if !self.out.bytes.is_empty() {
            let result;
            (result, self.out.bytes) = self.stream.write_all(take(&mut self.out.bytes)).await;
            self.out.bytes.clear();
            result?;
        }
        Ok(())
    }

    /// Sends what waits, and reads once. The next call sends the acknowledgements of what has arrived.
    pub(super) async fn exchange(&mut self) -> Outcome {
        self.flush().await?;
        let is_member = matches!(self.receiver, Receiver::Member(_));
        self.held.reserve(if is_member { MEMBER_READ_BYTES } else { DEVICE_READ_BYTES });
        let (result, mut held) = self.stream.read_more(take(&mut self.held)).await;
        if result? == 0 {
            return Err(closed());
        }
        take_frames(&mut held, |first, body| self.handle(first, body))?;
        self.held = held;
        if self.receiver != Receiver::Auditor {
            self.site.advances.fetch_add(1, Relaxed);
        }
        Ok(())
    }

    fn handle(&mut self, first: u8, body: &[u8]) -> Outcome {
        match (first, body) {
            (0x30..=0x3F, _) => {
                let (id, payload) = split_publish(VERSION, first, body).ok_or(ConnectError::Unexpected(3))?;
                if id != 0 {
                    let [high, low] = id.to_be_bytes();
                    self.out.bytes.extend_from_slice(&[PUBACK, 2, high, low]);
                }
                if let Some(stamp) = Stamp::read(payload)
                    && stamp.intended_ns == self.site.run_id
                    && self.site.ledger.arrive(self.receiver, stamp.publisher, stamp.sequence)
                {
                    self.arrived.push(stamp);
                }
            }
            (SUBACK, &[_, _, code @ 0x80..=0xFF]) => return Err(ConnectError::SubscriptionRefused(code)),
            _ => self.awaited = self.awaited.filter(|&awaited| awaited != first),
        }
        Ok(())
    }
}

/// Removes the complete frames from `held`, and passes the first byte and the body of each.
fn take_frames(held: &mut Vec<u8>, mut each: impl FnMut(u8, &[u8]) -> Outcome) -> Outcome {
    let mut at = 0;
    while let Some(frame) = next_frame(&held[at..]).map_err(io::Error::other)? {
        at += frame.len;
        each(frame.first, frame.body)?;
    }
    held.drain(..at);
    Ok(())
}

#[derive(Default)]
pub(super) struct Sender {
    out: RefCell<Output>,
    has_output: Wake,
    /// By packet identifier.
    waiting: RefCell<HashMap<u16, Rc<Wake>>>,
    is_closed: Cell<bool>,
}

impl Sender {
    /// Publishes, and waits for the acknowledgement.
    pub(super) async fn publish(&self, topic: &str, payload: &[u8]) -> Outcome {
        if !self.is_closed.get() {
            let (id, answered) = (self.out.borrow_mut().put(topic, payload, false), Rc::new(Wake::default()));
            self.waiting.borrow_mut().insert(id, answered.clone());
            self.has_output.wake();
            answered.wait().await;
        }
        if self.is_closed.get() { Err(closed()) } else { Ok(()) }
    }

    /// Serves the publishers until the connection fails.
    pub(super) async fn run(self: Rc<Self>, line: Line) -> Outcome {
        let (reader, writer) = line.stream.into_split();
        let ended = monoio::select! {
            ended = self.read(reader, line.held) => ended,
            ended = self.write(writer) => ended,
        };
        self.is_closed.set(true);
        self.waiting.take().values().for_each(|answered| answered.wake());
        ended
    }

    async fn write(&self, mut writer: WriteHalf) -> Outcome {
        loop {
            self.has_output.wait().await;
            let bytes = take(&mut self.out.borrow_mut().bytes);
            writer.write_all(bytes).await.0?;
        }
    }

    async fn read(&self, mut reader: ReadHalf, mut held: Vec<u8>) -> Outcome {
        loop {
            held.reserve(MEMBER_READ_BYTES);
            let result;
            (result, held) = reader.read_more(held).await;
            if result? == 0 {
                return Err(closed());
            }
            take_frames(&mut held, |first, body| {
                let id = body.first_chunk().filter(|_| first == PUBACK).map(|id| u16::from_be_bytes(*id));
                let answered = id.and_then(|id| self.waiting.borrow_mut().remove(&id));
                answered.map(|answered| answered.wake()).ok_or(ConnectError::Unexpected(first >> 4))
            })?;
        }
    }
}

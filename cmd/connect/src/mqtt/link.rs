//! The task that owns the connection of a bridge, and the sink that hands it batches.

use super::arrivals::Arrivals;
use super::dial::{Session, Welcome, explain};
use super::mapping::has_returned;
use super::message::Message;
use super::subscriptions::Subscriptions;
use super::window::{Blame, Window};
use super::wire::{Transfer, Wire};
use super::{Bridge, now_us};
use crate::{Backoff, CONNECTOR_CLIENT_PREFIX, Context, Fault, Sink, target};
use bifro_core::queue::{EntryId, PartitionEntry};
use bifro_mqtt::codec::{AckKind, DecodeError};
use bifro_mqtt::packet::{Disconnect, Packet};
use bifro_mqtt::reason::Reason;
use futures_util::future::BoxFuture;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

/// How often deadlines are checked.
const TICK: Duration = Duration::from_millis(200);

/// After this time, a write returns with what it has, so that a slow batch is committed in parts.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// A connection that has lasted this long resets the backoff. One that is accepted and closed at once does not.
const STABLE: Duration = Duration::from_secs(10);

/// A call of [`Sink::write`].
struct Write {
    /// The window's messages are no longer the first of the backlog, because these were purged or dropped.
    replaces: bool,
    /// The entries that the window does not have yet.
    messages: Vec<Result<Message, String>>,
    caller: Caller,
}

struct Caller {
    entries: usize,
    since: Instant,
    reply: oneshot::Sender<Result<usize, Fault>>,
}

pub(super) struct BridgeSink {
    bridge: Arc<Bridge>,
    client_id: String,
    writes: mpsc::Sender<Write>,
    /// The entries in the window. The reader offers them again after a fault, and their exchanges go on.
    offered: VecDeque<EntryId>,
    /// Dropping it ends the link.
    _task: JoinSet<()>,
}

pub(super) fn open(bridge: Arc<Bridge>, context: Context) -> BridgeSink {
    let ((writes, receiver), mut task) = (mpsc::channel(1), JoinSet::new());
    let client_id = bridge.client_id(context.cluster);
    let link = Link {
        window: Window::default(),
        arrivals: Arrivals::new(context.inlet.clone()),
        subscriptions: Subscriptions::new(&bridge.mapping),
        timeout: target::timeout(&bridge.config),
        bridge: bridge.clone(),
        context,
        writes: receiver,
        caller: None,
    };
    task.spawn(link.run());
    BridgeSink { bridge, client_id, writes, offered: VecDeque::new(), _task: task }
}

impl BridgeSink {
    /// An application may copy properties into its answer, so only what a connector has brought back is a loop.
    fn outgoing(&self, entry: &PartitionEntry<'_>) -> Result<Message, String> {
        let is_by_connector = entry.client_id.starts_with(CONNECTOR_CLIENT_PREFIX) || entry.client_id == self.client_id;
        if is_by_connector && has_returned(entry) {
            return Err("this is a loop: the message has come back, so use one bridge for both directions".to_owned());
        }
        self.bridge.mapping.outgoing(entry)
    }
}

impl Sink for BridgeSink {
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>> {
        Box::pin(async move {
            let replaces = self.offered.iter().zip(entries).any(|(id, entry)| *id != entry.id);
            if replaces {
                self.offered.clear();
            }
            let new = entries.get(self.offered.len()..).unwrap_or_default();
            self.offered.extend(new.iter().map(|entry| entry.id));
            let messages = new.iter().map(|entry| self.outgoing(entry)).collect();
            let (reply, answer) = oneshot::channel();
            let caller = Caller { entries: entries.len(), since: Instant::now(), reply };
            _ = self.writes.send(Write { replaces, messages, caller }).await;
            let outcome = answer.await.unwrap_or_else(|_| Err(Fault::passing("the bridge has stopped")));
            match outcome {
                Ok(written) => _ = self.offered.drain(..written),
                Err(Fault::Bad(_)) => _ = self.offered.pop_front(),
                Err(_) => {}
            }
            outcome
        })
    }
}

/// Why a connection has ended. The fault is passing or standing.
struct Loss(Blame, Fault);

impl Loss {
    fn unexplained(cause: impl Into<String>) -> Self {
        Self(Blame::Unknown, Fault::passing(cause))
    }

    fn malformed(error: DecodeError) -> Self {
        match error {
            // mosquitto puts this code into a PUBACK, where MQTT does not allow it.
            DecodeError::ReasonUnknown { code } if code == Reason::PACKET_TOO_LARGE.0 => {
                Self(Blame::Message, Fault::passing("a message is larger than the far side accepts"))
            }
            _ => Self::unexplained(format!("the far side breaks the protocol: {error}")),
        }
    }

    fn of(Disconnect { reason, properties }: &Disconnect<'_>) -> Self {
        let text = format!("the far side has closed the connection ({})", explain(*reason, properties));
        match *reason {
            Reason::PACKET_TOO_LARGE | Reason::TOPIC_NAME_INVALID | Reason::PAYLOAD_FORMAT_INVALID => {
                Self(Blame::Message, Fault::passing(text))
            }
            Reason::UNSPECIFIED_ERROR | Reason::MALFORMED_PACKET | Reason::PROTOCOL_ERROR => Self::unexplained(text),
            Reason::SESSION_TAKEN_OVER => Self(
                Blame::Takeover,
                Fault::passing(format!("{text}: if this lasts, another client has this client_id")),
            ),
            Reason::NOT_AUTHORIZED => {
                Self(Blame::Nobody, Fault::Standing(format!("{text}: check the permissions there")))
            }
            _ => Self(Blame::Nobody, Fault::passing(text)),
        }
    }
}

/// One connection.
struct Connection {
    wire: Wire,
    far: Welcome,
    pinged_at: Instant,
    /// The first PINGREQ since bytes have last arrived.
    unanswered_since: Option<Instant>,
    /// When the last acknowledgement came, or none was due.
    progress_at: Instant,
}

struct Link {
    bridge: Arc<Bridge>,
    context: Context,
    timeout: Duration,
    writes: mpsc::Receiver<Write>,
    caller: Option<Caller>,
    window: Window,
    arrivals: Arrivals,
    subscriptions: Subscriptions,
}

impl Link {
    async fn run(mut self) {
        let (bridge, mut backoff) = (self.bridge.clone(), Backoff::default());
        let mut session = Session::new(bridge.client_id(self.context.cluster), true);
        loop {
            let fault = match bridge.dialer.dial(&bridge, &mut session).await {
                Err(fault) => fault,
                Ok((wire, far)) => {
                    let since = Instant::now();
                    let Err(Loss(blame, fault)) = self.serve(wire, far).await;
                    self.window.disconnected(blame, &fault.to_string());
                    if since.elapsed() >= STABLE {
                        backoff.reset();
                    }
                    fault
                }
            };
            (self.context.report)(Some(fault.clone()));
            let mut pause = std::pin::pin!(tokio::time::sleep(backoff.pause()));
            loop {
                self.answer(Some(&fault));
                tokio::select! {
                    biased;
                    Some(write) = self.writes.recv() => { self.accept(write); }
                    () = &mut pause => break,
                }
            }
        }
    }

    /// Returns whether the connection must be replaced.
    fn accept(&mut self, write: Write) -> bool {
        let has_orphans = write.replaces && self.window.clear();
        self.window.offer(write.messages);
        self.caller = Some(write.caller);
        has_orphans
    }

    /// Ends the current write if it has an outcome. Progress comes before a fault.
    fn answer(&mut self, fault: Option<&Fault>) {
        let Some(caller) = self.caller.take() else { return };
        let is_due = fault.is_some() || caller.since.elapsed() >= COMMIT_INTERVAL;
        match self.window.outcome(caller.entries, is_due).or_else(|| fault.cloned().map(Err)) {
            Some(outcome) => _ = caller.reply.send(outcome),
            None => self.caller = Some(caller),
        }
    }

    async fn serve(&mut self, mut wire: Wire, far: Welcome) -> Result<Infallible, Loss> {
        let (now, bridge) = (Instant::now(), self.bridge.clone());
        let far = Welcome { qos: far.qos.min(bridge.mapping.qos), ..far };
        self.arrivals.connected(far.has_session);
        self.subscriptions.connected(far.has_subscriptions);
        self.subscriptions.send(&bridge.mapping, &far, now, &mut wire.unsent);
        self.window.connected(&far, &mut wire.unsent);
        (self.context.report)(self.subscriptions.fault());
        let mut connection = Connection { wire, far, pinged_at: now, unanswered_since: None, progress_at: now };
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.read_packets(&mut connection)?;
            if !self.window.awaits_answers() && !self.subscriptions.awaits_answers() {
                connection.progress_at = Instant::now();
            }
            self.window.send(&far, now_us(), &mut connection.wire.unsent);
            self.answer(None);
            let may_read = self.arrivals.has_room();
            tokio::select! {
                moved = connection.wire.transfer(may_read) => match moved {
                    Ok(Transfer::Received) => connection.unanswered_since = None,
                    // A large message on a slow network delays all answers.
                    Ok(Transfer::Sending) => connection.excuse(),
                    Ok(Transfer::Sent) => {}
                    Err(error) => return Err(Loss::unexplained(format!("the connection is lost: {}", error.kind()))),
                },
                acks = self.arrivals.publish() => connection.wire.unsent.extend(acks),
                Some(write) = self.writes.recv() => if self.accept(write) {
                    return Err(Loss(Blame::Nobody, Fault::passing("messages in flight were removed from the queue")));
                },
                _ = ticks.tick() => self.tick(&mut connection)?,
            }
        }
    }

    fn read_packets(&mut self, connection: &mut Connection) -> Result<(), Loss> {
        let (mapping, now, now_us) = (&self.bridge.mapping, Instant::now(), now_us());
        while let Some((packet, out)) = connection.wire.packet().map_err(Loss::malformed)? {
            let mut is_progress = false;
            match packet {
                Packet::PubAck(ack) => is_progress = self.window.acknowledged(AckKind::PubAck, &ack, out),
                Packet::PubRec(ack) => is_progress = self.window.acknowledged(AckKind::PubRec, &ack, out),
                Packet::PubComp(ack) => is_progress = self.window.acknowledged(AckKind::PubComp, &ack, out),
                // The bridge allows no topic aliases.
                Packet::Publish(publish) if !publish.topic.is_empty() => {
                    let is_wanted = self.arrivals.receive(&publish, mapping, now_us);
                    if !is_wanted || self.subscriptions.is_suspect(&publish) {
                        self.subscriptions.end_cause_of(publish.topic, mapping, connection.far.version, now, out);
                    }
                }
                Packet::PubRel(ack) => self.arrivals.release(ack.packet_id, out),
                Packet::SubAck(ack) => {
                    self.subscriptions.answered(&ack, mapping);
                    (self.context.report)(self.subscriptions.fault());
                }
                Packet::UnsubAck(_) => self.subscriptions.ended(),
                Packet::PingResp => {}
                Packet::Disconnect(disconnect) => return Err(Loss::of(&disconnect)),
                _ => return Err(Loss::unexplained("the far side has sent a packet that a broker must not send")),
            }
            if is_progress {
                connection.progress_at = now;
            }
        }
        Ok(())
    }

    fn tick(&mut self, connection: &mut Connection) -> Result<(), Loss> {
        let now = Instant::now();
        if !self.arrivals.has_room() {
            // The answers wait behind messages that the bridge does not read.
            connection.excuse();
            if self.caller.as_ref().is_some_and(|caller| now > caller.since + self.timeout) {
                self.answer(Some(&Fault::passing("what comes in cannot be published: look for a full queue here")));
            }
        }
        if connection.unanswered_since.is_some_and(|since| now > since + self.timeout) {
            return Err(Loss::unexplained("the far side has not answered within timeout_s"));
        }
        if now > connection.progress_at + self.timeout {
            return Err(Loss::unexplained("the far side has not acknowledged within timeout_s"));
        }
        if now >= connection.pinged_at + self.timeout.min(connection.far.keep_alive / 2) {
            connection.pinged_at = now;
            connection.unanswered_since.get_or_insert(now);
            connection.wire.queue(&Packet::PingReq);
        }
        self.subscriptions.send(&self.bridge.mapping, &connection.far, now, &mut connection.wire.unsent);
        Ok(())
    }
}

impl Connection {
    /// The far side is not to blame for its silence so far.
    fn excuse(&mut self) {
        (self.unanswered_since, self.progress_at) = (None, Instant::now());
    }
}

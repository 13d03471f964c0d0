//! The task that owns the connection of a bridge, and the sink that hands it batches.

use super::Bridge;
use super::arrivals::Arrivals;
use super::dial::{Session, Welcome, explain};
use super::mapping::has_returned;
use super::message::{Head, Message};
use super::rate::SendRate;
use super::subscriptions::Subscriptions;
use super::window::{Blame, Offer, STATUS_ID, Window};
use super::wire::{Transfer, Wire};
use crate::time::now_us;
use crate::{Attempt, Backoff, CONNECTOR_CLIENT_PREFIX, Context, Fault, OrderingKey, Outcome, Record, Sink, target};
use bifro_core::message::QoS;
use bifro_mqtt::codec::{AckKind, DecodeError};
use bifro_mqtt::packet::{Disconnect, Packet};
use bifro_mqtt::reason::Reason;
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
struct Caller {
    since: Instant,
    reply: oneshot::Sender<Result<Vec<Result<(), Fault>>, Fault>>,
}

pub(super) struct BridgeSink {
    bridge: Arc<Bridge>,
    client_id: String,
    writes: mpsc::Sender<(Vec<Offer>, Caller)>,
    /// Dropping it ends the link.
    _task: JoinSet<()>,
}

pub(super) fn open(bridge: Arc<Bridge>, context: Context) -> BridgeSink {
    let ((writes, receiver), mut task) = (mpsc::channel(1), JoinSet::new());
    let client_id = bridge.client_id(context.cluster);
    let link = Link {
        window: Window::default(),
        pace: SendRate::new(bridge.config.rate, Instant::now()),
        is_on_fallback: false,
        arrivals: Arrivals::new(context.inlet.clone()),
        subscriptions: Subscriptions::new(&bridge.mapping),
        timeout: target::timeout(&bridge.config),
        bridge: bridge.clone(),
        context,
        writes: receiver,
        caller: None,
    };
    task.spawn(link.run());
    BridgeSink { bridge, client_id, writes, _task: task }
}

impl BridgeSink {
    /// An application may copy properties into its answer, so only what a connector has brought back is a loop.
    fn outgoing(&self, entry: &Record<'_>) -> Result<Message, String> {
        let is_by_connector = entry.client_id.starts_with(CONNECTOR_CLIENT_PREFIX) || entry.client_id == self.client_id;
        if is_by_connector && has_returned(entry) {
            return Err("this is a loop: the message has come back, so use one bridge for both directions".to_owned());
        }
        self.bridge.mapping.outgoing(entry)
    }
}

impl Sink for BridgeSink {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        Box::pin(async move {
            let offers = records.iter().map(|record| (record.id, self.outgoing(record))).collect();
            let (reply, answer) = oneshot::channel();
            _ = self.writes.send((offers, Caller { since: Instant::now(), reply })).await;
            let results = answer.await.map_err(|_| Fault::passing("the bridge has stopped"))??;
            outcomes.iter_mut().zip(results).for_each(|(outcome, result)| *outcome = result.into());
            Ok(())
        })
    }

    fn ordering_key(&self, message: &Record<'_>) -> OrderingKey {
        self.bridge.mapping.far_topic(message).map_or(OrderingKey::OfQueue, OrderingKey::Named)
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
                Self(Blame::Denial, Fault::Standing(format!("{text}: check the permissions there")))
            }
            Reason::MESSAGE_RATE_TOO_HIGH => {
                Self(Blame::Nobody, Fault::passing(format!("{text}: set or lower `rate`")))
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
    /// The status message is in flight. Others wait, so that it needs no place in the window.
    is_announcing: bool,
    /// Why the far side has refused the status message.
    status_fault: Option<Fault>,
}

struct Link {
    bridge: Arc<Bridge>,
    context: Context,
    timeout: Duration,
    writes: mpsc::Receiver<(Vec<Offer>, Caller)>,
    caller: Option<Caller>,
    window: Window,
    pace: SendRate,
    /// The last connection went to `fallback_url`.
    is_on_fallback: bool,
    arrivals: Arrivals,
    subscriptions: Subscriptions,
}

impl Link {
    async fn run(mut self) {
        let mut sessions = [(); 2].map(|()| Session::new(self.bridge.client_id(self.context.cluster), true));
        let mut backoff = Backoff::default();
        loop {
            let fault = self.connect_and_serve(&mut sessions, &mut backoff).await;
            (self.context.report)(Some(fault.clone()));
            let mut pause = std::pin::pin!(tokio::time::sleep(backoff.pause()));
            loop {
                self.answer(Some(&fault));
                tokio::select! {
                    biased;
                    Some(write) = self.writes.recv() => self.accept(write),
                    () = &mut pause => break,
                }
            }
        }
    }

    /// Uses `url`. While that fails, it uses `fallback_url` and keeps trying `url`.
    async fn connect_and_serve(&mut self, [first, second]: &mut [Session; 2], backoff: &mut Backoff) -> Fault {
        let (bridge, interval) = (self.bridge.clone(), self.timeout);
        let dialed = match (bridge.dialer.dial(&bridge, first).await, &bridge.fallback) {
            (Ok(dialed), _) => dialed,
            (Err(fault), None) => return fault,
            (Err(fault), Some(fallback)) => {
                let spare = match fallback.dial(&bridge, second).await {
                    Ok(spare) => spare,
                    Err(other) => return Fault::of_all(&[fault, other]),
                };
                tracing::warn!(connector = bridge.config.name, problem = %fault, "the bridge uses fallback_url");
                let regained = async {
                    loop {
                        tokio::time::sleep(interval).await;
                        if let Ok(dialed) = bridge.dialer.dial(&bridge, first).await {
                            break dialed;
                        }
                    }
                };
                let dialed = tokio::select! {
                    fault = self.serve_until_lost(spare, true, backoff) => return fault,
                    dialed = regained => dialed,
                };
                self.window.disconnected(Blame::Nobody, "");
                dialed
            }
        };
        self.serve_until_lost(dialed, false, backoff).await
    }

    async fn serve_until_lost(
        &mut self,
        (wire, mut far): (Wire, Welcome),
        is_fallback: bool,
        backoff: &mut Backoff,
    ) -> Fault {
        if std::mem::replace(&mut self.is_on_fallback, is_fallback) != is_fallback {
            far.has_subscriptions = false;
            self.window.moved();
            self.arrivals.connected(false);
        }
        let since = Instant::now();
        let Err(Loss(blame, fault)) = self.serve(wire, far).await;
        self.window.disconnected(blame, &fault.to_string());
        if since.elapsed() >= STABLE {
            backoff.reset();
        }
        fault
    }

    fn accept(&mut self, (offers, caller): (Vec<Offer>, Caller)) {
        self.window.offer(offers);
        self.caller = Some(caller);
    }

    /// Ends the current write if it has an outcome. Progress comes before a fault.
    fn answer(&mut self, fault: Option<&Fault>) {
        let Some(caller) = self.caller.take() else { return };
        let is_due = fault.is_some() || caller.since.elapsed() >= COMMIT_INTERVAL;
        match self.window.outcome(is_due).or_else(|| fault.cloned().map(Err)) {
            Some(outcome) => _ = caller.reply.send(outcome),
            None => self.caller = Some(caller),
        }
    }

    async fn serve(&mut self, mut wire: Wire, far: Welcome) -> Result<!, Loss> {
        let (now, bridge) = (Instant::now(), self.bridge.clone());
        let far = Welcome { qos: far.qos.min(bridge.mapping.qos), ..far };
        self.arrivals.connected(far.has_session);
        self.subscriptions.connected(far.has_subscriptions);
        self.subscriptions.send(&bridge.mapping, &far, now, &mut wire.unsent);
        self.window.connected(&far, &mut wire.unsent);
        (self.context.report)(self.subscriptions.fault());
        let is_announcing = announce(&bridge, &far, &mut wire)?;
        let mut connection = Connection {
            wire,
            far,
            pinged_at: now,
            unanswered_since: None,
            progress_at: now,
            is_announcing,
            status_fault: None,
        };
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.read_packets(&mut connection)?;
            let now = Instant::now();
            if !connection.is_announcing {
                if !self.window.awaits_answers() && !self.subscriptions.awaits_answers() {
                    connection.progress_at = now;
                }
                if self.caller.is_some() {
                    self.window.send(&far, &mut self.pace, now, now_us(), &mut connection.wire.unsent);
                }
            }
            self.answer(None);
            let (may_read, paced_until) = (self.arrivals.has_room(), self.pace.waits_until(now));
            tokio::select! {
                moved = connection.wire.transfer(may_read) => match moved {
                    Ok(Transfer::Received) => connection.unanswered_since = None,
                    // A large message on a slow network delays all answers.
                    Ok(Transfer::Sending) => connection.excuse(),
                    Ok(Transfer::Sent) => {}
                    Err(error) => return Err(Loss::unexplained(format!("the connection is lost: {}", error.kind()))),
                },
                acks = self.arrivals.publish() => connection.wire.unsent.extend(acks),
                Some(write) = self.writes.recv() => self.accept(write),
                () = tokio::time::sleep_until(paced_until.unwrap_or(now).into()), if paced_until.is_some() => {}
                _ = ticks.tick() => self.tick(&mut connection)?,
            }
        }
    }

    fn read_packets(&mut self, connection: &mut Connection) -> Result<(), Loss> {
        let (mapping, now, now_us) = (&self.bridge.mapping, Instant::now(), now_us());
        while let Some((packet, out)) = connection.wire.packet().map_err(Loss::malformed)? {
            let mut is_progress = false;
            match packet {
                Packet::PubAck(ack) if ack.packet_id == STATUS_ID => {
                    connection.is_announcing = false;
                    if ack.reason.is_error() {
                        connection.status_fault = Some(Fault::Standing(format!(
                            "the far side refuses status_topic: {}; allow it there, then pause and resume the bridge",
                            explain(ack.reason, &ack.properties)
                        )));
                        (self.context.report)(connection.status_fault.clone());
                    }
                }
                Packet::PubAck(ack) => is_progress = self.window.acknowledged(AckKind::PubAck, &ack, out),
                Packet::PubRec(ack) => is_progress = self.window.acknowledged(AckKind::PubRec, &ack, out),
                Packet::PubComp(ack) => is_progress = self.window.acknowledged(AckKind::PubComp, &ack, out),
                // The bridge allows no topic aliases.
                Packet::Publish(publish) if !publish.topic.is_empty() => {
                    self.arrivals.receive(&publish, mapping, now_us);
                    self.subscriptions.end_removed(&publish, mapping, connection.far.version, now, out);
                }
                Packet::PubRel(ack) => self.arrivals.release(ack.packet_id, out),
                Packet::SubAck(ack) => {
                    self.subscriptions.answered(&ack, mapping);
                    (self.context.report)(self.subscriptions.fault().or_else(|| connection.status_fault.clone()));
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
            return Err(Loss::unexplained(
                "the far side has not acknowledged within timeout_s: if it has a rate limit, set `rate`",
            ));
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

/// Sends the status message, if there is one. Returns whether an acknowledgement is due.
fn announce(bridge: &Bridge, far: &Welcome, wire: &mut Wire) -> Result<bool, Loss> {
    let Some(status) = &bridge.mapping.status else { return Ok(false) };
    let qos = status.qos.min(far.qos);
    let packet_id = (qos > QoS::AtMostOnce).then_some(STATUS_ID);
    let unfit = |reason| Loss(Blame::Nobody, Fault::Standing(format!("status_topic: {reason}")));
    status.encode(Head { qos, packet_id, dup: false, left_us: None }, far, &mut wire.unsent).map_err(unfit)?;
    Ok(packet_id.is_some())
}

impl Connection {
    /// The far side is not to blame for its silence so far.
    fn excuse(&mut self) {
        (self.unanswered_since, self.progress_at) = (None, Instant::now());
    }
}

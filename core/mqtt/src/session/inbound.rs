//! PUBLISH from the client: what is checked before a message is routed, and how it is acknowledged afterwards.
//!
//! A protocol violation ends the session, after the earlier publishes are acknowledged. A well-formed but forbidden
//! publish gets an error code in MQTT 5, or is dropped at QoS 0. 3.x clients get a positive acknowledgement for an
//! unauthorised publish [MQTT-3.3.5-2]. Any other refusal closes their connection, which is the only error that they
//! can see. So does a server-side failure, because they resend only after reconnecting.
//!
//! Many clients ignore Receive Maximum and send their whole backlog after every reconnect. So reading pauses while too
//! many publishes are unacknowledged. With the tenant's `disconnect_on_excess`, they are disconnected as MQTT 5
//! specifies.
//!
//! A client above its publish rate is disconnected (MQTT 5: 0x96): a throttled client could not distinguish a limit
//! from a slow server, and 3.x has no way to refuse a single message.

use super::ack_order::{Answer, Known, Ready, Release};
use super::exchange::{PublishRequest, PublishToken, Published};
use super::flags::Flag;
use super::{Cx, Effect, Outbox, Session, Violation};
use crate::codec::{AckKind, OversizePublish, encode_ack};
use crate::packet::{Ack, Packet, PacketId, Publish};
use crate::property::{Properties, PropertyId, PropertyWriter};
use crate::reason::Reason;
use crate::topic::{TopicLimits, check_name};
use alloc::borrow::Cow;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::delayed::DelayError;
use bifro_core::event::{EventKind, Setting};
use bifro_core::message::QoS;
use bifro_core::plugin::Manner;
use bifro_core::ports::PortError;
use core::time::Duration;

/// A publish rate may be exceeded for as long as this, so that bursts of a second's worth pass.
const RATE_BURST: Duration = Duration::from_secs(1);

/// What becomes of a PUBLISH that does not end the session.
enum Acceptance {
    /// It is to be routed. QoS 0 has no token.
    Route(Option<PublishToken>),
    /// It is a duplicate or was denied.
    Answered,
}

/// Why a well-formed PUBLISH is not routed.
#[derive(Clone, Copy, Debug)]
enum Denial {
    /// No permission.
    Permission,
    /// The payload is not what its format indicator says.
    PayloadFormat,
    /// The topic is too long or has too many levels.
    Topic,
    /// The topic is not a valid `$delayed/N/TOPIC`.
    Delay(DelayError),
    /// The payload is too large. Holds its size in bytes.
    Payload(usize),
    /// The whole packet is too large. Holds its size in bytes.
    Packet(usize),
}

/// An overlong topic is truncated to this many characters in the log.
const SHOWN_TOPIC_CHARS: usize = 100;

/// Whether `topic` is a valid Response Topic [MQTT5-3.3.2-14].
pub(super) fn is_response_topic(topic: &str) -> bool {
    !topic.is_empty() && !topic.contains(['+', '#'])
}

impl Session {
    #[inline(always)]
    pub(super) fn handle_publish<'p>(
        &mut self,
        cx: &Cx<'_>,
        publish: &Publish<'p>,
        out: &mut Outbox<'_>,
    ) -> Option<PublishRequest<'p>> {
        let mut aliased_topic = None;
        let token = match self.accept_publish(cx, publish, &mut aliased_topic, out) {
            Ok(Acceptance::Route(token)) => token,
            Ok(Acceptance::Answered) => return None,
            Err(violation) => {
                if violation == Violation::PublishRate {
                    out.tally.publish_rate_exceeded += 1;
                }
                self.fail_once_answered(cx, violation, out);
                return None;
            }
        };
        let (properties, joined_properties) = match publish.properties.forward() {
            Cow::Borrowed(properties) => (properties, None),
            Cow::Owned(joined) => (&[][..], Some(joined.into())),
        };
        Some(PublishRequest {
            topic: publish.topic,
            aliased_topic,
            properties,
            joined_properties,
            payload: publish.payload,
            qos: publish.qos,
            retain: publish.retain && cx.tenant.settings.retain_enabled,
            expiry_at: publish.properties.message_expiry.map(|s| cx.now + Duration::from_secs(s.into())),
            token,
        })
    }

    /// Whether exceeding the limits in CONNACK ends the session. 3.x announces no limits.
    pub(super) fn enforces_limits(&self) -> bool {
        self.flags.has(Flag::DisconnectsOnExcess) && self.version == Version::V5
    }

    /// Whether a PUBLISH above Maximum Packet Size goes to [`Session::handle_oversize`] instead of ending the session.
    pub const fn passes_over_excess(&self) -> bool {
        self.is_connected() && !self.flags.has(Flag::DisconnectsOnExcess)
    }

    /// Refuses an oversize PUBLISH, given its header. The driver skips the rest of the packet.
    pub fn handle_oversize(&mut self, cx: &Cx<'_>, publish: &OversizePublish<'_>, out: &mut Outbox<'_>) {
        self.last_packet_at = cx.now;
        let &OversizePublish { dup, qos, topic, packet_id, packet_bytes } = publish;
        let denied = match packet_id.map(|packet_id| self.admit(packet_id, qos, dup)).transpose() {
            Ok(Some(None)) => return self.flush_acknowledgements(cx, out),
            Ok(token) => self.deny(cx, Denial::Packet(packet_bytes), (topic, qos), token.flatten(), out),
            Err(violation) => Err(violation),
        };
        if let Err(violation) = denied {
            self.fail_once_answered(cx, violation, out);
        }
    }

    /// # Errors
    /// A violation that ends the session.
    #[inline(always)]
    fn accept_publish(
        &mut self,
        cx: &Cx<'_>,
        publish: &Publish<'_>,
        aliased_topic: &mut Option<Rc<str>>,
        out: &mut Outbox<'_>,
    ) -> Result<Acceptance, Violation> {
        let settings = &cx.tenant.settings;
        self.check_features(cx, publish)?;
        let topic = match self.resolve_topic(cx, publish) {
            Err(Violation::TopicInvalid) if !self.flags.has(Flag::DisconnectsOnExcess) => None,
            resolved => {
                *aliased_topic = resolved?;
                Some(aliased_topic.as_deref().unwrap_or(publish.topic))
            }
        };
        let token = match publish.packet_id {
            None => None,
            Some(packet_id) => match self.admit(packet_id, publish.qos, publish.dup)? {
                Some(token) => Some(token),
                None => {
                    self.flush_acknowledgements(cx, out);
                    return Ok(Acceptance::Answered);
                }
            },
        };
        let Some(topic) = topic else {
            self.deny(cx, Denial::Topic, (publish.topic, publish.qos), token, out)?;
            return Ok(Acceptance::Answered);
        };
        let is_too_large = publish.payload.len() > settings.payload_bytes_max as usize;
        let ends_here = is_too_large && self.flags.has(Flag::DisconnectsOnExcess);
        if ends_here || !self.is_within_rate(cx) {
            if let (Some(_), Some(inbound)) = (token, self.inbound.as_deref_mut()) {
                inbound.undo_begin();
            }
            return Err(if ends_here { Violation::PayloadTooLarge } else { Violation::PublishRate });
        }
        let checked = match is_too_large {
            true => Err(Denial::Payload(publish.payload.len())),
            false => self.check_denial(cx, publish, topic),
        };
        if let Err(denial) = checked {
            self.deny(cx, denial, (topic, publish.qos), token, out)?;
            return Ok(Acceptance::Answered);
        }
        if publish.retain && !settings.retain_enabled {
            let event = self.event_of(EventKind::MsgRetainedError, "the message is delivered, but not retained");
            out.event(event.on(topic).because_of(&Setting::Tenant("retain_enabled")));
        }
        Ok(Acceptance::Route(token))
    }

    /// # Errors
    /// The PUBLISH uses a disabled feature or an invalid property.
    #[inline(always)]
    fn check_features(&self, cx: &Cx<'_>, publish: &Publish<'_>) -> Result<(), Violation> {
        let settings = &cx.tenant.settings;
        if publish.qos as u8 > settings.maximum_qos {
            return Err(Violation::QosNotSupported); // [MQTT5-3.2.2-11]
        }
        // 3.x has no Retain Available, so such messages are routed but not retained.
        if publish.retain && !settings.retain_enabled && self.version == Version::V5 {
            return Err(Violation::RetainNotSupported); // [MQTT5-3.2.2-14]
        }
        if publish.properties.has_subscription_ids {
            return Err(Violation::SubscriptionIdFromClient); // [MQTT5-3.3.4-6]
        }
        if publish.properties.response_topic.is_some_and(|topic| !is_response_topic(topic)) {
            return Err(Violation::ResponseTopicInvalid); // [MQTT5-3.3.2-14]
        }
        Ok(())
    }

    /// Checks the topic. Returns it only if the client sent an alias instead.
    ///
    /// # Errors
    /// There is no valid topic.
    #[inline(always)]
    fn resolve_topic(&mut self, cx: &Cx<'_>, publish: &Publish<'_>) -> Result<Option<Rc<str>>, Violation> {
        let alias = publish.properties.topic_alias;
        if alias.is_some_and(|alias| alias == 0 || alias > self.alias_max) {
            return Err(Violation::AliasInvalid); // [MQTT5-3.3.2-8] [MQTT5-3.3.2-9]
        }
        if publish.topic.is_empty() {
            let alias = alias.ok_or(Violation::TopicMissing)?; // [MQTT-4.7.3-1] [MQTT5-4.7.3-1]
            let topic = self.aliases.as_ref().and_then(|aliases| aliases.find_inbound(alias));
            return topic.map(Some).ok_or(Violation::AliasUnknown);
        }
        check_name(publish.topic, &TopicLimits::of(&cx.tenant.settings)).map_err(|error| {
            if error.is_limit() { Violation::TopicInvalid } else { Violation::TopicMalformed } // [MQTT-3.3.2-2]
        })?;
        if let Some(alias) = alias {
            self.aliases.get_or_insert_default().set_inbound(alias, publish.topic); // [MQTT5-3.3.2-12]
        }
        Ok(None)
    }

    /// Registers a QoS 1 or 2 PUBLISH. Returns `None` for a duplicate, which is not routed again; any reply to it is
    /// queued.
    ///
    /// # Errors
    /// Receive Maximum is exceeded, and is enforced for this client. For other clients memory is still bounded: reading
    /// pauses, and a QoS 2 publish that waits for PUBREL costs only its identifier.
    fn admit(&mut self, packet_id: PacketId, qos: QoS, dup: bool) -> Result<Option<PublishToken>, Violation> {
        let is_v5 = self.version == Version::V5;
        let (is_held, limit, unanswered_max) =
            (self.enforces_limits(), usize::from(self.receive_maximum), self.pending_publishes_max());
        let is_resumed = self.is_resumed();
        let inbound = self.inbound.get_or_insert_default();
        let qos2 = qos == QoS::ExactlyOnce;
        let known = match inbound.is_in_use(packet_id).then(|| inbound.known(packet_id, qos2)) {
            // The identifier is in use with the other QoS [MQTT5-2.2.1-3]. MQTT 3 has no code for that.
            Some(Known::New) if is_v5 => {
                inbound.queue_answer(packet_id, qos, Reason::PACKET_IDENTIFIER_IN_USE);
                return Ok(None);
            }
            // Some firmware picks identifiers at random. Without DUP this is another message.
            Some(Known::InProgress) if !qos2 && !dup => Known::New,
            known => known.unwrap_or(Known::New),
        };
        let uses_quota = matches!(known, Known::New | Known::Resumed);
        if is_held && uses_quota && inbound.window_used() >= limit {
            return Err(Violation::ReceiveMaximum); // [MQTT5-3.3.4-7]
        }
        match known {
            Known::New => {
                // Unacknowledged publishes are resent first on a new connection [MQTT-4.4.0-1] [MQTT5-4.4.0-1], but not
                // all clients set DUP.
                let dup = dup || (is_resumed && inbound.may_repeat(unanswered_max));
                return Ok(Some(inbound.begin(packet_id, qos, dup)));
            }
            // The acknowledgement of the first answers both.
            Known::InProgress => {}
            Known::Open => inbound.queue_answer(packet_id, qos, Reason::SUCCESS), // [MQTT-4.3.3-2] [MQTT5-4.3.3-10]
            Known::Resumed => {
                inbound.reopen(packet_id);
                inbound.queue_answer(packet_id, qos, Reason::SUCCESS);
            }
        }
        Ok(None)
    }

    /// Whether the connection continues an earlier session.
    fn is_resumed(&self) -> bool {
        self.inbox.as_deref().is_some_and(|inbox| inbox.present)
    }

    /// The number of unacknowledged publishes at which the driver stops reading. A client that respects Receive Maximum
    /// never reaches it, so its acknowledgements are always read.
    pub(super) fn pending_publishes_max(&self) -> usize {
        let receive_maximum = usize::from(self.receive_maximum);
        if self.version == Version::V5 { 2 * receive_maximum } else { receive_maximum }
    }

    /// The generic cell rate algorithm: on average at most the tenant's rate, with bursts of one second's worth.
    #[inline(always)]
    fn is_within_rate(&mut self, cx: &Cx<'_>) -> bool {
        let per_second = cx.tenant.settings.publish_rate_max;
        if per_second == 0 {
            return true;
        }
        let interval = Duration::from_secs(1) / per_second;
        let inbound = self.inbound.get_or_insert_default();
        let until = inbound.rate_until.max(cx.now) + interval;
        let admitted = until.since(cx.now) <= RATE_BURST;
        if admitted {
            inbound.rate_until = until;
        }
        admitted
    }

    #[inline(always)]
    fn check_denial(&mut self, cx: &Cx<'_>, publish: &Publish<'_>, topic: &str) -> Result<(), Denial> {
        let settings = &cx.tenant.settings;
        if publish.properties.payload_is_utf8
            && settings.payload_format_validation
            && core::str::from_utf8(publish.payload).is_err()
        {
            return Err(Denial::PayloadFormat); // [MQTT5-3.3.2.3.2]
        }
        let topic = if topic.starts_with('$') { checked_target(cx, topic).map_err(Denial::Delay)? } else { topic };
        if !self.may_publish(cx, topic, Manner::message(publish.qos, publish.retain)) {
            return Err(Denial::Permission);
        }
        Ok(())
    }

    /// # Errors
    /// The denial can only be reported by ending the session.
    fn deny(
        &mut self,
        cx: &Cx<'_>,
        denial: Denial,
        (topic, qos): (&str, QoS),
        token: Option<PublishToken>,
        out: &mut Outbox<'_>,
    ) -> Result<(), Violation> {
        let (answer, kind) = match denial {
            Denial::PayloadFormat if token.is_none() => return Err(Violation::PayloadFormat),
            Denial::PayloadFormat => (Answer::Send(Reason::PAYLOAD_FORMAT_INVALID), EventKind::BadPacket),
            Denial::Permission => (Answer::Send(Reason::NOT_AUTHORIZED), EventKind::PubActionDisallow),
            Denial::Topic => (Answer::Send(Reason::TOPIC_NAME_INVALID), EventKind::InvalidTopic),
            Denial::Delay(error) => {
                out.tally.delayed_refused += 1;
                (Answer::BadDelay(error), EventKind::InvalidTopic)
            }
            Denial::Payload(_) | Denial::Packet(_) => (Answer::TooLarge, EventKind::OversizePublish),
        };
        let cut = topic.char_indices().nth(SHOWN_TOPIC_CHARS).filter(|_| matches!(denial, Denial::Topic));
        let shown = cut.map_or(topic, |(end, _)| &topic[..end]);
        let mut event = self.event_of(kind, &detail(cx, denial, topic)).on(shown);
        event.qos = Some(qos);
        event.setting = match denial {
            Denial::Permission | Denial::Delay(_) => None,
            Denial::PayloadFormat => Some(&Setting::Tenant("payload_format_validation")),
            Denial::Topic => topic_limit(cx, topic),
            Denial::Payload(_) | Denial::Packet(_) => Some(&Setting::Tenant("payload_bytes_max")),
        };
        out.event(event);
        let Some(token) = token else { return Ok(()) };
        // [MQTT-3.3.5-2]: 3.x allows only a positive acknowledgement or closing.
        let violation = match denial {
            _ if self.version == Version::V5 => {
                self.complete(cx, token, answer, out);
                return Ok(());
            }
            Denial::Permission => {
                self.complete(cx, token, Answer::Send(Reason::SUCCESS), out);
                return Ok(());
            }
            Denial::Topic => Violation::TopicInvalid,
            Denial::Delay(_) => Violation::DelayInvalid,
            Denial::Payload(_) | Denial::Packet(_) => Violation::PayloadTooLarge,
            Denial::PayloadFormat => unreachable!("only MQTT 5 has a payload format"),
        };
        self.complete(cx, token, Answer::Nothing, out);
        Err(violation)
    }

    /// Answer to a [`PublishRequest`] with a token.
    pub fn handle_published(&mut self, cx: &Cx<'_>, token: PublishToken, result: Published, out: &mut Outbox<'_>) {
        if !self.is_connected() {
            return;
        }
        let is_v5 = self.version == Version::V5;
        let answer = match result {
            Published::Done { matched: false } if is_v5 => Answer::Send(Reason::NO_MATCHING_SUBSCRIBERS),
            Published::Done { .. } => Answer::Send(Reason::SUCCESS),
            Published::Failed(error) => {
                let why = match error {
                    PortError::QuotaExceeded => {
                        "a publish is refused: a session, a queue, a quota or a disk has no room"
                    }
                    _ => "a publish has failed: a node is slow or down",
                };
                self.event(EventKind::PubDistError, why, out);
                match error {
                    _ if !is_v5 => Answer::Nothing,
                    PortError::QuotaExceeded => Answer::Send(Reason::QUOTA_EXCEEDED),
                    PortError::NotOwner | PortError::Unavailable | PortError::Declined(_) => {
                        Answer::Send(Reason::IMPLEMENTATION_SPECIFIC_ERROR)
                    }
                }
            }
        };
        self.complete(cx, token, answer, out);
    }

    fn complete(&mut self, cx: &Cx<'_>, token: PublishToken, answer: Answer, out: &mut Outbox<'_>) {
        if let Some(inbound) = self.inbound.as_deref_mut() {
            inbound.complete(token, answer);
        }
        self.flush_acknowledgements(cx, out);
    }

    /// Sends the acknowledgements that are ready, in order [MQTT-4.6.0-2] [MQTT-4.6.0-3].
    fn flush_acknowledgements(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        while let Some(ready) = self.inbound.as_deref_mut().and_then(|inbound| inbound.next_ready()) {
            match ready.answer {
                Answer::Nothing => continue,
                Answer::TooLarge => {
                    let limit = cx.tenant.settings.payload_bytes_max;
                    let text = format!("the payload is larger than payload_bytes_max = {limit}");
                    self.refuse_with_text(&ready, Reason::QUOTA_EXCEEDED, &text, out);
                }
                Answer::BadDelay(error) => self.refuse_with_text(&ready, Reason::TOPIC_NAME_INVALID, error.text(), out),
                // No size check: this is no longer than the CONNACK, which fitted.
                Answer::Send(Reason::SUCCESS) => {
                    let kind = if ready.qos2 { AckKind::PubRec } else { AckKind::PubAck };
                    encode_ack(kind, ready.packet_id, &mut out.wire.bytes);
                }
                Answer::Send(reason) => {
                    self.acknowledge_publish(&ready, reason, &[], out);
                }
            }
            if cx.tenant.settings.debug_mode {
                self.event(if ready.qos2 { EventKind::PubReced } else { EventKind::PubAcked }, "", out);
            }
        }
        if !self.inbound.as_deref().is_some_and(|inbound| inbound.has_pending())
            && let Some(violation) = self.deferred_violation.take()
        {
            self.fail(cx, violation, out);
        }
    }

    /// PUBACK or PUBREC [MQTT-4.3.2-2] [MQTT-4.3.3-2] [MQTT5-4.3.2-4] [MQTT5-4.3.3-8]. Returns false if it exceeds the
    /// client's Maximum Packet Size.
    fn acknowledge_publish(&self, ready: &Ready, reason: Reason, properties: &[u8], out: &mut Outbox<'_>) -> bool {
        let ack = Ack { packet_id: ready.packet_id, reason, properties: Properties::new(properties) };
        self.send(&if ready.qos2 { Packet::PubRec(ack) } else { Packet::PubAck(ack) }, out)
    }

    /// For a refusal that no code explains. It has a reason string, if the client wants one [MQTT5-3.1.2-29] and it
    /// fits [MQTT5-3.4.2-2] [MQTT5-3.5.2-2].
    fn refuse_with_text(&self, ready: &Ready, reason: Reason, text: &str, out: &mut Outbox<'_>) {
        let mut block = Vec::new();
        if !self.flags.has(Flag::NoProblemInformation) {
            PropertyWriter::new(&mut block).str(PropertyId::ReasonString, text);
        }
        if !self.acknowledge_publish(ready, reason, &block, out) {
            self.acknowledge_publish(ready, reason, &[], out);
        }
    }

    /// PUBREL: the client has released a QoS 2 message.
    pub(super) fn handle_pubrel(&mut self, ack: &Ack<'_>, out: &mut Outbox<'_>) {
        let packet_id = ack.packet_id;
        let durable = self.has_durable_inbox();
        let known = match self.inbound.as_deref_mut() {
            // After PUBCOMP the client may reuse the identifier, so the inbox must delete it first.
            Some(inbound) if durable => match inbound.begin_release(packet_id) {
                Release::Begun => return out.effects.push(Effect::Release { packet_id }),
                Release::UnderWay => return,
                Release::Unknown => false,
            },
            Some(inbound) => inbound.release(packet_id),
            None => false,
        };
        // [MQTT-4.3.3-2] [MQTT5-4.3.3-11]: answered whether it is known or not; only MQTT 5 can say which.
        // In a resumed session the first PUBCOMP was probably lost, and clients would report 0x92 as a failed publish.
        // But some send PUBREL after a refusal too, and report only what PUBCOMP says.
        let has_refused = self.inbound.as_deref().is_some_and(|inbound| inbound.has_refused_qos2);
        let is_error = !known && (has_refused || !self.is_resumed()) && self.version == Version::V5;
        let reason = if is_error { Reason::PACKET_IDENTIFIER_NOT_FOUND } else { Reason::SUCCESS };
        self.send_pubcomp(packet_id, reason, out);
    }

    /// Answer to [`Effect::Release`]: the inbox has forgotten the identifier.
    pub fn handle_released(&mut self, packet_id: PacketId, out: &mut Outbox<'_>) {
        if !self.is_connected() {
            return;
        }
        if let Some(inbound) = self.inbound.as_deref_mut() {
            inbound.finish_release(packet_id);
        }
        self.send_pubcomp(packet_id, Reason::SUCCESS, out);
    }

    fn send_pubcomp(&self, packet_id: PacketId, reason: Reason, out: &mut Outbox<'_>) {
        self.send(&Packet::PubComp(Ack { packet_id, reason, properties: Properties::default() }), out);
    }

    /// Whether the client says that it has sent this unanswered publish before (DUP).
    pub fn is_resent(&self, token: PublishToken) -> bool {
        self.inbound.as_deref().is_some_and(|inbound| inbound.is_resent(token))
    }

    /// Packet identifier of a QoS 2 publish whose [`PublishRequest`] has not been answered, and whether its client says
    /// that it may have sent it before (DUP).
    pub fn qos2_publish(&self, token: PublishToken) -> Option<(PacketId, bool)> {
        self.inbound.as_deref()?.qos2_publish(token)
    }
}

/// Like [`Cx::target_of`], but an invalid delay is an error.
#[cold]
#[inline(never)]
fn checked_target<'t>(cx: &Cx<'_>, topic: &'t str) -> Result<&'t str, DelayError> {
    cx.delay_of(topic).map_or(Ok(topic), |parsed| parsed.map(|(_, target)| target))
}

/// The log text for a refused publish.
fn detail(cx: &Cx<'_>, denial: Denial, topic: &str) -> String {
    let settings = &cx.tenant.settings;
    let too_large = |what: &str, bytes: usize| {
        format!("refused: a {what} of {bytes} bytes, and payload_bytes_max is {}", settings.payload_bytes_max)
    };
    match denial {
        Denial::Payload(bytes) => too_large("payload", bytes),
        Denial::Packet(bytes) => too_large("packet", bytes),
        Denial::Topic => format!(
            "refused: a topic of {} bytes and {} levels, and topic_bytes_max is {}, topic_levels_max {}, topic_level_bytes_max {}",
            topic.len(),
            topic.split('/').count(),
            settings.topic_bytes_max,
            settings.topic_levels_max,
            settings.topic_level_bytes_max
        ),
        Denial::Delay(error) => format!("refused: {}", error.text()),
        Denial::PayloadFormat => Violation::PayloadFormat.detail().into(),
        Denial::Permission => String::new(),
    }
}

/// The limit that a topic or filter exceeds.
pub(super) fn topic_limit(cx: &Cx<'_>, topic: &str) -> Option<&'static Setting> {
    let settings = &cx.tenant.settings;
    if topic.len() > settings.topic_bytes_max as usize {
        Some(&Setting::Tenant("topic_bytes_max"))
    } else if topic.split('/').count() > settings.topic_levels_max as usize {
        Some(&Setting::Tenant("topic_levels_max"))
    } else {
        let is_long = |level: &str| level.len() > settings.topic_level_bytes_max as usize;
        topic.split('/').any(is_long).then_some(&Setting::Tenant("topic_level_bytes_max"))
    }
}

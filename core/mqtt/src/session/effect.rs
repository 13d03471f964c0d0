//! The session's inputs and outputs: the call context, the effects, and the outbox that collects them.

use super::PublishToken;
use crate::packet::PacketId;
use crate::reason::Reason;
use crate::topic::SYS_PREFIX;
use crate::wire::Wire;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::{Client, Transport};
use bifro_core::delayed::{self, Delay, DelayError};
use bifro_core::event::{DropReason, Event};
use bifro_core::ids::InboxSeq;
use bifro_core::jobs::Fate;
use bifro_core::message::Message;
use bifro_core::plugin::{AuthRequest, Authorizer, ClientCertificate};
use bifro_core::ports::{AttachTerms, DetachState, GroupName, InHand, InboxRequest, RetainedRest, SubOptions};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use core::net::SocketAddr;

/// What every call needs to know.
#[derive(Clone, Copy, Debug)]
pub struct Cx<'a> {
    /// The time.
    pub now: Instant,
    /// Tenant of the session; before authentication the default tenant.
    pub tenant: &'a TenantCtx,
    /// Checks permissions.
    pub authorizer: &'a dyn Authorizer,
    /// The tenant may use no more memory: new CONNECTs are refused with 0x97 (3.x: 3), and queues take nothing more.
    pub over_budget: bool,
    /// The clock for dates, if this node can store delayed messages.
    pub delays: Option<&'a Calendar>,
}

impl Cx<'_> {
    /// The delay and `TOPIC` of `$delayed/N/TOPIC`, unless that is an ordinary topic here.
    #[inline]
    pub fn delay_of<'t>(&self, topic: &'t str) -> Option<Result<(Delay, &'t str), DelayError>> {
        if !topic.starts_with('$') || !self.tenant.settings.delayed_publish {
            return None;
        }
        match self.delays {
            Some(calendar) => delayed::parse(topic, calendar.date(self.now)),
            None => topic.starts_with(delayed::PREFIX).then_some(Err(DelayError::NoDisk)),
        }
    }

    /// The topic that a message is for, now or later. Access rules apply to that.
    pub fn target_of<'t>(&self, topic: &'t str) -> &'t str {
        self.delay_of(topic).and_then(Result::ok).map_or(topic, |(_, target)| target)
    }
}

/// Where the machine's outputs go. One `Outbox` serves one session: its effects are carried out before those vectors
/// serve another one, so that neighbouring commits may be joined.
#[derive(Debug)]
pub struct Outbox<'a> {
    /// Bytes for the client.
    pub wire: &'a mut Wire,
    /// Everything else, in order.
    pub effects: &'a mut Vec<Effect>,
    /// What happened to messages, for the metrics; may be shared by all sessions of a shard.
    pub tally: &'a mut Tally,
    /// The connection is over its write high-water mark: QoS 0 is dropped, QoS 1 and 2 wait.
    pub congested: bool,
    /// Most bytes of queued messages to write at once, so that other connections get their share of a turn.
    pub share: usize,
}

impl Outbox<'_> {
    /// Adds an event.
    pub(super) fn event(&mut self, event: Event) {
        self.effects.push(Effect::Event(event));
    }

    /// A subscription is granted or resumed. `full` may begin with the name of a shared group.
    pub(super) fn note_subscription(&mut self, full: &str) {
        if full.contains(SYS_PREFIX) {
            self.effects.push(Effect::WantsSys);
        }
    }

    /// Commits one inbox message. Consecutive commits share one effect.
    #[inline]
    pub(super) fn commit(&mut self, seq: Option<InboxSeq>) {
        let Some(seq) = seq else { return };
        match self.effects.last_mut() {
            Some(Effect::Commit(done)) => done.push(seq),
            _ => self.effects.push(Effect::Commit(alloc::vec![seq])),
        }
    }
}

/// Counters of outbound messages. The driver moves them into its metric cells and resets them. Every message counts
/// once, even if [`Session::deliver`](super::Session::deliver) also returns its outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// PUBLISH packets put on the wire.
    pub publishes_sent: u32,
    /// Dropped: the connection was over its write high-water mark.
    pub dropped_slow: u32,
    /// Dropped: the session's queue was full.
    pub dropped_queue_full: u32,
    /// Dropped: larger than the client's Maximum Packet Size.
    pub dropped_oversize: u32,
    /// Messages whose blob no node has.
    pub dropped_payload_lost: u32,
    /// Dropped: expired.
    pub dropped_expired: u32,
    /// Dropped: no permission, or none any more.
    pub dropped_permission: u32,
    /// Publishes beyond a client's or tenant's publish rate.
    pub publish_rate_exceeded: u32,
    /// Publishes with an invalid delay.
    pub delayed_refused: u32,
}

impl Tally {
    /// Counts a drop.
    pub(super) const fn dropped(&mut self, reason: DropReason) {
        let cell = match reason {
            DropReason::ChannelError => &mut self.dropped_slow,
            DropReason::Overflow => &mut self.dropped_queue_full,
            DropReason::Oversize => &mut self.dropped_oversize,
            DropReason::PayloadLost => &mut self.dropped_payload_lost,
            DropReason::Expired => &mut self.dropped_expired,
            DropReason::NoSubPermission => &mut self.dropped_permission,
            DropReason::SessionClosed => return,
        };
        *cell = cell.wrapping_add(1);
    }
}

/// What is known of a connection before its first packet.
#[derive(Clone, Debug)]
pub struct Origin {
    /// Listener it arrived on.
    pub listener: u16,
    /// Transport.
    pub transport: Transport,
    /// Peer address.
    pub peer: Option<SocketAddr>,
    /// Why `peer` may not be the real client; see [`AuthRequest::elsewhere`].
    pub elsewhere: Option<Box<str>>,
    /// The certificate that the client proved to own.
    pub certificate: Option<ClientCertificate>,
    /// The server name that the client has asked for, in lower case.
    pub server_name: Option<Box<str>>,
    /// Random bits for an assigned client identifier.
    pub nonce: u128,
    /// Largest packet accepted before the client's tenant is known, in bytes. Bounds memory use before authentication.
    pub pre_auth_packet_bytes_max: u32,
}

/// Correlates a subscription, unsubscription or retained lookup with its completion; unique per session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u32);

/// An action for the driver.
#[derive(Debug)]
pub enum Effect {
    /// Ask the authentication chain; answer with [`Session::handle_auth`](super::Session::handle_auth).
    Authenticate(Box<AuthRequest>),
    /// The identity is established: from here on `Cx::tenant` is this tenant's. The driver interns the tenant named in
    /// the grant and answers at once with [`Session::handle_identified`](super::Session::handle_identified).
    Identify(Client),
    /// Become the owner of the client id; answer with
    /// [`Session::handle_registered`](super::Session::handle_registered).
    Register,
    /// Persistent session: attach to the inbox; answer with
    /// [`Session::handle_attached`](super::Session::handle_attached).
    Attach(AttachTerms),
    /// Transient session: delete the inbox an earlier session of the client may have left; answer with
    /// [`Session::handle_attached`](super::Session::handle_attached) and an empty
    /// [`Attached`](bifro_core::ports::Attached).
    Discard,
    /// A successful CONNACK is on the wire. Emitted once.
    Connected,
    /// Make a subscription (or replace the options of one); answer with
    /// [`Session::handle_subscribed`](super::Session::handle_subscribed).
    Subscribe {
        /// Identifies the completion.
        token: Token,
        /// Filter as the client wrote it.
        full: Box<str>,
        /// Options.
        options: SubOptions,
        /// A subscription with this full filter exists and is replaced.
        replaces: bool,
    },
    /// End a subscription; answer with [`Session::handle_unsubscribed`](super::Session::handle_unsubscribed).
    Unsubscribe {
        /// Identifies the completion.
        token: Token,
        /// Filter as the client wrote it.
        full: Box<str>,
    },
    /// A subscription to `$SYS` is granted or resumed. Statistics are published only for tenants that have one.
    WantsSys,
    /// An operator's change of a subscription is done, with the code that the client would have got. In order.
    Applied(Reason),
    /// Look up retained messages; answer with [`Session::handle_retained`](super::Session::handle_retained).
    FindRetained {
        /// Identifies the completion.
        token: Token,
        /// Filter without share prefix.
        filter: Box<str>,
        /// The cursor from the previous page, or `None` for the first page.
        rest: Option<Box<RetainedRest>>,
    },
    /// Publish the will now.
    PublishWill(Arc<Message>),
    /// Remove these finished messages from the inbox.
    Commit(Vec<InboxSeq>),
    /// As [`Effect::Commit`], for messages that the client may not read. Those of shared groups go to other members.
    HandBack(Vec<InboxSeq>),
    /// Send this request to the session's inbox, without an id. An answer, if one comes, is for
    /// [`Session::handle_answer`](super::Session::handle_answer).
    Ask(Box<InboxRequest>),
    /// The delivery of the job with this ticket has ended without success.
    JobEnded(InboxSeq, Fate),
    /// Report the received messages to the inbox's new leader.
    Reattach(InHand),
    /// PUBREC has arrived for a message of a durable inbox: store that in the inbox, then call
    /// [`Session::handle_held`](super::Session::handle_held).
    Hold {
        /// The message.
        seq: InboxSeq,
        /// The packet identifier it was sent with.
        packet_id: PacketId,
    },
    /// PUBREL has arrived: delete the identifier from the durable inbox, then call
    /// [`Session::handle_released`](super::Session::handle_released).
    Release {
        /// The identifier.
        packet_id: PacketId,
    },
    /// Detach from the inbox (persistent sessions only). Always before [`Effect::Unregister`].
    Detach {
        /// The state to hand back.
        state: Box<DetachState>,
        /// QoS 2 publishes that are still being routed. The driver waits for each, adds the identifiers of those that
        /// succeeded to `state.received_qos2`, and then detaches. The client resends them on its next connection, and a
        /// duplicate must not reach the subscribers again [MQTT-4.3.3-2] [MQTT5-4.3.3-10].
        undecided: Vec<(PublishToken, PacketId)>,
    },
    /// Give this message of a shared group to another member.
    Redeliver {
        /// Filter without prefix.
        filter: Box<str>,
        /// Group.
        group: GroupName,
        /// The message.
        message: Arc<Message>,
    },
    /// Release the client id, after detaching from the inbox. Only emitted after `Register`.
    Unregister,
    /// Credentials or identity changed by re-authentication.
    Reidentified(Client),
    /// Send what is on the wire, then close the connection. Always the last effect of a session.
    Close(Closed),
    /// Report an event. It is only for people to read: what the driver must do has an effect of its own.
    Event(Event),
}

/// Why a session ended, for metrics and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// The client sent DISCONNECT.
    ByClient,
    /// The transport closed or broke without DISCONNECT.
    Transport,
    /// The server ended it for this reason.
    Server(Reason),
    /// The CONNECT was refused for this reason.
    Refused(Reason),
    /// The peer broke the protocol.
    Violation(Reason),
}

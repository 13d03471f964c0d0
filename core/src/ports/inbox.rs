//! The parts of requests and answers about persistent sessions.

use super::{GroupMatch, SubOptions};
use crate::client::Client;
use crate::ids::{ConnRef, InboxSeq, RangeIdx, Slot, TenantIdx, keyed_hash};
use crate::message::{Message, QoS};
use crate::origins::group_id;
use crate::time::Instant;
use crate::wire;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

wire!(
    /// One queued message of an inbox.
    #[derive(Clone, Debug)]
    pub struct InboxMessage {
        /// Its sequence number, used to commit it. `None` for QoS 0 messages that were never stored.
        pub seq: Option<InboxSeq>,
        /// The message.
        pub message: Arc<Message>,
        /// QoS to deliver with: the lower of publish and subscription, the highest over all that matched.
        pub qos: QoS,
        /// Retain flag to deliver with.
        pub retain: bool,
        /// Ids of all subscriptions that matched, ascending.
        pub subscription_ids: smallvec::SmallVec<core::num::NonZeroU32, 1>,
        /// Check the permission again before delivery.
        pub check_delivery: bool,
    }
);

wire!(
    /// What an inbox hands to the connection that attaches to it.
    #[derive(Clone, Debug, Default)]
    pub struct Attached {
        /// An earlier session is resumed: Session Present.
        pub present: bool,
        /// Another user has a session with the same client id, so this one is stored under
        /// [`id_of_user`](crate::client::ClientInfo::id_of_user).
        #[since(V0_6)]
        pub is_apart: bool,
        /// Location of the inbox, for the caller's later requests.
        pub inbox: Option<(RangeIdx, Slot)>,
        /// Fences off earlier owners: every later request carries it.
        pub epoch: u64,
        /// The inbox outlives the process. It must store each step of a QoS 2 exchange before the client sees it:
        /// `Receive`, `Release`, `Hold`.
        pub durable: bool,
        /// Subscriptions of the session: full filter as the client wrote it, and options.
        pub subscriptions: Vec<(Box<str>, SubOptions)>,
        /// Packet ids of QoS 2 publishes received but not yet released.
        pub received_qos2: Vec<u16>,
        /// Messages that were in flight to the client, in the order they were first sent.
        pub in_flight: Vec<InFlight>,
        /// The sequence number of the first message that waits to be pushed, or of the next that will be stored.
        pub next: InboxSeq,
        /// The lookups that the last connection has not finished.
        #[since(V0_6)]
        pub lookups: Vec<OpenLookup>,
        /// The delayed will of a session that this connection has ended, and its client. The connection publishes it,
        /// so that it goes before the connection's own messages. Only without storage.
        #[since(V0_6)]
        pub will: Option<(Client, Arc<Message>)>,
    }
);

wire!(
    /// A subscription that has not got all its retained messages.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OpenLookup {
        /// The filter as the client wrote it.
        pub full: Box<str>,
        /// Where the next page begins; `None` for the first.
        pub rest: Option<Box<super::RetainedRest>>,
        /// The [`Cut::seq`] of the subscription, if it is known.
        pub cut: Option<InboxSeq>,
    }
);

wire!(
    /// A subscription that is made.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Subscribed {
        /// The filter was subscribed already.
        pub existed: bool,
        /// `None` only from a leader that has not sent it.
        #[since(V0_6)]
        pub cut: Option<Cut>,
    }
);

wire!(
    /// Where a subscription begins in its session's queue. Its retained messages belong there.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Cut {
        /// The messages before this one are older than the subscription, and the others are newer.
        pub seq: InboxSeq,
        /// Older messages were still waiting to be pushed. They may expire, be cleared or be lost instead.
        pub has_backlog: bool,
        /// Some of them have QoS 0. The inbox may push those early, and without their sequence number.
        pub has_qos0: bool,
    }
);

wire!(
    /// A message in flight to a client whose connection went away.
    #[derive(Clone, Debug)]
    pub struct InFlight {
        /// Packet id it was sent with, and is sent again with [MQTT-4.4.0-1].
        pub packet_id: core::num::NonZeroU16,
        /// QoS 2: PUBREC has arrived, PUBREL is what has to be sent again. The message is not needed any more.
        pub released: bool,
        /// The message.
        pub message: InboxMessage,
    }
);

wire!(
    /// A message that a connection leaves behind.
    #[derive(Clone, Debug)]
    pub enum Left {
        /// The inbox stores it under this sequence number.
        Stored(InboxSeq),
        /// It did not come from the inbox, for example a retained message. The inbox stores it now.
        Unstored(Box<InboxMessage>),
    }
);

wire!(
    /// The messages that a connection has received from its inbox. A new leader does not push them again.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct InHand {
        /// Pushed, and not acknowledged yet.
        pub seqs: Vec<InboxSeq>,
        /// One past the last pushed message. Earlier ones that are not in `seqs` are acknowledged.
        pub next: InboxSeq,
    }
);

wire!(
    /// The state that a closing connection hands back to its inbox.
    #[derive(Clone, Debug, Default)]
    pub struct DetachState {
        /// The messages it has received from the inbox.
        pub in_hand: InHand,
        /// Packet ids of QoS 2 publishes received but not yet released.
        pub received_qos2: Vec<u16>,
        /// In flight to the client, in the order first sent: packet id, PUBREC seen, message.
        pub in_flight: Vec<(core::num::NonZeroU16, bool, Left)>,
        /// Retained messages that were not sent yet, in order.
        pub waiting: Vec<InboxMessage>,
        /// The lookups of the retained messages behind those. The inbox keeps their progress in memory only.
        #[since(V0_6)]
        pub lookups: Vec<OpenLookup>,
        /// Will to publish when its delay is over or the session ends, whichever comes first [MQTT5-3.1.3-9].
        pub will: Option<(core::time::Duration, Arc<Message>)>,
        /// Session Expiry Interval from now, in seconds; `u32::MAX` = never [MQTT5-3.1.2.11.2]. 0 ends the session now.
        pub expiry_s: u32,
    }
);

wire!(
    /// The parameters of an attach request.
    #[derive(Clone, Debug, Default)]
    pub struct AttachTerms {
        /// Ends the existing session, and begins a new one.
        pub clean_start: bool,
        /// The Session Expiry Interval if the process ends before the connection, in seconds; `u32::MAX` = never.
        pub expiry_s: u32,
        /// The will to publish if the process ends before the connection.
        pub will: Option<FutureWill>,
    }
);

wire!(
    /// The will of a connection that is still open.
    #[derive(Clone, Debug)]
    pub struct FutureWill {
        /// From the end of the connection to the publication.
        pub delay: core::time::Duration,
        /// From the publication to the message's expiry [MQTT5-3.1.3.2.4].
        pub expiry: Option<core::time::Duration>,
        /// What is published.
        pub message: Arc<Message>,
    }
);

impl FutureWill {
    /// The will of a connection that has ended: when it is due, and what is published then.
    pub fn due(&self, ended_at: Instant) -> (Instant, Arc<Message>) {
        let at = ended_at + self.delay;
        let expiry_at = self.expiry.map(|expiry| at + expiry);
        (at, crate::message::MessageView { expiry_at, ..self.message.view() }.to_message())
    }
}

wire!(
    /// A QoS 2 publish, as the inbox of its client knows it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
    pub struct Origin {
        /// The publisher's inbox.
        pub inbox: (RangeIdx, Slot),
        /// From [`Attached::epoch`].
        pub epoch: u64,
        /// The publish's packet identifier.
        pub packet_id: u16,
        /// Increases with each publish of a connection, from any start. A retry keeps its number.
        pub nth: u64,
        /// The shared group that this copy is for ([`group_id`]). 0 for the copy to all other receivers.
        #[since(V0_6)]
        pub group: u64,
        /// For a group's copy, the number of the attempt. It comes from the same counter as `nth`.
        pub attempt: u64,
    }
);

const NO_HOME: RangeIdx = RangeIdx(u16::MAX);

impl Origin {
    /// The origin of a first attempt, for the receivers outside groups.
    #[must_use]
    pub const fn new(inbox: (RangeIdx, Slot), epoch: u64, packet_id: u16, nth: u64) -> Self {
        Self { inbox, epoch, packet_id, nth, group: 0, attempt: nth }
    }

    /// The origin of a message that no inbox has received from its client. `name` must be unique within `home`, the
    /// range that stores the message.
    ///
    /// It has the form of all origins. No client has the packet identifier 0.
    #[must_use]
    pub fn numbered(home: Option<RangeIdx>, leadership: u64, name: [u64; 3]) -> Self {
        let number = keyed_hash(0, &[name.map(u64::to_le_bytes).as_flattened()]);
        let slot = Slot { index: (number >> 32) as u32, generation: number as u32 };
        Self::new((home.unwrap_or(NO_HOME), slot), leadership, 0, 0)
    }

    /// Whether it comes from [`Self::numbered`].
    #[must_use]
    pub const fn is_numbered(&self) -> bool {
        self.packet_id == 0
    }

    /// The range of the sender, if it has one.
    #[must_use]
    pub fn home(&self) -> Option<RangeIdx> {
        Some(self.inbox.0).filter(|range| *range != NO_HOME)
    }

    /// The origin of the copy for a group.
    #[must_use]
    pub fn for_group(self, group: &GroupMatch) -> Self {
        Self { group: group_id(&group.filter, &group.group), ..self }
    }
}

wire!(
    /// A process was about to give a publish to one of its connections, for a group; see
    /// [`InboxRequest::Give`](super::InboxRequest::Give).
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Given {
        /// [`Origin::group`].
        pub group: u64,
        /// Chosen at random by the process at its start; see [`Node::nonce`](crate::nodes::Node::nonce).
        pub nonce: u64,
    }
);

wire!(
    /// A claim to own an inbox. It is valid while it matches the result of the latest attach.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct OwnerRef {
        /// The inbox.
        pub inbox: Slot,
        /// Epoch of the attach.
        pub epoch: u64,
    }
);

/// The connection that owns an inbox.
#[derive(Clone, Copy, Debug)]
pub struct InboxOwner<'a> {
    /// The connection.
    pub conn: ConnRef,
    /// Its client.
    pub client: &'a Client,
    /// Its tenant.
    pub tenant: TenantIdx,
    /// From [`Attached::inbox`].
    pub inbox: (RangeIdx, Slot),
    /// From [`Attached::epoch`].
    pub epoch: u64,
}

impl InboxOwner<'_> {
    /// What its requests carry.
    pub const fn claim(&self) -> OwnerRef {
        OwnerRef { inbox: self.inbox.1, epoch: self.epoch }
    }
}

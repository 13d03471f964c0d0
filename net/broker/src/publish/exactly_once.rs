//! An *exchange* is a QoS 2 publish of a client with a durable inbox. It is accepted exactly once, even if processes
//! die in the middle.
//!
//! ```text
//! Taking ──all receivers have it──► Noting ──the client's inbox has the identifier──► Forgetting ──► PUBREC
//!    └── refused ─────────────────────────────────────────────────────────────────────────┘   (with an error)
//! ```
//! 1. *Taking*: each range that stores the message notes its [`Origin`]. A retry or a repetition by the client finds
//!    the note and is not stored again. Shards do the same for connections without an inbox ([`super::delivered`]).
//! 2. *Noting*: the publisher's own inbox stores the packet identifier. From now on it recognises repetitions.
//! 3. *Forgetting*: all notes are deleted. PUBREC waits for that, because the client must not reuse the identifier
//!    while a note exists [MQTT-4.3.3-2] [MQTT5-4.3.3-10]. If the client leaves first, its next attach deletes them.
//!
//! Other nodes reply with the ranges that have a note. If a reply is lost, all ranges and nodes are asked to forget.
//! If the client leaves during *taking*, retries stop and the notes stay for its repetition, on any node.

use super::event::Awaited;
use super::outbox::Destination;
use super::pending::{Ack, Waiter};
use super::{Driver, NodeReply, Router, ServiceRequest};
use crate::mutation::Mutation;
use bifro_core::client::Version;
use bifro_core::delivered::Over;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, Slot};
use bifro_core::inquiry::{Groups, Holder};
use bifro_core::ports::{Given, InboxRequest, Origin, PortError};
use bifro_mqtt::session::PublishToken;
use smallvec::SmallVec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Taking,
    Noting,
    Forgetting,
}

/// Who may have a note.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    ranges: SmallVec<RangeIdx, 4>,
    nodes: SmallVec<NodeIdx, 2>,
    /// The shards of this node.
    live: bool,
}

/// The state of one exchange, or of a [numbered](super::numbered) message.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) origin: Origin,
    /// Which shared groups have the message; see [`super::inquiry`].
    pub(super) groups: Groups,
    /// Processes that may have given it to a member, if no range notes that.
    pub(super) given: Vec<Given>,
    phase: Phase,
    pub(super) holders: Holders,
    /// The client or an earlier leader may have sent it before.
    is_repeated: bool,
    /// The client will repeat it even if it fails: it speaks MQTT 3 [MQTT-4.4.0-1], or has a newer connection.
    will_be_repeated: bool,
    /// Some receiver may have it.
    is_handed_out: bool,
    /// A part was lost, so `holders` is not complete.
    pub(super) is_in_doubt: bool,
}

impl Exchange {
    /// That of a forwarded publish ends after *taking*: the publisher's node does the rest.
    pub(super) fn new(origin: Origin, is_repeated: bool) -> Box<Self> {
        Box::new(Self {
            origin,
            groups: Groups::of(is_repeated),
            given: Vec::new(),
            phase: Phase::Taking,
            holders: Holders::default(),
            is_repeated,
            will_be_repeated: true,
            is_handed_out: false,
            is_in_doubt: false,
        })
    }

    /// Records that `holder` may note the origin, and returns the origin.
    pub(super) fn add_holder(&mut self, holder: Holder) -> Origin {
        let Holders { ranges, nodes, live } = &mut self.holders;
        match holder {
            Holder::Live => *live = true,
            Holder::Range(range) if !ranges.contains(&range) => ranges.push(range),
            Holder::Node(node) if !nodes.contains(&node) => nodes.push(node),
            Holder::Range(_) | Holder::Node(_) => {}
        }
        self.hand_out()
    }

    /// The reply that names the holders on this node, if there are any.
    pub(super) fn noted(&self) -> Option<NodeReply<'_>> {
        let Holders { ranges, live, .. } = &self.holders;
        (*live || !ranges.is_empty()).then_some(NodeReply::Noted { live: *live, ranges })
    }

    /// The groups found so far, during an inquiry.
    pub(super) fn found(&self) -> Option<&[u64]> {
        match &self.groups {
            Groups::Asking { found, .. } => Some(found),
            Groups::Unknown | Groups::Known(_) => None,
        }
    }

    /// Whether only the notes are left to delete.
    pub(super) fn is_noted(&self) -> bool {
        self.phase == Phase::Forgetting
    }

    pub(super) fn part_failed(&mut self, error: PortError) {
        self.is_in_doubt |= error == PortError::Unavailable && self.phase == Phase::Taking;
        self.will_be_repeated |= error == PortError::NotOwner;
    }

    /// Whether its range is deleting a stored internal publish, and no earlier leader has sent it.
    pub(super) fn is_unstored(&self) -> bool {
        self.phase == Phase::Noting && !self.is_repeated
    }

    /// The answer of a destination is lost.
    pub(super) fn doubt(&mut self, to: Destination) {
        self.is_in_doubt = true;
        match to {
            Destination::Range(range) => _ = self.add_holder(Holder::Range(range)),
            Destination::Node(node) => _ = self.add_holder(Holder::Node(node)),
            Destination::Group(..) | Destination::All => self.groups = Groups::Unknown,
        }
    }

    /// Records that a receiver is sent the message, and returns the origin.
    pub(super) const fn hand_out(&mut self) -> Origin {
        self.is_handed_out = true;
        self.origin
    }

    pub(super) const fn over(&self, has_failed: bool) -> Over {
        Over { origin: self.origin, others: Vec::new(), in_doubt: has_failed || self.is_in_doubt }
    }

    /// Whether the deadline is suspended. A receiver may have the message, and a client that misses the error would
    /// send it again. Or the inbox may have the identifier, and would take the next message with it for a repetition.
    pub(super) fn must_not_fail(&self) -> bool {
        (self.is_handed_out || self.is_repeated || self.phase != Phase::Taking) && !self.origin.is_numbered()
    }
}

impl Router {
    /// Begins an exchange, if the session of this QoS 2 publish has a durable inbox.
    pub(super) fn begin_exchange(&mut self, conn: Slot, token: PublishToken, driver: &mut impl Driver) -> Ack {
        let waiter = Waiter::Session(conn, token);
        let Some(qos2) = driver.qos2_publish(conn, token) else { return Ack::Direct(waiter) };
        let origin = Origin::new(qos2.inbox, qos2.epoch, qos2.packet_id, driver.next_id().0);
        let mut exchange = Exchange::new(origin, qos2.is_repeated);
        exchange.will_be_repeated = qos2.version != Version::V5;
        Ack::Pending(self.enter(waiter, Some(exchange), driver))
    }

    pub(super) fn exchange(&mut self, id: ReqId) -> Option<&mut Exchange> {
        self.pending.get_mut(&id)?.exchange.as_deref_mut()
    }

    pub(super) fn exchange_of(&mut self, ack: Ack) -> Option<&mut Exchange> {
        self.exchange(ack.id()?)
    }

    /// Whether a message may leave this shard now. An exchange waits until its connection is known to own its inbox:
    /// the client may have moved to another node, repeated the publish there, and completed it. For the same reason, an
    /// internal publish waits until its range is known to be led here.
    pub(super) fn may_send(&self, ack: Ack, driver: &impl Driver) -> bool {
        let Some((id, pending)) = ack.id().and_then(|id| self.pending.get_key_value(&id)) else { return true };
        match pending.waiter {
            Waiter::Session(conn, _) => !pending.is_exchange() || driver.owns_inbox(conn),
            Waiter::InternalPublish => self.internals[id].is_led_here(driver),
            Waiter::Node(_) | Waiter::Operator(_) | Waiter::Barrier(_) | Waiter::Receipt => true,
        }
    }

    /// All parts of an exchange are done. Begins its next phase, or returns false if it has none.
    pub(super) fn advance_exchange(&mut self, id: ReqId, driver: &mut impl Driver) -> bool {
        let Some(pending) = self.pending.get_mut(&id) else { return false };
        let (is_exchange, Some(exchange)) = (pending.is_exchange(), &mut pending.exchange) else { return false };
        if !is_exchange {
            let is_taken = exchange.phase == Phase::Taking && pending.failed.is_none();
            return is_taken && self.await_unstoring(id, driver);
        }
        pending.kept = None;
        match (exchange.phase, pending.failed.is_some()) {
            (Phase::Taking, false) if Mutation::SkipNoting.is_planted() => self.forget_notes(id, false, driver),
            (Phase::Taking, false) => {
                (exchange.phase, pending.parts) = (Phase::Noting, 1);
                let request = ServiceRequest::Inbox(exchange.origin.inbox.0, InboxRequest::Receive(exchange.origin));
                self.ask(request, Awaited::Part(id), driver);
            }
            (Phase::Taking, true) if !exchange.will_be_repeated && !pending.waiter.has_left(driver) => {
                // The publisher's own inbox may have noted a group member.
                exchange.add_holder(Holder::Range(exchange.origin.inbox.0));
                self.forget_notes(id, true, driver);
            }
            (Phase::Noting, false) => self.forget_notes(id, false, driver),
            // After a failure the notes stay for the client's repetition.
            (Phase::Taking | Phase::Noting, true) | (Phase::Forgetting, _) => {}
        }
        let Some(pending) = self.pending.get_mut(&id) else { return false };
        if pending.parts == 0 {
            pending.exchange = None;
        }
        pending.parts > 0
    }

    /// For a stored internal publish, *noting* is its deletion. Returns false for any other message.
    fn await_unstoring(&mut self, id: ReqId, driver: &mut impl Driver) -> bool {
        let is_stored = self.unstore(id, Some(id), driver);
        if is_stored && let Some(exchange) = self.exchange(id) {
            exchange.phase = Phase::Noting;
            self.add_parts(id, 1);
        }
        is_stored
    }

    /// Asks everybody who may have a note to delete it.
    fn forget_notes(&mut self, id: ReqId, has_failed: bool, driver: &mut impl Driver) {
        let Some(exchange) = self.exchange(id) else { return };
        exchange.phase = Phase::Forgetting;
        let (over, mut holders) = (exchange.over(has_failed), exchange.holders.clone());
        // An earlier copy may have gone to subscribers that have left since.
        if exchange.is_in_doubt || exchange.is_repeated {
            let ranges = (0..driver.cluster().inbox_ranges).map(RangeIdx).collect();
            holders = Holders { ranges, nodes: self.live_nodes(), live: true };
        }
        if !Mutation::KeepNotes.is_planted() {
            self.ask_to_forget(holders, over, Some(id), driver);
        }
    }

    /// `publish` waits for the answers.
    pub(super) fn ask_to_forget(
        &mut self,
        holders: Holders,
        over: Over,
        publish: Option<ReqId>,
        driver: &mut impl Driver,
    ) {
        let mut parts = 0;
        for range in holders.ranges {
            let request = InboxRequest::Forget { origin: over.origin, in_doubt: over.in_doubt };
            self.ask_for(publish, ServiceRequest::Inbox(range, request), driver);
            parts += 1;
        }
        for node in holders.nodes {
            parts += u32::from(self.forget_on_node(node, &over, publish, driver));
        }
        if let Some(id) = publish {
            self.add_parts(id, parts);
        }
        if holders.live {
            self.forget_on_shards(&over, publish, driver);
        }
    }
}

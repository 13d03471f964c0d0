//! One link: a QUIC connection with its greeting and its lanes.
//!
//! ```text
//!  Unproven ──(both greetings verified)──► Up ──┐
//!     └────────────(lost, refused, late)────────┴──► Down ──(drained)──► forgotten
//! ```
//! Invariants:
//! - before the peer's proof nothing is read but its greeting, and QUIC holds at most [`UNPROVEN_WINDOW_BYTES`] for it;
//! - the acceptor greets only after it has verified the dialler, so unauthenticated peers get no proof;
//! - a link goes down once, and produces no events afterwards;
//! - it ends [`LinkLimits::idle`](super::LinkLimits::idle) after the last packet from the peer, whatever the round-trip
//!   time. Leases depend on that.
//!
//! [`UNPROVEN_WINDOW_BYTES`]: super::limits::UNPROVEN_WINDOW_BYTES

use super::bulk::{BulkRate, Packets};
use super::hello;
use super::lane::{Blocks, Incoming, RECEIPTS, STREAMS, next_message, priority};
use super::limits::LINK_WINDOW_BYTES;
use super::relay::{Place, Ways};
use super::secret::End;
use super::{Lane, LinkCounters, LinkEvent, LinkId, LinksConfig, tls, version};
use bifro_core::ids::ClusterId;
use bifro_core::timing::LINK_OVERDUE;
use bytes::Bytes;
use quinn_proto::{
    Connection, ConnectionError, Dir, Event, ReadError, ReadableError, Side, StreamEvent, StreamId, VarInt, WriteError,
};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Why this end closes a link.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseCause {
    #[error("the peer does not speak bifro-links, or speaks an unsupported version")]
    Foreign,
    #[error("the cluster's secret was not proven: check that cluster.secret_file is the same on all nodes")]
    Unproven,
    #[error("this node belongs to the cluster {ours}, and the peer to {theirs}")]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    #[error("the secret was not proven in time")]
    Late,
    #[error("the peer has been silent for too long")]
    Silent,
    #[error("a message of {bytes} bytes was announced; the limit is {most}")]
    TooLong { bytes: usize, most: usize },
    #[error("a lane was ended")]
    LaneEnded,
    #[error("{0}")]
    Closed(String),
}

impl CloseCause {
    /// QUIC's application error code.
    fn code(&self) -> VarInt {
        VarInt::from_u32(match self {
            Self::Closed(_) => 0,
            Self::Unproven => 1,
            Self::Foreign => 2,
            Self::Late => 3,
            Self::TooLong { .. } => 4,
            Self::LaneEnded => 5,
            Self::OtherCluster { .. } => 6,
            Self::Silent => 7,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unproven,
    Up,
    Down,
}

/// The parts of the endpoint that a link uses.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a LinksConfig,
    pub(super) counters: &'a mut LinkCounters,
    pub(super) events: &'a mut Vec<LinkEvent>,
    pub(super) ways: &'a mut Ways,
    /// The last foreign cluster that was logged, to avoid repeating the warning.
    pub(super) logged_cluster: &'a mut Option<ClusterId>,
    /// Leave incoming messages in QUIC's buffers for now, unless they are urgent.
    pub(super) is_held: bool,
}

/// A connection to one shard of another node.
pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) connection: Connection,
    /// Something has to be written or sent.
    pub(super) dirty: bool,
    /// The connection may have events to poll.
    pub(super) touched: bool,
    /// The other end, if it is known and may understand relays.
    pub(super) peer: Option<Place>,
    /// The last datagram has come through a relay.
    pub(super) is_heard_by_relay: bool,
    address: SocketAddr,
    end: End,
    stage: Stage,
    /// The peer has proven the secret.
    proven: bool,
    /// The handshake deadline.
    deadline: Instant,
    /// The number of frames received, and when it was last seen to increase.
    received: (u64, Instant),
    /// The number of frames sent that need an acknowledgement, and of acknowledgements received.
    asked: u64,
    acknowledgements: u64,
    /// When the next acknowledgement is overdue, if one is expected.
    overdue_at: Option<Instant>,
    /// The part of the peer's greeting received so far.
    greeting: Vec<u8>,
    outgoing: [Blocks; STREAMS],
    incoming: [Incoming; STREAMS],
    readable: [bool; STREAMS],
    /// `None` until there is bulk data.
    bulk_rate: Option<BulkRate>,
}

impl Link {
    pub(super) fn new(id: LinkId, connection: Connection, now: Instant, deadline: Instant) -> Self {
        let end = if connection.side().is_client() { End::Dialler } else { End::Acceptor };
        Self {
            id,
            address: connection.remote_address(),
            connection,
            dirty: false,
            touched: false,
            end,
            stage: Stage::Unproven,
            proven: false,
            deadline,
            received: (0, now),
            peer: None,
            is_heard_by_relay: false,
            asked: 0,
            acknowledgements: 0,
            overdue_at: None,
            greeting: Vec::new(),
            outgoing: Default::default(),
            incoming: Default::default(),
            readable: [false; STREAMS],
            bulk_rate: None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.stage == Stage::Up
    }

    /// Whether it counts against the limit of unproven incoming links. It does until it is proven or removed.
    pub(super) fn is_unproven_incoming(&self) -> bool {
        self.end == End::Acceptor && !self.proven
    }

    /// Whether there may be received messages that have not been reported.
    pub(super) fn has_unread(&self) -> bool {
        self.stage == Stage::Up && self.readable.contains(&true)
    }

    /// Bytes that QUIC has not taken over yet.
    pub(super) fn queued(&self, lane: Lane) -> usize {
        self.outgoing[lane.index()].queued()
    }

    /// The send queue of a lane.
    pub(super) fn outgoing(&mut self, lane: Lane) -> &mut Blocks {
        &mut self.outgoing[lane.index()]
    }

    /// When the link's next timer is due.
    pub(super) fn timeout(&mut self, idle: Duration) -> Option<Instant> {
        let quic = self.connection.poll_timeout();
        let own = match self.stage {
            Stage::Unproven => Some(self.deadline),
            Stage::Up => Some(self.received.1 + idle),
            Stage::Down => None,
        };
        quic.into_iter()
            .chain(own)
            .chain(self.overdue_at)
            .chain(self.bulk_rate.as_ref().and_then(|rate| rate.due_at))
            .min()
    }

    /// Records whether new frames have arrived. Every packet from an idle peer has one of these kinds.
    fn record_activity(&mut self, context: &mut Context<'_>) {
        let frames = self.connection.stats().frame_rx;
        let received = frames.acks + frames.ping + frames.stream;
        if received != self.received.0 {
            self.received = (received, context.now);
        }
        if std::mem::replace(&mut self.acknowledgements, frames.acks) != frames.acks {
            self.overdue_at = None;
            if let Some(peer) = self.peer.filter(|_| !self.is_heard_by_relay) {
                context.ways.handle_acknowledgement(peer);
            }
        }
    }

    /// Counts sent datagrams of `bytes` in all, and records whether the peer must acknowledge them.
    pub(super) fn record_sending(&mut self, now: Instant, bytes: usize) {
        if let Some(rate) = self.bulk_rate.as_mut().filter(|_| !self.outgoing[Lane::Bulk.index()].is_empty()) {
            rate.earn(bytes);
        }
        let frames = self.connection.stats().frame_tx;
        let asked = frames.crypto + frames.ping + frames.stream;
        if std::mem::replace(&mut self.asked, asked) != asked {
            self.overdue_at.get_or_insert(now + LINK_OVERDUE);
        }
    }

    /// Returns the peer if its acknowledgement is overdue. The next retransmission begins a new wait.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Option<Place> {
        self.overdue_at.take_if(|at| *at <= now).and(self.peer).filter(|_| self.stage != Stage::Down)
    }

    /// Handles the timers that are due.
    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        self.connection.handle_timeout(context.now);
        if let Some(rate) = &mut self.bulk_rate {
            rate.due_at.take_if(|at| *at <= context.now);
        }
        if self.stage == Stage::Unproven && context.now >= self.deadline {
            return self.fail(context, &CloseCause::Late);
        }
        // QUIC extends its idle timeout to three retransmission timeouts, which grow whenever the peer pauses. So the
        // exact limit is enforced here.
        self.record_activity(context);
        if self.stage == Stage::Up && context.now >= self.received.1 + context.config.limits.idle {
            self.fail(context, &CloseCause::Silent);
        }
    }

    /// Handles QUIC's events. Messages that arrived before the connection was lost are still reported.
    pub(super) fn progress(&mut self, context: &mut Context<'_>) {
        self.record_activity(context);
        let mut lost = None;
        while let Some(event) = self.connection.poll() {
            match event {
                Event::Connected if self.end == End::Dialler => self.greet(context),
                Event::Stream(StreamEvent::Opened { .. }) => self.readable = [true; STREAMS],
                Event::Stream(StreamEvent::Readable { id }) => {
                    self.readable[(id.index() as usize).min(STREAMS - 1)] = true
                }
                Event::ConnectionLost { reason } => lost = Some(reason),
                _ => {}
            }
        }
        if let Err(refusal) = self.receive(context) {
            self.fail(context, &refusal);
        }
        if let Some(reason) = lost {
            let refusal = tls::refusal(&reason);
            if let Some(reason) = &refusal {
                tracing::warn!(address = %self.address, reason, "a link to another node was refused");
            }
            self.go_down(context, refusal.unwrap_or_else(|| describe(&reason)));
        }
    }

    /// Writes queued data to the streams. Only the peer can cause a stream error.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) {
        if self.stage != Stage::Down && self.write_streams(context.now, context.config.me.shards).is_err() {
            self.fail(context, &CloseCause::LaneEnded);
        }
    }

    fn write_streams(&mut self, now: Instant, shards: u16) -> Result<(), WriteError> {
        let (side, distance, bulk_bytes) = (self.connection.side(), self.connection.min_rtt(), self.queued(Lane::Bulk));
        let mut write = |index: usize, bytes_max| match &mut self.outgoing[index] {
            blocks if blocks.is_empty() => Ok(0),
            blocks => blocks.flush(&mut self.connection.send_stream(stream(side, index)), bytes_max),
        };
        for index in [Lane::Control.index(), Lane::Urgent.index(), RECEIPTS] {
            write(index, usize::MAX)?;
        }
        if bulk_bytes == 0 {
            return Ok(());
        }
        self.bulk_rate.take_if(|rate| rate.is_stale(now));
        let rate = self.bulk_rate.get_or_insert_with(|| BulkRate::new(now, shards, distance));
        rate.send(now, bulk_bytes, |bytes_max| write(Lane::Bulk.index(), bytes_max))
    }

    /// Closes the link and sends the reason to the peer.
    pub(super) fn fail(&mut self, context: &mut Context<'_>, refusal: &CloseCause) {
        if self.stage == Stage::Down {
            return;
        }
        let reason = refusal.to_string();
        self.connection.close(context.now, refusal.code(), Bytes::from(reason.clone()));
        if matches!(refusal, CloseCause::Unproven) {
            context.counters.proofs_refused += 1;
            tracing::warn!(address = %self.address, reason, "a link to another node was refused");
        }
        if let CloseCause::OtherCluster { theirs, .. } = refusal
            && context.logged_cluster.replace(*theirs) != Some(*theirs)
        {
            tracing::warn!(address = %self.address, reason, "a link to a node of another cluster was refused");
        }
        self.go_down(context, reason);
    }

    fn go_down(&mut self, context: &mut Context<'_>, reason: String) {
        let was_up = match self.stage {
            Stage::Down => return,
            Stage::Up => true,
            Stage::Unproven => {
                context.counters.handshakes_failed += 1;
                false
            }
        };
        self.stage = Stage::Down;
        self.outgoing = Default::default();
        self.incoming = Default::default();
        if was_up || self.end == End::Dialler {
            context.events.push(LinkEvent::Down { link: self.id, was_up, reason });
        }
    }

    /// Opens the streams and queues the greeting.
    fn greet(&mut self, context: &mut Context<'_>) {
        if version::negotiated(&self.connection, context.config.versions).is_none() {
            return self.fail(context, &CloseCause::Foreign);
        }
        for index in 0..STREAMS {
            let id = stream(self.connection.side(), index);
            if self.connection.streams().open(Dir::Uni) != Some(id) {
                return self.fail(context, &CloseCause::Foreign);
            }
            let set = self.connection.send_stream(id).set_priority(priority(index));
            debug_assert!(set.is_ok(), "just opened");
        }
        let session = self.connection.crypto_session();
        let export = |output: &mut [u8], label: &[u8], about: &[u8]| {
            session.export_keying_material(output, label, about).is_ok()
        };
        let Some(proof) = context.config.secret.proof(self.end, export) else {
            return self.fail(context, &CloseCause::Foreign);
        };
        self.outgoing[Lane::Control.index()].push_raw(&hello::encode(&context.config.me, &proof));
    }

    /// Reads the greeting or messages, depending on the stage.
    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), CloseCause> {
        if self.stage == Stage::Unproven && std::mem::take(&mut self.readable[Lane::Control.index()]) {
            self.receive_greeting(context)?;
        }
        if self.stage == Stage::Up {
            for lane in Lane::ALL {
                let is_held = context.is_held && lane != Lane::Urgent;
                if !is_held && std::mem::take(&mut self.readable[lane.index()]) {
                    self.receive_messages(lane, context)?;
                }
            }
            if std::mem::take(&mut self.readable[RECEIPTS]) {
                self.receive_receipts(context.now)?;
            }
        }
        Ok(())
    }

    /// Reads exactly the greeting, and brings the link up once it is complete and verified.
    fn receive_greeting(&mut self, context: &mut Context<'_>) -> Result<(), CloseCause> {
        let id = stream(!self.connection.side(), Lane::Control.index());
        let mut stream = self.connection.recv_stream(id);
        let Some(mut chunks) = readable(stream.read(true))? else { return Ok(()) };
        while self.greeting.len() < hello::FRAME_BYTES {
            let Some(chunk) = next(chunks.next(hello::FRAME_BYTES - self.greeting.len()))? else { break };
            self.greeting.extend_from_slice(&chunk);
        }
        drop(chunks);
        if !hello::is_valid_prefix(&self.greeting) {
            return Err(CloseCause::Foreign);
        }
        let Ok(frame) = <[u8; hello::FRAME_BYTES]>::try_from(&self.greeting[..]) else { return Ok(()) };
        let (peer, proof) = hello::decode(&frame).ok_or(CloseCause::Foreign)?;
        let (session, other) = (self.connection.crypto_session(), other(self.end));
        let export = |output: &mut [u8], label: &[u8], about: &[u8]| {
            session.export_keying_material(output, label, about).is_ok()
        };
        if !context.config.secret.verify(other, proof, export) {
            return Err(CloseCause::Unproven);
        }
        if let (Some(ours), Some(theirs)) = (context.config.me.cluster, peer.cluster)
            && ours != theirs
        {
            return Err(CloseCause::OtherCluster { ours, theirs });
        }
        let version = version::negotiated(&self.connection, context.config.versions).ok_or(CloseCause::Foreign)?;
        if self.end == End::Acceptor {
            self.greet(context);
            if self.stage == Stage::Down {
                return Ok(());
            }
        }
        self.stage = Stage::Up;
        self.proven = true;
        self.peer = Some(Place { nonce: peer.nonce, shard: peer.shard.0 });
        self.greeting = Vec::new();
        self.readable = [true; STREAMS];
        self.connection.set_receive_window(VarInt::from_u32(LINK_WINDOW_BYTES));
        context.events.push(LinkEvent::Up { link: self.id, peer, dialled: self.end == End::Dialler, version });
        Ok(())
    }

    fn receive_messages(&mut self, lane: Lane, context: &mut Context<'_>) -> Result<(), CloseCause> {
        let link = self.id;
        let bytes = self.read_stream(lane.index(), context.config.limits.message_bytes, |run| {
            context.counters.bytes_received += run.len() as u64;
            context.events.push(LinkEvent::Messages { link, lane, run });
        })?;
        if lane == Lane::Bulk && bytes > 0 {
            self.outgoing[RECEIPTS].push(&bytes.to_le_bytes());
        }
        Ok(())
    }

    fn receive_receipts(&mut self, now: Instant) -> Result<(), CloseCause> {
        let mut sum = Some(0_u64);
        self.read_stream(RECEIPTS, size_of::<u64>(), |mut run| {
            while let Some(receipt) = next_message(&mut run) {
                sum = sum.and_then(|sum| sum.checked_add(u64::from_le_bytes(*receipt.first_chunk()?)));
            }
        })?;
        let bytes = sum.ok_or(CloseCause::Foreign)?;
        if let Some(rate) = self.bulk_rate.as_mut().filter(|_| bytes > 0) {
            let path = self.connection.stats().path;
            rate.handle_receipt(now, bytes, Packets { sent: path.sent_packets, lost: path.lost_packets });
        }
        Ok(())
    }

    /// Emits the runs that have arrived, whose messages may have `most` bytes. Returns the bytes read.
    fn read_stream(&mut self, index: usize, most: usize, mut emit: impl FnMut(Bytes)) -> Result<u64, CloseCause> {
        let mut stream = self.connection.recv_stream(stream(!self.connection.side(), index));
        let Some(mut chunks) = readable(stream.read(true))? else { return Ok(0) };
        let mut bytes = 0;
        while let Some(chunk) = next(chunks.next(usize::MAX))? {
            bytes += chunk.len() as u64;
            let taken = self.incoming[index].take(chunk, most, &mut emit);
            taken.map_err(|too_long| CloseCause::TooLong { bytes: too_long.bytes, most })?;
        }
        Ok(bytes)
    }
}

/// The stream with this index on which `side` sends.
fn stream(side: Side, index: usize) -> StreamId {
    StreamId::new(side, Dir::Uni, index as u64)
}

const fn other(end: End) -> End {
    match end {
        End::Dialler => End::Acceptor,
        End::Acceptor => End::Dialler,
    }
}

/// Returns `None` for a closed stream.
fn readable<T>(result: Result<T, ReadableError>) -> Result<Option<T>, CloseCause> {
    match result {
        Ok(chunks) => Ok(Some(chunks)),
        Err(ReadableError::ClosedStream) => Ok(None),
        Err(ReadableError::IllegalOrderedRead) => unreachable!("streams are only read in order"),
    }
}

/// Returns `None` when no more data is available yet.
fn next(result: Result<Option<quinn_proto::Chunk>, ReadError>) -> Result<Option<Bytes>, CloseCause> {
    match result {
        Ok(Some(chunk)) => Ok(Some(chunk.bytes)),
        Err(ReadError::Blocked) => Ok(None),
        Ok(None) | Err(ReadError::Reset(_)) => Err(CloseCause::LaneEnded),
    }
}

/// Describes a lost connection for the log. The text is sanitised, because the peer may have written part of it.
fn describe(reason: &ConnectionError) -> String {
    match reason {
        ConnectionError::TimedOut => "the peer has been silent for too long".to_owned(),
        other => tls::printable(&other.to_string()),
    }
}

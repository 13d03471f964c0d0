//! One shard's end of the simulated links, in place of QUIC. [`super::links`] carries what the ends send.
//!
//! Time-outs work as in quinn-proto: the idle timer restarts when something is read, and at the first send after that.
//! The real [`Ways`] chooses the relays.

use bifro_core::nodes::Node;
use bifro_core::rng::Prng;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{LINK_IDLE, LINK_KEEP_ALIVE};
use bifro_transport::links::limits::HANDSHAKE;
use bifro_transport::links::relay::{Effect, Header, Hop, Kind, Place, Ways};
use bifro_transport::links::{Hello, Lane, LinkCounters, LinkEvent, LinkId, LinkVersion, SendError, Transport};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// Data that is delivered reliably and in order.
#[derive(Clone, Debug)]
pub(crate) enum Parcel {
    /// Accepts a connection attempt.
    Answer,
    /// The sender's identity.
    Greet(Hello),
    /// Length-prefixed messages.
    Run(Lane, Bytes),
}

/// A signal that is sent once and may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    Ping,
    /// The link has ended, or this end does not know it.
    Close,
}

/// Input from the network.
#[derive(Clone, Debug)]
pub(crate) enum LinkInput {
    Called(LinkId),
    Parcel(LinkId, Parcel),
    Note(LinkId, Note),
    /// A datagram for this shard was lost, so its acknowledgement is overdue now.
    Overdue(Place),
    /// A probe of a way, or its answer, with the token.
    Probe(Hop, Header, u64),
}

/// Output to the network.
#[derive(Clone, Debug)]
pub(crate) enum LinkOutput {
    Dial(LinkId, SocketAddr),
    Parcel(LinkId, Parcel),
    Note(LinkId, Note),
    Probe(Hop, Header, u64),
    /// This end has closed. Its parcels in flight are lost.
    Over(LinkId),
}

#[derive(Debug)]
struct End {
    dialled: bool,
    is_up: bool,
    /// The handshake deadline, or the idle deadline once the link is up.
    expires_at: Instant,
    /// Something was sent since the last read.
    has_sent: bool,
}

#[derive(Debug)]
pub(crate) struct Endpoint {
    me: Hello,
    version: LinkVersion,
    now: Instant,
    dials: u32,
    ends: BTreeMap<LinkId, End>,
    /// All links send their keep-alives together.
    ping_at: Instant,
    /// No link expires before this.
    expires_at: Instant,
    events: Vec<LinkEvent>,
    pub(crate) ways: Ways,
    pub(crate) inputs: VecDeque<LinkInput>,
    pub(crate) outputs: Vec<LinkOutput>,
}

impl Endpoint {
    pub(crate) fn new(me: Hello, version: LinkVersion, now: Instant) -> Self {
        Self {
            me,
            version,
            now,
            dials: 0,
            ends: BTreeMap::new(),
            ping_at: now,
            expires_at: now,
            events: Vec::new(),
            ways: Ways::new(
                Place { nonce: me.nonce, shard: me.shard.0 },
                Prng::new(me.nonce).derive(me.shard.0.into()),
            ),
            inputs: VecDeque::new(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn knows(&self, link: LinkId) -> bool {
        self.ends.contains_key(&link)
    }

    fn begin(&mut self, link: LinkId, dialled: bool) {
        self.ends.insert(link, End { dialled, is_up: false, expires_at: self.now + HANDSHAKE, has_sent: false });
    }

    fn end(&mut self, link: LinkId, reason: &str) {
        let Some(end) = self.ends.remove(&link) else { return };
        self.outputs.push(LinkOutput::Over(link));
        if end.is_up || end.dialled {
            self.events.push(LinkEvent::Down { link, was_up: end.is_up, reason: reason.into() });
        }
    }

    fn receive_probe(&mut self, hop: Hop, header: Header, token: u64) {
        match (hop, header.kind) {
            _ if !self.ways.admits(hop, header) => {}
            (Hop::Relay, _) => self.outputs.push(LinkOutput::Probe(Hop::Destination, header, token)),
            (Hop::Destination, Kind::Answer) => self.ways.handle_answer(self.now, header, token),
            (Hop::Destination, _) => self.ways.handle_probe(self.now, header, token),
        }
    }

    /// Handles a parcel, or a ping if `parcel` is `None`.
    fn receive(&mut self, link: LinkId, parcel: Option<Parcel>) {
        // The answer for an unknown link is QUIC's stateless reset.
        let Some(end) = self.ends.get_mut(&link) else { return self.outputs.push(LinkOutput::Note(link, Note::Close)) };
        match parcel {
            None => {}
            Some(Parcel::Answer) => self.outputs.push(LinkOutput::Parcel(link, Parcel::Greet(self.me))),
            Some(Parcel::Greet(peer)) => {
                if !end.dialled {
                    self.outputs.push(LinkOutput::Parcel(link, Parcel::Greet(self.me)));
                }
                end.is_up = true;
                self.events.push(LinkEvent::Up { link, peer, dialled: end.dialled, version: self.version });
            }
            Some(Parcel::Run(lane, run)) => self.events.push(LinkEvent::Messages { link, lane, run }),
        }
        if end.is_up {
            (end.expires_at, end.has_sent) = (self.now + LINK_IDLE, false);
        }
    }
}

impl Transport for Endpoint {
    fn set_nodes(&mut self, nodes: &[Node]) {
        self.ways.set_nodes(nodes);
    }

    fn dial(&mut self, now: Instant, address: SocketAddr) -> LinkId {
        (self.now, self.dials) = (now, self.dials + 1);
        // Both ends use the same id, so it is unique in the whole cluster.
        let link = LinkId::new((self.me.nonce as u32) << 8 | u32::from(self.me.shard.0), self.dials);
        self.begin(link, true);
        self.outputs.push(LinkOutput::Dial(link, address));
        link
    }

    fn send(&mut self, link: LinkId, lane: Lane, message: &[u8]) -> Result<(), SendError> {
        self.send_run(link, lane, &[&(message.len() as u32).to_le_bytes(), message].concat().into())
    }

    fn send_run(&mut self, link: LinkId, lane: Lane, run: &Bytes) -> Result<(), SendError> {
        self.ends.get(&link).filter(|end| end.is_up).ok_or(SendError::NotUp)?;
        self.outputs.push(LinkOutput::Parcel(link, Parcel::Run(lane, run.clone())));
        Ok(())
    }

    fn close(&mut self, _now: Instant, link: LinkId, reason: &str) {
        if self.knows(link) {
            self.outputs.push(LinkOutput::Note(link, Note::Close));
            self.end(link, reason);
        }
    }

    /// Flow control is not simulated.
    fn hold(&mut self, _held: bool) {}

    fn read(&mut self, now: Instant, events: &mut Vec<LinkEvent>) {
        self.now = now;
        while let Some(input) = self.inputs.pop_front() {
            match input {
                LinkInput::Called(link) => {
                    self.begin(link, false);
                    self.outputs.push(LinkOutput::Parcel(link, Parcel::Answer));
                }
                LinkInput::Parcel(link, parcel) => self.receive(link, Some(parcel)),
                LinkInput::Note(link, Note::Ping) => self.receive(link, None),
                LinkInput::Note(link, Note::Close) => self.end(link, "closed by the peer"),
                LinkInput::Overdue(peer) => self.ways.handle_overdue(now, peer),
                LinkInput::Probe(hop, header, token) => self.receive_probe(hop, header, token),
            }
        }
        if self.expires_at <= now {
            while let Some((&link, _)) = self.ends.iter().find(|(_, end)| end.expires_at <= now) {
                self.end(link, "timed out");
            }
            self.expires_at =
                self.ends.values().map(|end| end.expires_at).fold(now + LINK_IDLE.min(HANDSHAKE), Ord::min);
        }
        self.ways.handle_timeout(now);
        while let Some(effect) = self.ways.pop_effect() {
            if let Effect::Send(header, token) = effect {
                self.outputs.push(LinkOutput::Probe(header.first_hop(), header, token));
            }
        }
        events.append(&mut self.events);
    }

    fn transmit(&mut self, now: Instant) {
        if self.ping_at <= now {
            self.ping_at = now + LINK_KEEP_ALIVE;
            let up = self.ends.iter().filter(|(_, end)| end.is_up);
            self.outputs.extend(up.map(|(&link, _)| LinkOutput::Note(link, Note::Ping)));
        }
        for output in &self.outputs {
            if let LinkOutput::Parcel(link, _) | LinkOutput::Note(link, _) = output
                && let Some(end) = self.ends.get_mut(link).filter(|end| end.is_up && !end.has_sent)
            {
                (end.expires_at, end.has_sent) = (now + LINK_IDLE, true);
            }
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        earlier(Some(self.expires_at.min(self.ping_at)), self.ways.next_timeout())
    }

    fn has_more(&self) -> bool {
        !self.inputs.is_empty() || !self.events.is_empty()
    }

    fn counters(&self) -> LinkCounters {
        LinkCounters::default()
    }
}

//! The network between link endpoints. While both ends exist, parcels arrive in order, and a cut only delays them.
//! Urgent ones overtake the messages of other lanes. Notes can be lost.

use super::cluster::{Event, Simulation};
use super::endpoint::{LinkInput, LinkOutput, Note, Parcel};
use super::options::Options;
use crate::options::within;
use crate::queue::Moment;
use bifro_net::links::{Lane, LinkId, LinkVersion};
use std::collections::VecDeque;
use std::time::Duration;

/// The retransmission interval.
const RETRANSMIT: Duration = Duration::from_millis(120);

/// A quarter of the random runs have the links of 0.3, whose relay is still needed during an upgrade.
pub(super) const fn version_for(seed: u64, options: &Options) -> LinkVersion {
    if seed % 4 == 2 && options.script.is_none() { LinkVersion::QUEUES } else { LinkVersion::NEWEST }
}

/// A shard of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) node: usize,
    pub(crate) boot: u64,
    pub(crate) shard: u16,
}

/// A link: the dialling end, and the accepting end once the connection attempt has arrived.
#[derive(Debug)]
pub(crate) struct Link {
    ends: [Option<Place>; 2],
    /// The outgoing pipe of each end.
    pipes: [Pipe; 2],
}

/// One direction.
#[derive(Debug, Default)]
struct Pipe {
    parcels: VecDeque<Parcel>,
    busy_until: Moment,
}

impl Simulation {
    /// Handles the output of a shard's endpoint.
    pub(super) fn handle_link_outputs(&mut self, from: Place, outputs: Vec<LinkOutput>) {
        for output in outputs {
            if let LinkOutput::Dial(..) | LinkOutput::Over(_) | LinkOutput::Note(_, Note::Close) = output {
                self.world.narrate(|| format!("shard {} of n{}: {output:?}", from.shard, from.node));
            }
            match output {
                LinkOutput::Dial(link, address) => {
                    let (to, shard) = (super::node::at(address), address.port() - super::node::PORT - 1);
                    self.links.insert(link, Link { ends: [Some(from), None], pipes: <[Pipe; 2]>::default() });
                    let at = self.arrival();
                    self.world.queue.at(at, Event::Call { link, from, to, shard });
                }
                LinkOutput::Parcel(link, parcel) => self.send_parcel(from, link, parcel),
                LinkOutput::Note(link, note) => self.send_note(from, link, note),
                LinkOutput::Over(link) => {
                    if let Some((way, found)) = self.end_of(from, link) {
                        found.pipes[way].parcels.clear();
                    }
                }
            }
        }
    }

    fn end_of(&mut self, place: Place, link: LinkId) -> Option<(usize, &mut Link)> {
        let found = self.links.get_mut(&link)?;
        let way = found.ends.iter().position(|end| *end == Some(place))?;
        Some((way, found))
    }

    /// When something sent now arrives.
    fn arrival(&mut self) -> Moment {
        let weather = &self.world.weather.network;
        self.world.queue.now() + weather.delay + within(&mut self.world.rng, weather.jitter)
    }

    /// Whether datagrams arrive, directly or through a third node. The search for that node takes no time here.
    fn is_open(&self, from: usize, to: usize) -> bool {
        let now = self.world.queue.now();
        let is_direct = |from, to| self.world.network.is_open(now, from, to);
        let can_relay = |via: usize| {
            let runs = self.nodes[via].process.is_some() && self.nodes[via].paused_until(None) <= now;
            runs && [from, to].into_iter().all(|end| is_direct(end, via) && is_direct(via, end))
        };
        is_direct(from, to) || self.world.link_version >= LinkVersion::RELAYS && (0..self.nodes.len()).any(can_relay)
    }

    /// Whether the next datagram between two shards arrives.
    fn carries(&mut self, from: Place, to: Place) -> bool {
        self.is_open(from.node, to.node) && [from, to].into_iter().all(|end| self.passes(end.node, Some(end.shard)))
    }

    fn send_parcel(&mut self, from: Place, link: LinkId, parcel: Parcel) {
        let arrival = self.arrival();
        let Some((way, found)) = self.end_of(from, link) else { return };
        let pipe = &mut found.pipes[way];
        let is_urgent = matches!(parcel, Parcel::Run(Lane::Urgent, _));
        let is_overtaken = |ahead: &&Parcel| is_urgent && matches!(ahead, Parcel::Run(Lane::Control | Lane::Bulk, _));
        let overtaken = pipe.parcels.iter().rev().take_while(is_overtaken).count();
        pipe.parcels.insert(pipe.parcels.len() - overtaken, parcel);
        pipe.busy_until = pipe.busy_until.max(arrival);
        let at = pipe.busy_until;
        self.world.queue.at(at, Event::Parcel { link, way });
    }

    fn send_note(&mut self, from: Place, link: LinkId, note: Note) {
        let Some((way, found)) = self.end_of(from, link) else { return };
        let Some(to) = found.ends[1 - way] else { return };
        if self.carries(from, to) {
            let at = self.arrival();
            self.world.queue.at(at, Event::Note { link, way, note });
        }
    }

    /// Delivers a connection attempt, or retries it until the peer is reachable or the dialling end gives up.
    pub(super) fn call_arrives(&mut self, link: LinkId, from: Place, to: usize, shard: u16) {
        let waits = self.shard(from).is_some_and(|shard| shard.uplinks.transport().knows(link));
        if !waits {
            return;
        }
        let paused_until = self.nodes[from.node].paused_until(Some(from.shard));
        let boot = self.nodes[to].process.as_ref().map(|process| process.boot);
        match boot.map(|boot| Place { node: to, boot, shard }) {
            Some(place) if self.carries(from, place) => {
                if let Some(found) = self.links.get_mut(&link) {
                    found.ends[1] = Some(place);
                }
                self.deliver_link_input(place, LinkInput::Called(link));
            }
            _ => {
                let at = (self.world.queue.now() + RETRANSMIT).max(paused_until);
                self.world.queue.at(at, Event::Call { link, from, to, shard });
            }
        }
    }

    /// Delivers the first parcel of a pipe, or retries later if the network is cut.
    pub(super) fn parcel_arrives(&mut self, link: LinkId, way: usize) {
        let Some(found) = self.links.get(&link) else { return };
        let (Some(from), Some(to), false) = (found.ends[way], found.ends[1 - way], found.pipes[way].parcels.is_empty())
        else {
            return;
        };
        if !self.carries(from, to) {
            let paused_until = self.nodes[from.node].paused_until(Some(from.shard));
            let at = (self.world.queue.now() + RETRANSMIT).max(paused_until);
            return self.world.queue.at(at, Event::Parcel { link, way });
        }
        let pipe = self.links.get_mut(&link).map(|found| &mut found.pipes[way]);
        if let Some(parcel) = pipe.and_then(|pipe| pipe.parcels.pop_front()) {
            self.deliver_link_input(to, LinkInput::Parcel(link, parcel));
        }
    }

    /// Delivers a note.
    pub(super) fn note_arrives(&mut self, link: LinkId, way: usize, note: Note) {
        let Some(found) = self.links.get(&link) else { return };
        if let Some(to) = found.ends[1 - way] {
            self.deliver_link_input(to, LinkInput::Note(link, note));
        }
    }

    /// Ends all links that a node has dialled, at both ends. What they hold is lost.
    pub(super) fn close_links_of(&mut self, node: usize) {
        let dialled = self.links.iter().filter(|(_, link)| link.ends[0].is_some_and(|end| end.node == node));
        for link in Vec::from_iter(dialled.map(|(link, _)| *link)) {
            (0..2).for_each(|way| self.note_arrives(link, way, Note::Close));
        }
    }

    fn deliver_link_input(&mut self, to: Place, input: LinkInput) {
        if let LinkInput::Called(_)
        | LinkInput::Parcel(_, Parcel::Answer | Parcel::Greet(_))
        | LinkInput::Note(_, Note::Close) = input
        {
            self.world.narrate(|| format!("to shard {} of n{}: {input:?}", to.shard, to.node));
        }
        if let Some(shard) = self.shard_mut(to) {
            shard.uplinks.transport_mut().inputs.push_back(input);
            self.wake(to.node, to.shard);
        }
    }
}

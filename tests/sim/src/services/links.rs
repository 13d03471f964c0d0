//! The network between link endpoints. While both ends exist, the parcels of a lane arrive in order, and a cut only
//! delays them. Any lane may overtake another. Notes and probes can be lost.

use super::cluster::{Event, Simulation};
use super::endpoint::{LinkInput, LinkOutput, Note, Parcel};
use super::options::Options;
use crate::options::within;
use crate::queue::Moment;
use bifro_core::timing::LINK_OVERDUE;
use bifro_transport::links::relay::{self, Header, Hop, Kind};
use bifro_transport::links::{Lane, LinkId, LinkVersion};
use std::collections::VecDeque;
use std::time::Duration;

/// The retransmission interval.
const RETRANSMIT: Duration = Duration::from_millis(120);
/// No lane is read before the greeting. A parcel that has overtaken it looks again after this time.
const GREETING_POLL: Duration = Duration::from_millis(5);

/// A quarter of the random runs use only what the previous release knows, as during an upgrade.
pub(super) const fn version_for(seed: u64, options: &Options) -> LinkVersion {
    if seed % 4 == 2 && options.script.is_none() { LinkVersion::V0_5 } else { LinkVersion::NEWEST }
}

/// A shard of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) node: usize,
    pub(crate) boot: u64,
    pub(crate) shard: u16,
}

impl Place {
    /// Its name in the headers of the relay.
    const fn name(self) -> relay::Place {
        relay::Place { nonce: self.boot, shard: self.shard }
    }
}

/// A link: the dialling end, and the accepting end once the connection attempt has arrived.
#[derive(Debug)]
pub(crate) struct Link {
    ends: [Option<Place>; 2],
    /// The outgoing pipes of each end.
    pipes: [[Pipe; Lane::ALL.len()]; 2],
}

/// One direction of a lane.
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
                    self.links.insert(link, Link { ends: [Some(from), None], pipes: Default::default() });
                    let at = self.arrival();
                    self.world.queue.at(at, Event::Call { link, from, to, shard });
                }
                LinkOutput::Parcel(link, parcel) => self.send_parcel(from, link, parcel),
                LinkOutput::Note(link, note) => self.send_note(from, link, note),
                LinkOutput::Probe(hop, header, token) => self.send_probe(from, hop, header, token),
                LinkOutput::Over(link) => {
                    if let Some((way, found)) = self.end_of(from, link) {
                        found.pipes[way].iter_mut().for_each(|pipe| pipe.parcels.clear());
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

    /// The shard with this name, if its process runs.
    fn find(&self, name: relay::Place) -> Option<Place> {
        let node = self.nodes.iter().position(|node| node.process.as_ref().is_some_and(|it| it.boot == name.nonce))?;
        Some(Place { node, boot: name.nonce, shard: name.shard })
    }

    /// Whether the next datagram from one port to another arrives.
    fn hops(&mut self, from: Place, to: Place) -> bool {
        self.world.network.is_open(self.now(), from.node, to.node)
            && [from, to].into_iter().all(|end| self.passes(end.node, Some(end.shard)))
    }

    /// Whether the next datagram of a link arrives, on the way that its sender has chosen. The sender notices a loss.
    fn carries(&mut self, from: Place, to: Place) -> bool {
        let via = self.shard(from).and_then(|shard| shard.uplinks.transport().ways.relay_to(to.name()));
        let arrives = match via {
            None => self.hops(from, to),
            Some(via) => self.find(via).is_some_and(|via| self.relays(from, via, to)),
        };
        self.world.report.relayed += u64::from(arrives && via.is_some());
        if !arrives {
            self.world.queue.after(LINK_OVERDUE, Event::Link(from, LinkInput::Overdue(to.name()).into()));
        }
        arrives
    }

    fn relays(&mut self, from: Place, via: Place, to: Place) -> bool {
        let header = Header { kind: Kind::FromDialler, from: from.name(), via: Some(via.name()), to: to.name() };
        let admits = |place, hop| self.shard(place).is_some_and(|it| it.uplinks.transport().ways.admits(hop, header));
        let turns = self.nodes[via.node].paused_until(Some(via.shard)) < self.now() + LINK_OVERDUE;
        turns && admits(via, Hop::Relay) && admits(to, Hop::Destination) && self.hops(from, via) && self.hops(via, to)
    }

    fn send_probe(&mut self, from: Place, hop: Hop, header: Header, token: u64) {
        let next = header.via.filter(|_| hop == Hop::Relay).unwrap_or(header.to);
        if let Some(to) = self.find(next).filter(|&to| self.hops(from, to)) {
            let at = self.arrival();
            self.world.queue.at(at, Event::Link(to, LinkInput::Probe(hop, header, token).into()));
        }
    }

    fn send_parcel(&mut self, from: Place, link: LinkId, parcel: Parcel) {
        let (lane, bytes) = if let Parcel::Run(lane, run) = &parcel { (*lane, run.len()) } else { (Lane::Control, 0) };
        let (now, arrival) = (self.now(), self.arrival());
        let Some((way, &mut Link { ends, .. })) = self.end_of(from, link) else { return };
        let pass = |end: Place| self.nodes[end.node].cable.pass(now, end == from, lane, bytes);
        let wait = ends.into_iter().flatten().map(pass).max().unwrap_or_default();
        let pipe = &mut self.links.get_mut(&link).expect("it has this end").pipes[way][lane.index()];
        pipe.parcels.push_back(parcel);
        pipe.busy_until = pipe.busy_until.max(arrival + wait);
        self.world.queue.at(pipe.busy_until, Event::Parcel { link, way, lane });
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
    pub(super) fn parcel_arrives(&mut self, link: LinkId, way: usize, lane: Lane) {
        let Some(found) = self.links.get(&link) else { return };
        let first = |lane: Lane| found.pipes[way][lane.index()].parcels.front();
        let (Some(from), Some(to), Some(_)) = (found.ends[way], found.ends[1 - way], first(lane)) else { return };
        if lane != Lane::Control && matches!(first(Lane::Control), Some(Parcel::Greet(_))) {
            return self.world.queue.after(GREETING_POLL, Event::Parcel { link, way, lane });
        }
        if !self.carries(from, to) {
            let paused_until = self.nodes[from.node].paused_until(Some(from.shard));
            let at = (self.world.queue.now() + RETRANSMIT).max(paused_until);
            return self.world.queue.at(at, Event::Parcel { link, way, lane });
        }
        let pipe = self.links.get_mut(&link).map(|found| &mut found.pipes[way][lane.index()]);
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

    pub(super) fn deliver_link_input(&mut self, to: Place, input: LinkInput) {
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

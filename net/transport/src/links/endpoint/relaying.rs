//! Sends, forwards and receives the datagrams that have a header of the [relay](crate::links::relay).

use super::Links;
use crate::links::relay::{Effect, HEADER_BYTES, Header, Hop, Kind, Place};
use crate::links::socket::Source;
use bytes::{Buf, BytesMut};
use quinn_proto::Transmit;
use std::net::SocketAddr;
use std::time::Instant;

impl Links {
    fn address_of(&self, place: Place) -> Option<SocketAddr> {
        self.in_own_family(self.ways.node(place)?.endpoint(place.shard)?)
    }

    /// The header for the datagrams of a link, if they go through a relay.
    pub(super) fn header_for(&self, index: usize) -> Option<Header> {
        let link = self.links[index].as_ref()?;
        let kind = if link.connection.side().is_client() { Kind::FromDialler } else { Kind::FromAcceptor };
        let to = link.peer?;
        Some(Header { kind, from: self.ways.me(), via: Some(self.ways.relay_to(to)?), to })
    }

    /// Puts `header` before each datagram in the buffer, and addresses them to the relay. Without a live relay, they
    /// stay as they are.
    pub(super) fn wrap(&mut self, transmit: Transmit, header: Option<Header>) -> Transmit {
        let relay = header.and_then(|header| Some((self.address_of(header.via?)?, header.encode())));
        let Some((destination, header)) = relay else { return transmit };
        std::mem::swap(&mut self.buffer, &mut self.spare_buffer);
        self.buffer.clear();
        for datagram in self.spare_buffer[..transmit.size].chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
            self.buffer.extend_from_slice(&header);
            self.buffer.extend_from_slice(datagram);
        }
        let segment_size = transmit.segment_size.map(|bytes| HEADER_BYTES + bytes);
        Transmit { destination, ecn: None, size: self.buffer.len(), segment_size, src_ip: None }
    }

    /// Returns `None` if the datagram is ignored: it is malformed, or not between this shard and live nodes.
    pub(super) fn handle_wrapped(
        &mut self,
        now: Instant,
        hop: Hop,
        header: Header,
        mut datagram: BytesMut,
    ) -> Option<()> {
        let sender = self.address_of(header.from).filter(|_| self.ways.admits(hop, header))?;
        if hop == Hop::Relay {
            datagram[0] = Hop::Destination as u8;
            self.send_to(header.to, &datagram)?;
            self.counters.bytes_forwarded += datagram.len() as u64;
            return Some(());
        }
        datagram.advance(HEADER_BYTES);
        let token = datagram[..].try_into().ok().map(u64::from_le_bytes);
        let source = |remote| Source { remote, local_ip: None, ecn: None };
        match header.kind {
            Kind::Probe | Kind::Alarm => self.ways.handle_probe(self.config.clock.moment(now), header, token?),
            Kind::Answer => self.ways.handle_answer(self.config.clock.moment(now), header, token?),
            Kind::FromAcceptor => {
                self.handle_quic(now, source(sender), Some(header.reply(Kind::FromDialler)), datagram)
            }
            Kind::FromDialler => {
                let caller = self.address_of_caller(header.from).unwrap_or(sender);
                self.handle_quic(now, source(caller), Some(header.reply(Kind::FromAcceptor)), datagram);
            }
        }
        Some(())
    }

    /// QUIC takes a link's datagrams only from the address that has dialled. Behind NAT, the shard advertises another.
    fn address_of_caller(&self, peer: Place) -> Option<SocketAddr> {
        let mut links = self.links.iter().flatten().filter(|link| link.peer == Some(peer) && link.is_up());
        links.find(|link| link.connection.side().is_server()).map(|link| link.connection.remote_address())
    }

    /// Returns `None` if no live node has that shard.
    fn send_to(&mut self, place: Place, datagram: &[u8]) -> Option<()> {
        let (destination, size) = (self.address_of(place)?, datagram.len());
        let transmit = Transmit { destination, ecn: None, size, segment_size: None, src_ip: None };
        self.counters.count_sent(&transmit);
        self.socket.answer(&transmit, datagram);
        Some(())
    }

    /// Sends the probes that are due, and moves links to their new ways.
    pub(super) fn follow_ways(&mut self, now: bifro_core::time::Instant) {
        self.ways.handle_timeout(now);
        while let Some(effect) = self.ways.pop_effect() {
            match effect {
                Effect::Send(header, token) => {
                    self.send_to(
                        header.via.unwrap_or(header.to),
                        &[&header.encode()[..], &token.to_le_bytes()].concat(),
                    );
                }
                Effect::Changed(peer) => self.change_way(self.config.clock.monotonic(now), peer),
                Effect::Blocked(peer) => self.report_blocked(peer),
            }
        }
    }

    fn report_blocked(&self, peer: Place) {
        let (Some(node), Some(endpoint)) = (self.ways.node(peer), self.address_of(peer)) else { return };
        tracing::info!(
            node = %node.id,
            %endpoint,
            "a node cannot be reached directly, so another node relays its traffic: check the network and the \
             firewall between the two nodes"
        );
    }

    fn change_way(&mut self, now: Instant, peer: Place) {
        for index in 0..self.links.len() {
            if let Some(link) = self.links[index].as_mut().filter(|link| link.peer == Some(peer) && link.is_up()) {
                // The header leaves less room, so QUIC must find the size of its datagrams again. The acknowledgement
                // of the ping shows what was lost on the old way.
                link.connection.path_changed(now);
                link.connection.ping();
                self.touch(index);
            }
        }
        let (Some(node), Some(endpoint)) = (self.ways.node(peer), self.address_of(peer)) else { return };
        match self.ways.relay_to(peer).and_then(|relay| self.ways.node(relay)) {
            Some(relay) => tracing::info!(
                node = %node.id,
                %endpoint,
                relay = %relay.id,
                "another node relays the traffic of a node"
            ),
            None => tracing::info!(node = %node.id, %endpoint, "the traffic of a node is no longer relayed"),
        }
    }
}

//! The network between clients and nodes: packets arrive late and in order, as over TCP.

use super::cluster::{Event, Simulation};
use super::endings::Actor;
use super::links::Place;
use super::messages::{ConnId, ToClient, ToServer};
use super::pauses::BACK_WITHIN;
use crate::options::within;
use crate::queue::Moment;

/// The client that owns a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientKey {
    Subscriber(usize),
    Publisher(usize),
    Listener(usize),
    Reader(usize),
    Worker(usize),
    Actor(Actor),
    /// See [`super::scripts`].
    Script,
}

/// A client's connection.
#[derive(Debug)]
pub(super) struct Conn {
    pub(super) opened: Moment,
    /// Its node was being drained when it was opened, and has been ever since.
    pub(super) must_be_refused: bool,
    pub(super) client: ClientKey,
    pub(super) place: Place,
    /// Arrival time of the last packet sent, for each direction.
    to_server: Moment,
    to_client: Moment,
    is_open: bool,
    /// The client has closed the connection and receives nothing more.
    is_left: bool,
}

impl Simulation {
    /// Connects a client to a random running node. `None` if all nodes are down.
    pub(super) fn connect(&mut self, client: ClientKey) -> Option<ConnId> {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].process.is_some()).collect();
        let node = *up.get(self.world.rng.below(up.len() as u64) as usize)?;
        self.connect_to(node, client)
    }

    /// Connects a client to a random shard of `node`. `None` if the node is down.
    pub(super) fn connect_to(&mut self, node: usize, client: ClientKey) -> Option<ConnId> {
        let boot = self.nodes[node].process.as_ref()?.boot;
        let shard = self.world.rng.below(self.nodes[node].shards.into()) as u16;
        let (id, now) = (ConnId(self.conns.len() as u64), self.world.queue.now());
        let place = Place { node, boot, shard };
        let must_be_refused = self.nodes[node].is_draining && self.shard(place)?.inputs.commands.is_empty();
        self.conns.insert(
            id,
            Conn {
                opened: now,
                must_be_refused,
                client,
                place,
                to_server: now,
                to_client: now,
                is_open: true,
                is_left: false,
            },
        );
        self.world.narrate(|| format!("{client:?} connects to shard {shard} of n{node}, as {id:?}"));
        Some(id)
    }

    /// Sends a packet from a client.
    pub(super) fn send_to_server(&mut self, id: ConnId, mut what: ToServer) {
        let (now, delay) = (self.world.queue.now(), within(&mut self.world.rng, self.world.weather.client));
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.is_left) else { return };
        if let Some(survival) = &mut self.checks.survival {
            survival.client_sends(id, &what);
        }
        self.checks.delays.iter_mut().for_each(|delays| delays.client_sends(now, conn.client, &mut what));
        conn.is_left = matches!(what, ToServer::Disconnect | ToServer::EndSession | ToServer::Broken);
        conn.to_server = conn.to_server.max(now + delay);
        let at = conn.to_server;
        self.world.queue.at(at, Event::ToServer { conn: id, what });
    }

    pub(super) fn deliver_to_server(&mut self, id: ConnId, what: ToServer) {
        let Some(place) = self.conns.get(&id).map(|conn| conn.place) else { return };
        self.world.narrate(|| format!("{id:?} to shard {} of n{}: {what:?}", place.shard, place.node));
        match self.shard_mut(place) {
            Some(shard) => {
                shard.inputs.clients.push_back((id, what));
                self.wake(place.node, place.shard);
            }
            None => self.send_to_client(id, ToClient::Closed),
        }
    }

    pub(super) fn send_to_client(&mut self, id: ConnId, what: ToClient) {
        let (now, delay) = (self.world.queue.now(), within(&mut self.world.rng, self.world.weather.client));
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.is_open) else { return };
        assert!(!(conn.must_be_refused && matches!(what, ToClient::Accepted { .. })), "a drained node admits {id:?}");
        if let Some(survival) = &mut self.checks.survival {
            survival.broker_sends(id, now < self.nodes[conn.place.node].frozen_until + BACK_WITHIN, &what);
        }
        self.checks.delays.iter().for_each(|delays| delays.broker_sends(now, conn.client, &what));
        conn.is_open = !matches!(what, ToClient::Closed);
        conn.to_client = conn.to_client.max(now + delay);
        let at = conn.to_client;
        if let (ClientKey::Actor(Actor::Leaver(index)), ToClient::Message { mark, .. }) = (conn.client, &what) {
            self.leaver_is_sent(index, id, *mark);
        }
        self.world.queue.at(at, Event::ToClient { conn: id, what });
    }

    pub(super) fn deliver_to_client(&mut self, id: ConnId, what: ToClient) {
        let Some(client) = self.conns.get(&id).filter(|conn| !conn.is_left).map(|conn| conn.client) else { return };
        self.world.narrate(|| format!("{id:?} of {client:?} hears {what:?}"));
        if let ToClient::Released { packet_id } = what {
            self.send_to_server(id, ToServer::Complete { packet_id });
        }
        match client {
            ClientKey::Script => self.script_receives(id, what),
            ClientKey::Actor(actor) => self.actor_receives(actor, id, &what),
            ClientKey::Worker(index) => self.worker_receives(index, id, &what),
            ClientKey::Reader(node) => self.reader_receives(node, &what),
            ClientKey::Subscriber(index) => self.subscriber_receives(index, id, what),
            ClientKey::Publisher(index) => self.publisher_receives(index, id, &what),
            ClientKey::Listener(index) => self.listener_receives(index, id, &what),
        }
    }

    /// The kernel closes the connections of a process that has ended.
    pub(super) fn close_all_of(&mut self, boot: u64) {
        let open = self.conns.iter().filter(|(_, conn)| conn.is_open && conn.place.boot == boot);
        for conn in open.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.send_to_client(conn, ToClient::Closed);
        }
    }
}

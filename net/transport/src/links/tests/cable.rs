//! Real links through one cable with a bandwidth, a distance and a queue, in virtual time.

use super::*;
use bifro_core::rng::Prng;
use std::collections::BTreeMap;
use std::net::UdpSocket;

const STEP: Duration = Duration::from_micros(250);
const DATAGRAM_BYTES_MAX: usize = 1_472;
const MESSAGE_BYTES: usize = 1_000;

/// The network between the nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    pub(super) mbit_per_s: u64,
    pub(super) round_trip_ms: u64,
    pub(super) queue_ms: u64,
    /// The share of the datagrams that come a millisecond late.
    pub(super) late_percent: u64,
}

/// What a lane has carried.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Carried {
    /// Of the cable's bandwidth.
    pub(super) percent: f64,
    /// The longest time of a message, beyond the distance.
    pub(super) wait_ms: u64,
}

/// Links know nothing of each other, so one endpoint plays all shards of all senders.
pub(super) struct Cable {
    pub(super) path: Path,
    pair: Pair,
    links: Vec<LinkId>,
    socket: UdpSocket,
    state: quinn_udp::UdpSocketState,
    buffer: Vec<u8>,
    rng: Prng,
    now: Duration,
    /// When each direction has sent its queue.
    free_at: [Duration; 2],
    /// By their arrival and direction.
    in_flight: BTreeMap<(Duration, usize), Vec<u8>>,
}

impl Cable {
    pub(super) fn new(path: Path, senders: u16, shards: u16) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("bind");
        let state = quinn_udp::UdpSocketState::new((&socket).into()).expect("a UDP socket");
        state.set_recv_buffer_size((&socket).into(), limits::SOCKET_BUFFER_BYTES).expect("the kernel may grant less");
        let mut sender = config(1, "secret");
        (sender.me.shard, sender.me.shards) = (ShardId(0), shards);
        let mut pair = Pair::new(sender, config(2, "secret"));
        pair.one.pace(STEP);
        pair.two.pace(STEP);
        let (links, now, free_at, in_flight) = Default::default();
        let mut cable = Self {
            path,
            pair,
            links,
            socket,
            state,
            buffer: vec![0; 1 << 16],
            rng: Prng::new(1),
            now,
            free_at,
            in_flight,
        };
        for _ in 0..senders * shards {
            cable.links.push(cable.pair.one.dial(cable.socket.local_addr().expect("it is bound")));
            (0..40).for_each(|_| cable.step());
        }
        while cable.pair.one.ups().len() < cable.links.len() {
            assert_eq!(cable.pair.one.downs(), []);
            cable.step();
        }
        cable
    }

    fn step(&mut self) {
        self.now += STEP;
        let ends = [&self.pair.two, &self.pair.one].map(|end| end.links.local_addr());
        while let Some(due) = self.in_flight.first_entry().filter(|first| first.key().0 <= self.now) {
            self.socket.send_to(due.get(), ends[due.key().1]).expect("send");
            due.remove();
        }
        self.pair.one.turn();
        self.pair.two.turn();
        let (mut buffer, mut meta) = (std::mem::take(&mut self.buffer), [quinn_udp::RecvMeta::default()]);
        while self.state.recv((&self.socket).into(), &mut [std::io::IoSliceMut::new(&mut buffer)], &mut meta).is_ok() {
            for datagram in buffer[..meta[0].len].chunks(meta[0].stride) {
                self.carry(usize::from(meta[0].addr == ends[0]), datagram);
            }
        }
        self.buffer = buffer;
    }

    fn carry(&mut self, direction: usize, datagram: &[u8]) {
        let (path, free_at) = (self.path, &mut self.free_at[direction]);
        if datagram.len() <= DATAGRAM_BYTES_MAX && *free_at <= self.now + Duration::from_millis(path.queue_ms) {
            *free_at = self.now.max(*free_at) + Duration::from_nanos(datagram.len() as u64 * 8_000 / path.mbit_per_s);
            let late = Duration::from_millis((self.rng.below(100) < path.late_percent).into());
            let arrival = *free_at + Duration::from_millis(path.round_trip_ms) / 2 + late;
            self.in_flight.insert((arrival, direction), datagram.to_vec());
        }
    }

    /// Offers each lane so many percent of the bandwidth, spread over all links. Both arrays follow [`Lane::ALL`].
    pub(super) fn run(&mut self, seconds: u64, offered: [f64; 3]) -> [Carried; 3] {
        let (began, bytes_per_s) = (self.now, self.path.mbit_per_s as f64 * 125_000.0);
        let (mut sent, mut carried) = ([0; 3], [Carried::default(); 3]);
        while self.now < began + Duration::from_secs(seconds) {
            let mut message = [0; MESSAGE_BYTES];
            message[..8].copy_from_slice(&(self.now.as_millis() as u64).to_le_bytes());
            for ((lane, sent), percent) in Lane::ALL.into_iter().zip(&mut sent).zip(offered) {
                while ((*sent * MESSAGE_BYTES) as f64)
                    < (self.now - began).as_secs_f64() * bytes_per_s * percent / 100.0
                {
                    self.pair.one.links.send(self.links[*sent % self.links.len()], lane, &message).expect("room");
                    *sent += 1;
                }
            }
            self.step();
            for event in self.pair.two.events.drain(..) {
                let LinkEvent::Messages { lane, run, .. } = event else { continue };
                let carried = &mut carried[lane as usize];
                carried.percent += run.len() as f64 * 100.0 / bytes_per_s / seconds as f64;
                let sent_ms = u64::from_le_bytes(*run[PREFIX_BYTES..].first_chunk().expect("a whole message"));
                carried.wait_ms = carried
                    .wait_ms
                    .max((self.now.as_millis() as u64 - sent_ms).saturating_sub(self.path.round_trip_ms / 2));
            }
        }
        carried
    }
}

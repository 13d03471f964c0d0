//! `bifro-limit ADDRESS [FILE [NODE UDP UDP UDP]]`: the least that a broker must do for the loads `pair`, `fanout` and
//! `conn` of `bifro-bench`.
//!
//! It runs the loop of one shard on the broker's ring, and only copies packets. Its time goes to the kernel and the
//! ring. What the broker needs beyond that is the price of sessions, routing and limits.
//!
//! With a file, it appends the PUBLISH packets of each turn and syncs them, before it sends anything.
//!
//! With a number from 0 to 2 and three UDP addresses, it is that node of a [replicated](replica) broker, for the load
//! `devices commands`.
#![expect(clippy::print_stdout, reason = "it says where it listens")]

mod relay;
mod replica;

use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use bifro_transport::cores::{ExecutorsConfig, spawn_executors};
use bifro_transport::ring::{Backend, Event, Ring, RingConfig, listener_tcp};
use relay::Relay;
use replica::{NODES, Replica};
use std::error::Error;
use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;

const USAGE: &str = "usage: bifro-limit ADDRESS [FILE [NODE UDP UDP UDP]]";

/// The file is allocated in advance, as the broker's log is. At its end, writing begins again.
const FILE_BYTES: u64 = 128 << 20;

/// The number of this node, and the addresses of all.
type Seat = (usize, [SocketAddr; NODES]);

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let address = arguments.first().ok_or(USAGE)?.parse()?;
    let seat: Option<Seat> = match arguments.get(2..).unwrap_or_default() {
        [] => None,
        [node, first, second, third] => Some((node.parse()?, [first.parse()?, second.parse()?, third.parse()?])),
        _ => return Err(USAGE.into()),
    };
    let listener = TcpListener::from(listener_tcp(address, 4096, false)?);
    println!("listening on {}", listener.local_addr()?);
    let log = arguments.get(1).map(File::create).transpose()?;
    if let Some(log) = &log {
        rustix::fs::fallocate(log, rustix::fs::FallocateFlags::empty(), 0, FILE_BYTES)?;
    }
    let backend = Backend::available()[0];
    let config = ExecutorsConfig { backend, shards: 1, pin: None, name: "limit".into() };
    let executors = spawn_executors(&config, move |_| {
        let (listener, log) = (listener.try_clone(), log.as_ref().map(File::try_clone).transpose());
        async move {
            let result = async { serve(backend, listener?.into(), log?, seat).await }.await;
            result.expect("the ring works and descriptors suffice");
        }
    })?;
    executors.join();
    Err("the shard has ended".into())
}

/// Serves until an error occurs.
async fn serve(backend: Backend, listener: OwnedFd, log: Option<File>, seat: Option<Seat>) -> io::Result<()> {
    let mut ring = Ring::new(RingConfig { backend, ..RingConfig::default() })?;
    let (mut relay, mut events, mut spare) = (Relay::default(), Vec::new(), Vec::new());
    relay.published = log.is_some().then(Vec::new);
    relay.replica = seat.map(|(me, addresses)| Replica::new(me, addresses)).transpose()?;
    if let Some(replica) = &relay.replica {
        ring.watch(replica.links.as_fd(), 0)?;
    }
    let (mut listener, mut offset) = (Some(listener), 0);
    loop {
        if let Some(listener) = listener.take_if(|_| relay.replica.as_ref().is_none_or(Replica::is_linked)) {
            ring.listen(listener, 0);
        }
        ring.turn(&mut events)?;
        for event in events.drain(..) {
            handle(&mut ring, &mut relay, &mut spare, event)?;
        }
        relay.replicate();
        if let (Some(log), Some(published)) = (&log, relay.published.as_mut().filter(|it| !it.is_empty())) {
            log.write_all_at(published, offset)?;
            log.sync_data()?;
            offset = (offset + published.len() as u64) % FILE_BYTES;
            published.clear();
            relay.replica.iter_mut().for_each(Replica::synced);
        }
        while let Some((slot, out)) = relay.next_output() {
            if ring.is_open(slot) && !ring.is_sending(slot) && !out.is_empty() {
                let mut wire: Wire = spare.pop().unwrap_or_default();
                std::mem::swap(&mut wire.bytes, out);
                ring.send(slot, wire);
            }
        }
        ring.park(relay.replica.as_ref().and_then(Replica::rest)).await?;
    }
}

fn handle(ring: &mut Ring, relay: &mut Relay, spare: &mut Vec<Wire>, event: Event) -> io::Result<()> {
    match event {
        Event::Accepted { fd, .. } => {
            let slot = ring.add(fd);
            relay.open(slot);
            ring.recv(slot);
        }
        Event::AcceptFailed { error, .. } => return Err(error),
        Event::Received { slot, buffer, len } => {
            let has_ended = ring.is_open(slot) && relay.receive(slot, ring.buffer(&buffer, len)).is_none();
            ring.recycle(buffer);
            if has_ended {
                close(ring, relay, slot);
            }
        }
        Event::Sent { slot, mut wire, error: None } => {
            wire.clear();
            spare.push(wire);
            if ring.is_open(slot) {
                relay.touch(slot);
            }
        }
        Event::Closed { slot, .. } | Event::Sent { slot, error: Some(_), .. } => close(ring, relay, slot),
        Event::Readable { .. } => relay.replica.iter_mut().for_each(|replica| replica.is_readable = true),
    }
    Ok(())
}

fn close(ring: &mut Ring, relay: &mut Relay, slot: Slot) {
    if ring.is_open(slot) {
        relay.close(slot);
        ring.close(slot);
    }
}

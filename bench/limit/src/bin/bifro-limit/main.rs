//! `bifro-limit ADDRESS [FILE]`: the least that a broker must do for the loads `pair`, `fanout` and `conn` of
//! `bifro-bench`.
//!
//! It runs the loop of one shard on the broker's ring, and only copies packets. Its time goes to the kernel and the
//! ring. What the broker needs beyond that is the price of sessions, routing and limits.
//!
//! With a file, it appends the PUBLISH packets of each turn and syncs them, before it sends anything.
#![expect(clippy::print_stdout, reason = "it says where it listens")]

mod relay;

use bifro_core::ids::Slot;
use bifro_mqtt::wire::Wire;
use bifro_transport::cores::{ExecutorsConfig, spawn_executors};
use bifro_transport::ring::{Backend, Event, Ring, RingConfig, listener_tcp};
use relay::Relay;
use std::error::Error;
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::fd::OwnedFd;

fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).ok_or("usage: bifro-limit ADDRESS [FILE]")?.parse()?;
    let listener = TcpListener::from(listener_tcp(address, 4096, false)?);
    println!("listening on {}", listener.local_addr()?);
    let log = std::env::args().nth(2).map(File::create).transpose()?;
    let backend = Backend::available()[0];
    let config = ExecutorsConfig { backend, shards: 1, pin: None, name: "limit".into() };
    let executors = spawn_executors(&config, move |_| {
        let (listener, log) = (listener.try_clone(), log.as_ref().map(File::try_clone).transpose());
        async move {
            let result = async { serve(backend, listener?.into(), log?).await }.await;
            result.expect("the ring works and descriptors suffice");
        }
    })?;
    executors.join();
    Err("the shard has ended".into())
}

/// Serves until an error occurs.
async fn serve(backend: Backend, listener: OwnedFd, mut log: Option<File>) -> io::Result<()> {
    let mut ring = Ring::new(RingConfig { backend, ..RingConfig::default() })?;
    ring.listen(listener, 0);
    let (mut relay, mut events, mut spare) = (Relay::default(), Vec::new(), Vec::new());
    relay.published = log.is_some().then(Vec::new);
    loop {
        ring.turn(&mut events)?;
        for event in events.drain(..) {
            handle(&mut ring, &mut relay, &mut spare, event)?;
        }
        if let (Some(log), Some(published)) = (&mut log, relay.published.as_mut().filter(|it| !it.is_empty())) {
            log.write_all(published)?;
            log.sync_data()?;
            published.clear();
        }
        while let Some((slot, out)) = relay.next_output() {
            if ring.is_open(slot) && !ring.is_sending(slot) && !out.is_empty() {
                let mut wire: Wire = spare.pop().unwrap_or_default();
                std::mem::swap(&mut wire.bytes, out);
                ring.send(slot, wire);
            }
        }
        ring.park(None).await?;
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
        Event::Readable { .. } => {}
    }
    Ok(())
}

fn close(ring: &mut Ring, relay: &mut Relay, slot: Slot) {
    if ring.is_open(slot) {
        relay.close(slot);
        ring.close(slot);
    }
}

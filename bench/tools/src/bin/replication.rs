//! Replicates small writes among three hosts in one thread, and prints how often they have allocated.
//!
//! The disks are simulated and the time is virtual, so the counts of allocations and instructions are the same in
//! every run. They cover Raft, the host and its frames, but neither the links nor the log's engine.

#![expect(clippy::print_stdout, reason = "`instructions` reads the result")]

use bifro_core::changes::Changes;
use bifro_core::ids::{ClusterId, NodeId, RangeId, RangeIdx, RangeKind};
use bifro_core::time::Instant;
use bifro_core::timing::{FAILOVER, SPARED_FOR};
use bifro_genesis::ClusterGenesis;
use bifro_raft::Membership;
use bifro_store::fatal::Fatal;
use bifro_store::host::{Disk, Frame, Host, Node, StoreConfig};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const RANGES: u16 = 64;
/// Writes that share a round. Each goes to another range.
const ROUND: u64 = 16;
const START: Instant = Instant::from_micros(1_000_000);

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

struct Counting;

// SAFETY: every call goes to the system's allocator as it is.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Relaxed);
        // SAFETY: the caller's promises are those of this function.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn range(nth: u64) -> RangeId {
    RangeId::of(RangeKind::Inbox, RangeIdx((nth % u64::from(RANGES)) as u16))
}

fn open(me: NodeId) -> (Host, Node) {
    let fatal: Fatal = Arc::new(|why| panic!("{why}"));
    let cluster = ClusterGenesis { cluster: ClusterId(1), seed: 1, ranges: RANGES, founders: NODES.into() };
    let (wal, kv, space, replication) = Default::default();
    let config = StoreConfig { wal, kv, space, replication };
    let node = Node::simulated(me, cluster, &Disk::default(), config, fatal.clone());
    let node = node.expect("a simulated disk opens");
    let ranges = (0..RANGES.into()).map(|nth| (range(nth), Membership::new(NODES, [])));
    (Host::open(&node, ranges, Arc::new(|| ()), fatal, START).expect("the disk is empty"), node)
}

/// Runs all hosts until none has anything to write or to send.
fn settle(hosts: &mut [(Host, Node); 3], now: Instant) {
    let (mut is_busy, mut frames) = (true, Vec::new());
    while std::mem::take(&mut is_busy) {
        for from in 0..NODES.len() {
            let (host, node) = &mut hosts[from];
            host.poll(now);
            host.take_changes();
            host.end_turn(now);
            if node.begin_write() {
                node.finish_write();
                is_busy = true;
            }
            frames.extend(host.take_frames());
            for (to, _, frame) in frames.drain(..) {
                let bytes =
                    postcard::serialize_with_flavor(&frame, Vec::with_capacity(frame.bytes())).expect("plain values");
                let frame: Frame = postcard::from_bytes(&bytes).expect("it was just written");
                hosts[to.0 as usize - 1].0.receive(now, NODES[from], frame);
                is_busy = true;
            }
        }
    }
}

fn main() {
    let writes: u64 = std::env::args().nth(1).and_then(|it| it.parse().ok()).expect("usage: replication WRITES");
    let mut hosts = NODES.map(open);
    let mut now = START;
    while now < START + 2 * FAILOVER {
        now = now + FAILOVER / 40;
        settle(&mut hosts, now);
    }
    let leaders = Vec::from_iter((0..RANGES.into()).map(|nth| hosts[0].0.leader(range(nth)).expect("it is elected")));
    let leader_of = |write: u64| leaders[write as usize % leaders.len()].0 as usize - 1;
    for write in 0..writes {
        let mut changes = Changes::new();
        changes.reserve(300);
        changes.put(&write.to_be_bytes(), true, |value| value.extend([7; 256]));
        hosts[leader_of(write)].0.record(range(write), changes.take());
        if (write + 1) % ROUND == 0 {
            settle(&mut hosts, now);
        }
    }
    // The followers that were spared get their entries, and all apply them.
    for _ in 0..2 {
        settle(&mut hosts, now);
        now = now + SPARED_FOR;
    }
    settle(&mut hosts, now);
    for (host, id) in (0..writes).map(|write| (&hosts[leader_of(write)].0, range(write))) {
        assert_eq!(host.applied(id), host.recorded(id), "every write is committed");
    }
    println!("{}", ALLOCATIONS.load(Relaxed));
}

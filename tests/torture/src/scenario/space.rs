//! Consumed messages must release their disk space, with no further traffic.
//!
//! The key-value journal is not counted: fjall replaces it only at 64 MB, which is more than these scenarios write.

use super::Checked;
use super::rig::{Rig, SHORT, Site, noise};
use crate::disk::{self, Target};
use bifro_core::changes::Changes;
use bifro_core::rng::Prng;
use bifro_store::host::StoreConfig;
use bifro_store::wal::Space;
use std::time::Duration;

const MESSAGE_BYTES: u64 = 256 << 10;
/// The backlog: 44 MiB.
const MESSAGES: u64 = 176;
/// The writer pauses while more than this waits for checkpoints.
const PENDING_BYTES_MAX: u64 = 6 << 20;
/// Of the backlog, at least this much reaches the tables. The rest may stay in write buffers and memtables.
const STORED_BYTES_MIN: u64 = 30 << 20;
/// What an emptied node may keep in tables and log.
const KEPT_BYTES_MAX: u64 = 20 << 20;
/// Large, so that a late compaction cannot use up the half in which the log accepts deletions.
const RESERVE_BYTES: u64 = 256 << 20;
/// How far the host's clock jumps in a turn. Checkpoint rounds are a minute apart, and take a turn for each range.
const JUMP: Duration = Duration::from_secs(5);
/// Such turns between two measurements.
const JUMPS: usize = 20;
/// Measuring the disk blocks all other calls to it.
const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// A node with messages queued evenly in its spare ranges.
struct Backlog<'a> {
    rig: Rig<'a>,
    /// One record for each range that is not consumed, and must survive the reclamation.
    sessions: Vec<Vec<u8>>,
}

fn config(site: &Site<'_>) -> StoreConfig {
    let mut config = site.shared.life.config();
    config.wal.reserve_bytes = RESERVE_BYTES;
    config
}

impl<'a> Backlog<'a> {
    fn queue(site: &Site<'a>, rng: &mut Prng) -> Checked<Self> {
        let ranges = 2 << rng.below(5);
        let sessions: Vec<_> = (0..ranges).map(|_| noise(rng, 100)).collect();
        let mut rig = Rig::start(site, config(site), ranges)?;
        sessions.iter().enumerate().try_for_each(|(range, session)| rig.put(range, MESSAGES, session))?;
        for key in 0..MESSAGES {
            rig.put(key as usize % ranges, key, &noise(rng, MESSAGE_BYTES))?;
            rig.until(SHORT, "checkpoints stall", |rig| Ok(rig.seat.host.held_bytes() < PENDING_BYTES_MAX))?;
        }
        rig.until(MEASURE_INTERVAL, "flushes stall", |_| Ok(disk::used_bytes(Target::Tables) >= STORED_BYTES_MIN))?;
        Ok(Self { rig, sessions })
    }

    fn consume(&mut self) -> Checked {
        let ranges = self.sessions.len();
        (0..ranges).try_for_each(|range| {
            let mut changes = Changes::new();
            (range as u64..MESSAGES).step_by(ranges).for_each(|key| changes.delete(&key.to_be_bytes()));
            self.rig.commit(range, &mut changes)
        })
    }

    /// Restarts the node after the consumption, and checks that exactly the sessions are left.
    fn restart(self, site: &Site<'a>) -> Checked<Self> {
        let Self { rig, sessions } = self;
        drop(rig);
        let rig = Rig::start(site, config(site), sessions.len())?;
        for (range, session) in sessions.iter().enumerate() {
            if rig.values(range)? != [session.as_slice()] {
                return Err(format!("spare range {range} has lost its session, or holds consumed messages").into());
            }
        }
        Ok(Self { rig, sessions })
    }

    fn idle_until(&mut self, violation: &str, is_done: impl Fn(&Rig<'_>) -> bool) -> Checked {
        let waited = self.rig.until(MEASURE_INTERVAL, violation, |rig| {
            for _ in 0..JUMPS {
                rig.seat.skipped += JUMP;
                rig.seat.turn(false)?;
            }
            Ok(is_done(rig))
        });
        let ranges = self.sessions.len();
        waited.map_err(|error| format!("{error}: {} MiB for {ranges} empty queues", kept_bytes() >> 20).into())
    }
}

fn kept_bytes() -> u64 {
    disk::used_bytes(Target::Any).saturating_sub(disk::used_bytes(Target::Journal))
}

/// Shrinks the disk until the node refuses messages, then consumes the backlog.
pub(super) fn consume_on_full_disk(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let mut backlog = Backlog::queue(site, rng)?;
    backlog.rig.until(MEASURE_INTERVAL, "the node does not notice the full disk", |rig| {
        disk::set_capacity(disk::used_bytes(Target::Any) + RESERVE_BYTES - (1 << 20));
        Ok(rig.seat.host.space() == Space::Short)
    })?;
    backlog.consume()?;
    backlog.idle_until("the disk stays full after consumption", |rig| rig.seat.host.space() == Space::Ample)?;
    backlog.restart(site).map(drop)
}

/// Consumes the backlog on a disk with plenty of room. Half of the seeds restart the node before it can reclaim.
pub(super) fn empty(site: &Site<'_>, rng: &mut Prng) -> Checked {
    let mut backlog = Backlog::queue(site, rng)?;
    backlog.consume()?;
    if rng.below(2) == 0 {
        backlog = backlog.restart(site)?;
    }
    backlog.idle_until("the emptied node keeps its disk space", |_| kept_bytes() <= KEPT_BYTES_MAX)?;
    backlog.restart(site).map(drop)
}

//! One node, driven by a scenario: the life's modelled ranges, and spare ranges that the scenario writes itself.

use super::Checked;
use crate::payload::{Kind, Payload};
use crate::plan::Step;
use crate::seat::{Seat, Shared, id_of, time};
use crate::step::{exit_on_failure, open, wake};
use bifro_core::changes::Changes;
use bifro_core::ids::RangeId;
use bifro_core::rng::Prng;
use bifro_core::span::Span;
use bifro_raft::Membership;
use bifro_store::host::{Host, Node, StoreConfig};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The sum of sleeps after which a wait fails.
const PATIENCE: Duration = Duration::from_secs(30);
/// The sleep between two polls for a write.
pub(super) const SHORT: Duration = Duration::from_micros(500);
/// The sleep between two polls for background work.
pub(super) const LONG: Duration = Duration::from_millis(25);

/// Where a scenario's process runs.
pub(super) struct Site<'a> {
    /// The node's data directory.
    pub(super) data: PathBuf,
    /// The file with the errors that the storage has logged.
    pub(super) errors: PathBuf,
    pub(super) shared: &'a Shared,
    pub(super) step: &'a Step,
}

/// Polls until `is_done`, or fails with `violation`.
pub(super) fn wait(sleep: Duration, violation: &str, mut is_done: impl FnMut() -> Checked<bool>) -> Checked {
    for _ in 0..PATIENCE.as_micros() / sleep.as_micros() {
        if is_done()? {
            return Ok(());
        }
        std::thread::sleep(sleep);
    }
    Err(violation.into())
}

/// The log's files with this extension and their numbers, oldest first.
pub(super) fn log_files(site: &Site<'_>, extension: &str) -> Checked<Vec<(u64, PathBuf)>> {
    let numbered = |path: PathBuf| Some((path.file_name()?.to_str()?.strip_suffix(extension)?.parse().ok()?, path));
    let entries = fs::read_dir(site.data.join("wal"))?.flatten();
    let mut files: Vec<_> = entries.filter_map(|entry| numbered(entry.path())).collect();
    files.sort();
    Ok(files)
}

/// Bytes that do not compress.
pub(super) fn noise(rng: &mut Prng, bytes: u64) -> Vec<u8> {
    let mut noise = Vec::new();
    Payload { kind: Kind::Noise, bytes: bytes as u32, seed: rng.next_u64() }.write(&mut noise);
    noise
}

pub(super) struct Rig<'a> {
    shared: &'a Shared,
    pub(super) seat: Seat<'a>,
    /// Dropped after the seat's host.
    node: Node,
}

impl<'a> Rig<'a> {
    /// Starts the node with `spares` spare ranges, compares the modelled ranges, and writes a few batches to them.
    pub(super) fn start(site: &Site<'a>, config: StoreConfig, spares: usize) -> Checked<Self> {
        let (shared, began) = (site.shared, Instant::now());
        let node = open(&site.data, &shared.life, config, exit_on_failure())?;
        let founded = |number| (id_of(number), Membership::single(node.genesis().node));
        let ranges = (0..shared.life.ranges + spares).map(founded);
        let mut host = Host::open(&node, ranges, wake(), exit_on_failure(), time(began))?;
        host.recover(&node, time(began));
        shared.compared.store(0, Ordering::Relaxed);
        let modelled: Vec<_> = (0..shared.life.ranges).collect();
        let seat = Seat::new(shared, (host, None), &modelled, Prng::new(site.step.seed), began);
        let mut rig = Self { shared, seat, node };
        rig.until(SHORT, "the ranges do not load", |_| Ok(shared.is_compared()))?;
        (0..10).try_for_each(|_| rig.work())?;
        Ok(rig)
    }

    /// As [`wait`], while the host runs.
    pub(super) fn until(
        &mut self,
        sleep: Duration,
        violation: &str,
        mut is_done: impl FnMut(&mut Self) -> Checked<bool>,
    ) -> Checked {
        wait(sleep, violation, || {
            self.seat.turn(false)?;
            is_done(self)
        })
    }

    /// Writes up to five batches to the modelled ranges, and waits until they are acknowledged.
    pub(super) fn work(&mut self) -> Checked {
        self.seat.turn(true)?;
        self.until(SHORT, "a batch is not acknowledged", |rig| Ok(rig.seat.is_acknowledged()))
    }

    fn spare(&self, spare: usize) -> RangeId {
        id_of(self.shared.life.ranges + spare)
    }

    /// Writes to a spare range, and waits until that is acknowledged.
    pub(super) fn commit(&mut self, spare: usize, changes: &mut Changes) -> Checked {
        let (range, changes) = (self.spare(spare), changes.take());
        if changes.is_empty() {
            return Ok(());
        }
        self.seat.host.record(range, changes);
        let gate = self.seat.host.recorded(range);
        self.until(SHORT, "a batch is not acknowledged", |rig| Ok(gate <= rig.seat.host.applied(range)))
    }

    pub(super) fn put(&mut self, spare: usize, key: u64, value: &[u8]) -> Checked {
        let mut changes = Changes::new();
        changes.put(&key.to_be_bytes(), false, |out| out.extend_from_slice(value));
        self.commit(spare, &mut changes)
    }

    /// The values of a spare range, in key order.
    pub(super) fn values(&self, spare: usize) -> Checked<Vec<Vec<u8>>> {
        let mut values = Vec::new();
        self.seat.host.for_each(self.spare(spare), vec![Span::ALL], |_, value| {
            values.push(value.to_vec());
            Ok(())
        })?;
        Ok(values)
    }

    pub(super) fn metric(&self, wanted: &str) -> u64 {
        let mut found = None;
        self.node.cells().each(|name, _, _, value| found = found.or((name == wanted).then_some(value)));
        found.expect("the storage has this metric")
    }
}

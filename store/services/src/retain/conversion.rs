//! Converts the ranges of this shard to data format 2, one after the other, while they serve clients.
//!
//! A step begins only when the one before it is durable, so the conversion keeps to the pace of the disk.

use super::RetainService;
use crate::context::Context;
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::time::Instant;
use bifro_range::limits::RETAINED_SPLIT_BYTES_MIN;
use bifro_range::retain::RetainTable;
use bifro_store::data_dir::FIRST_FORMAT;
use bifro_store::host::{Gate, Host};
use std::time::Duration;

/// The pause between two steps. A shard converts up to 10 MiB a second.
const STEP_PAUSE: Duration = Duration::from_millis(25);
/// The pause while the disk is full, or a test keeps the first format.
const BLOCKED_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The last one is being converted.
    left: Vec<RangeIdx>,
    /// Opens when the messages that this range has converted are durable. `None` if there are none.
    gate: Option<Gate>,
    due_at: Instant,
}

impl Conversion {
    pub(super) fn add(&mut self, host: &Host, range: RangeIdx) {
        self.left.push(range);
        host.set_unconverted(self.left.len());
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (!self.left.is_empty()).then_some(self.due_at)
    }
}

/// Has a table write the format of the data directory.
pub(super) fn follow_format(table: &mut RetainTable, host: &Host) {
    if host.format() > FIRST_FORMAT {
        // The simulator has only small messages.
        table.begin_splitting(if host.is_simulated { 1 } else { RETAINED_SPLIT_BYTES_MIN });
    }
}

impl RetainService {
    /// Takes the next step, if it is due.
    pub(super) fn convert(&mut self, cx: &mut Context, now: Instant) {
        let Conversion { left, gate, due_at } = &mut self.conversion;
        let (Some(&range), Some(host)) = (left.last().filter(|_| *due_at <= now), &mut cx.host) else { return };
        let (id, is_blocked) =
            (RangeId::of(RangeKind::Retain, range), host.format() == FIRST_FORMAT || host.is_impaired());
        *due_at = now + if is_blocked { BLOCKED_PAUSE } else { STEP_PAUSE };
        if is_blocked || self.paging.is_rewriting() || gate.is_some_and(|gate| gate > host.applied(id)) {
            return;
        }
        let table = &mut self.ranges[cx.layout.local(range)].machine;
        follow_format(table, host);
        if table.is_converted() {
            match gate.take() {
                Some(_) => host.drop_replaced_records(id),
                None => *due_at = now,
            }
            left.pop();
            return host.set_unconverted(left.len());
        }
        self.read(cx, now, range, RetainTable::convert);
        self.note_rewritten(cx, range);
    }

    /// A range has written messages again.
    pub(super) fn note_rewritten(&mut self, cx: &Context, range: RangeIdx) {
        if let Some(host) = cx.host.as_ref().filter(|_| self.conversion.left.last() == Some(&range)) {
            self.conversion.gate = Some(self.ranges[cx.layout.local(range)].next_gate(host));
        }
    }
}

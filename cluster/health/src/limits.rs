//! Thresholds. Times are given for rounds of [`ROUND_MIN`].

use core::ops::Range;
use core::time::Duration;

/// The shortest round.
pub const ROUND_MIN: Duration = Duration::from_millis(200);
/// Rounds of evidence that are kept: about 6 s.
pub const WINDOW: usize = u32::BITS as usize;
/// Witnesses of one node. The work of a node does not grow with the cluster.
pub const WITNESSES: usize = 4;
/// Opinions in one report, which must fit a datagram. Further newcomers wait until some have joined.
pub const OPINIONS: usize = 32;

/// Evidence from a shard or a node is current for this many rounds.
pub const FRESH_ROUNDS: u32 = 3;
/// A shard that has not turned for this many rounds stands still. An idle one turns every second.
pub const STILL_ROUNDS: u32 = 6;
/// A shard that is silent for this many rounds is sick, if the other nodes answer at once: 1.6 s.
pub const SILENT_ROUNDS: u32 = 8;
/// That time grows by these multiples of the longest and of the usual delay of the other nodes.
pub const PATIENCE_FACTORS: (u32, u32) = (4, 20);
/// The same for a witness that has no other node to compare with: 3.2 s.
pub const SILENT_ROUNDS_ALONE: u32 = 2 * SILENT_ROUNDS;

/// A silence of this many rounds is a stall. It lets leases run out, but may end before it has another verdict.
pub const STALL_ROUNDS: Range<u32> = 4..2 * SILENT_ROUNDS;
/// A sync that takes this long is a stall.
pub const SYNC_STALL: Duration = Duration::from_millis(800);
/// A node with this many stalls in 25 s is sick, if the other nodes had none.
pub const STALLS: u32 = 3;

/// A node that pauses more often than this in 25 s of running serves nobody well, and may be shut out.
pub const PAUSES_MAX: u32 = 6;

/// Lost probes of one shard in the window from which it is lossy.
pub const LOST: u32 = u32::BITS / 3;
/// Lost probes count only if they are in this many separate gaps. A single outage is not loss.
pub const GAPS: u32 = 4;

/// A partial fault counts after this many rounds. If all nodes slow down at once, one of them shows it first.
pub const OUTLIER_ROUNDS: u32 = 5;
/// An outlier is this many times worse than the other nodes.
pub const OUTLIER_FACTOR: u32 = 5;
/// A usual delay below this means that a node has time to spare.
pub const DELAY_CALM: Duration = Duration::from_millis(20);
/// An outlier with this usual delay is slow.
pub const DELAY_SLOW: Duration = Duration::from_millis(40);
/// Less traffic fills no network that is fit for a cluster. It is a third of 10 Mbit/s.
pub const BUSY_BYTES_PER_S: f64 = 400_000.0;
/// An outlier whose usual sync takes this long is slow.
pub const SYNC_SLOW: Duration = Duration::from_millis(100);
/// An outlier that its CPU quota has paused in this many rounds of the window is slow.
pub const PAUSED_ROUNDS: u32 = u32::BITS / 2;
/// An outlier that has had no lease from most nodes in this many rounds of the window has broken links: 4 s.
pub const UNSYNCED_ROUNDS: u32 = 20;

/// The first probation. It doubles with each relapse.
pub const PROBATION_MIN: Duration = Duration::from_secs(4);
/// The longest probation.
pub const PROBATION_MAX: Duration = Duration::from_secs(256);
/// A fault is a relapse if the previous one ended less than this long ago.
pub const RELAPSE_WITHIN: Duration = Duration::from_secs(600);

/// Rounds without a leader after which a range is taken to need a node that is shut out: 5 s.
pub const UNLED_ROUNDS: u32 = 25;
/// A node that has met no other for this long works alone.
pub const ALONE_AFTER: Duration = Duration::from_millis(1_500);

const _: () = {
    assert!(STILL_ROUNDS + 2 <= SILENT_ROUNDS, "a witness knows by then whether the shard or its port is at fault");
    assert!(PROBATION_MAX.as_secs() < RELAPSE_WITHIN.as_secs(), "a fault after the longest probation is a relapse");
};

//! Waits until all shards here have dropped an announcement. Only then may the range's next leadership begin.

use super::{Announcement, LeadershipMessage};
use crate::context::Context;
use bifro_core::ids::RangeIdx;
use litemap::LiteMap;

/// The answers that this shard waits for.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// For each leadership that has ended, the shards that have not sent `Ended`.
    ended: LiteMap<RangeIdx, u16>,
}

impl Cleanup {
    pub(super) fn end_leadership(&mut self, cx: &mut Context, range: RangeIdx, term: u64) {
        self.ended.insert(range, cx.layout.shards);
        cx.out.broadcast(LeadershipMessage::Announcement(Announcement::Ends { range, term }));
    }

    /// Whether some shard here has not yet seen the end of the range's previous leadership.
    pub(super) fn is_ending(&self, range: RangeIdx) -> bool {
        self.ended.contains_key(&range)
    }

    /// Returns true if this was the last shard. Then the next leadership may begin.
    pub(super) fn handle_ended(&mut self, range: RangeIdx) -> bool {
        let Some(awaited) = self.ended.get_mut(&range) else { return false };
        *awaited -= 1;
        *awaited == 0 && self.ended.remove(&range).is_some()
    }
}

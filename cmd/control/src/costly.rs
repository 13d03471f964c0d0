//! Limits the operations that take much memory or a whole core.

use bifro_access::turns::{FairTurns, Turn};
use bifro_api_types::Problem;
use bifro_core::timing::api::TURN_WAIT_MAX;
use tokio::time::timeout;

/// Rankings that a node makes at one time. Each holds a counter for each client.
const RANKINGS_MAX: u64 = 8;
/// Passwords that a node hashes for the API at one time. Each takes a core, and 19 MiB.
const HASHES_MAX: u64 = 1;

#[derive(Debug)]
pub(super) struct Costly {
    rankings: FairTurns,
    pub(super) hashes: FairTurns,
}

impl Costly {
    pub(super) fn new() -> Self {
        Self { rankings: FairTurns::capped(RANKINGS_MAX), hashes: FairTurns::new(HASHES_MAX) }
    }

    pub(super) async fn begin_ranking(&self, tenant: Option<&str>) -> Result<Turn, Problem> {
        let busy = |_| Problem::unavailable(format!("a node makes {RANKINGS_MAX} rankings at once: try again"));
        timeout(TURN_WAIT_MAX / 2, self.rankings.take(&tenant.unwrap_or_default().into(), 1)).await.map_err(busy)
    }
}

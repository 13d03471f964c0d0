//! Times of a cluster that depend on each other. Their relations are asserted at the end.

use core::time::Duration;

/// A link with nothing to say says so this often.
pub const LINK_KEEP_ALIVE: Duration = Duration::from_millis(500);

/// A link between two nodes over which nothing has come for so long is over.
pub const LINK_IDLE: Duration = Duration::from_secs(3);

/// After so long both ends of a link know that it is over: whichever notices first, the other does within [`LINK_IDLE`], and its shard may take as long
/// to act on it.
pub const LINK_LEASE: Duration = Duration::from_secs(6);

/// How long what a publisher's earlier connection sent is refused once a later one had a QoS 2 publish forgotten: it may be on its way for as long as nobody
/// has noticed the end of a link, which takes less than half of this.
pub const ORIGINS_FENCED_FOR: Duration = Duration::from_secs(2 * LINK_LEASE.as_secs());

/// So long a node relies on what a shard of another one has told it, from the moment at which it asked whether it still may: without an answer to a later
/// question it holds that node for unheard.
pub const ROUTE_LEASE: Duration = Duration::from_millis(900);

/// So long after its last answer a shard takes a node that may be dead for one that relies on what it was told: [`ROUTE_LEASE`] by a clock that is a tenth faster than
/// the other node's. Shorter than it takes to declare a node dead that was killed, so nobody waits for those.
pub const ROUTE_LEASE_OVER: Duration = Duration::from_millis(1_000);

/// How often a node asks. Two of three questions may be late.
pub const ROUTE_LEASE_RENEWAL: Duration = Duration::from_millis(250);

/// So long a connection whose inbox nobody leads waits for the next leader; then it is closed, since its client may do better elsewhere.
pub const INBOX_ORPHANED_MAX: Duration = Duration::from_secs(10);

const _: () = {
    assert!(LINK_KEEP_ALIVE.as_millis() * 3 <= LINK_IDLE.as_millis(), "two keep-alives may be lost");
    assert!(LINK_LEASE.as_millis() >= 2 * LINK_IDLE.as_millis(), "both ends know by then");
    assert!(ROUTE_LEASE.as_millis() * 11 <= ROUTE_LEASE_OVER.as_millis() * 10, "clocks may differ by a tenth");
    assert!(ROUTE_LEASE_RENEWAL.as_millis() * 3 < ROUTE_LEASE.as_millis(), "two renewals may be late");
};

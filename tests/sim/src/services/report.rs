//! Counters of a simulation of the services.

use crate::report::counters;

counters! {
    /// Events handled.
    events: "events",
    /// Turns of shards.
    turns: "turns of shards",
    /// Messages published.
    published: "messages published",
    /// Messages published with QoS 2.
    published_once: "messages published with QoS 2",
    /// Messages resent on a new connection.
    published_again: "messages published again",
    /// Publishes acknowledged.
    acknowledged: "publishes acknowledged",
    /// Publishes refused.
    refused: "publishes refused",
    /// Messages received by sessions.
    received: "messages received",
    /// Messages received by clients without a session.
    received_transient: "messages heard without a session",
    /// Messages received by members of shared groups.
    shared: "messages of groups",
    /// Accepted connections with a will.
    wills: "connections with wills",
    /// Those whose will has a delay.
    delayed_wills: "connections with delayed wills",
    /// Members of shared groups that ended their sessions.
    members_left: "members that left their groups",
    /// Inquiries about which groups already have a message.
    inquired: "questions of which groups have a publish",
    /// Messages that their client acknowledged before they were written.
    spared: "messages that were never written",
    /// Connections of sessions.
    connects: "connections of sessions",
    /// SUBSCRIBE and UNSUBSCRIBE requests.
    subscriptions: "subscriptions and unsubscriptions",
    /// Processes that ended.
    crashes: "crashes",
    /// Cuts of the network.
    cuts: "cuts",
    /// Series of short cuts.
    flaps: "flaps",
    /// Processes that were paused.
    freezes: "freezes",
    /// Shards that were paused.
    stalls: "stalls",
    /// Disks that were slow.
    disk_faults: "slow disks",
    /// Times that syncs stood still.
    sync_stalls: "stalled syncs",
    /// Times that cables were narrow.
    narrow_cables: "narrow cables",
    /// Ports that were closed or lossy.
    port_faults: "closed or lossy ports",
    /// Drains started.
    drains: "drains",
    /// Zones that were killed or cut off.
    zones: "lost zones",
    /// Batches over links.
    batches: "batches over links",
    /// Their bytes.
    link_bytes: "bytes over links",
    /// Messages of membership.
    gossip: "messages of membership",
    /// Batches on the bulk lane.
    bulk: "bulk batches",
    /// Batches relayed through a third node.
    relayed: "relayed batches",
    /// Processes that were asked to stop, and closed their connections.
    stops: "orderly stops",
    /// Retained messages compared between the nodes.
    retained: "retained messages compared",
    /// Episodes that passed the liveness check.
    episodes: "episodes",
}

//! What the services of two shards tell each other.
//!
//! Requests go to the shard that owns the state, answers come back with the request id of the asker. Settings do not travel: every shard knows its tenants.

mod asked;
mod step;

pub use asked::{Asked, AskedAs};
pub use step::Step;

use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, NodeId, NodeIdx, RangeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::message::Message as Published;
use bifro_core::ports::{
    AttachTerms, Attached, DetachState, Given, InHand, InboxMessage, InboxPlaces, Matches, Origin, PortError, Receiver,
    RetainedMessage, SubOptions,
};
use bifro_core::round::Standing;
use bifro_range::dist::RouteFilter;
use bifro_range::inbox::OwnerRef;
use bifro_range::retain::{Find, Reached, Replica, Version};
use std::sync::Arc;

/// A message between the services of two shards. Opaque to the mesh.
#[derive(Debug)]
pub enum Message {
    /// Of the session dictionary.
    Dict(Dict),
    /// Of dist.
    Dist(Dist),
    /// Of the inboxes.
    Inbox(Inbox),
    /// Of retain.
    Retain(Retain),
    /// Of who leads which range.
    Leadership(Leadership),
    /// To the range's shard: what is asked of its leader.
    Asked(Box<Asked>),
}

/// Of who leads which range.
#[derive(Debug)]
pub enum Leadership {
    /// To every shard: this node leads a range, and all live nodes know its routes.
    Leads {
        /// The range.
        range: RangeIdx,
        /// In which term.
        term: u64,
    },
    /// To every shard: it does not any more. Answered by `Ended`, and later by `Confirmed`.
    Ends {
        /// The range.
        range: RangeIdx,
        /// The term.
        term: u64,
    },
    /// The shard does not count on it any more.
    Ended {
        /// The range.
        range: RangeIdx,
        /// The term.
        term: u64,
    },
    /// Nor does any shard of another node whose link arrives there.
    Confirmed {
        /// The range.
        range: RangeIdx,
        /// The term.
        term: u64,
    },
    /// To every shard: nothing that a node has announced is true any more. Answered by `Forgotten`.
    Forget {
        /// The node, which has died.
        node: NodeIdx,
    },
    /// The shard does not count on its announcements any more.
    Forgotten {
        /// The node.
        node: NodeIdx,
    },
    /// To every shard: the link of another node's shard has ended, or the node has died.
    OwnersLost {
        /// The node.
        node: NodeIdx,
        /// Its shard; none: all of them.
        shard: Option<ShardId>,
    },
    /// To a host's shard: what another node's host has sent.
    Frame {
        /// The node.
        from: NodeId,
        /// A frame.
        bytes: Vec<u8>,
    },
}

/// Of the session dictionary.
#[derive(Debug)]
pub enum Dict {
    /// Make `conn` the owner.
    Register {
        /// Answered by `Registered`.
        req: ReqId,
        /// Who wants to be the owner.
        conn: ConnRef,
        /// Tenant.
        tenant: TenantIdx,
        /// Whose id it is about.
        client: Client,
    },
    /// `conn` is not the owner any more.
    Unregister {
        /// Who was.
        conn: ConnRef,
        /// Tenant.
        tenant: TenantIdx,
        /// Whose id it is about.
        client: Client,
    },
    /// `conn` was the owner on another node, and is named here now.
    Reregister {
        /// Who was.
        conn: ConnRef,
        /// Tenant.
        tenant: TenantIdx,
        /// Whose id it is about.
        client: Client,
    },
    /// To the connection's shard: it is the owner.
    Registered {
        /// The connection.
        conn: ConnRef,
        /// The request.
        req: ReqId,
    },
    /// To the shard where the links of another node's shard arrive: the answer for a connection of that shard.
    Answer {
        /// The connection.
        conn: ConnRef,
        /// Its request: it is the owner now. None: it has to go.
        req: Option<ReqId>,
    },
    /// To the connection's shard: it has to go.
    Kick {
        /// Which.
        conn: ConnRef,
    },
}

/// Of dist.
#[derive(Debug)]
pub enum Dist {
    /// Add a route to the partition here.
    AddRoute {
        /// Answered by `RouteAdded`.
        token: u32,
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// Who listens.
        receiver: Receiver,
    },
    /// The partition has the route and no cache contradicts it.
    RouteAdded {
        /// The asker's number.
        token: u32,
        /// Refusal, if any.
        result: Result<(), PortError>,
    },
    /// Remove a route from the partition here.
    RemoveRoute {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// Who listened.
        receiver: Receiver,
    },
    /// The client of a group's member is connected, or not any more.
    Mark {
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
        /// The member.
        member: Receiver,
        /// Not connected.
        is_away: bool,
    },
    /// To a cache: forget what the sender's partition has said of these topics.
    Forget {
        /// Tenant.
        tenant: TenantIdx,
        /// The filter.
        route: Arc<RouteFilter>,
        /// Answer by `Forgotten`, if the sender waits for it.
        ack: Option<u32>,
    },
    /// The cache has forgotten.
    Forgotten {
        /// Tenant.
        tenant: TenantIdx,
        /// From `Forget`.
        ack: u32,
        /// It remembers or waits for other topics of the tenant here.
        interested: bool,
    },
    /// Who listens to a topic?
    MatchTopic {
        /// Tenant.
        tenant: TenantIdx,
        /// The topic.
        topic: Arc<str>,
    },
    /// These do.
    TopicMatched {
        /// Tenant.
        tenant: TenantIdx,
        /// The topic.
        topic: Arc<str>,
        /// The receivers.
        matches: Box<Matches>,
    },
    /// To every shard: what a shard of another node listens to is known here, or not any more.
    Heard {
        /// The node.
        node: NodeIdx,
        /// Its shard.
        shard: ShardId,
        /// Known.
        extent: super::hearing::Extent,
    },
    /// To every shard: of which shards of a node it has heard everything. Answered by `Heard`, of each.
    WhoHasHeard {
        /// The node.
        node: NodeIdx,
    },
    /// Who is a member of a group?
    MatchGroup {
        /// Answered by `GroupMatched`.
        req: ReqId,
        /// Tenant.
        tenant: TenantIdx,
        /// Filter and group.
        route: Arc<RouteFilter>,
    },
    /// These are.
    GroupMatched {
        /// The request.
        req: ReqId,
        /// At most the group.
        matches: Box<Matches>,
    },
}

/// Of the inboxes.
#[derive(Clone, Debug)]
pub enum Inbox {
    /// Make `conn` the owner of its client's session.
    Attach {
        /// Answered by `Attached`.
        req: ReqId,
        /// Range of the session.
        range: RangeIdx,
        /// Who attaches.
        conn: ConnRef,
        /// Tenant.
        tenant: TenantIdx,
        /// Whose session.
        client: Client,
        /// On which terms.
        terms: AttachTerms,
    },
    /// Answer.
    Attached {
        /// The request.
        req: ReqId,
        /// The inbox.
        result: Result<Box<Attached>, PortError>,
    },
    /// End the client's session.
    Discard {
        /// Answered by `Detached`.
        req: ReqId,
        /// Range of the session.
        range: RangeIdx,
        /// Tenant.
        tenant: TenantIdx,
        /// Whose session.
        client: Client,
    },
    /// The owner goes on, under another leader.
    Reattach {
        /// Range of the session.
        range: RangeIdx,
        /// The connection, which hears only if it is refused.
        conn: ConnRef,
        /// Who owned what.
        owner: OwnerRef,
        /// What it has of the messages.
        in_hand: InHand,
    },
    /// The owner has gone.
    Detach {
        /// Answered by `Detached`.
        req: ReqId,
        /// Range of the session.
        range: RangeIdx,
        /// Who owned what.
        owner: OwnerRef,
        /// Whose session.
        client: Client,
        /// What it leaves.
        state: Box<DetachState>,
    },
    /// Answer.
    Detached {
        /// The request.
        req: ReqId,
    },
    /// Add a subscription.
    Subscribe {
        /// Answered by `Subscribed`.
        req: ReqId,
        /// Range of the session.
        range: RangeIdx,
        /// Who owns what.
        owner: OwnerRef,
        /// Full filter.
        filter: Box<str>,
        /// Options.
        options: SubOptions,
    },
    /// Answer.
    Subscribed {
        /// The request.
        req: ReqId,
        /// Whether it was subscribed already.
        result: Result<bool, PortError>,
    },
    /// Remove a subscription.
    Unsubscribe {
        /// Answered by `Unsubscribed`.
        req: ReqId,
        /// Range of the session.
        range: RangeIdx,
        /// Who owns what.
        owner: OwnerRef,
        /// Full filter.
        filter: Box<str>,
    },
    /// Answer.
    Unsubscribed {
        /// The request.
        req: ReqId,
        /// Whether there was one.
        existed: bool,
    },
    /// Store a message.
    Insert {
        /// Answered by `Inserted`.
        req: ReqId,
        /// Range of the sessions.
        range: RangeIdx,
        /// Tenant.
        tenant: TenantIdx,
        /// Where.
        places: InboxPlaces,
        /// What.
        message: Arc<Published>,
        /// Which QoS 2 publish it is, if a repetition is to be recognised.
        origin: Option<Origin>,
        /// It is for a member of a shared group, which declines if it stands worse than this.
        worst: Option<Standing>,
    },
    /// Answer.
    Inserted {
        /// The request.
        req: ReqId,
        /// Refusal, if any.
        result: Result<(), PortError>,
    },
    /// To the shard that inserts a message, which is answered next: it is to wait for a client that is behind.
    Behind {
        /// The request.
        req: ReqId,
    },
    /// These need not wait any more.
    CaughtUp {
        /// The requests.
        reqs: Vec<ReqId>,
    },
    /// A step of a QoS 2 exchange.
    Step {
        /// Answered by `Done`, [`Step::Inquire`] by `Found`.
        req: ReqId,
        /// Range that takes it.
        range: RangeIdx,
        /// Which.
        step: Step,
    },
    /// Answer.
    Done {
        /// The request.
        req: ReqId,
        /// Refusal, if any.
        result: Result<(), PortError>,
    },
    /// Answer.
    Found {
        /// The request.
        req: ReqId,
        /// Groups that have the publish.
        groups: Vec<u64>,
        /// Processes that were about to give it to a connection without an inbox.
        given: Vec<Given>,
    },
    /// Forget that these publishes are in the inboxes here.
    Settle {
        /// Answered by `Settled`.
        token: u32,
        /// Range that forgets.
        range: RangeIdx,
        /// The publishes.
        origins: Arc<[Origin]>,
    },
    /// Answer.
    Settled {
        /// The asker's number.
        token: u32,
        /// Range that has forgotten.
        range: RangeIdx,
    },
    /// Messages are done with.
    Commit {
        /// Range of the session.
        range: RangeIdx,
        /// Who owns what.
        owner: OwnerRef,
        /// The messages.
        done: Vec<InboxSeq>,
    },
    /// To the connection's shard: messages for it.
    Push {
        /// Which.
        conn: ConnRef,
        /// The messages.
        messages: Vec<InboxMessage>,
    },
    /// To the connection's shard: its session counts on it no more.
    Lost {
        /// Which.
        conn: ConnRef,
    },
    /// An answer, or a push, of a range that may have had other leaders: to the shard it is for, or where another node's links arrive.
    Answer {
        /// The node it is for.
        node: NodeIdx,
        /// Its shard.
        shard: ShardId,
        /// How that shard counts the leader whose answer it is.
        announcement: u32,
        /// What it hears.
        answer: Box<Self>,
    },
}

/// Of retain.
#[derive(Debug)]
pub enum Retain {
    /// Set or clear a topic's message.
    Set {
        /// Answered by `SetDone`.
        req: ReqId,
        /// Range of the topic.
        range: RangeIdx,
        /// Tenant.
        tenant: TenantIdx,
        /// Who publishes it.
        publisher: Client,
        /// The message.
        message: Arc<Published>,
    },
    /// Answer.
    SetDone {
        /// The request.
        req: ReqId,
        /// Refusal, if any.
        result: Result<(), PortError>,
    },
    /// Take over what another node knows of a topic, if it is newer.
    Merge {
        /// Answered by `Merged`, if somebody waits.
        req: Option<ReqId>,
        /// Range of the topic.
        range: RangeIdx,
        /// Tenant.
        tenant: TenantIdx,
        /// The message, or that it was cleared.
        replica: Box<Replica>,
    },
    /// Answer.
    Merged {
        /// The request.
        req: ReqId,
    },
    /// Which of these, that a shard of another node has, are newer than what the range has?
    Offered {
        /// The node.
        node: NodeIdx,
        /// Its shard.
        shard: ShardId,
        /// Range of the topics.
        range: RangeIdx,
        /// Tenant.
        tenant: TenantIdx,
        /// Topics and versions.
        offers: Vec<(String, Version)>,
    },
    /// These are.
    Wanted {
        /// The node.
        node: NodeIdx,
        /// Its shard.
        shard: ShardId,
        /// Tenant.
        tenant: TenantIdx,
        /// Topics.
        topics: Vec<String>,
    },
    /// Find messages in a range.
    Find {
        /// Answered by `Found`.
        req: ReqId,
        /// The range.
        range: RangeIdx,
        /// What.
        find: Box<Find>,
        /// Not in this turn.
        is_later: bool,
    },
    /// Find messages in all ranges of a shard.
    FindAll {
        /// Answered by `Found`, for each range or for several.
        req: ReqId,
        /// What.
        find: Box<Find>,
    },
    /// Answer of a range, or of several that have nothing.
    Found {
        /// The request.
        req: ReqId,
        /// How many.
        ranges: usize,
        /// What matched there.
        messages: Vec<RetainedMessage>,
        /// Whether that is all.
        reached: Reached,
    },
}

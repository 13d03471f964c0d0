//! An operator's commands to a shard. Each does a bounded amount of work; the admin thread sends the next one.
//! `broker/commands.rs` dispatches them.

pub(crate) mod connections;
pub(crate) mod messages;

use crate::clients::replies::ExpectedReply;
use crate::session::decisions::{Decisions, TopicService};
use bifro_core::admin::{Reply, Scan, Slice, StoreCommand};
use bifro_core::client::Client;
use bifro_core::ids::Slot;
use bifro_core::jobs::JobCatalog;
use bifro_core::message::Message;
use bifro_core::ports::PortError;
use bifro_core::tenant::TenantName;
use bifro_core::time::Calendar;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Published;
use bifro_process::{Bans, Observers, QueueHooks, RevokedUsers};
use connections::{ClientAction, ClientReport, SubscriptionChange};
use messages::Receivers;
use std::sync::Arc;

/// An operator's command to a shard.
#[derive(Debug)]
pub enum AdminCommand {
    /// Report one slice of the clients, and do something to each.
    Clients(Scan, ClientAction, Reply<Slice<ClientReport>>),
    /// Change a subscription of a connected client. The answer is the code of SUBACK or UNSUBACK.
    Subscription(Slot, SubscriptionChange, Reply<Reason>),
    /// Publish a message in the name of a client, whose permissions are not checked.
    Publish(Client, Arc<Message>, Reply<Published>),
    /// Publish a presence event or a will for a connection of a backup. A will needs its client's right.
    Farewell(Client, Arc<Message>, Reply<Published>),
    /// Wait for a reply. The first answer says that it cannot be missed any more, or is false if the id is in use.
    ExpectReply(Arc<ExpectedReply>, Reply<bool>, Reply<Arc<Message>>),
    /// End that wait, also after the reply.
    ForgetReply(Arc<ExpectedReply>),
    /// Set or clear a retained message without delivering it.
    Retain(Client, Arc<Message>, Reply<Result<(), PortError>>),
    /// Count the receivers of a topic.
    Receivers(TenantName, Box<str>, Reply<Receivers>),
    /// Take a tenant, or its new settings, from the registry.
    Tenant(TenantName, Reply<()>),
    /// Set the traffic counters of a tenant to zero, because it is deleted.
    ResetTraffic(TenantName, Reply<()>),
    /// Refuse these users if their authentication is under way, because it may use their old credentials.
    Revoke(Arc<RevokedUsers>, Reply<()>),
    /// Refuse these clients from now on.
    Bans(Option<Arc<dyn Bans>>),
    /// Ask this service about topics from now on.
    Authorize(Arc<dyn TopicService>, Reply<()>),
    /// Its answer.
    Decisions(Decisions),
    /// Report the clock that most nodes have.
    Calendar(Reply<Calendar>),
    /// Show traffic to these observers from now on.
    Observe(Observers, Reply<()>),
    /// From now on there are queues, or none.
    Queues(Option<Arc<dyn QueueHooks>>, Reply<()>),
    /// The declared queues have changed.
    JobCatalog(Arc<JobCatalog>, Reply<()>),
    /// A command for the services.
    Store(StoreCommand),
}

//! An operator's commands to a shard. Each does a bounded amount of work; the admin thread sends the next one.

mod connections;
mod decisions;
mod messages;

pub(super) use messages::Retention;

pub use connections::{ClientAction, ClientReport, Disconnection, SubscriptionChange};
pub use decisions::{Decisions, TopicService};
pub use messages::Receivers;

pub use super::clients::replies::{ExpectedReply, IdPlace};

use super::{Broker, Observers, QueueHooks, RevokedUsers};
use bifro_core::admin::{Reply, Scan, Slice, StoreCommand};
use bifro_core::client::{Client, ClientInfo};
use bifro_core::ids::{ReqId, Slot};
use bifro_core::jobs::JobCatalog;
use bifro_core::message::Message;
use bifro_core::ports::PortError;
use bifro_core::tenant::TenantName;
use bifro_core::time::Calendar;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Published;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

/// Who may not connect. It answers from memory, on the shards.
pub trait Bans: Send + Sync + std::fmt::Debug {
    /// Why a connection is banned in every tenant. Its tenant and user are not known yet.
    fn before_authentication(&self, client_id: &str, address: Option<IpAddr>) -> Option<&str>;

    /// Why an authenticated client is banned.
    fn of_client(&self, client: &ClientInfo) -> Option<&str>;
}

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

/// What a shard keeps for operators.
#[derive(Default)]
pub(super) struct Admin {
    pub(super) bans: Option<Arc<dyn Bans>>,
    pub(super) topic_service: Option<Arc<dyn TopicService>>,
    /// Changes of subscriptions, which a session answers in order.
    changes: HashMap<Slot, VecDeque<Reply<Reason>>>,
    publishes: HashMap<ReqId, messages::OperatorPublish>,
}

impl Broker {
    pub(super) fn administer(&mut self, command: AdminCommand) {
        match command {
            AdminCommand::Clients(scan, action, reply) => reply.send(self.clients.scan(&scan, &action)),
            AdminCommand::Subscription(slot, change, reply) => {
                self.admin.change_subscription(&mut self.clients, slot, &change, reply)
            }
            AdminCommand::Publish(client, message, reply) => self.publish_for_operator(&client, &message, reply),
            AdminCommand::Farewell(client, message, reply) => self.publish_farewell(&client, &message, reply),
            AdminCommand::ExpectReply(expected, ready, answer) => self.expect_reply(&expected, ready, answer),
            AdminCommand::ForgetReply(expected) => self.forget_reply(&expected),
            AdminCommand::Retain(client, message, reply) => self.retain_for_operator(&client, &message, reply),
            AdminCommand::Receivers(tenant, topic, reply) => self.requests().find_receivers(&tenant, &topic, reply),
            AdminCommand::Tenant(name, reply) => {
                if let Some(tenant) = self.clients.tenants.refresh(&name) {
                    self.services.ask().set_tenant(tenant);
                    reply.send(());
                }
            }
            AdminCommand::ResetTraffic(name, reply) => {
                if let Some(tenant) = self.clients.tenants.find(&name) {
                    self.clients.outboxes.traffic.reset(tenant);
                }
                reply.send(());
            }
            AdminCommand::Revoke(users, reply) => {
                self.revocation.revoke_asked(&self.services, &users);
                reply.send(());
            }
            AdminCommand::Bans(bans) => self.admin.bans = bans,
            AdminCommand::Authorize(service, reply) => {
                self.admin.topic_service = Some(service);
                reply.send(());
            }
            AdminCommand::Decisions(decisions) => self.take_decisions(decisions),
            AdminCommand::Calendar(reply) => reply.send(self.clocks.agreed()),
            AdminCommand::Observe(observers, reply) => {
                self.clients.observers = observers;
                reply.send(());
            }
            AdminCommand::Queues(hooks, reply) => {
                self.set_queue_hooks(hooks);
                reply.send(());
            }
            AdminCommand::JobCatalog(catalog, reply) => {
                self.set_job_catalog(catalog);
                reply.send(());
            }
            AdminCommand::Store(command) => {
                // An operator may just have finished the upgrade.
                self.update_delays();
                self.services.ask().administer(self.now, command);
            }
        }
        self.run_effects();
    }
}

//! Commands from the rest of the process to a shard.

use super::Broker;
use crate::admin::{AdminCommand, connections, messages};
use crate::clients::conn::RingOp;
use crate::disconnect::drain::Drain;
use crate::disconnect::shutdown::Shutdown;
use crate::hub::Hub;
use crate::hub::port::Awaited;
use crate::publish::Event;
use crate::session::decisions;
use bifro_core::admin::Reply;
use bifro_core::ids::ReqId;
use bifro_core::nodes::Nodes;
use bifro_core::plugin::{AuthOutcome, Authorizer};
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_core::tenant::TenantCtx;
use bifro_process::RevokedUsers;
use std::sync::Arc;
use std::time::Duration;

/// New rules for every session.
#[derive(Debug)]
pub struct Reload {
    /// The new authorizer.
    pub authorizer: Arc<dyn Authorizer>,
    /// Tenants with their new settings.
    pub tenants: Vec<Arc<TenantCtx>>,
    /// Users who were deleted or whose password changed. Their sessions end.
    pub revoked: Arc<RevokedUsers>,
}

/// Receives the answer to [`Command::Ranges`].
pub type RangeReply = Reply<RangeAnswer>;

/// A command to a shard.
#[derive(Debug)]
pub enum Command {
    /// The answer to an authentication step.
    Auth {
        /// The step.
        req: ReqId,
        /// The answer.
        outcome: AuthOutcome,
    },
    /// Settings or permissions have changed.
    Reload(Arc<Reload>),
    /// A listener has new CAs or revocation lists.
    ReviewCertificates,
    /// Other nodes have come or gone.
    Nodes(Arc<Nodes>),
    /// An admin command for this shard's ranges.
    Ranges {
        /// The command.
        command: RangeCommand,
        /// Receives the answer.
        reply: RangeReply,
    },
    /// An operator's command.
    Admin(Box<AdminCommand>),
    /// Stop accepting connections, end all sessions before the deadline, then exit.
    Drain {
        /// How long it may take.
        within: Duration,
    },
}

impl Broker {
    /// Carries out a command.
    pub fn handle_command(&mut self, command: Command) {
        let Hub { clients, services, .. } = &mut self.hub;
        match command {
            Command::Auth { req, outcome } => {
                if let Some(&Awaited::Auth(slot)) = services.requests.get(&req) {
                    clients.end_queue_wait(slot);
                }
                self.admission.handle_auth(clients, services, &mut self.revocation, req, outcome);
            }
            Command::Reload(reload) => {
                clients.authorizer = reload.authorizer.clone();
                self.presence.share_policy(clients, services);
                self.workers.review_all();
                for tenant in &reload.tenants {
                    services.ask().set_tenant(tenant.clone());
                    clients.tenants.set(tenant.clone());
                }
                self.revocation.begin(services, &reload.revoked);
            }
            Command::ReviewCertificates => self.revocation.begin(services, &Arc::default()),
            Command::Nodes(nodes) => {
                self.drain = Drain::plan(self.drain.take(), clients, &nodes);
                self.cluster.set_nodes(&mut self.hub, &nodes);
            }
            Command::Ranges { command, reply } => reply.send(services.ask().operate(clients.now, command)),
            Command::Admin(command) => self.administer(*command),
            Command::Drain { within } => {
                let now = clients.now;
                clients.ring_ops.push_back(RingOp::StopListening);
                self.shutdown.get_or_insert_with(|| Shutdown::new(now, within));
                self.hub.route(Event::ShuttingDown);
                self.hub.services.ask().hand_over(now, within);
            }
        }
        self.run_effects();
    }

    fn administer(&mut self, command: AdminCommand) {
        let Hub { clients, services, .. } = &mut self.hub;
        match command {
            AdminCommand::Clients(scan, action, reply) => reply.send(connections::scan(clients, &scan, &action)),
            AdminCommand::Subscription(slot, change, reply) => self.changes.begin(clients, slot, &change, reply),
            AdminCommand::Publish(client, message, reply) => messages::publish(&mut self.hub, &client, &message, reply),
            AdminCommand::Farewell(client, message, reply) => {
                messages::publish_farewell(&mut self.hub, &client, &message, reply)
            }
            AdminCommand::ExpectReply(expected, ready, answer) => {
                messages::expect_reply(&mut self.hub, &expected, ready, answer)
            }
            AdminCommand::ForgetReply(expected) => messages::forget_reply(clients, services, &expected),
            AdminCommand::Retain(client, message, reply) => messages::retain(&mut self.hub, &client, &message, reply),
            AdminCommand::Receivers(tenant, topic, reply) => {
                messages::find_receivers(clients, services, &tenant, &topic, reply)
            }
            AdminCommand::Tenant(name, reply) => {
                if let Some(tenant) = clients.tenants.refresh(&name) {
                    services.ask().set_tenant(tenant);
                    reply.send(());
                }
            }
            AdminCommand::ResetTraffic(name, reply) => {
                if let Some(tenant) = clients.tenants.find(&name) {
                    clients.outboxes.traffic.reset(tenant);
                }
                reply.send(());
            }
            AdminCommand::Revoke(users, reply) => {
                self.revocation.revoke_asked(services, &users);
                reply.send(());
            }
            AdminCommand::Bans(bans) => self.admission.bans = bans,
            AdminCommand::Authorize(service, reply) => {
                self.topic_service = Some(service);
                reply.send(());
            }
            AdminCommand::Decisions(answer) => {
                let slot = answer.slot;
                if let Some(client) = decisions::take(clients, answer) {
                    self.admission.identify(&mut self.hub, self.topic_service.as_deref(), slot, &client);
                }
            }
            AdminCommand::Calendar(reply) => reply.send(services.calendar()),
            AdminCommand::Observe(observers, reply) => {
                clients.observers = observers;
                reply.send(());
            }
            AdminCommand::Queues(hooks, reply) => {
                self.presence.set_hooks(&mut self.hub, hooks);
                reply.send(());
            }
            AdminCommand::JobCatalog(catalog, reply) => {
                self.workers.set_catalog(services, catalog);
                reply.send(());
            }
            AdminCommand::Store(command) => {
                // An operator may just have finished the upgrade.
                self.hub.update_delays();
                self.hub.services.ask().administer(self.hub.clients.now, command);
            }
        }
    }
}

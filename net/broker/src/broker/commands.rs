//! Commands from the rest of the process to a shard.

use crate::broker::completions::Awaited;
use crate::session::revocation::RevokedUsers;
use crate::{AdminCommand, Broker};
use bifro_core::admin::Reply;
use bifro_core::ids::ReqId;
use bifro_core::nodes::Nodes;
use bifro_core::plugin::{AuthOutcome, Authorizer};
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_core::tenant::TenantCtx;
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
        match command {
            Command::Auth { req, outcome } => {
                if let Some(&Awaited::Auth(slot)) = self.services.requests.get(&req) {
                    self.clients.end_queue_wait(slot);
                }
                self.handle_auth(req, outcome);
                self.run_effects();
            }
            Command::Reload(reload) => {
                self.clients.authorizer = reload.authorizer.clone();
                self.share_policy();
                self.workers.review_all();
                for tenant in &reload.tenants {
                    self.services.ask().set_tenant(tenant.clone());
                    self.clients.tenants.set(tenant.clone());
                }
                self.revocation.begin(&self.services, &reload.revoked);
            }
            Command::ReviewCertificates => self.revocation.begin(&self.services, &Arc::default()),
            Command::Nodes(nodes) => self.set_nodes(&nodes),
            Command::Ranges { command, reply } => {
                reply.send(self.services.ask().operate(self.now, command));
                self.run_effects();
            }
            Command::Admin(command) => self.administer(*command),
            Command::Drain { within } => self.begin_shutdown(within),
        }
    }
}

//! Decides whether a stored login still holds, when its will is due or its shared group has a message.
//!
//! The node that decides need not be the one that has admitted the client, and a dropped will cannot be made good. So
//! a login counts as revoked only if this node knows of the revocation. An unknown user or certificate does not.

mod retired;

use crate::accounts::{Accounts, Key};
use crate::acl::AclAuthorizer;
use crate::auth::users::UserSource;
use crate::directory::bans::BanIndex;
use arc_swap::ArcSwapOption;
use bifro_core::client::ClientInfo;
use bifro_core::credentials::{Fingerprint, Proof};
use bifro_core::plugin::{Action, Attributes, Authorizer, Verdict};
use bifro_net::broker::{Bans, BrokerSettings};
use retired::Retired;
use std::path::Path;
use std::sync::Arc;

/// What a node knows of revoked logins. Shards read it without a lock.
#[derive(Debug)]
pub struct Revocations {
    accounts: Arc<Accounts>,
    bans: ArcSwapOption<BanIndex>,
    retired: Retired,
}

/// The last part of a session's [`Key::Logout`]. A client id may be too long for a key.
pub fn session_name(client: &ClientInfo) -> String {
    format!("{:x}", Fingerprint::of(&[client.client_id.as_bytes(), client.user.as_bytes()]).to_bits())
}

impl Revocations {
    pub fn open(data_dir: Option<&Path>, accounts: Arc<Accounts>) -> Self {
        Self { accounts, bans: ArcSwapOption::empty(), retired: Retired::open(data_dir) }
    }

    pub fn set_bans(&self, bans: Option<Arc<BanIndex>>) {
        self.bans.store(bans);
    }

    /// Takes the lines that the password file and the SCRAM file have now. It blocks for the disk.
    pub fn set_file_lines(&self, lines: Vec<Fingerprint>) {
        self.retired.update(lines);
    }

    fn of(&self, client: &ClientInfo) -> Option<&'static str> {
        if self.bans.load().as_ref().is_some_and(|bans| bans.of_client(client).is_some()) {
            return Some("the client is banned");
        }
        let (tenant, name) = (&*client.tenant, &*client.user);
        let user = self.accounts.user(tenant, name);
        if user.as_ref().is_some_and(|user| user.disabled.is_some()) {
            return Some("the user is disabled");
        }
        let version_of = |key: Key<'_>| self.accounts.book().entry(&key.text()).map(|entry| entry.version());
        let is_revoked = match client.credentials.proof {
            Proof::None => false,
            Proof::User(hash) => {
                let is_deleted = || version_of(Key::User { tenant, name }).is_some();
                // A node that is behind may not have the newest password yet.
                user.map_or_else(is_deleted, |user| !user.knows(hash)) && self.accounts.catching_up().is_none()
            }
            Proof::File(line) => self.retired.has(line),
            Proof::Database(date) => {
                version_of(Key::Logout { tenant, session: &session_name(client) }) > Some(date.to_bits())
            }
        };
        is_revoked.then_some("the user was deleted or changed after this login")
    }
}

/// All that the shards ask about rights.
#[derive(Debug)]
pub struct Rights {
    pub acl: Arc<AclAuthorizer>,
    pub revocations: Arc<Revocations>,
    /// Its listeners have the lists of revoked certificates.
    pub settings: Arc<BrokerSettings>,
}

#[warn(clippy::missing_trait_methods, reason = "a default method would bypass the rules")]
impl Authorizer for Rights {
    fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Verdict {
        self.acl.check(client, action, topic)
    }

    fn check_filter(&self, client: &ClientInfo, filter: &str) -> Verdict {
        self.acl.check_filter(client, filter)
    }

    fn attach(&self, client: &mut ClientInfo, attributes: &[Arc<dyn Attributes>]) {
        self.acl.attach(client, attributes);
    }

    fn revocation(&self, client: &ClientInfo) -> Option<&'static str> {
        let mut lists = self.settings.listeners.iter().filter_map(|listener| listener.stages.tls.as_ref());
        if client.credentials.certificate.is_some_and(|certificate| lists.any(|list| list.revokes(certificate))) {
            return Some("the client's certificate is revoked");
        }
        self.revocations.of(client)
    }
}

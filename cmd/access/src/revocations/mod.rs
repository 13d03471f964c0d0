//! Decides whether a stored login still holds, when its will or its delayed message is due, or its shared group has a
//! message.
//!
//! The node that decides need not be the one that has admitted the client, and a dropped will cannot be made good. So
//! a login counts as revoked only if this node knows of the revocation. An unknown user or certificate does not.

mod retired;

use crate::accounts::{Accounts, Key};
use crate::acl::AclAuthorizer;
use crate::auth::users::UserSource;
use crate::auth::{AuthPlane, grounds, notes};
use crate::directory::bans::BanIndex;
use arc_swap::ArcSwapOption;
use bifro_core::client::ClientInfo;
use bifro_core::credentials::{Fingerprint, Proof, Reliance};
use bifro_core::plugin::{Action, Attributes, Authorizer, Manner, Remnant, Verdict};
use bifro_process::{Bans, BrokerSettings};
use bifro_transport::stage::tls::TlsCell;
use retired::Retired;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// What a node knows of revoked logins. Shards read it without a lock.
#[derive(Debug)]
pub struct Revocations {
    accounts: Arc<Accounts>,
    bans: ArcSwapOption<BanIndex>,
    /// Knows who is in the files of users now.
    auth: OnceLock<AuthPlane>,
    passwords: Retired,
    authorities: Retired,
    grounds: Retired,
}

/// The last part of a session's [`Key::Logout`]. A client id may be too long for a key.
pub fn session_name(client: &ClientInfo) -> String {
    format!("{:x}", Fingerprint::of(&[client.client_id.as_bytes(), client.user.as_bytes()]).to_bits())
}

fn tls_of(settings: &BrokerSettings) -> impl Iterator<Item = &TlsCell> {
    settings.listeners.iter().filter_map(|listener| listener.stages.tls.as_deref())
}

/// A CA as one listener has it.
fn on_port(authority: Fingerprint, port: u16) -> Fingerprint {
    Fingerprint::of(&[&authority.to_bits().to_be_bytes(), &port.to_be_bytes()])
}

impl Revocations {
    pub fn open(data_dir: Option<&Path>, accounts: Arc<Accounts>) -> Self {
        let [passwords, authorities, grounds] = ["passwords.seen", "authorities.seen", "logins.seen"]
            .map(|file| Retired::open(data_dir.map(|dir| dir.join(file))));
        Self { accounts, bans: ArcSwapOption::empty(), auth: OnceLock::new(), passwords, authorities, grounds }
    }

    pub fn set_bans(&self, bans: Option<Arc<BanIndex>>) {
        self.bans.store(bans);
    }

    /// Takes the lines that the password file and the SCRAM file have now, and the grounds of logins. It blocks for the
    /// disk.
    pub fn set_file_lines(&self, auth: &AuthPlane) {
        self.passwords.update(self.auth.get_or_init(|| auth.clone()).file_lines());
        // A node that has lost its listeners says nothing about the logins on other nodes.
        if let Some(grounds) = auth.grounds() {
            self.grounds.update(grounds);
        }
    }

    /// Whether a setting that the login rests on was removed from all listeners.
    fn has_lost_ground(&self, client: &ClientInfo) -> bool {
        let is_retired = |ground| self.grounds.has(ground);
        let has_none_left = || self.auth.get().is_some_and(|auth| !auth.has_listed_ground(client));
        !self.grounds.is_empty()
            && (grounds::of_proof(client.credentials.proof).is_some_and(is_retired)
                || grounds::listed(client).any(is_retired) && has_none_left())
    }

    /// Takes the CAs that the listeners have now. It blocks for the disk.
    pub fn set_authorities(&self, settings: &BrokerSettings) {
        let lines =
            tls_of(settings).flat_map(|tls| tls.authorities().into_iter().map(|it| [it, on_port(it, tls.port)]));
        self.authorities.update(lines.flatten().collect());
    }

    fn of(&self, client: &ClientInfo, remnant: Remnant) -> Option<&'static str> {
        if self.bans.load().as_ref().is_some_and(|bans| bans.of_client(client).is_some()) {
            return Some("the client is banned");
        }
        let (tenant, name) = (&*client.tenant, &*client.user);
        let user = self.accounts.user(tenant, name);
        if user.as_ref().is_some_and(|user| user.disabled.is_some()) {
            return Some("the user is disabled");
        }
        let is_in_file = || self.auth.get().is_some_and(|auth| auth.has_in_file(tenant, name));
        // A database cannot be asked here, so a refresh cancels the messages of its users.
        let is_in_database = notes::database_date(client).is_some();
        if remnant == Remnant::DelayedMessage && (user.is_some() || is_in_database || is_in_file()) {
            return None;
        }
        // Like an old password, a setting that was replaced leaves the user its delayed messages.
        if remnant != Remnant::DelayedMessage && self.has_lost_ground(client) {
            return Some("the provider, key, issuer, audience or tenant_ca of this login was removed");
        }
        let entry_of = |key: Key<'_>| self.accounts.snapshot().get(&key.text()).cloned();
        let is_revoked = match client.credentials.proof {
            Proof::None | Proof::Database(_) | Proof::Provider(_) => false,
            Proof::User(hash) => {
                let is_deleted = || entry_of(Key::User { tenant, name }).is_some();
                // A node that is behind may not have the newest password yet.
                user.map_or_else(is_deleted, |user| !user.knows(hash)) && self.accounts.is_current(Duration::ZERO)
            }
            Proof::File(line) => self.passwords.has(line),
        };
        let is_logged_out = notes::database_date(client).is_some_and(|date| {
            let logout = entry_of(Key::Logout { tenant, session: &session_name(client) });
            let ends_will = logout.filter(|logout| logout.version() > date).and_then(|it| it.value::<bool>());
            ends_will.is_some_and(|ends_will| ends_will || remnant == Remnant::GroupMember)
        });
        (is_revoked || is_logged_out).then_some("the user was deleted or changed after this login")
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

impl Rights {
    /// Whether the client's CA was removed from all listeners, or from its own. A change of port removes none.
    fn has_lost_authority(&self, &Reliance { ref authorities, port, .. }: &Reliance) -> bool {
        let (retired, has_listener) = (&self.revocations.authorities, tls_of(&self.settings).any(|it| it.port == port));
        authorities.iter().any(|&it| retired.has(it) || has_listener && retired.has(on_port(it, port)))
    }
}

#[warn(clippy::missing_trait_methods, reason = "a default method would bypass the rules")]
impl Authorizer for Rights {
    fn check(&self, client: &ClientInfo, action: Action, topic: &str) -> Verdict {
        self.acl.check(client, action, topic)
    }

    fn permits(&self, client: &ClientInfo, action: Action, topic: &str, manner: Manner<'_>) -> bool {
        self.acl.permits(client, action, topic, manner)
    }

    fn bars_manner(&self, client: &ClientInfo, topic: &str, manner: Manner<'_>) -> bool {
        self.acl.bars_manner(client, topic, manner)
    }

    fn check_filter(&self, client: &ClientInfo, filter: &str, manner: Manner<'_>) -> Verdict {
        self.acl.check_filter(client, filter, manner)
    }

    fn attach(&self, client: &mut ClientInfo, attributes: &[Arc<dyn Attributes>]) {
        self.acl.attach(client, attributes);
    }

    fn revocation(&self, client: &ClientInfo, remnant: Remnant) -> Option<&'static str> {
        // A certificate or a CA that was replaced is like an old password.
        let outlasts_renewal = remnant == Remnant::DelayedMessage;
        let revokes =
            |tls: &TlsCell, reliance| tls.revokes(reliance) && !(outlasts_renewal && tls.has_renewed(reliance));
        match &client.credentials.certificate {
            Some(reliance) if tls_of(&self.settings).any(|tls| revokes(tls, reliance)) => {
                Some("the client's certificate is revoked")
            }
            Some(reliance) if !outlasts_renewal && self.has_lost_authority(reliance) => {
                Some("the CA of the client's certificate was removed from client_ca")
            }
            _ => self.revocations.of(client, remnant),
        }
    }

    fn objection_to_login(&self, client: &ClientInfo, listener: usize) -> Option<&'static str> {
        self.revocations.auth.get()?.objection(client, listener)
    }

    fn is_current(&self, age: Duration) -> bool {
        self.revocations.accounts.is_current(age)
    }
}

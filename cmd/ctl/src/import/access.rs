//! Who may connect to a listener, and with which rules.
//!
//! mosquitto can have a password file and an ACL for each listener. A node has one of each, and its rules can tell
//! anonymous clients from users but not one listener from another. Files are therefore never merged: the first one
//! wins, and a listener that needs another is left out. The dynamic security plugin wins over files.

use super::acl::{self, Acl};
use super::conf::{Conf, Section};
use super::dynamic::{self, Accounts, Plugin};
use super::listener::Listener;
use super::passwords::{self, Passwords};
use super::plugins::Plugins;
use super::report::{Location, Report};
use bifro_access::auth::{LoadError, ProviderKind};

const PLUGIN: &str = "listeners locked: plugins cannot be loaded, and this one may restrict access; add users with \
                      `bifroctl passwd add` and rules with [acl], or use [auth.http] or [auth.jwt]";
const PREFIXES: &str = "listeners locked: client ids cannot be restricted to a fixed prefix; remove the line and \
                        import again, then see auth.client_id";
const IDENTITY: &str = "listener locked: without `require_certificate true` mosquitto admits nobody either; add that \
                        line and import again";
const SUBJECT: &str = "listener locked: the ACL names users by certificate subject, and here the Common Name counts; \
                       change the ACL, set use_identity_as_username and import again";
const NOBODY: &str = "listener locked: it has no users and admits no anonymous clients; add users with `bifroctl \
                      passwd add`, or for the default of mosquitto 1.x add `allow_anonymous true` and import again";
const ANY_NAME: &str = "listener locked: mosquitto takes any user name as the client id, and here names must be \
                        verified; add a password_file, or remove use_username_as_clientid, and import again";
const USER_AS_ID: &str = "clients keep their own id, so a user can connect more than once, and %c in patterns becomes \
                          %u; set auth.client_id = \"username\" to refuse other ids";
const UNVERIFIED: &str = "without a password file mosquitto believes any user name, and here such clients are \
                          anonymous; add a password_file and import again";
const SUBACK: &str = "imported; here a client is refused if it may not publish its will, and a subscription is \
                      refused if none of its topics is readable (shared: unless one allow covers it); check clients \
                      that have these";
const CONFLICT: &str = "listener left out: its users or ACL differ from another listener's, and a node has one set of \
                        each; give both the same files and import again, or run a second node";
const NARROWED: &str = "this listener had no ACL and now shares that of another; add rules for its clients to acl.conf";
const DOLLAR: &str = "this listener had no ACL and now gets `allow all #`; add rules to acl.conf for any `$` topics";
const NOT_DYNAMIC: &str = "listener left out: the users and rules of dynamic security would apply to it too; give all \
                           listeners the same plugin and use_username_as_clientid, or run a second node";
const STRANGERS: &str = "listener left out: here defaultACLAccess would also apply to certificates that name no user; \
                         move the default access into a role and import again";

/// Without it, a node would allow everything until its rules are imported.
const CLOSED: &str = "# Keep this file: with it, what no rule allows is denied. See also `bifroctl rules`.\n\
                      deny all $CONTROL/#\n";

/// The access settings of one listener. The default admits nobody.
#[derive(Debug, Default)]
pub(super) struct Access {
    pub(super) anonymous: bool,
    pub(super) certificate: bool,
    pub(super) user_is_client_id: bool,
    passwords: Option<Passwords>,
    acl: Option<Acl>,
    dynamic: Option<Plugin>,
}

/// What the transport of a listener establishes about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// The loopback listener that mosquitto opens when none is configured.
    LocalOnly,
    Plain,
    Tls,
    MutualTls,
}

impl Access {
    pub(super) fn read(
        conf: &Conf,
        section: &Section,
        at: &Location,
        transport: Transport,
        report: &mut Report,
    ) -> Result<Self, LoadError> {
        let security = conf.security(section);
        let (identity, subject) = match transport {
            Transport::LocalOnly | Transport::Plain => (None, None),
            _ => (section.enabled("use_identity_as_username")?, section.enabled("use_subject_as_username")?),
        };
        let plugins = Plugins::of(conf, section);
        let mut locks: Vec<_> = plugins.untranslated.iter().map(|&line| (line, PLUGIN)).collect();
        locks.extend(conf.global.take("clientid_prefixes").map(|line| (line, PREFIXES)));
        locks.extend(identity.or(subject).filter(|_| transport == Transport::Tls).map(|line| (line, IDENTITY)));
        let mut access = Self::default();
        if let Some(line) = section.enabled("use_username_as_clientid")? {
            line.note(report, USER_AS_ID);
            access.user_is_client_id = true;
        }
        let acl_file = security.take("acl_file").or(plugins.acl_file);
        if let Some(line) = acl_file {
            let acl = access.acl.insert(Acl::read(&conf.resolve(line)?, report)?);
            line.note(report, SUBACK);
            if access.user_is_client_id {
                acl.replace_client_id_with_user();
            }
        }
        let names_users = access.acl.as_ref().is_some_and(Acl::names_users) || plugins.dynamic_file.is_some();
        locks.extend(subject.filter(|_| identity.is_none() && names_users).map(|line| (line, SUBJECT)));
        if !locks.is_empty() {
            locks.iter().for_each(|(line, advice)| line.note(report, advice));
            return Ok(access);
        }
        if let Some(line) = plugins.dynamic_file {
            access.dynamic = Some(Plugin { at: line.at.clone(), file: conf.resolve(line)? });
        }
        let anonymous = section.boolean("listener_allow_anonymous")?.or(security.boolean("allow_anonymous")?);
        let anonymous = anonymous.unwrap_or(transport == Transport::LocalOnly);
        if identity.or(subject).is_some() {
            return Ok(Self { certificate: true, ..access });
        }
        access.anonymous = anonymous && !access.user_is_client_id;
        if let Some(line) = security.take("password_file").or(plugins.password_file) {
            access.passwords = Some(passwords::read(&conf.resolve(line)?, report)?);
        } else if !access.anonymous && access.dynamic.is_none() {
            report.note(at, if anonymous { ANY_NAME } else { NOBODY });
        } else if let Some(line) = acl_file.filter(|_| names_users) {
            line.note(report, UNVERIFIED);
        }
        Ok(access)
    }

    /// A locked listener admits nobody until users are added to its empty password file.
    const fn is_locked(&self) -> bool {
        !self.anonymous && !self.certificate && self.passwords.is_none() && self.dynamic.is_none()
    }

    const fn has_users(&self) -> bool {
        self.certificate || self.passwords.is_some() || self.is_locked()
    }

    /// The listener's `auth` chain.
    pub(super) fn chain(&self) -> Vec<String> {
        let providers = [
            (ProviderKind::Certificate, self.certificate),
            (ProviderKind::PasswordFile, self.passwords.is_some() || self.is_locked()),
            (ProviderKind::Users, self.dynamic.is_some() && !self.certificate),
            (ProviderKind::Anonymous, self.anonymous),
        ];
        providers.iter().filter(|(_, is_used)| *is_used).map(|(provider, _)| provider.to_string()).collect()
    }
}

/// The contents of the node's password file and rule file, where it needs them.
pub(super) struct AccessFiles {
    pub(super) passwords: Option<String>,
    pub(super) acl: Option<String>,
    pub(super) accounts: Option<Accounts>,
}

/// Chooses the node's files, and removes the listeners on which they would grant more than mosquitto did.
pub(super) fn merge(listeners: &mut Vec<Listener<'_>>, report: &mut Report) -> Result<AccessFiles, LoadError> {
    let dynamic = |Listener { access, .. }: &Listener<'_>| Some((access.dynamic.clone()?, access.user_is_client_id));
    let Some((plugin, user_is_client_id)) = listeners.iter().find_map(dynamic) else {
        return Ok(merge_files(listeners, report));
    };
    let accounts = dynamic::translate(&plugin, user_is_client_id, report)?;
    listeners.retain(|Listener { access, at, .. }| {
        let has_plugin = access.dynamic.as_ref().is_some_and(|own| own.file == plugin.file);
        let advice = match has_plugin && access.user_is_client_id == user_is_client_id {
            true if access.certificate && accounts.allows_by_default => STRANGERS,
            true => return true,
            false => NOT_DYNAMIC,
        };
        report.withdraw(at, NOBODY);
        report.note(at, advice);
        false
    });
    Ok(AccessFiles { passwords: None, acl: Some(CLOSED.to_owned()), accounts: Some(accounts) })
}

fn merge_files(listeners: &mut Vec<Listener<'_>>, report: &mut Report) -> AccessFiles {
    let (mut passwords, mut anonymous_acl, mut user_acl) = (None, None, None);
    // A locked listener must not displace one that works.
    bifro_core::sort::by_key(listeners, |listener| listener.access.is_locked());
    listeners.retain(|Listener { access, at, .. }| {
        let users = access.passwords.clone().or_else(|| access.is_locked().then(Passwords::new));
        let for_anonymous = access.acl.as_ref().filter(|_| access.anonymous);
        let for_users = access.acl.as_ref().filter(|_| access.has_users());
        if differ(passwords.as_ref(), users.as_ref())
            || differ(anonymous_acl.as_ref(), for_anonymous)
            || differ(user_acl.as_ref(), for_users)
        {
            report.withdraw(at, NOBODY);
            report.note(at, CONFLICT);
            return false;
        }
        passwords = passwords.take().or(users);
        anonymous_acl = anonymous_acl.take().or_else(|| for_anonymous.cloned());
        user_acl = user_acl.take().or_else(|| for_users.cloned());
        true
    });
    let acl = (anonymous_acl.is_some() || user_acl.is_some()).then(|| {
        for Listener { access, at, .. } in listeners.iter().filter(|listener| listener.access.acl.is_none()) {
            let shares = (access.anonymous && anonymous_acl.is_some()) || (access.has_users() && user_acl.is_some());
            report.note(at, if shares { NARROWED } else { DOLLAR });
        }
        // A kind of client that no listener admits yet still gets its rules, not full access.
        let admits = |kind: fn(&Access) -> bool| listeners.iter().any(|listener| kind(&listener.access));
        let for_anonymous = if admits(|access| access.anonymous) { &anonymous_acl } else { &user_acl };
        let for_users = if admits(Access::has_users) { &user_acl } else { &anonymous_acl };
        format!(
            "# Imported from mosquitto. The first rule that applies decides; without one, access is denied.\n\n{}\n{}",
            acl::render_anonymous(for_anonymous.as_ref()),
            acl::render_users(for_users.as_ref(), passwords.iter().flat_map(Passwords::keys))
        )
    });
    let passwords = passwords.map(|users| users.iter().flat_map(|(user, hash)| [user, ":", hash, "\n"]).collect());
    AccessFiles { passwords, acl, accounts: None }
}

fn differ<T: PartialEq>(chosen: Option<&T>, wanted: Option<&T>) -> bool {
    chosen.zip(wanted).is_some_and(|(chosen, wanted)| chosen != wanted)
}

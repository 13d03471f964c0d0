//! SIGHUP: everything that can change while the node runs is read again, checked as a whole, and only then put in
//! force.
//!
//! Invariant: if any file is wrong, the log says which file and line, and nobody gains a right. But the other files
//! still take rights away.

use super::cluster::{Fingerprint, fingerprints};
use super::listeners;
use super::renewal::Renewals;
use bifro_access::acl::AclAuthorizer;
use bifro_access::auth::{AuthPlane, LoadError};
use bifro_access::revocations::Rights;
use bifro_broker::{BrokerSettings, Command, Reload, RevokedUsers};
use bifro_config::Loaded;
use bifro_control::Control;
use bifro_control::local::Local;
use bifro_events::logging::Logging;
use bifro_transport::links::Certificates;
use bifro_transport::stage::tls::TlsCell;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the shards may take to put a reload in force before it is reported without them.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The current configuration, and the components that a reload updates.
#[derive(Debug)]
pub(super) struct Reloader {
    pub(super) loaded: Loaded,
    /// While the last reload stands refused: the newest configuration that was valid in itself.
    pub(super) refused: Option<Loaded>,
    pub(super) settings: Arc<BrokerSettings>,
    pub(super) auth: AuthPlane,
    pub(super) control: Arc<Control>,
    pub(super) admin_tls: Option<Arc<TlsCell>>,
    pub(super) cluster_tls: Option<Certificates>,
    pub(super) renewals: Renewals,
    /// Of the cluster's secrets at the start.
    pub(super) secrets: Vec<Fingerprint>,
}

impl Reloader {
    /// Reloads and logs the outcome. Returns whether the new configuration was accepted.
    pub(super) fn reload(&mut self, logging: &Logging) -> bool {
        let (next, outcome) = match self.loaded.load_again() {
            Ok(new) => {
                let difference = bifro_config::diff(&self.loaded, &new);
                let next = Loaded { config: difference.config, ..new };
                let outcome = self.try_reload(&next, logging).map(|()| difference.needs_restart);
                let outcome = outcome.map(|keys| [keys, self.changed_secrets()].concat());
                (next, outcome)
            }
            Err(error) => (self.refused.take().unwrap_or_else(|| self.loaded.clone()), Err(error.into())),
        };
        if outcome.is_ok() {
            (self.loaded, self.refused) = (next, None);
        } else {
            self.revoke(&next, logging);
            self.refused = Some(next);
        }
        self.show_refusal();
        match &outcome {
            Ok(needs_restart) if needs_restart.is_empty() => tracing::info!("reload done"),
            Ok(keys) => tracing::warn!(?keys, "reload done; these keys change only with a restart"),
            Err(error) => tracing::error!(%error, "reload refused, nothing has changed but what valid files revoke"),
        }
        outcome.is_ok()
    }

    fn changed_secrets(&self) -> Vec<String> {
        let changed = fingerprints(&self.loaded.config).into_iter().filter(|now| !self.secrets.contains(now));
        changed.map(|(key, _)| key.to_owned()).collect()
    }

    pub(super) fn show_refusal(&self) {
        self.control.local.metrics.reload_refused.set((self.refused.is_some() || self.renewals.has_refused()).into());
    }

    /// Takes away the rights that the valid files of `next` no longer give.
    fn revoke(&self, next: &Loaded, logging: &Logging) {
        let current = self.control.local.state.events.acl();
        let acl = match self.load_acl(next) {
            Ok(new) => Arc::new(new.within(current)),
            Err(_) => current,
        };
        let revoked = self.auth.revoke(&next.auth, &next.auth_chains());
        wait_for_shards(&self.send_rights(&self.loaded, acl, revoked, logging));
    }

    fn try_reload(&mut self, next: &Loaded, logging: &Logging) -> Result<(), Box<dyn Error>> {
        next.check_effects()?;
        self.control.check_queues(next)?;
        let renewals = Renewals::of(&next.config);
        let running = next.config.listener.iter().take(self.settings.listeners.len());
        let certificates = running.map(listeners::load_certificates).collect::<Result<Vec<_>, _>>()?;
        let admin_tls = crate::admin::load_certificates(&next.config.admin)?;
        let acl = Arc::new(self.load_acl(next)?);
        // The last step that can fail; it changes nothing if it does.
        let revoked = self.auth.reload(&next.auth, &next.auth_chains(), &next.config.listener)?;
        for (listener, certificate) in self.settings.listeners.iter().zip(certificates) {
            if let Some((cell, certificate)) = listener.stages.tls.as_ref().zip(certificate) {
                cell.replace(certificate);
            }
        }
        self.control.revocations().set_authorities(&self.settings);
        if let Some((cell, certificates)) = self.admin_tls.as_ref().zip(admin_tls) {
            cell.replace(certificates);
        }
        self.renewals.note_reload(renewals);
        logging.apply(&next.config.log);
        let reload = self.send_rights(next, acl, revoked, logging);
        if let Some(cluster) = &next.config.cluster {
            self.control.local.state.cluster.set_place(&super::cluster::place(cluster, &next.config.store));
        }
        if let Some(storage) = self.control.local.state.storage.get() {
            storage.set_move_limit(next.config.store.move_bytes_per_s());
        }
        self.control.queues.set_file(next);
        self.control.warn_of_unknown_names();
        super::warn_of_config(next);
        wait_for_shards(&reload);
        Ok(())
    }

    /// Gives the shards the settings of tenants, the rules, and the users to disconnect.
    fn send_rights(
        &self,
        loaded: &Loaded,
        acl: Arc<AclAuthorizer>,
        revoked: RevokedUsers,
        logging: &Logging,
    ) -> Arc<Reload> {
        let Local { policies, registry, .. } = &*self.control.local;
        self.control.revocations().set_file_lines(&self.auth);
        let updating = policies.set_file(loaded);
        let tenants = registry.reload(policies.clone());
        logging.events().explain_with(listeners::reasons(loaded, acl.clone()).with(policies.clone()));
        let rights = Rights { acl, revocations: self.control.revocations().clone(), settings: self.settings.clone() };
        let reload = Arc::new(Reload { authorizer: Arc::new(rights), tenants, revoked: Arc::new(revoked) });
        send_to_all(&self.control, &|| Command::Reload(reload.clone()));
        drop(updating);
        reload
    }

    fn load_acl(&self, loaded: &Loaded) -> Result<AclAuthorizer, LoadError> {
        Ok(AclAuthorizer::load(&loaded.acl)?.with(self.control.accounts().clone()))
    }
}

/// Waits until every shard has applied the reload and dropped its reference, so that "done" means effective.
fn wait_for_shards(reload: &Arc<Reload>) {
    let deadline = Instant::now() + SHARD_TIMEOUT;
    while Arc::strong_count(reload) > 1 {
        if Instant::now() >= deadline {
            tracing::warn!("a shard has not taken over the reload yet");
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Sends a command that must not be lost: a full mailbox is tried again, since the shard empties it every turn.
pub(super) fn send_to_all(control: &Control, command: &dyn Fn() -> Command) {
    for mailbox in control.local.state.shards.mailboxes() {
        while mailbox.send(command()).is_err() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

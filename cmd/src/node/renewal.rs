//! Notices renewed certificates, CAs and revocation lists without a signal.
//!
//! The files are polled by their paths, so it does not matter which link on the way was replaced, or whether the file
//! system reports changes. Nothing else is reloaded: the operator may be editing the other files.
//!
//! Invariant: files that belong together are put in force together, and only if all are valid, and none has changed
//! between the poll before they were read and the end of the reading. Only revocations do not wait for the others.

use super::listeners;
use super::reload::{Reloader, send_to_all};
use bifro_access::lock;
use bifro_broker::Command;
use bifro_control::cells::{load_revocations, load_tls};
use bifro_core::config::{ClusterTlsConfig, NodeConfig, TlsConfig};
use bifro_transport::stage::tls::TlsCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, Weak};
use std::time::Duration;
use std::{fs, io, thread};

/// The time between polls, and so the time for which files must rest.
const POLL: Duration = Duration::from_secs(1);

/// Files that cannot be used are tried again after this many polls, because the cause may lie elsewhere.
const RETRY_POLLS: u32 = 60;

/// Who uses a set of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Listener(usize),
    Admin,
    Cluster,
}

/// A version of a file: its inode, its length, and the time of its last change, which no copying tool can preserve.
type Stamp = Option<(u64, u64, (i64, i64))>;

/// Files that belong together.
#[derive(Debug)]
struct Files {
    /// Of the holder, for the log.
    name: String,
    paths: Vec<String>,
    in_force: Vec<Stamp>,
    polled: Vec<Stamp>,
    polls_at_rest: u32,
    /// The last version that was read could not be used.
    are_refused: bool,
}

impl Files {
    fn new<'a>(name: String, paths: impl IntoIterator<Item = &'a String>) -> Self {
        let paths = Vec::from_iter(paths.into_iter().cloned());
        let in_force = stamps(&paths);
        Self { name, paths, polled: in_force.clone(), in_force, polls_at_rest: 0, are_refused: false }
    }

    fn of(name: String, tls: &TlsConfig) -> Self {
        let sni = tls.sni.iter().flat_map(|pair| [&pair.certificate, &pair.key]);
        Self::new(name, [&tls.certificate, &tls.key].into_iter().chain(&tls.client_ca).chain(&tls.crl).chain(sni))
    }

    /// Calls `load` if the files have changed and come to rest. Returns what is to be put in force.
    fn poll<T, E: Error>(&mut self, load: impl FnOnce() -> Result<T, E>) -> Option<T> {
        let before = std::mem::replace(&mut self.polled, stamps(&self.paths));
        self.polls_at_rest = if before == self.polled { (self.polls_at_rest + 1) % RETRY_POLLS } else { 0 };
        if self.polled == self.in_force && !self.are_refused || self.polls_at_rest != 1 {
            return None;
        }
        match load() {
            _ if stamps(&self.paths) != self.polled => None,
            Ok(loaded) => {
                self.in_force.clone_from(&self.polled);
                self.are_refused = false;
                Some(loaded)
            }
            Err(error) => {
                tracing::warn!(of = self.name, %error, "changed TLS files cannot be used, so the old ones stay in force");
                self.are_refused = true;
                None
            }
        }
    }

    /// Polls the files of `cell`, and puts in force what can be used. `None` if nothing has changed.
    fn renew(&mut self, tls: &TlsConfig, cell: &TlsCell) -> Option<()> {
        let revocations = |files: &Self| {
            let has_just_failed = files.are_refused && files.polls_at_rest == 1;
            has_just_failed.then(|| load_revocations(tls, cell))?.filter(|_| stamps(&files.paths) == files.polled)
        };
        self.poll(|| load_tls(tls)).or_else(|| revocations(self)).map(|loaded| cell.replace(loaded))
    }
}

fn stamps(paths: &[String]) -> Vec<Stamp> {
    // A pipe cannot be read a second time.
    let files = paths.iter().map(|path| fs::metadata(path).ok().filter(fs::Metadata::is_file));
    files.map(|file| file.map(|it| (it.ino(), it.len(), (it.ctime(), it.ctime_nsec())))).collect()
}

/// The TLS files of a node.
#[derive(Debug)]
pub(super) struct Renewals(BTreeMap<Holder, Files>);

impl Renewals {
    /// Call it before the files are read, so that no change is missed.
    pub(super) fn of(config: &NodeConfig) -> Self {
        let listeners = config.listener.iter().enumerate().filter_map(|(index, listener)| {
            Some((Holder::Listener(index), Files::of(listeners::name(listener), listener.tls.as_ref()?)))
        });
        let admin = config.admin.tls.iter().map(|tls| (Holder::Admin, Files::of("admin".to_owned(), tls)));
        let cluster = cluster_tls(config).map(|tls| Files::new("cluster".to_owned(), [&tls.certificate, &tls.key]));
        Self(listeners.chain(admin).chain(cluster.map(|files| (Holder::Cluster, files))).collect())
    }

    pub(super) fn has_refused(&self) -> bool {
        self.0.values().any(|files| files.are_refused)
    }

    /// A reload has put these files in force. It does not read those of the cluster.
    pub(super) fn note_reload(&mut self, reloaded: Self) {
        self.0.extend(reloaded.0.into_iter().filter(|(holder, _)| *holder != Holder::Cluster));
    }
}

fn cluster_tls(config: &NodeConfig) -> Option<&ClusterTlsConfig> {
    config.cluster.as_ref()?.tls.as_ref()
}

impl Reloader {
    /// Returns false if the node has no TLS files, which no reload changes.
    fn renew(&mut self) -> bool {
        let config = &self.loaded.config;
        let renew = |holder, files: &mut Files| {
            match holder {
                Holder::Listener(index) => {
                    let tls = config.listener[index].tls.as_ref()?;
                    files.renew(tls, self.settings.listeners[index].stages.tls.as_ref()?)?;
                    if tls.client_ca.is_some() {
                        self.control.revocations().set_authorities(&self.settings);
                        send_to_all(&self.control, &|| Command::ReviewCertificates);
                    }
                }
                Holder::Admin => files.renew(config.admin.tls.as_ref()?, self.admin_tls.as_ref()?)?,
                Holder::Cluster => {
                    let (tls, certificates) = cluster_tls(config).zip(self.cluster_tls.as_ref())?;
                    certificates.renew(&files.poll(|| certificates.load_renewed(tls))?);
                }
            }
            Some(())
        };
        for (&holder, files) in &mut self.renewals.0 {
            if renew(holder, files).is_some() && !files.are_refused {
                tracing::info!(of = files.name, "changed TLS files are in force");
            }
        }
        self.show_refusal();
        !self.renewals.0.is_empty()
    }
}

/// Polls as long as `reloader` exists. That takes a thread, because a file system may block.
///
/// # Errors
/// The thread cannot be started.
pub(super) fn start(reloader: Weak<Mutex<Reloader>>) -> io::Result<()> {
    let run = move || {
        while reloader.upgrade().is_some_and(|it| lock(&it).renew()) {
            thread::sleep(POLL);
        }
    };
    thread::Builder::new().name("renewal".to_owned()).spawn(run).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_taken_once_when_it_is_at_rest_and_a_failure_is_tried_again() {
        let path = format!("{}/bifro-renewal-{}", std::env::temp_dir().display(), std::process::id());
        let (write, read) = (|text: &str| fs::write(&path, text).expect("a file"), || fs::read_to_string(&path));
        let mut files = Files::new(String::new(), [&path]);
        for part in ["w", "wh", "who"] {
            write(part);
            assert_eq!(files.poll(read), None, "it is being written");
        }
        assert_eq!(files.poll(|| read().inspect(|_| write("whole"))), None, "it has changed while it was read");
        assert_eq!(files.poll(read), None);
        assert_eq!(files.poll(|| Err::<(), _>(io::Error::other("no descriptor is free"))), None);
        assert_eq!(Vec::from_iter((0..3 * RETRY_POLLS).filter_map(|_| files.poll(read))), ["whole"]);
        fs::remove_file(&path).expect("it is the test's own");
    }
}

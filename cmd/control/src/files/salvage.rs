//! The part of `--salvage` for the identity and the journals. It comes first, because the storage needs the identity.

use super::spares;
use crate::webhooks::fetched::Saved;
use bifro_access::accounts::Accounts;
use bifro_access::directory::Directory;
use bifro_access::journal::Journaled;
use bifro_events::clock;
use std::io;
use std::path::Path;

/// Returns a line for the operator about each file that it has changed.
pub fn run(dir: &Path, is_in_cluster: bool) -> io::Result<Vec<String>> {
    let mut report = identity(dir, is_in_cluster)?;
    let _held = bifro_store::data_dir::DataDir::open(dir).map_err(io::Error::other)?;
    let directory = Directory::open(Some(dir), clock::now()).map_err(io::Error::other)?;
    let accounts = Accounts::open(Some(dir), clock::now()).map_err(io::Error::other)?;
    let fetched = Saved::open(Some(dir)).map_err(io::Error::other)?;
    let owners: [(&dyn Journaled, _); 3] = [
        (&*directory.store, "API keys, bans, queues and the settings of tenants"),
        (&*accounts.store, "users and access rules"),
        (&fetched, "the settings of tenants"),
    ];
    for (owner, contents) in owners {
        if let Some((damage, journal)) = owner.damage().zip(owner.journal()) {
            journal.restore(owner)?;
            report.push(format!(
                "{damage}. All intact records are kept. A lost change may have taken a right away, so check {contents}."
            ));
        }
    }
    Ok(report)
}

fn identity(dir: &Path, is_in_cluster: bool) -> io::Result<Vec<String>> {
    let (_lock, mut report) = (super::lock_directory(dir)?, Vec::new());
    let (lost, restorable): (Vec<_>, Vec<_>) = spares::damaged(dir)?.into_iter().partition(spares::Pair::is_lost);
    if let Some(pair) = lost.first().filter(|_| !is_in_cluster || super::is_only_member(dir)) {
        return Err(io::Error::other(pair.advice(false)));
    }
    for pair in restorable {
        report.push(format!("{}. It is restored without loss.", pair.damage()));
        pair.repair()?;
    }
    if let Some(pair) = lost.first() {
        let (damage, former) = (pair.damage(), spares::give_up_identity(dir, pair)?);
        report.push(format!(
            "{damage}. The node will join as a new node, and the cluster will replace the old one. Keep the old data \
             in {} until all ranges are well.",
            former.display()
        ));
    }
    Ok(report)
}

//! Moves a copied data directory into a new cluster, for experiments with real data beside production.

use super::StartError;
use super::storage::directory;
use bifro_access::directory::Directory;
use bifro_access::disk::SALVAGE;
use bifro_access::journal::Journaled;
use bifro_cluster::identity::Identity;
use bifro_config::Loaded;
use bifro_events::clock;
use bifro_genesis::Ledger;
use std::path::Path;

/// Moves the data directory to the cluster called `name`, unless it is there already. Returns a message for the
/// operator.
///
/// # Errors
/// There is no name or no directory, or it cannot be used.
pub fn set_apart(loaded: &Loaded, name: &str) -> Result<String, StartError> {
    if name.trim().is_empty() {
        return Err(StartError::Apart("the new cluster needs a name, the same for all copied nodes"));
    }
    let keeps_nothing = StartError::Apart("this node keeps nothing on the disk, so there is nothing to set apart");
    let dir = directory(loaded)?.ok_or(keeps_nothing)?;
    let Some(apart) = dir.apart(name)? else {
        return Ok(format!("the data directory belongs to no other cluster than {name:?}: nothing is changed"));
    };
    let path = Path::new(&loaded.config.node.data_dir);
    let records = Directory::open(Some(path), clock::now())?;
    if let Some(damage) = records.store.damage() {
        return Err(StartError::DataDir(format!("{damage}: copy it again, or run {SALVAGE}")));
    }
    // Forget the peers first, so that a restart after a crash at this point does not contact them.
    Identity::forget_peers(path)?;
    let cluster = apart.cluster;
    records.mark_as_copy(cluster, dir.node(), clock::now())?;
    let nodes = apart.founders.len();
    dir.file().keep(&Ledger { decided: Some(apart), ..Ledger::default() })?;
    Ok(format!(
        "the data directory now belongs to the new cluster {name:?} ({cluster}). It is separate from the original cluster, which {nodes} nodes founded. \
         Start the copies of its other nodes with the same flag, and list only copies in cluster.seeds. Connectors \
         are paused until you run `bifroctl connector resume NAME --tenant TENANT`"
    ))
}

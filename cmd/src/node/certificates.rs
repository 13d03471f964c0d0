//! Warns of expiring certificates once a day, starting some weeks ahead.

use super::error::StartError;
use crate::admin::{CertificateCell, Terms, now_s};
use crate::config::Loaded;
use bifro_cluster::tasks;
use bifro_net::broker::BrokerSettings;
use bifro_net::links::Certificates;
use std::time::Duration;

/// Time between checks.
const DAY: Duration = Duration::from_secs(86_400);

/// The label of the cluster certificate, in place of a listener's name.
const CLUSTER: &str = "cluster";

/// Registers the current certificates for the metric and the daily check. Today's warnings were logged when they were
/// loaded.
///
/// # Errors
/// The cluster's certificates cannot be read.
pub(super) fn watch(
    loaded: &Loaded,
    settings: &BrokerSettings,
    shown: &CertificateCell,
    runtime: &tokio::runtime::Handle,
) -> Result<(), StartError> {
    let listeners = settings.listeners.iter();
    let listeners = listeners.filter_map(|one| Some((one.name.clone(), Terms::Live(one.stages.tls.clone()?))));
    let files = loaded.config.cluster.as_ref().and_then(|cluster| cluster.tls.as_ref());
    let nodes = files.map(Certificates::load).transpose()?;
    let nodes = nodes.map(|certificates| (CLUSTER.to_owned(), Terms::Fixed([certificates.term().clone()].into())));
    shown.show(listeners.chain(nodes).collect());
    let shown = shown.clone();
    // Not joined: it ends with the runtime.
    drop(runtime.spawn(tasks::task(async move {
        loop {
            tokio::time::sleep(DAY).await;
            warn(shown.remarks(now_s()));
        }
    })));
    Ok(())
}

/// Logs each remark.
pub(super) fn warn(remarks: impl IntoIterator<Item = String>) {
    for remark in remarks {
        tracing::warn!("{remark}");
    }
}

//! Warns of expiring certificates once a day, starting some weeks ahead.

use crate::admin::AdminHandle;
use bifro_broker::BrokerSettings;
use bifro_control::cells::{AdminState, Terms, now_s, warn};
use bifro_transport::links::Certificates;
use std::time::Duration;

/// Time between checks.
const DAY: Duration = Duration::from_secs(86_400);

/// The labels of the certificates that belong to no listener.
const CLUSTER: &str = "cluster";
const ADMIN: &str = "admin";

/// Registers the current certificates for the metric and the daily check. Today's warnings were logged when they were
/// loaded.
pub(super) fn watch(nodes: Option<Certificates>, settings: &BrokerSettings, state: &AdminState, admin: &AdminHandle) {
    let listeners = settings.listeners.iter();
    let listeners = listeners.filter_map(|one| Some((one.name.clone(), Terms::Live(one.stages.tls.clone()?))));
    let nodes = nodes.map(|certificates| (CLUSTER.to_owned(), Terms::Cluster(certificates)));
    let endpoint = admin.tls.clone().map(|cell| (ADMIN.to_owned(), Terms::Live(cell)));
    let shown = state.certificates.clone();
    shown.show(listeners.chain(nodes).chain(endpoint).collect());
    // Not joined: it ends with the runtime.
    drop(admin.runtime.spawn(async move {
        loop {
            tokio::time::sleep(DAY).await;
            warn(shown.remarks(now_s()));
        }
    }));
}

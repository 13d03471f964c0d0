//! While all nodes see each other, their parts of a quota never add up to more than its limit, whatever happens to the
//! calls. A node that is cut off keeps its part, and a starting node takes one, so then the sum can be higher.

use crate::control::calls::LATE_BY;
use crate::control::cluster::{Cluster, Node};
use crate::control::drivers::quotas::{LEVEL, RATE};
use bifro_core::settings::Resource;
use std::rc::Rc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(50);
/// By then, no round from the time before can still arrive.
const SETTLED_AFTER: Duration = LATE_BY[1].saturating_add(Duration::from_secs(1));

/// What the nodes may use, and the limit.
pub(super) fn held(nodes: &[Rc<Node>], resource: Resource) -> (u64, u64) {
    let of_node = |node: &Rc<Node>| {
        let quota = node.quotas.quota();
        quota.part(resource).expect("it is divided").max(if resource.is_rate() { 0 } else { quota.used(resource) })
    };
    (nodes.iter().map(of_node).sum(), nodes[0].quotas.quota().total(resource))
}

/// Runs as long as the simulation.
pub(in crate::control) async fn watch(cluster: Rc<Cluster>) {
    let (mut processes, mut within_since) = (Vec::new(), [cluster.now(); 2]);
    loop {
        cluster.tasks.sleep(INTERVAL).await;
        let (nodes, now) = (cluster.serving_nodes(), cluster.now());
        let is_whole = nodes.len() == cluster.machines().len() && nodes.iter().all(|it| it.members().live == processes);
        if !is_whole {
            processes = nodes.first().map_or_default(|node| node.members().live);
        }
        for (resource, since) in [LEVEL, RATE].into_iter().zip(&mut within_since) {
            let sums = (is_whole && processes.len() == nodes.len()).then(|| held(&nodes, resource));
            if let Some((held, limit)) = sums.filter(|_| now.since(*since) > SETTLED_AFTER) {
                assert!(held <= limit, "the parts of {resource:?} add up to {held}, above the limit of {limit}");
                cluster.report.borrow_mut().share_checks += 1;
            }
            if sums.is_none_or(|(held, limit)| held > limit) {
                *since = now;
            }
        }
    }
}

//! The members of the cluster, as operators see them.

use super::{ClusterCell, traffic};
use bifro_api_types::cluster::{ClusterPage, LoadPage, NodePage};
use bifro_core::ids::NodeId;
use bifro_core::traffic::Place;
use bifro_health::Verdict;
use bifro_swim::{Announcement, Health, Member, Peer, Status};
use std::collections::HashMap;

/// This node's view of the cluster, with the loads that are known.
pub(crate) fn page(cell: &ClusterCell, loads: &HashMap<NodeId, LoadPage>) -> ClusterPage {
    let Some(handle) = cell.handle() else { return ClusterPage { cluster: None, local: None, nodes: Vec::new() } };
    let view = handle.view.get();
    let places = traffic(&view.records).places;
    let placed = |id, page| {
        let Place { zone, host, .. } = places.get(&id).cloned().unwrap_or_default();
        NodePage { zone: zone.map(String::from), host: host.map(String::from), ..page }
    };
    let known = |node: &Announcement, status| {
        placed(node.id, NodePage { load: loads.get(&node.id).copied(), ..row(node, status) })
    };
    let running = |node: &Announcement, status| judged(known(node, status), node, view.verdicts.of(node.id));
    let member = |member: &Member| match (member.status, &member.announcement) {
        (Status::Alive, node) => running(node, "alive"),
        (Status::Suspect, node) => running(node, "suspect"),
        (Status::Dead, node) => known(node, if member.evicted { "evicted" } else { "dead" }),
        (Status::Left, node) => known(node, "left"),
        // Its announcement only bars it, and tells nothing of the node.
        (Status::Removed, &Announcement { id, address, .. }) if member.is_expelled() => {
            unknown(&Peer { id, address }, "lost")
        }
        (Status::Removed, node) => row(node, "removed"),
    };
    let unseen = view.unseen.iter().map(|peer| placed(peer.id, unknown(peer, "unseen")));
    let mut nodes: Vec<_> = view.members.iter().map(member).chain(unseen).chain([running(&view.me, "alive")]).collect();
    bifro_core::sort::by(&mut nodes, |one, other| one.id.cmp(&other.id));
    ClusterPage { cluster: view.cluster.map(|cluster| cluster.to_string()), local: Some(view.me.id.to_string()), nodes }
}

fn row(announcement: &Announcement, status: &str) -> NodePage {
    let health = match announcement.health {
        Health::Well => "well",
        Health::Impaired => "impaired",
    };
    NodePage {
        health: health.to_owned(),
        starts: announcement.incarnation.start,
        shards: announcement.shards,
        roles: announcement.duties.roles.names().map(str::to_owned).collect(),
        draining: announcement.duties.is_draining,
        ..unknown(&Peer { id: announcement.id, address: announcement.address }, status)
    }
}

fn judged(page: NodePage, node: &Announcement, verdict: Verdict) -> NodePage {
    NodePage {
        health: if verdict.cause.is_some() { "impaired".to_owned() } else { page.health },
        state: Some(verdict.state.name().to_owned()),
        cause: verdict.cause.map(|cause| cause.name().to_owned()),
        detail: verdict.explain(node),
        ..page
    }
}

fn unknown(peer: &Peer, status: &str) -> NodePage {
    NodePage {
        id: peer.id.to_string(),
        address: peer.address.to_string(),
        status: status.to_owned(),
        health: "unknown".to_owned(),
        ..NodePage::default()
    }
}

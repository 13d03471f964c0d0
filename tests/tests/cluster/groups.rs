//! Messages left behind by a member of a shared group go to a member on another node.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::cluster::cluster_with;
use bifro_tests::{Broker, Client};
use std::collections::BTreeSet;

/// Together more than a link takes at once.
const JOBS: u8 = 200;
const JOB_BYTES: usize = 100_000;

/// A member that reads nothing has all jobs, and then `leaves`.
fn all_jobs_reach_the_heir(leaves: impl FnOnce(&mut Vec<Broker>, Client)) {
    let mut nodes = cluster_with(3, "[tenant_defaults]\nstalled_subscriber_ms = 0\n");
    bifro_tests::release::until_served(&nodes);
    let member = |node: &Broker, id: &str| {
        let mut client = Client::connect(node.tcp(), Version::V5, id);
        client.subscribe("$share/workers/jobs", QoS::AtLeastOnce);
        client
    };
    let (first, mut office) = (member(&nodes[2], "first"), Client::connect(nodes[2].tcp(), Version::V5, "office"));
    (0..JOBS).for_each(|job| assert!(!office.publish_acked("jobs", &vec![job; JOB_BYTES]).is_error()));
    let mut heir = member(&nodes[1], "heir");
    leaves(&mut nodes, first);
    let mut done = BTreeSet::new();
    while done.len() < JOBS.into() {
        if let Packet::Publish(job) = heir.recv_publishes(1)[0].packet() {
            done.insert(job.payload[0]);
        }
    }
}

#[test]
fn when_the_member_hangs_up() {
    all_jobs_reach_the_heir(|_, member| drop(member));
}

#[test]
fn when_its_node_is_stopped() {
    all_jobs_reach_the_heir(|nodes, _member| assert!(nodes.remove(2).terminate().success()));
}

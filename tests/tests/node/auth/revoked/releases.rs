//! Sessions with credentials go between this release and the previous one.

use super::{kept, subscribed};
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::cluster::{SECRET, free_address, table, wait_for};
use bifro_tests::release::{released, until_served, upgraded_from};
use bifro_tests::{Broker, process};
use serde_json::json;

#[test]
fn the_previous_release_opens_such_sessions_and_leads_them_for_this_one() {
    let Some(previous) = released() else { return };
    let seed = free_address();
    let start = |bind| {
        let config = format!("{USERS_LISTENER}{}", table(bind, &[seed], ""));
        Broker::start_with(1, &config, &[("cluster.secret", SECRET)])
    };
    let node = upgraded_from(&previous, start(seed));
    let device = Device::add(&Api::of(&node), "default", "dev");
    let ids = || (0..process::RANGES).map(|number| kept(&number.to_string()));
    ids().for_each(|id| subscribed(device.connect_with(node.tcp(), id).ok(), &["news"]).disconnect());
    Api::of(&node).ok("POST /publish", &json!({ "topic": "news", "qos": 1 }));

    let nodes = [node.stop().restart_as(&previous), start(free_address())];
    wait_for(&nodes[1], &["alive"; 2]);
    until_served(&nodes);
    assert!(nodes[0].metric("bifro_ranges_led") > 0.0);
    ids().for_each(|id| _ = device.connect_with(nodes[1].tcp(), id).expect("it is admitted").recv_publish());
}

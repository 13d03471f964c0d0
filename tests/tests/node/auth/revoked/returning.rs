//! A node that was away has not heard of the latest revocations.

use super::with_will;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::cluster::{SECRET, free_address, table, until_linked, wait_for};
use bifro_tests::{Broker, until};
use serde_json::json;
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// The wills fall due while their node is down.
const DELAY_S: u8 = 8;

#[test]
fn a_node_that_returns_fetches_revocations_before_it_publishes_wills() {
    let seed = free_address();
    let start = |bind, roles| {
        let config = format!("{USERS_LISTENER}{}", table(bind, &[seed], roles));
        Broker::start_with(1, &config, &[("cluster.secret", SECRET)])
    };
    // Only the first node stores sessions, so no other can decide on their wills.
    let other = || start(free_address(), "[roles]\ninbox = false");
    let mut nodes = until_linked(vec![start(seed, ""), other(), other()], 1);
    let api = Api::of(&nodes[1]);
    let users = ["banned", "disabled", "rotated", "kept"];
    drop(users.map(|user| {
        let options = with_will(user, vec![0x18, 0, 0, 0, DELAY_S]);
        Device::add(&api, "default", user).connect_with(nodes[0].tcp(), options).expect("it is admitted")
    }));
    for id in users {
        api.until("GET /session", &json!({ "tenant": "default", "client_id": id }), |it| it["connected"] == false);
    }
    let (crashed, crashed_at) = (nodes.remove(0).crash(), Instant::now());
    nodes.iter().for_each(|node| _ = wait_for(node, &["alive", "alive", "dead"]));
    api.ok("POST /bans", &json!({ "tenant": "default", "kind": "user", "value": "banned" }));
    api.ok("PATCH /user", &json!({ "user": "disabled", "disabled": true }));
    api.ok("PATCH /user", &json!({ "user": "rotated", "generate_secret": true }));
    // The wills must not wait for this one.
    let _dead = nodes.remove(1).crash();

    // The node waits a moment for a silent web service. It leads its ranges meanwhile.
    let (silent, file) = (TcpListener::bind("127.0.0.1:0").unwrap(), crashed.dir.join("node.toml"));
    let service =
        format!("[admin]\ntenants_url = 'http://{}/'\nwebhook_secret_file = 'hook'", silent.local_addr().unwrap());
    std::fs::write(crashed.dir.join("hook"), "a-secret-of-both-ends").unwrap();
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("[admin]", &service)).unwrap();
    until("the wills are due", || crashed_at.elapsed() > Duration::from_secs(DELAY_S.into()));
    let node = crashed.restart();
    let wills = || Api::of(&node).column("/retained", &json!({ "tenant": "default" }), "/message/topic");
    until("all wills are decided", || node.metric("bifro_dropped_wills_total") + wills().len() as f64 >= 4.0);
    assert_eq!(wills(), ["will/kept"]);
}

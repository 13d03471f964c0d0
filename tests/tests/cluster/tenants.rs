//! Users, usage, quotas and the deletion of a tenant, while nodes fail.

use super::partitions::Network;
use super::replication::{kept, replicated_with, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::cluster::{id, wait_for};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const UNKNOWN: Option<Reason> = Some(Reason::BAD_USER_NAME_OR_PASSWORD);

/// The listener for users. The first one is anonymous.
fn door(node: &Broker) -> SocketAddr {
    node.nth_address("tcp", 1)
}

fn three_nodes() -> Vec<Broker> {
    replicated_with(3, USERS_LISTENER)
}

#[test]
fn a_user_that_is_deleted_while_a_node_is_down_or_frozen_is_refused_there_from_the_first_login() {
    let mut nodes = three_nodes();
    let api = Api::of(&nodes[0]);
    let [while_down, while_frozen] = ["a", "b"].map(|user| Device::add(&api, "acme", user));
    let away = nodes.remove(2).crash();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    let answer = api.ok("DELETE /user", &json!({ "tenant": "acme", "user": "a" }));
    assert_eq!(answer["unanswered"].as_array().map(Vec::len), Some(1));
    let new = Device::add(&api, "acme", "c");
    let back = away.restart();
    assert_eq!([&while_down, &new].map(|device| device.connect(door(&back)).err()), [UNKNOWN, None]);

    wait_for(&nodes[0], &["alive"; 3]);
    let mut connected = while_frozen.connect(door(&back)).expect("its secret");
    back.signal(libc::SIGSTOP);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    api.ok("DELETE /user", &json!({ "tenant": "acme", "user": "b" }));
    back.signal(libc::SIGCONT);
    assert!(while_frozen.connect(door(&back)).is_err());
    connected.expect_disconnect(Reason::NOT_AUTHORIZED);
}

#[test]
fn a_node_that_is_cut_off_checks_secrets_and_refuses_a_deleted_one_once_it_is_back() {
    let Some(network) = Network::up(3) else { return };
    let address = |node: u32, port: u16| SocketAddr::from(([10, 78, 0, node as u8], port));
    let key = Some(network.add_key());
    let api = |node| Api { address: address(node, 9091), key: key.clone(), headers: String::new() };
    let [deleted, stays] = ["a", "b"].map(|user| Device::add(&api(1), "acme", user));
    let disabled = Device::of(&api(1).ok("POST /users", &json!({ "tenant": "acme", "user": "d", "disabled": true })));
    network.cut(&[1, 2], &[3]);
    network.wait_for(|node| if node == 3 { 1 } else { 2 }, |node| if node == 3 { 2 } else { 1 });
    api(1).ok("DELETE /user", &json!({ "tenant": "acme", "user": "a" }));
    // A session needs a majority, but the check of a secret does not. Only the right one gets this code.
    assert_eq!(disabled.connect(address(3, 1884)).err(), Some(Reason::NOT_AUTHORIZED));
    assert_eq!(api(3).call("POST /users", &json!({ "tenant": "acme", "user": "c" })).0, 503, "one disk is too few");
    network.script(&["heal"]);
    network.wait_for(|_| 3, |_| 0);
    assert_eq!(deleted.connect(address(3, 1884)).err(), UNKNOWN);
    network.wait_for_replicas();
    assert_eq!(stays.connect(address(3, 1884)).err(), None);
}

#[test]
fn no_acknowledged_user_is_lost_with_any_one_node() {
    let (mut nodes, mut devices) = (three_nodes(), Vec::new());
    for round in 0..3 {
        let (killed, api) = (nodes.remove(0), Api::of(&nodes[0]));
        devices.push(Device::add(&Api::of(&killed), "acme", &format!("last-{round}")));
        let killed = killed.crash();
        devices.push(Device::of(&api.until("POST /users", &json!({ "user": format!("meanwhile-{round}") }), |_| true)));
        nodes.push(killed.restart());
        wait_for(&nodes[0], &["alive"; 3]);
    }
    // The node that has taken the last change stays away.
    let mut crashed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let two = Vec::from_iter(crashed.drain(1..).map(Crashed::begin_again));
    for node in &Vec::from_iter(two.into_iter().map(Broker::until_ready)) {
        assert_eq!(Vec::from_iter(devices.iter().filter_map(|device| device.connect(door(node)).err())), []);
    }
}

#[test]
fn changes_of_one_user_through_two_nodes_do_not_undo_each_other() {
    let nodes = three_nodes();
    let (one, other) = (Api::of(&nodes[0]), Api::of(&nodes[1]));
    for tenant in (0..12).map(|n| format!("t{n}")) {
        Device::add(&one, &tenant, "d");
        std::thread::scope(|scope| {
            scope.spawn(|| one.ok("PATCH /user", &json!({ "tenant": tenant, "user": "d", "disabled": true })));
            other.ok("PATCH /user", &json!({ "tenant": tenant, "user": "d", "roles": ["r"] }));
        });
        let user = Api::of(&nodes[2]).ok("GET /user", &json!({ "tenant": tenant, "user": "d" }));
        assert_eq!(json!([user["disabled"], user["roles"]]), json!([true, ["r"]]));
    }
}

#[test]
fn the_wills_of_a_killed_node_do_not_reach_the_next_owner() {
    let mut nodes = three_nodes();
    let (api, name) = (Api::of(&nodes[0]), json!({ "tenant": "acme" }));
    let will = Some(("will".to_owned(), b"old".to_vec(), QoS::AtLeastOnce, true, Vec::new()));
    let (old, options) =
        (Device::add(&api, "acme", "d"), ConnectOptions { will, ..ConnectOptions::new(Version::V5, "") });
    let _clients = [(); 40].map(|()| old.connect_with(door(&nodes[2]), options.clone()).expect("its secret"));
    let _lost = nodes.remove(2).crash();
    api.until("DELETE /tenant", &name, |deletion| deletion["done"] == true);
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(api.list("/retained", &name), [] as [Value; 0]);
}

#[test]
fn a_node_that_was_frozen_during_a_deletion_spares_the_next_owner() {
    let nodes = three_nodes();
    let (api, frozen, name) = (Api::of(&nodes[0]), Api::of(&nodes[2]), json!({ "tenant": "acme" }));
    Device::add(&api, "acme", "d");
    let mut request = std::net::TcpStream::connect(frozen.address).expect("it listens");
    std::io::Write::write_all(&mut request, frozen.request("DELETE /tenant", &name).as_bytes()).expect("it reads");
    api.until("GET /tenant", &name, |tenant| tenant["state"] == "deleting" || tenant["users"] == 0);
    nodes[2].signal(libc::SIGSTOP);
    api.until("DELETE /tenant", &name, |deletion| deletion["done"] == true);
    api.ok("POST /tenants", &name);
    let heir = Device::add(&api, "acme", "d");
    api.until("PUT /retained/message", &json!({ "tenant": "acme", "topic": "t", "payload": "new" }), |_| true);
    nodes[2].signal(libc::SIGCONT);
    frozen.until("GET /tenant", &name, |tenant| tenant["state"] == "active");
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(api.column("/retained", &name, "/message/topic"), ["t"]);
    assert!(nodes.iter().all(|node| heir.connect(door(node)).is_ok()));
}

/// The other two could have missed the end of the deletion, and go on with it.
#[test]
fn a_node_without_a_majority_gives_no_deleted_name_to_a_new_owner() {
    let mut nodes = three_nodes();
    let (api, name) = (Api::of(&nodes[0]), json!({ "tenant": "acme" }));
    Device::add(&api, "acme", "d");
    api.until("DELETE /tenant", &name, |deletion| deletion["done"] == true);
    let mut crashed = Vec::from_iter(nodes.drain(1..).map(Broker::crash));
    let (status, problem) = api.call("POST /tenants", &name);
    assert!(status == 503 && problem.to_string().contains("only with a majority"), "{status}: {problem}");
    let _second = crashed.remove(0).restart();
    api.until("POST /tenants", &name, |_| true);
}

fn received(api: &Api) -> [Value; 2] {
    let of_acme = json!({ "tenant": "acme" });
    let days = api.list("/usage", &of_acme).iter().filter_map(|day| day["messages_received"].as_u64()).sum::<u64>();
    [days.into(), api.ok("GET /tenant", &of_acme)["figures"]["messages_received"].take()]
}

#[test]
fn usage_survives_restarts_and_the_loss_of_a_node() {
    let mut nodes = three_nodes();
    let device = Device::add(&Api::of(&nodes[0]), "acme", "d");
    let publish = |node: &Broker| {
        let mut client = device.connect(door(node)).expect("its secret");
        (0..100).for_each(|_| assert!(!client.publish_acked("t", b"x").is_error()));
    };
    for _ in 0..3 {
        publish(&nodes[0]);
        let restarted = nodes.remove(0).stop().restart();
        nodes.push(restarted);
        wait_for(&nodes[0], &["alive"; 3]);
    }
    publish(&nodes[2]);
    assert_eq!(received(&Api::of(&nodes[0])), [400, 400]);
    let _lost = nodes.remove(2).crash();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    assert_eq!(received(&Api::of(&nodes[1])), [400, 400]);
}

/// Connects at one node until the tenant has `wanted` clients, and then for another second.
fn fill(device: &Device, node: &Broker, clients: &mut Vec<Client>, wanted: usize) {
    let (deadline, mut full_at) = (Instant::now() + 2 * PATIENCE, None);
    while Instant::now() < full_at.map_or(deadline, |at| at + Duration::from_secs(1)) {
        match device.connect(door(node)) {
            Ok(client) => clients.push(client),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
        full_at = full_at.or((clients.len() >= wanted).then(Instant::now));
    }
    assert_eq!(clients.len(), wanted);
}

#[test]
fn a_quota_for_the_cluster_holds_wherever_the_clients_are_and_after_a_kill() {
    let mut nodes = three_nodes();
    let api = Api::of(&nodes[2]);
    api.ctl(&["tenants", "create", "acme", "quota_scope=cluster", "quota.total_connections=30"], 0);
    let (device, mut clients) = (Device::add(&api, "acme", "d"), Vec::new());
    // The first node divides the quota, and is killed.
    nodes.sort_by_key(|node| id(node)[1..].parse::<u64>().expect("a number"));
    fill(&device, &nodes[0], &mut clients, 30);
    assert!(nodes.iter().all(|node| device.connect(door(node)).err() == Some(Reason::QUOTA_EXCEEDED)));
    clients.truncate(10);
    fill(&device, &nodes[1], &mut clients, 30);
    let away = nodes.remove(0).crash();
    clients.drain(..10);
    fill(&device, &nodes[1], &mut clients, 30);
    assert_eq!(device.connect(door(&away.restart())).err(), Some(Reason::QUOTA_EXCEEDED), "from its first client on");
    nodes[1].wait_for_log("the source of the quota", |line| line.contains("the API: quota.total_connections"));
}

#[test]
fn a_rate_for_the_cluster_holds_for_all_nodes_together() {
    let nodes = three_nodes();
    let api = Api::of(&nodes[0]);
    api.ctl(&["tenants", "create", "acme", "quota_scope=cluster", "quota.total_inbound_bytes_per_second=20000"], 0);
    let (device, began) = (Device::add(&api, "acme", "d"), Instant::now());
    let publish = |address| {
        let mut client = device.connect(address).expect("its secret");
        (0..50).for_each(|_| assert!(!client.publish_acked("t", &[0; 1_000]).is_error()));
    };
    std::thread::scope(|scope| nodes.iter().map(door).for_each(|address| _ = scope.spawn(move || publish(address))));
    assert!(began.elapsed() > Duration::from_secs(5), "each node alone would take 1.5 s: {:?}", began.elapsed());
}

#[test]
fn a_deletion_outlasts_the_node_that_began_it_and_the_next_owner_finds_nothing() {
    let mut nodes = three_nodes();
    let (root, name) = (Api::of(&nodes[0]).with_new_key("root", "admin", None), json!({ "tenant": "acme" }));
    let [device, other] = ["acme", "acme2"].map(|tenant| Device::add(&root, tenant, "d"));
    let key = root.with_new_key("k", "admin", Some("acme"));
    key.ok("PUT /rules", &json!({ "scope": "tenant", "rules": ["allow all #", "allow all $own/#"] }));
    key.ok("POST /bans", &json!({ "kind": "client_id", "value": "banned" }));
    let mut clients = Vec::new();
    for (n, node) in (0..30).zip(nodes.iter().cycle()) {
        let will = Some(("will".to_owned(), b"old".to_vec(), QoS::AtLeastOnce, true, vec![0x18, 0, 0, 0, 60]));
        for device in [&device, &other] {
            let options = ConnectOptions { will: will.clone(), ..kept(&format!("c{n}")) };
            let mut client = device.connect_with(door(node), options).expect("its secret");
            client.subscribe("queued", QoS::AtLeastOnce);
            client.publish(&format!("{}/{n}", ["$own", "t"][n % 2]), b"old", QoS::AtLeastOnce, true);
            client.recv();
            clients.extend((n < 15).then_some(client));
        }
    }
    key.ok("POST /publish", &json!({ "topic": "queued", "payload": "old", "qos": 1 }));
    let before = root.ok("GET /tenant", &json!({ "tenant": "acme2" }))["figures"].take();

    let on = |node: &Broker| Api { key: root.key.clone(), ..Api::of(node) };
    let mut request = std::net::TcpStream::connect(root.address).expect("it listens");
    std::io::Write::write_all(&mut request, root.request("DELETE /tenant", &name).as_bytes()).expect("it reads");
    on(&nodes[1]).until("GET /tenant", &name, |tenant| tenant["state"] == "deleting" || tenant["users"] == 0);
    let away = nodes.remove(0).crash();
    on(&nodes[0]).until("DELETE /tenant", &name, |deletion| deletion["done"] == true);
    on(&nodes[0]).ok("POST /tenants", &name);
    let heir = Device::add(&on(&nodes[0]), "acme", "heir");
    nodes.push(away.restart());
    until_replicated(&nodes);

    for (api, node) in nodes.iter().map(|node| (on(node), node)) {
        for route in ["/sessions", "/retained", "/rules", "/bans", "/usage"] {
            api.until(&format!("GET {route}"), &name, |page| page["items"] == json!([]));
        }
        let figures = api.ok("GET /tenant", &name)["figures"].take();
        assert!(figures.as_object().is_some_and(|all| all.values().all(|figure| figure == 0)), "{figures}");
        assert_eq!(
            (api.column("/users", &name, "/user"), device.connect(door(node)).err()),
            (vec!["heir".to_owned()], UNKNOWN)
        );
        assert_eq!(Api { key: key.key.clone(), ..api }.call("GET /whoami", &json!({})).0, 401);
    }
    let mut client = heir.connect(door(&nodes[2])).expect("the name is free");
    assert_eq!(["#", "$own/#"].map(|filter| client.subscribe(filter, QoS::AtMostOnce)), [0, 0]);
    client.expect_silence();
    let after = on(&nodes[0]).ok("GET /tenant", &json!({ "tenant": "acme2" }))["figures"].take();
    assert_eq!(["sessions", "retained"].map(|what| &after[what]), ["sessions", "retained"].map(|what| &before[what]));
}

#[test]
fn rules_that_are_added_on_several_nodes_at_once_all_stay() {
    let nodes = three_nodes();
    let (api, acme) = (Api::of(&nodes[0]), json!({ "tenant": "acme" }));
    api.ctl(&["tenants", "create", "acme"], 0);
    let rule = |n: usize| format!("deny publish user=meter-{n} #");
    std::thread::scope(|scope| {
        for (n, api) in nodes.iter().map(Api::of).cycle().take(9).enumerate() {
            scope.spawn(move || api.ctl(&["rules", "add", "--platform", "--tenant", "acme", &rule(n)], 0));
        }
    });
    let check = |n: usize, code| {
        api.ctl(&["access", "check", "publish", "t", "--tenant", "acme", "--user", &format!("meter-{n}")], code)
    };
    (0..9).for_each(|n| _ = check(n, 4));
    api.ctl(&["rules", "remove", "--platform", "--tenant", "acme", &rule(3)], 0);
    check(3, 0);
    assert_eq!(api.list("/rules", &acme)[0]["rules"].as_array().map(Vec::len), Some(8));
    assert!(api.ctl(&["rules", "remove", "--platform", "--tenant", "acme", &rule(3)], 3).contains("has no rule"));
}

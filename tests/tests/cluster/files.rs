//! Damage to the files of a data directory outside the log and the tables.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::cluster::{SECRET, free_address, id, table};
use bifro_tests::foreign::has;
use bifro_tests::process::{Crashed, binaries};
use bifro_tests::release::{released, until_served, upgraded_from};
use bifro_tests::{Broker, ConnectOptions, PATIENCE, http};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const FILES: [&str; 7] =
    ["admin.jsonl", "accounts.jsonl", "FORMAT", "NODE", "CLUSTER", "membership.toml", "peer-records.toml"];
const AWAITING: &str = "bifro_publishes_awaiting_rights";
const REPAIRED: &str = "bifro_api_files_repaired_total";

#[derive(Clone, Copy, Debug)]
enum Harm {
    Delete,
    /// The last line is gone, so the rest still parses.
    Cut,
    /// A bit flips in the word `secret` of the rules, and otherwise in the middle.
    Flip,
}

impl Harm {
    fn apply(self, node: &Path, name: &str) {
        let path = node.join("data").join(name);
        let mut bytes = std::fs::read(&path).expect(name);
        let word = bytes.windows(7).position(|it| it == b"secret/").unwrap_or(bytes.len() / 2);
        match self {
            Self::Delete => return std::fs::remove_file(path).expect(name),
            Self::Cut => {
                bytes.truncate(bytes.trim_ascii_end().iter().rposition(|&it| it == b'\n').map_or(0, |at| at + 1))
            }
            Self::Flip => bytes[word] ^= 4,
        }
        std::fs::write(path, bytes).expect(name);
    }
}

/// A user, a rule that restricts it, and an API key.
struct Rights {
    device: Device,
    key: Option<String>,
}

impl Rights {
    fn set(node: &Broker) -> Self {
        let api = Api::of(node).with_new_key("operator", "admin", None);
        let device = Device::add(&api, "default", "meter");
        api.ok("PUT /rules", &json!({ "scope": "tenant", "rules": ["deny all secret/#", "allow all #"] }));
        Self { device, key: api.key }
    }

    fn api(&self, node: &Broker) -> Api {
        Api { key: self.key.clone(), ..Api::of(node) }
    }

    fn assert_in_force(&self, node: &Broker) {
        assert_eq!(Api::of(node).refusal("GET /keys", &json!({})).0, 401);
        assert_eq!(self.api(node).column("/keys", &json!({}), "/name"), ["operator"]);
        let mut client = self.device.connect(node.tcp()).expect("the user is known");
        assert_eq!(
            ["open/a", "secret/a"].map(|it| client.subscribe(it, bifro_core::message::QoS::AtMostOnce)),
            [0, 0x87]
        );
    }
}

fn three() -> (Vec<Broker>, Rights) {
    let seeds = [(); 3].map(|()| free_address());
    let config = |bind| format!("{USERS_LISTENER}{}", table(bind, &seeds, ""));
    let nodes = seeds.map(|bind| Broker::begin_with(1, &config(bind), &[("cluster.secret", SECRET)]));
    let nodes = Vec::from(nodes.map(Broker::until_ready));
    until_served(&nodes);
    let rights = Rights::set(&nodes[0]);
    (nodes, rights)
}

/// Runs the broker until it ends by itself with `code`, and returns its output.
fn run(node: &Crashed, arguments: &[&str], code: i32) -> String {
    let mut command = Command::new("timeout");
    command.arg("30").arg(binaries().join("bifro-uring")).args(["--cores", "1", "--config", "node.toml"]);
    let output = command.args(arguments).current_dir(&node.dir).output().expect("it runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

/// A node logs its addresses only when it is ready.
fn fix_admin_address(node: &Crashed) -> SocketAddr {
    let (file, address) = (node.dir.join("node.toml"), free_address());
    let text = std::fs::read_to_string(&file).unwrap();
    let (before, admin) = text.split_once("[admin]").unwrap();
    std::fs::write(file, format!("{before}[admin]{}", admin.replacen("127.0.0.1:0", &address.to_string(), 1))).unwrap();
    address
}

#[test]
fn a_node_repairs_its_files_at_the_start() {
    let (mut nodes, rights) = three();
    for harm in [Harm::Delete, Harm::Cut, Harm::Flip] {
        let (before, crashed) = (id(&nodes[0]), nodes.remove(0).crash());
        FILES.iter().for_each(|name| harm.apply(&crashed.dir, name));
        let node = crashed.restart();
        assert_eq!((id(&node), node.metric(REPAIRED)), (before, FILES.len() as f64), "{harm:?}");
        for name in FILES {
            assert_eq!(node.dir.join(format!("data/{name}.damaged-1")).exists(), !matches!(harm, Harm::Delete));
        }
        nodes.push(node);
        until_served(&nodes);
        nodes.iter().for_each(|node| rights.assert_in_force(node));
    }
}

#[test]
fn damaged_nodes_stay_closed_until_an_intact_one_is_back() {
    let (nodes, rights) = three();
    let mut crashed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let (intact, address) = (crashed.remove(2), fix_admin_address(&crashed[0]));
    crashed.iter().for_each(|node| FILES[..2].iter().for_each(|name| Harm::Delete.apply(&node.dir, name)));
    let mut nodes = Vec::from_iter(crashed.into_iter().map(Crashed::begin_again));
    for _ in 0..2 {
        nodes[0].wait_for_log("the damage", |line| line.contains("accounts.jsonl is missing"));
        assert_eq!(http::get(address, "/readyz").status, 503);
        assert_eq!(http::get(address, "/api/v1/keys").status, 503);
        let from_afar = b"GET /api/v1/nodes HTTP/1.1\r\nHost: localhost\r\nVia: proxy\r\nConnection: close\r\n\r\n";
        assert_eq!(http::send(address, from_afar).status, 503);
        assert_eq!(http::metric_values(address, "/metrics", "bifro_api_files_damaged"), [2.0]);
        // Together they win elections, but they do not know the limits of tenants.
        let since = Instant::now();
        while since.elapsed() < PATIENCE / 2 {
            assert_eq!(http::metric_values(address, "/metrics", "bifro_ranges_led"), [0.0]);
            std::thread::sleep(Duration::from_millis(200));
        }
        let again = nodes.remove(0).stop().begin_again();
        nodes.insert(0, again);
    }
    nodes.push(intact.begin_again());
    let nodes = Vec::from_iter(nodes.into_iter().map(Broker::until_ready));
    until_served(&nodes);
    nodes.iter().for_each(|node| rights.assert_in_force(node));
}

#[test]
fn a_will_waits_until_its_node_has_fetched_the_users() {
    let bind = free_address();
    let config = format!("{USERS_LISTENER}{}", table(bind, &[bind], ""));
    let node = Broker::start_with(1, &config, &[("cluster.secret", SECRET)]);
    let front = bifro_tests::cluster::node(free_address(), &[bind], "[roles]\ninbox = false", SECRET);
    let nodes = bifro_tests::cluster::until_linked(vec![node, front], 1);
    let will = Some(("will".to_owned(), vec![1], QoS::AtLeastOnce, false, Vec::new()));
    let options = ConnectOptions { will, ..ConnectOptions::new(Version::V5, "meter") };
    let _client = Device::add(&Api::of(&nodes[0]), "default", "meter").connect_with(nodes[0].tcp(), options).unwrap();
    let mut all = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let (front, crashed) = (all.remove(1), all.remove(0));
    let address = fix_admin_address(&crashed);
    Harm::Delete.apply(&crashed.dir, "accounts.jsonl");
    let (node, began) = (crashed.begin_again(), Instant::now());
    node.wait_for_log("the damage", |line| line.contains("accounts.jsonl is missing"));
    while http::metric_values(address, "/metrics", AWAITING) != [1.0] {
        assert!(began.elapsed() < 6 * PATIENCE, "the will is not due");
        std::thread::sleep(bifro_tests::POLL);
    }
    // Longer than any time limit of a will or a CONNECT.
    let since = Instant::now();
    while since.elapsed() < bifro_core::timing::WILL_AWAITED_MAX {
        assert_eq!(http::metric_values(address, "/metrics", AWAITING), [1.0]);
        std::thread::sleep(Duration::from_millis(200));
    }
    let (_front, node) = (front.begin_again(), node.until_ready());
    node.wait_for_metric(AWAITING, |waiting| waiting == 0.0);
    assert_eq!(node.metric("bifro_dropped_wills_total"), 0.0);
}

#[test]
fn ranges_need_the_settings_of_only_one_intact_node() {
    let (nodes, _) = three();
    super::replication::until_replicated(&nodes);
    let mut crashed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    Harm::Delete.apply(&crashed[0].dir, "admin.jsonl");
    let _damaged = crashed.remove(0).begin_again();
    crashed.remove(0).restart().wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
}

/// No other node remembers the removal here, as in a cluster after 30 days.
#[test]
fn damage_to_the_line_that_removed_a_ban_does_not_bring_the_ban_back() {
    let node = Broker::start_with(1, USERS_LISTENER, &[]);
    let ban = |node: &Broker, words: &[&str]| {
        let (is_done, told) =
            super::departures::bifroctl(&[&["ban"], words, &["--admin", &node.address("admin").to_string()]].concat());
        assert!(is_done, "{told}");
        told
    };
    ban(&node, &["add", "meter", "--reason", "stolen"]);
    ban(&node, &["remove", "meter"]);
    let (node, began) = (node.stop().restart(), Instant::now());
    while std::fs::read_to_string(node.dir.join("data/admin.jsonl")).unwrap().contains("stolen") {
        assert!(began.elapsed() < 3 * PATIENCE, "the removed ban stays in the file");
        std::thread::sleep(Duration::from_millis(200));
    }
    let stopped = node.stop();
    Harm::Cut.apply(&stopped.dir, "admin.jsonl");
    run(&stopped, &["--salvage"], 0);
    assert!(!ban(&stopped.restart(), &["list"]).contains("meter"));
}

#[test]
fn a_running_node_finds_and_repairs_damage() {
    let node = Broker::start_with(1, USERS_LISTENER, &[]);
    let (rights, began) = (Rights::set(&node), Instant::now());
    let harms = [Harm::Delete, Harm::Flip, Harm::Cut, Harm::Delete, Harm::Flip];
    harms.iter().zip(FILES).for_each(|(harm, name)| harm.apply(&node.dir, name));
    while node.metric(REPAIRED) < harms.len() as f64 {
        assert!(began.elapsed() < 3 * PATIENCE, "{:?}", node.log_lines());
        std::thread::sleep(Duration::from_millis(200));
    }
    rights.assert_in_force(&node.crash().restart());
}

#[test]
fn the_check_returns_to_the_beginning_of_a_file_that_keeps_growing() {
    let node = Broker::start_with(1, USERS_LISTENER, &[]);
    let rights = Rights::set(&node);
    // The start checks the whole file.
    let (node, began) = (node.stop().restart(), Instant::now());
    Harm::Flip.apply(&node.dir, "accounts.jsonl");
    for nth in (0..).take_while(|_| node.metric(REPAIRED) == 0.0) {
        assert!(began.elapsed() < 3 * PATIENCE, "{:?}", node.log_lines());
        Device::add(&rights.api(&node), "default", &format!("user{nth}"));
        std::thread::sleep(Duration::from_millis(500));
    }
    rights.assert_in_force(&node.crash().restart());
}

#[test]
fn a_single_node_changes_nothing_until_it_is_salvaged() {
    if !has(&["diff"]) {
        return;
    }
    let node = Broker::start_with(1, USERS_LISTENER, &[]);
    let rights = Rights::set(&node);
    let last = Device::add(&rights.api(&node), "default", "last");
    let mut stopped = node.crash();
    for name in ["accounts.jsonl", "FORMAT", "NODE", "CLUSTER"] {
        Harm::Cut.apply(&stopped.dir, name);
        let before = stopped.copy();
        let said = run(&stopped, &[], 1);
        assert!(said.contains(&format!("{name} is damaged")) && said.contains("--salvage"), "{said}");
        assert!(
            Command::new("diff")
                .arg("-r")
                .args([&before, &stopped].map(|it| it.dir.join("data")))
                .status()
                .unwrap()
                .success()
        );
        assert!(run(&stopped, &["--salvage"], 0).contains(name));
        let node = stopped.restart();
        rights.assert_in_force(&node);
        assert!(last.connect(node.tcp()).is_err());
        stopped = node.stop();
    }
    Harm::Delete.apply(&stopped.dir, "admin.jsonl");
    assert!(run(&stopped, &[], 1).contains("admin.jsonl is missing"));
    run(&stopped, &["--salvage"], 0);
    let from_afar = b"GET /api/v1/ranges HTTP/1.1\r\nHost: localhost\r\nVia: proxy\r\nConnection: close\r\n\r\n";
    assert_eq!(http::send(stopped.restart().address("admin"), from_afar).status, 401);
}

#[test]
fn one_command_makes_a_new_node_of_one_that_has_lost_its_identity() {
    let (mut nodes, rights) = three();
    let (before, crashed) = (id(&nodes[2]), nodes.remove(2).crash());
    ["NODE", "NODE.spare"].iter().for_each(|name| Harm::Delete.apply(&crashed.dir, name));
    let said = run(&crashed, &[], 1);
    assert!(said.contains("lost its identity") && said.contains("--salvage"), "{said}");
    run(&crashed, &["--salvage"], 0);
    let node = crashed.restart();
    assert!(id(&node) != before && node.dir.join("data/former-node-1/wal").exists());
    rights.assert_in_force(&node);
}

#[test]
fn lost_settings_of_a_web_service_are_fetched_before_clients_are_served() {
    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, (permit, permits)) = (format!("http://{}/", service.local_addr().unwrap()), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        for mut stream in service.incoming().flatten() {
            let status = if stream.read(&mut [0; 4_096]).is_ok() && permits.try_recv().is_ok() { 200 } else { 503 };
            let body = json!({ "tenants": { "default": { "users_max": 7 } } });
            let _ = write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{body}");
        }
    });
    permit.send(()).unwrap();
    let dir = Broker::directory(USERS_LISTENER, &[("hook", b"whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3")]);
    let keys = format!("[admin]\ntenants_url = \"{url}\"\ntenants_interval_s = 1\nwebhook_secret_file = \"hook\"");
    let config = std::fs::read_to_string(dir.join("node.toml")).unwrap().replace("[admin]", &keys);
    std::fs::write(dir.join("node.toml"), config).unwrap();
    let stopped = Broker::start_in(1, dir).stop();
    let (file, address) = (stopped.dir.join("data/tenants.jsonl"), fix_admin_address(&stopped));
    let whole = std::fs::read(&file).unwrap();
    Harm::Cut.apply(&stopped.dir, "tenants.jsonl");
    let node = stopped.begin_again();
    node.wait_for_log("the damage", |line| line.contains("tenants.jsonl is damaged"));
    assert_eq!(http::get(address, "/readyz").status, 503);
    permit.send(()).unwrap();
    let _node = node.until_ready();
    assert_eq!(std::fs::read(&file).unwrap(), whole);
}

#[test]
fn the_previous_release_reads_and_extends_the_files() {
    let Some(previous) = released() else { return };
    let bind = free_address();
    let config = format!("{USERS_LISTENER}{}", table(bind, &[bind], ""));
    let node = upgraded_from(&previous, Broker::start_with(1, &config, &[("cluster.secret", SECRET)]));
    let rights = Rights::set(&node);
    let older = node.stop().restart_as(&previous);
    rights.assert_in_force(&older);
    let added = Device::add(&rights.api(&older), "default", "added");
    let node = older.stop().restart_as(&binaries().join("bifro-uring"));
    rights.assert_in_force(&node);
    assert!(added.connect(node.tcp()).is_ok() && node.metric(REPAIRED) == 0.0);
}

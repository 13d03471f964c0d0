//! Network partitions, made by `scripts/cluster.sh` in network namespaces. Needs root.

use super::replication::kept;
use super::storm::{Addresses, Clients, under};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::timing::LINK_IDLE;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::USERS_LISTENER;
use bifro_tests::client::Client;
use bifro_tests::cluster::LONG_QUEUES;
use bifro_tests::foreign::{checkout, has, may_unshare};
use bifro_tests::http::metric_values;
use bifro_tests::process::{RANGES, binaries, unpin};
use bifro_tests::{PATIENCE, POLL, until};
use serde_json::Value;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// So many nodes, each in a namespace of its own. They end with this.
pub(crate) struct Network {
    nodes: u32,
    /// The names of namespaces are shared by the whole machine.
    name: String,
    /// The API key, once there is one.
    key: OnceLock<String>,
}

impl Network {
    /// None without root: said, not failed.
    pub(crate) fn up(nodes: u32) -> Option<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if !has(&["bash", "find", "grep", "sed"]) || !own_network() {
            return None;
        }
        let name = format!("t{:x}-{}-", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let network = Self { nodes, name, key: OnceLock::new() };
        network.script(&["up", &nodes.to_string()]);
        network.wait_for(|_| nodes as usize, |_| 0);
        Some(network)
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        unpin(&mut command);
        // Linux may share the CPUs by session. Each detached node would then get as much as all other tests together.
        command.env("BIFRO_CLUSTER_ATTACHED", "1");
        command.env("BIFRO_CLUSTER", &self.name).env("BIFRO_CLUSTER_NETWORK", "10.78.0");
        command.env("BIFRO_URING", binaries().join("bifro-uring")).env("BIFROCTL", binaries().join("bifroctl"));
        command.env("BIFROCTL_KEY", self.key.get().map_or("", String::as_str));
        let for_users = USERS_LISTENER.replace("127.0.0.1:0", "0.0.0.0:1884");
        command.env("BIFRO_CLUSTER_SETTINGS", format!("{LONG_QUEUES}[store]\nranges = {RANGES}\n{for_users}"));
        command
    }

    pub(crate) fn script(&self, arguments: &[&str]) {
        let script = checkout().join("scripts/cluster.sh");
        let output = self.command(script).args(arguments).output().expect("the script runs");
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Cuts every node of one list off from every one of the other. It happens at once, because a node that lost its
    /// links before the rest of its side would be shut out.
    pub(crate) fn cut(&self, one: &[u32], other: &[u32]) {
        let sides = one.iter().map(|node| (node, other)).chain(other.iter().map(|node| (node, one)));
        let mut batches = Vec::from_iter(sides.map(|(node, peers)| {
            let mut ip = Command::new("ip");
            ip.args(["-n", &format!("{}{node}", self.name), "-batch", "-"]).stdin(Stdio::piped());
            (ip.spawn().expect("ip runs"), peers)
        }));
        for (ip, peers) in &mut batches {
            let routes = String::from_iter(peers.iter().map(|peer| format!("route add blackhole 10.78.0.{peer}/32\n")));
            ip.stdin.take().expect("piped").write_all(routes.as_bytes()).expect("ip reads");
        }
        batches.into_iter().for_each(|(mut ip, _)| assert!(ip.wait().expect("ip ends").success()));
    }

    /// Makes the API key, which requests from the test's own machine need.
    pub(crate) fn add_key(&self) -> String {
        let key = self.ctl(1, &["keys", "add", "root", "--role", "admin"]);
        self.key.get_or_init(|| key.trim().to_owned()).clone()
    }

    /// What `bifroctl` prints on the machine of node `number`.
    pub(crate) fn ctl(&self, number: u32, arguments: &[&str]) -> String {
        let (namespace, admin) = (format!("{}{number}", self.name), format!("10.78.0.{number}:9091"));
        let mut command = self.command("ip");
        command.args(["netns", "exec", &namespace]).arg(binaries().join("bifroctl"));
        let output = command.args(arguments).args(["--admin", &admin]).output().expect("ip runs");
        // 5 says that some nodes have not answered, which is usual here.
        let is_done = matches!(output.status.code(), Some(0 | 5));
        assert!(is_done, "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("it prints text")
    }

    /// How many members node `number` sees alive, and how many dead. One that is on probation is neither.
    fn count(&self, number: u32) -> [usize; 2] {
        let page: Value = serde_json::from_str(&self.ctl(number, &["cluster", "--json"])).expect("it prints JSON");
        let nodes = || page["nodes"].as_array().expect("a list").iter().filter(|node| node["state"] != "shut_out");
        ["alive", "dead"].map(|status| nodes().filter(|node| node["status"] == status).count())
    }

    /// Waits until every node sees so many alive and so many dead.
    pub(crate) fn wait_for(&self, alive: impl Fn(u32) -> usize, dead: impl Fn(u32) -> usize) -> Duration {
        let start = Instant::now();
        for number in 1..=self.nodes {
            loop {
                let seen = self.count(number);
                if seen == [alive(number), dead(number)] {
                    break;
                }
                assert!(start.elapsed() < 4 * PATIENCE, "node {number} sees {} alive and {} dead", seen[0], seen[1]);
                std::thread::sleep(4 * POLL);
            }
        }
        start.elapsed()
    }
}

/// Gives this thread, and the threads and processes that it starts, a network of their own.
pub(crate) fn own_network() -> bool {
    if !has(&["ip"]) || !may_unshare(&["--net"]) {
        return false;
    }
    // SAFETY: it takes no pointers, and changes only this thread.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0);
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip runs").success());
    true
}

/// Clients of the nodes.
impl Network {
    pub(crate) fn client(&self, number: u32, id: &str) -> Client {
        let address = format!("10.78.0.{number}:1883").parse().expect("an address");
        Client::connect(address, Version::V5, &format!("{id}-{number}"))
    }

    fn retain(&self, number: u32, topic: &str, payload: &str) {
        let mut client = self.client(number, "retainer");
        client.publish(topic, payload.as_bytes(), QoS::AtLeastOnce, true);
        let received = client.recv();
        assert!(matches!(received.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{received:?}");
    }

    /// The sum of a metric over all nodes.
    fn sum(&self, name: &str) -> f64 {
        let address = |number| format!("10.78.0.{number}:9091").parse().expect("an address");
        (1..=self.nodes).flat_map(|number| metric_values(address(number), "/metrics", name)).sum()
    }

    /// Waits until every range has a leader and all its replicas.
    pub(crate) fn wait_for_replicas(&self) {
        let start = Instant::now();
        let sum = |name: &str| self.sum(name);
        std::thread::sleep(Duration::from_millis(300));
        while (sum("bifro_ranges_unled"), sum("bifro_ranges_moving"), sum("bifro_ranges_led"))
            != (0.0, 0.0, bifro_tests::cluster::ranges())
        {
            assert!(start.elapsed() < 3 * PATIENCE, "{} ranges have no leader", sum("bifro_ranges_unled"));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Waits until every node has these retained messages.
    fn wait_for_retained(&self, wanted: &[&str]) {
        let start = Instant::now();
        for number in 1..=self.nodes {
            loop {
                let mut client = self.client(number, "finder");
                client.subscribe("#", QoS::AtMostOnce);
                let mut found = Vec::new();
                while let Some(Some(received)) = client.recv_within(Duration::from_millis(300)) {
                    let Packet::Publish(publish) = received.packet() else { continue };
                    found.push(format!("{}={}", publish.topic, String::from_utf8_lossy(publish.payload)));
                }
                found.sort();
                if found == wanted {
                    break;
                }
                assert!(start.elapsed() < 2 * PATIENCE, "node {number} has {found:?}");
            }
        }
    }

    /// What is published on one node is received on all others.
    fn publish_to_all(&self, number: u32) {
        let others = (1..=self.nodes).filter(|&other| other != number);
        let mut subscribers: Vec<_> = others.map(|other| self.client(other, "subscriber")).collect();
        for subscriber in &mut subscribers {
            subscriber.subscribe("to/all", QoS::AtLeastOnce);
        }
        let mut publisher = self.client(number, "publisher");
        assert_eq!(publisher.publish_acked("to/all", b"x"), Reason::SUCCESS);
        for subscriber in &mut subscribers {
            subscriber.recv_publish();
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.script(&["down"]);
        let dir = checkout().join("target").join(&self.name);
        if std::thread::panicking() {
            eprintln!("the logs of the nodes are in {}", dir.display());
        } else {
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// What is set in two halves, in this order: by nodes 1, 4, 2 and 5.
const SET: [(&str, &str); 4] = [("one half", "1"), ("other half", "4"), ("both", "older"), ("both", "newer")];

#[test]
fn cut_networks_make_halves_and_healed_ones_one_cluster() {
    let Some(network) = Network::up(5) else { return };
    let whole = || network.wait_for(|_| 5, |_| 0);

    network.cut(&[1], &[2]);
    // Long enough for a link to end, and for a node to be declared dead.
    std::thread::sleep(2 * LINK_IDLE);
    whole();
    // The two reach each other by way of the others.
    network.publish_to_all(1);
    network.publish_to_all(2);
    network.retain(1, "relayed", "yes");
    network.wait_for_retained(&["relayed=yes"]);
    network.retain(2, "relayed", "");
    network.script(&["heal"]);
    until("all links are direct again", || network.sum("bifro_links_relayed") == 0.0);
    network.publish_to_all(1);

    network.retain(1, "both", "before");
    let mut setters = [1, 4, 2, 5].map(|number| network.client(number, "setter"));
    network.cut(&[1, 2], &[3, 4, 5]);
    let half = |number| if number <= 2 { 2 } else { 3 };
    network.wait_for(half, |number| 5 - half(number));
    // Publishers may have to wait for a majority of some range, but what they have sent is retained where they are.
    for (setter, (topic, message)) in setters.iter_mut().zip(SET) {
        setter.publish(topic, message.as_bytes(), QoS::AtLeastOnce, true);
        // The clocks decide between the halves, so the nodes must read these at different times.
        std::thread::sleep(Duration::from_secs(1));
    }
    // Until they ask each other only now and then.
    std::thread::sleep(Duration::from_secs(6));
    network.script(&["heal"]);
    eprintln!("halves are one cluster {:?} after the cut", whole());
    drop(setters);
    network.wait_for_retained(&["both=newer", "one half=1", "other half=4"]);
    network.publish_to_all(2);

    for other in ["2", "3", "4", "5"] {
        network.script(&["mute", "1", other]);
    }
    network.wait_for(|number| if number == 1 { 1 } else { 4 }, |number| if number == 1 { 4 } else { 1 });
    network.script(&["heal"]);
    eprintln!("a node nobody heard is back {:?} after the cut", whole());

    for _ in 0..5 {
        network.cut(&[1, 2], &[3, 4, 5]);
        std::thread::sleep(Duration::from_secs(2));
        network.script(&["heal"]);
        std::thread::sleep(Duration::from_secs(2));
    }
    eprintln!("one cluster {:?} after cuts that came and went", whole());
    // A node that has flapped can be shut out seconds later, and then closes its clients.
    let start = Instant::now();
    while network.ctl(4, &["cluster", "--json"]).contains("impaired") {
        assert!(start.elapsed() < Duration::from_secs(256), "a node is sick after the longest probation");
        std::thread::sleep(4 * POLL);
    }
    network.publish_to_all(4);
}

/// A link that ended after [`LINK_IDLE`] would count the publish on it as a failed forward.
#[test]
fn a_broken_link_goes_on_through_the_third_node_and_comes_back() {
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    let (mut publisher, mut subscriber) = (network.client(1, "publisher"), network.client(2, "subscriber"));
    subscriber.subscribe("across", QoS::AtLeastOnce);
    for change in [&["cut", "1", "2"][..], &["heal"], &["mute", "2", "1"], &["heal"]] {
        network.script(change);
        let (start, relayed) = (Instant::now(), if change == ["heal"] { 0.0 } else { 2.0 });
        while start.elapsed() < LINK_IDLE || network.sum("bifro_links_relayed") != relayed {
            assert_eq!(publisher.publish_acked("across", b"x"), Reason::SUCCESS);
            subscriber.recv_publish();
            assert!(start.elapsed() < PATIENCE, "the way does not change after {change:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(["bifro_links_older", "bifro_forwards_failed_total"].map(|name| network.sum(name)), [0.0; 2]);
    }
    assert!(network.sum("bifro_link_forwarded_bytes_total") > 0.0);
}

#[test]
fn a_worker_gets_the_jobs_of_a_node_that_it_reaches_only_through_the_third() {
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    network.ctl(1, &["queue", "set", "jobs", "--filter", "jobs/#", "--partitions", "32"]);
    network.cut(&[1], &[2]);
    let (mut publisher, mut worker) = (network.client(3, "publisher"), network.client(2, "worker"));
    worker.subscribe("$queue/jobs", QoS::AtLeastOnce);
    for job in 0..100 {
        assert_eq!(publisher.publish_acked(&format!("jobs/{job}"), b"x"), Reason::SUCCESS);
        worker.recv_publish();
    }
}

/// Two of three have a majority of every range; the third has of none, and can neither lose a message nor take one.
#[test]
fn a_majority_goes_on_with_all_sessions_and_a_node_that_is_cut_off_acknowledges_nothing() {
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    let address = |number: u32| format!("10.78.0.{number}:1883").parse().expect("an address");
    for n in 0..8 {
        let (mut session, _) = Client::connect_with(address(3), &kept(&format!("session {n}")));
        session.subscribe(&format!("q/{n}"), QoS::AtLeastOnce);
        session.disconnect();
    }
    let mut cut_off = network.client(3, "cut off");
    network.cut(&[3], &[1, 2]);
    network.wait_for(|number| if number == 3 { 1 } else { 2 }, |number| if number == 3 { 2 } else { 1 });
    cut_off.publish("q/1", b"from a node that is cut off", QoS::AtLeastOnce, false);
    let mut publisher = network.client(1, "publisher");
    for n in 0..8 {
        while publisher.publish_acked(&format!("q/{n}"), n.to_string().as_bytes()) != Reason::SUCCESS {}
    }
    let (mut session, connack) = Client::connect_with(address(2), &kept("session 1"));
    assert!(matches!(connack.packet(), Packet::ConnAck(ack) if ack.session_present));
    let received = session.recv_publish();
    assert!(matches!(received.packet(), Packet::Publish(publish) if publish.payload == b"1"), "{received:?}");
    session.disconnect();
    if let Some(Some(answer)) = cut_off.recv_within(Duration::from_secs(5)) {
        let is_refused = matches!(answer.packet(), Packet::PubAck(ack) if ack.reason.is_error())
            || matches!(answer.packet(), Packet::Disconnect(_));
        assert!(is_refused, "{answer:?}");
    }
    network.script(&["heal"]);
    network.wait_for(|_| 3, |_| 0);
    for n in (0..8).filter(|&n| n != 1) {
        let (mut session, connack) = Client::connect_with(address(3), &kept(&format!("session {n}")));
        assert!(matches!(connack.packet(), Packet::ConnAck(ack) if ack.session_present), "session {n}");
        let received = session.recv_publish();
        let expected = n.to_string();
        assert!(matches!(received.packet(), Packet::Publish(publish) if publish.payload == expected.as_bytes()));
    }
}

/// No acknowledged message is lost to a session while nodes are cut off in turn, one way and both, every two seconds.
#[test]
fn sessions_live_through_cuts_that_come_and_go() {
    let Some(network) = Network::up(3) else { return };
    network.wait_for_replicas();
    let addresses = (1..=3).map(|number| format!("10.78.0.{number}:1883").parse().expect("an address")).collect();
    let addresses: Addresses = Arc::new(Mutex::new(addresses));
    under(&addresses, 1, Clients::Anywhere, |_| {
        let second = |seconds| std::thread::sleep(Duration::from_secs(seconds));
        for (one, others) in [(1, [2, 3]), (2, [3, 1]), (3, [1, 2])] {
            network.cut(&[one], &others);
            second(2);
            network.script(&["heal"]);
            second(2);
            // It hears the others, who do not hear it.
            others.iter().for_each(|other| network.script(&["mute", &one.to_string(), &other.to_string()]));
            second(2);
            network.script(&["heal"]);
            second(2);
            // And the other way about.
            others.iter().for_each(|other| network.script(&["mute", &other.to_string(), &one.to_string()]));
            second(2);
            network.script(&["heal"]);
            second(2);
        }
        // Only these two do not hear each other.
        network.cut(&[1], &[2]);
        second(8);
        network.script(&["heal"]);
        network.wait_for(|_| 3, |_| 0);
        network.wait_for_replicas();
    });
}

//! A node that runs but does not work. The others go on without it, and all say who is at fault and why.

use super::departures::bifroctl;
use super::partitions::own_network;
use super::replication::{leave_sessions, publish, resume, until_replicated};
use bifro_core::client::Version;
use bifro_mqtt::reason::Reason;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{SECRET, cluster_on, free_address, id, node, page};
use bifro_tests::foreign::has;
use bifro_tests::{Broker, PATIENCE, http};
use std::process::Command;
use std::time::{Duration, Instant};

const SESSIONS: u32 = 16;

fn run(program: &str, arguments: &[&str]) {
    assert!(Command::new(program).args(arguments).status().expect("the program runs").success(), "{arguments:?}");
}

fn close_port(port: u16) {
    drop_datagrams(&format!("udp dport {port}"));
}

fn drop_datagrams(which: &str) {
    let chain = format!("type filter hook input priority 0; {which} drop;");
    run("nft", &[&format!("table ip sick {{ chain input {{ {chain} }}; }}")]);
}

fn open_ports() {
    run("nft", &["delete table ip sick"]);
}

/// A thread that stands still while this value lives.
struct Held(libc::pid_t);

impl Held {
    fn last_shard(node: &Broker) -> Self {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node runs").flatten();
        let shards = threads.filter_map(|thread| {
            let name = std::fs::read_to_string(thread.path().join("comm")).ok().filter(|it| it.starts_with("shard"))?;
            // Younger threads may have inherited the name.
            Some((name, std::cmp::Reverse(thread.file_name().to_str()?.parse::<libc::pid_t>().ok()?)))
        });
        let thread = shards.max().expect("a shard").1.0;
        // SAFETY: these calls use no memory, and the thread belongs to a child of this process.
        unsafe {
            assert_eq!(libc::ptrace(libc::PTRACE_SEIZE, thread, 0_usize, 0_usize), 0);
            assert_eq!(libc::ptrace(libc::PTRACE_INTERRUPT, thread, 0_usize, 0_usize), 0);
            assert_eq!(libc::waitpid(thread, std::ptr::null_mut(), libc::__WALL), thread);
        }
        Self(thread)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // SAFETY: as above.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, 0_usize, 0_usize) };
    }
}

fn ctl(by: &Broker, arguments: &[&str]) -> (bool, String) {
    bifroctl(&[arguments, &["--admin", &by.address("admin").to_string()]].concat())
}

fn until_state(nodes: &[Broker], of: &Broker, state: &str) {
    let (start, of) = (Instant::now(), id(of));
    for node in nodes {
        while !page(node)["nodes"].as_array().expect("a list").iter().any(|it| it["id"] == of && it["state"] == state) {
            assert!(start.elapsed() < 3 * PATIENCE, "{of} is not {state}: {}", page(node));
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// The last node has this fault. All say so, and the others serve every session.
fn assert_left_out(nodes: &[Broker], state: &str, words: &str) {
    let sick = nodes.last().expect("a node");
    let sentence = format!("{} at {} {words}", id(sick), sick.address("cluster"));
    nodes.iter().for_each(|node| _ = node.wait_for_log(&sentence, |line| line.contains(&sentence)));
    until_state(nodes, sick, state);
    let ready = http::get(sick.address("admin"), "/readyz");
    assert!(ready.status == 503 && ready.body.contains(&sentence), "{}", ready.body);
    assert!(ctl(&nodes[0], &["cluster"]).1.contains(&sentence));
    assert!(nodes[0].metric("bifro_cluster_node_sick") >= 1.0);
    let (mut publisher, _) = resume(&nodes[0], "p");
    for session in 0..SESSIONS {
        publish(&nodes[0], &mut publisher, "p", &format!("q/{session}"), "meanwhile");
    }
}

fn assert_returns(nodes: &[Broker]) {
    let cured = nodes.last().expect("a node");
    until_state(nodes, cured, "well");
    until_replicated(nodes);
    for session in 0..SESSIONS {
        resume(cured, &format!("s{session}")).0.recv_publish();
    }
    assert_eq!(http::get(cured.address("admin"), "/readyz").status, 200);
}

fn three_nodes() -> Vec<Broker> {
    let nodes = cluster_on(3, 2);
    until_replicated(&nodes);
    leave_sessions(&nodes[0], SESSIONS);
    nodes
}

#[test]
fn a_node_with_a_stuck_shard_is_shut_out_until_the_shard_turns_again() {
    let nodes = three_nodes();
    let held = Held::last_shard(&nodes[2]);
    assert_left_out(&nodes, "shut_out", "is shut out: its shard 1 stands still");
    drop(held);
    assert_returns(&nodes);
}

#[test]
fn a_node_with_a_closed_port_closes_its_clients_and_counts_for_no_majority() {
    if !has(&["nft"]) || !own_network() {
        return;
    }
    let nodes = three_nodes();
    let (mut client, port) = (Client::connect(nodes[2].tcp(), Version::V5, "c"), nodes[2].address("cluster").port());
    close_port(port + 2);
    let words = format!("is shut out: it cannot be reached on UDP port {0}; open UDP ports {port} to {0}", port + 2);
    assert_left_out(&nodes, "shut_out", &words);
    client.expect_disconnect(Reason::SERVER_BUSY);
    let login = Client::open(nodes[2].tcp(), Version::V5).login(&ConnectOptions::new(Version::V5, "c"));
    assert_eq!(login.err(), Some(Reason::SERVER_BUSY));
    let (is_answered, why) = ctl(&nodes[2], &["request", "-t", "q/0", "-m", ""]);
    assert!(!is_answered && why.contains("nothing was sent, so use another node"), "{why}");
    assert!(ctl(&nodes[0], &["cluster"]).1.contains("does not survive another failure"));
    assert_eq!([1, 2].map(|at| ctl(&nodes[0], &["node", "can-stop", &id(&nodes[at])]).0), [false, true]);
    ctl(&nodes[2], &["ban", "add", "thief"]);
    let login = Client::open(nodes[0].tcp(), Version::V5).login(&ConnectOptions::new(Version::V5, "thief"));
    assert_eq!(login.err(), Some(Reason::BANNED), "a ban acts at once, whichever node is told");
    ctl(&nodes[2], &["users", "add", "latecomer"]);
    assert!(ctl(&nodes[0], &["users"]).1.contains("latecomer"));
    open_ports();
    assert_returns(&nodes);
}

#[test]
fn a_newcomer_with_a_closed_port_gets_nothing_until_the_port_opens() {
    if !has(&["nft"]) || !own_network() {
        return;
    }
    let (mut nodes, bind) = (three_nodes(), free_address());
    close_port(bind.port() + 1);
    nodes.push(node(bind, &[nodes[0].address("cluster")], "", SECRET));
    assert_left_out(&nodes, "joining", &format!("cannot join: it cannot be reached on UDP port {}", bind.port() + 1));
    assert_eq!(nodes.iter().map(|node| node.metric("bifro_ranges_moving")).sum::<f64>(), 0.0);
    open_ports();
    assert_returns(&nodes);
}

#[test]
fn a_newcomer_whose_ports_answer_does_not_join_while_its_links_would_fail() {
    if !has(&["nft"]) || !own_network() {
        return;
    }
    for is_by_size in [true, false] {
        let (mut nodes, bind) = (three_nodes(), free_address());
        let members: Vec<_> = nodes.iter().map(|node| node.address("cluster").port().to_string()).collect();
        let which =
            if is_by_size { "length > 1000".to_owned() } else { format!("sport != {{ {} }}", members.join(",")) };
        drop_datagrams(&format!("udp dport {} udp {which}", bind.port() + 1));
        nodes.push(node(bind, &[nodes[0].address("cluster")], "", SECRET));
        assert_left_out(&nodes, "joining", "cannot join: its ports answer, but its links to most nodes fail");
        open_ports();
        assert_returns(&nodes);
    }
}

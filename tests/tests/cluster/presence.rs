//! The history of presence while clients roam, a node is cut off, and one is killed.

use super::partitions::Network;
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::{Api, Events};
use bifro_tests::{Client, ConnectOptions, PATIENCE};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ROAMERS: usize = 6;
/// A killed node takes along what it has not been polled for, which on a busy machine may be this much.
const UNPOLLED: Duration = Duration::from_secs(2);

/// A connection that got its CONNACK.
#[derive(Debug)]
struct Visit {
    /// The client's own address, by which the events name the connection.
    address: String,
    node: u32,
    at: Instant,
}

fn mqtt(node: u32) -> SocketAddr {
    SocketAddr::from(([10, 78, 0, node as u8], 1883))
}

fn visit(id: &str, node: u32) -> Option<(Client, Visit)> {
    let stream = TcpStream::connect_timeout(&mqtt(node), PATIENCE / 10).ok()?;
    let (address, mut client) = (stream.local_addr().ok()?.to_string(), Client::over(Box::new(stream), Version::V5));
    client.send_bytes(&ConnectOptions { keep_alive: 0, ..ConnectOptions::new(Version::V5, id) }.encode());
    let answer = client.recv_within(2 * PATIENCE).flatten()?;
    matches!(answer.packet(), Packet::ConnAck(ack) if !ack.reason.is_error())
        .then(|| (client, Visit { address, node, at: Instant::now() }))
}

/// Goes from node to node. Every other connection is left open for the next one to take over.
fn roam(number: usize, is_over: &AtomicBool) -> Vec<Visit> {
    let (mut visits, mut _open) = (Vec::new(), None);
    for turn in (number..).take_while(|_| !is_over.load(SeqCst)) {
        if let Some((client, visit)) = visit(&format!("r{number}"), 1 + (turn % 3) as u32) {
            visits.push(visit);
            _open = (turn % 2 == 0).then_some(client);
        }
        sleep(Duration::from_millis(20 * number as u64));
    }
    visits
}

/// Checks that pairs alternate for each client, and that all are complete. Returns the connections of each client in
/// the order of the stream, and whether they were stale.
fn check(events: &[Value]) -> BTreeMap<String, Vec<(String, bool)>> {
    let (mut open, mut histories) = (HashMap::new(), BTreeMap::<_, Vec<_>>::new());
    for event in events.iter().filter(|event| event["event"] != "node_lost") {
        let text = |name: &str| event[name].as_str().unwrap_or_else(|| panic!("no {name}: {event}")).to_owned();
        let is_stale = event["stale"] == true;
        // A stale connection runs beside the client's present one.
        let lane = (text("client_id"), is_stale.then(|| text("connection")));
        if event["event"] == "disconnected" {
            assert_eq!(open.remove(&lane), Some(text("connection")), "{event}");
            continue;
        }
        assert_eq!(open.insert(lane, text("connection")), None, "{event}");
        if event["resumed"] != true {
            histories.entry(text("client_id")).or_default().push((text("address"), is_stale));
        }
    }
    assert!(open.is_empty(), "never ended: {open:?}");
    histories
}

fn until_lost(stream: &mut Events, events: &mut Vec<Value>) {
    events.extend(stream.through(|event| event["event"] == "node_lost"));
}

#[test]
fn each_connection_is_in_the_history_once_and_in_order() {
    let Some(network) = Network::up(3) else { return };
    let address = SocketAddr::new(mqtt(1).ip(), 9091);
    let open = Api { address, key: None, headers: String::new() };
    assert_eq!(open.call("GET /clients", &json!({})).0, 401, "this is another machine");
    let key = network.add_key();
    let (mut stream, mut events) = (Api { key: Some(key), ..open }.stream("/streams/presence", &json!({})), Vec::new());
    let (settler, is_over) = (visit("settler", 3).expect("it is let in").0, AtomicBool::new(false));
    let (visits, killed_at) = std::thread::scope(|scope| {
        let is_over = &is_over;
        let roamers: Vec<_> = (0..ROAMERS).map(|number| scope.spawn(move || roam(number + 1, is_over))).collect();
        let faults = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            sleep(Duration::from_secs(2));
            network.cut(&[3], &[1, 2]);
            until_lost(&mut stream, &mut events);
            sleep(Duration::from_secs(2));
            network.script(&["heal"]);
            network.wait_for(|_| 3, |_| 0);
            events.extend(stream.through(|event| event["client_id"] == "settler" && event["resumed"] == true));
            network.script(&["kill", "2"]);
            let killed_at = Instant::now();
            until_lost(&mut stream, &mut events);
            network.script(&["start", "2"]);
            sleep(Duration::from_secs(4));
            killed_at
        }));
        is_over.store(true, SeqCst);
        (
            roamers.into_iter().map(|roamer| roamer.join().expect("it roams")).collect::<Vec<_>>(),
            faults.expect("the faults are seen"),
        )
    });
    settler.disconnect();
    events.extend(std::iter::from_fn(|| stream.within(PATIENCE / 2).ok()));
    let histories = check(&events);
    for (number, visits) in visits.iter().enumerate() {
        let history = &histories[&format!("r{}", number + 1)];
        let mut last = None;
        for visit in visits {
            // A port may have been used for several nodes, and rarely twice for one.
            let uses = visits.iter().filter(|other| other.address == visit.address).count();
            let places: Vec<_> = (0..history.len()).filter(|&at| history[at].0 == visit.address).collect();
            let may_be_lost = visit.node == 2 && visit.at + UNPOLLED > killed_at && visit.at < killed_at + UNPOLLED / 4;
            assert!(
                uses > 1 || places.len() == 1 || places.is_empty() && may_be_lost,
                "{visit:?} is there {} times",
                places.len()
            );
            // What happened behind the cut is told when it has healed.
            if let ([place], 1, 1 | 2) = (&places[..], uses, visit.node) {
                assert!(!history[*place].1 && last.replace(*place) < Some(*place), "{visit:?} is out of order");
            }
        }
    }
    let count = |is_counted: fn(&Value) -> bool| events.iter().filter(|event| is_counted(event)).count();
    let (pairs, stale) = (count(|event| event["event"] == "connected"), count(|event| event["stale"] == true) / 2);
    eprintln!("{pairs} connections, {stale} stale, {} resumed", count(|event| event["resumed"] == true));
    assert!(pairs > 50 && count(|event| event["reason"] == "session_taken_over") > 5);
}

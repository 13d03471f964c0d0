//! Figures of queues: the rates of connectors, and the cost of a long backlog.
//!
//! `BIFRO_KAFKA_URL` and `BIFRO_POSTGRES_URL` name servers that may be filled with messages. Without one of them, its
//! row is left out.

use crate::cpus::cpu_of;
use crate::durable::publish_all;
use crate::{Row, choose};
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::cluster::free_address;
use bifro_tests::process::{DEFAULT_RANGES, fresh_dir};
use bifro_tests::{Broker, PATIENCE};
use serde_json::json;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const TOPICS: u64 = 1_000;
pub(crate) const ROUNDS: usize = 3;

fn publish(address: SocketAddr, count: u64) {
    publish_all(address, (0..count).map(|n| format!("telemetry/{}", n % TOPICS)), QoS::AtLeastOnce);
}

pub(crate) fn until(what: &str, patience: Duration, is_met: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_met() {
        assert!(began.elapsed() < patience, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub(crate) fn queue(broker: &Broker, field: &str) -> u64 {
    let queue = Api::of(broker).until("GET /queue", &json!({ "name": "out" }), |it| it["state"] != "unavailable");
    queue[field].as_u64().expect("a number")
}

/// Messages per second of a broker's CPU time and of real time, from the first publish until the target has the last.
fn rates(pid: u32, address: SocketAddr, count: u64, has_delivered: impl Fn() -> bool) -> [f64; 2] {
    let (cpu, began) = (cpu_of(pid), Instant::now());
    publish(address, count);
    until("the target has all messages", 30 * PATIENCE, has_delivered);
    [cpu_of(pid).saturating_sub(cpu), began.elapsed()].map(|time| count as f64 / time.as_secs_f64())
}

fn of_connector(kind: &str, url: &str, count: u64) -> [f64; 2] {
    let connector = format!("name = \"out\"\nkind = \"{kind}\"\nfilters = [\"telemetry/#\"]\nurl = \"{url}\"");
    let broker = Broker::start(1, &format!("{DEFAULT_RANGES}[[connector]]\n{connector}\n"));
    let rates = rates(broker.pid(), broker.tcp(), count, || queue(&broker, "messages") == 0);
    assert_eq!(["received", "dead_letters", "dropped"].map(|field| queue(&broker, field)), [count, 0, 0]);
    rates
}

/// Its queue has no limit, so that it drops nothing. It stores nothing.
fn of_mosquitto(hub: &Broker, count: u64) -> [f64; 2] {
    let (address, dir) = (free_address(), fresh_dir("mosquitto"));
    let conf = format!(
        "listener {} {}\nallow_anonymous true\nmax_queued_messages 0\nset_tcp_nodelay true\n\
         connection hub\naddress {}\nnotifications false\ntopic telemetry/# out 1\n",
        address.port(),
        address.ip(),
        hub.tcp()
    );
    std::fs::write(dir.join("mosquitto.conf"), conf).expect("a file");
    let start = |program| Command::new(program).arg("-c").arg(dir.join("mosquitto.conf")).stderr(Stdio::null()).spawn();
    let mut child = start("mosquitto").or_else(|_| start("/usr/sbin/mosquitto")).expect("mosquitto is installed");
    until("mosquitto has connected", PATIENCE, || {
        TcpStream::connect(address).is_ok() && hub.metric("bifro_connections") > 0.0
    });
    let rates = rates(child.id(), address, count, || hub.metric("bifro_publishes_received_total") >= count as f64);
    let _ = (child.kill(), child.wait(), std::fs::remove_dir_all(dir));
    rates
}

pub(crate) fn row(what: &str, mut rounds: Vec<[f64; 2]>) -> Row {
    rounds.sort_by(|one, other| one[0].total_cmp(&other[0]));
    let ([lowest, _], [cpu, real], [highest, _]) = (rounds[0], rounds[ROUNDS / 2], rounds[ROUNDS - 1]);
    Row::new(what, format!("{cpu:.0} [{lowest:.0} to {highest:.0}] per second of CPU time, {real:.0}/s"))
}

pub(crate) fn measure() -> Vec<Row> {
    let count = choose(1_000_000, 200_000);
    let servers = [("kafka", "BIFRO_KAFKA_URL"), ("postgres", "BIFRO_POSTGRES_URL")].into_iter();
    let named = servers.filter_map(|(kind, variable)| Some((kind, std::env::var(variable).ok()?)));
    let mut rows = Vec::from_iter(
        named.map(|(kind, url)| row(kind, (0..ROUNDS).map(|_| of_connector(kind, &url, count)).collect())),
    );
    let (hub, count) = (|| Broker::start(1, "[store]\ndurability = \"volatile\"\n"), count / 5);
    let round = |_| {
        let far_side = hub();
        (of_connector("mqtt", &format!("mqtt://{}", far_side.tcp()), count), of_mosquitto(&hub(), count))
    };
    let (ours, theirs) = (0..ROUNDS).map(round).unzip();
    rows.extend([row("bridge", ours), row("mosquitto's bridge", theirs)]);
    rows
}

/// Memory and the time of a start, with an empty queue and with a long backlog.
pub(crate) fn backlog() -> Vec<Row> {
    let declaration = "[[queue]]\nname = \"out\"\nfilters = [\"telemetry/#\"]\nmax_mib = 100000\n";
    let (mut broker, mut total, mut rows) = (Broker::start(1, &format!("{DEFAULT_RANGES}{declaration}")), 0, vec![]);
    for count in choose([0, 5_000_000, 45_000_000], [0, 100_000, 900_000]) {
        let began = Instant::now();
        publish(broker.tcp(), count);
        let (rate, filled) = (count as f64 / began.elapsed().as_secs_f64(), broker.resident_bytes() >> 20);
        let (crashed, began) = (broker.crash(), Instant::now());
        (broker, total) = (crashed.restart(), total + count);
        assert_eq!(queue(&broker, "messages"), total, "nothing is lost");
        let (start, started) = (began.elapsed(), broker.resident_bytes() >> 20);
        rows.push(Row::new(
            format!("a backlog of {total} messages"),
            format!("filled at {rate:.0}/s with {filled} MiB; start after kill -9 in {start:.1?} with {started} MiB"),
        ));
    }
    rows
}

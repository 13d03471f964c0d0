//! A million users with generated secrets on three nodes: their import, their memory, a restart, and their logins.

use crate::cluster::three_nodes;
use crate::cpus::cpu_of_all;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_mqtt::packet::{Disconnect, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::load::{Incoming, Swarm};
use bifro_tests::process::fresh_dir;
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE};
use serde_json::json;
use std::time::{Duration, Instant};

const TENANT: &str = "fleet";
const LISTENERS: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"users\"]\n\
                         [[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n";
/// Users that are added one by one, before and after the import.
const ADDED: usize = 21;
const LOGINS_AT_ONCE: usize = 60;

/// A user name and its secret.
type Login = (String, String);

pub(crate) fn measure() -> Vec<Row> {
    let count = choose(1_000_000, 100_000);
    let mut nodes = three_nodes(LISTENERS, &[]);
    let api = Api::of(&nodes[0]);
    let first = add(&api, "early");
    let empty = Vec::from_iter(nodes.iter().map(Broker::resident_bytes));
    let (took, logins) = import(&api, count);
    for node in &nodes {
        node.wait_for_metric("bifro_api_users", |users| users == (count + ADDED) as f64);
    }
    let last = add(&api, "late");
    let each = |node: &Broker, empty: u64| format!("{} B", node.resident_bytes().saturating_sub(empty) / count as u64);
    let resident = Vec::from_iter(nodes.iter().zip(&empty).map(|(node, &empty)| each(node, empty))).join(", ");
    let counted = nodes[0].metric("bifro_api_accounts_bytes") / count as f64;
    let rates = compare_logins(&nodes, &logins);
    let (ready, admitted) = restart(&mut nodes, &logins[count - 1]);
    vec![
        Row::new(format!("import of {count} users with generated secrets, three nodes"), format!("{took:.1?}")),
        Row::new(format!("adding one user, median of {ADDED}: before, after"), format!("{first:.1?}, {last:.1?}")),
        Row::new(
            "resident memory per user on each node",
            format!("{resident}; {} after a restart; {counted:.0} B by the node's metric", each(&nodes[2], empty[2])),
        ),
        Row::new("start of a node with them: ready, first login", format!("{ready:.2?}, {admitted:.2?}")),
        rates,
    ]
}

/// The median time to add a user.
fn add(api: &Api, prefix: &str) -> Duration {
    let time = |number| {
        let began = Instant::now();
        let answer = api.ok("POST /users", &json!({ "tenant": TENANT, "user": format!("{prefix}-{number}") }));
        assert_eq!(answer["unanswered"], json!([]), "all nodes have the user");
        began.elapsed()
    };
    let mut times = Vec::from_iter((0..ADDED).map(time));
    times.sort_unstable();
    times[ADDED / 2]
}

fn import(api: &Api, count: usize) -> (Duration, Vec<Login>) {
    let dir = fresh_dir("users");
    let [users, secrets] = ["users.csv", "secrets.csv"].map(|name| dir.join(name).to_string_lossy().into_owned());
    let names = String::from_iter((0..count).map(|number| format!("device-{number:07}\n")));
    std::fs::write(&users, format!("user\n{names}")).expect("a file for the users");
    let began = Instant::now();
    api.ctl(&["users", "import", &users, "--generate-secrets", &secrets, "--tenant", TENANT], 0);
    let (took, table) = (began.elapsed(), std::fs::read_to_string(secrets).expect("the secrets"));
    // A leftover directory is harmless.
    let _ = std::fs::remove_dir_all(dir);
    let rows = table.lines().skip(1).map(|row| row.split_once(',').expect("two columns"));
    let login = |(user, secret): (&str, &str)| (format!("{TENANT}/{user}"), secret.to_owned());
    let logins = Vec::from_iter(rows.map(login));
    assert_eq!(logins.len(), count, "each user has a secret");
    (took, logins)
}

/// Stops the last node. Returns the times from its start until it is ready, and until it admits a user.
fn restart(nodes: &mut Vec<Broker>, login: &Login) -> (Duration, Duration) {
    let (stopped, began) = (nodes.pop().expect("there are three").stop(), Instant::now());
    let (node, ready) = (stopped.restart(), began.elapsed());
    let options = ConnectOptions { credentials: Some(login.clone()), ..ConnectOptions::new(Version::V5, "first") };
    while let Err(reason) = Client::open(node.tcp(), Version::V5).login(&options) {
        assert!(began.elapsed() < ready + 3 * PATIENCE, "the user is still refused: {reason}");
        std::thread::sleep(Duration::from_millis(10));
    }
    nodes.push(node);
    (ready, began.elapsed())
}

/// The sums of all turns with one kind of login.
#[derive(Default)]
struct Churn {
    logins: usize,
    elapsed: Duration,
    cpu: Duration,
}

/// The two kinds take turns, because a machine's speed drifts.
fn compare_logins(nodes: &[Broker], logins: &[Login]) -> Row {
    let (mut users, mut anonymous) = (Churn::default(), Churn::default());
    Churn::default().run(nodes, Some(logins));
    for _ in 0..choose(8, 3) {
        anonymous.run(nodes, None);
        users.run(nodes, Some(logins));
    }
    let [users, anonymous] = [users, anonymous].map(|Churn { logins, elapsed, cpu }| {
        (logins as f64 / elapsed.as_secs_f64(), logins as f64 / cpu.as_secs_f64())
    });
    let figure = format!(
        "{:.0}/s, {:.0}/s ({:.0} %); per CPU second of the nodes {:.0}, {:.0} ({:.0} %)",
        users.0,
        anonymous.0,
        100.0 * users.0 / anonymous.0,
        users.1,
        anonymous.1,
        100.0 * users.1 / anonymous.1
    );
    Row::new("logins: with generated secrets, anonymous", figure)
}

impl Churn {
    /// Connects and disconnects for a second, each time as another user.
    fn run(&mut self, nodes: &[Broker], logins: Option<&[Login]>) {
        let listeners = Vec::from_iter(nodes.iter().map(|node| node.nth_address("tcp", logins.is_none().into())));
        let (mut swarm, mut opened) = (Swarm::new(listeners[0]), self.logins);
        let (began, before) = (Instant::now(), cpu_of_all(nodes));
        while began.elapsed() < Duration::from_secs(1) || !swarm.is_empty() {
            assert!(began.elapsed() < PATIENCE, "{} logins have not ended", swarm.len());
            while began.elapsed() < Duration::from_secs(1) && swarm.len() < LOGINS_AT_ONCE {
                // A prime stride spreads the logins over the whole table.
                let credentials = logins.map(|logins| logins[opened * 7_919 % logins.len()].clone());
                let options = ConnectOptions::new(Version::V5, &format!("client-{opened}"));
                swarm.set_broker(listeners[opened % listeners.len()]);
                swarm.connect(&ConnectOptions { credentials, ..options });
                opened += 1;
            }
            // The node closes first, so that this process does not run out of ports.
            swarm.turn(Duration::from_millis(10), |_, sender, incoming| {
                if let Incoming::Packet(Packet::ConnAck(ack)) = incoming {
                    assert_eq!(ack.reason, Reason::SUCCESS, "a login was refused");
                    let (reason, properties) = (Reason::SUCCESS, Properties::default());
                    sender.packet(&Packet::Disconnect(Disconnect { reason, properties }));
                    self.logins += 1;
                }
            });
        }
        assert_eq!(self.logins, opened, "each login was answered");
        self.elapsed += began.elapsed();
        self.cpu += cpu_of_all(nodes) - before;
    }
}

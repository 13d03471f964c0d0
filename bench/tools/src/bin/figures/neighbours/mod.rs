//! A quiet tenant beside each kind of noisy neighbour, on three nodes without quotas.
//!
//! Each neighbour gets a new cluster. The comparison runs right after it on a second cluster, because a neighbour may
//! leave data behind. There a well-behaved tenant makes the nodes use as much CPU.

mod crowd;
mod kinds;
mod quiet;
mod web;

use crate::cluster::three_nodes;
use crate::cpus::cpu_of_all;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::process::{RANGES, binaries, fresh_dir};
use bifro_tests::{Broker, ConnectOptions, PATIENCE};
use kinds::{KINDS, Kind, Setting};
use quiet::Experience;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use web::LoginService;

/// The password of `quiet/person` and `loud/person`.
const PASSWORD: &str = "the right password";

/// Metrics that show what a neighbour has done to the nodes, with their names in a row.
const METRICS: [(&str, &str); 3] = [
    ("bifro_receive_paused", "connections paused"),
    ("bifro_match_cache_misses_total", "topics looked up"),
    ("bifro_inbox_messages", "messages queued"),
];

/// Measures the kinds with these names, or all kinds.
pub(crate) fn measure(names: &[String]) -> Vec<Row> {
    let known = KINDS.map(|kind| kind.name);
    assert!(names.iter().all(|name| name == "tenants" || known.contains(&&**name)), "the names are {known:?}");
    let is_wanted = |kind: &&Kind| names.is_empty() || names.iter().any(|name| name == "tenants" || name == kind.name);
    let passwords = password_file();
    let control = Site::start(Setting::Usual, &passwords, &Arc::default());
    KINDS.iter().filter(is_wanted).map(|kind| compare(kind, &control, &passwords)).collect()
}

fn compare(kind: &Kind, control: &Site, passwords: &[u8]) -> Row {
    eprintln!("neighbour: {}", kind.name);
    let noise = Arc::default();
    let site = Site::start(kind.setting, passwords, &noise);
    let is_proven = || kind.proof.iter().all(|&(what, least)| noise.count(what) >= least);
    let noisy = site.observe(&noise, kind.run, || {
        let began = Instant::now();
        while !is_proven() && began.elapsed() < 2 * PATIENCE {
            std::thread::sleep(Duration::from_millis(200));
            site.sample(&noise, kind);
        }
    });
    site.sample(&noise, kind);
    drop(site);
    let behave = |site: &Site, noise: &Noise| kinds::behave(site, noise, noisy.cpus);
    let polite = control.observe(&Noise::default(), behave, || std::thread::sleep(kinds::PACING_STEP * choose(4, 3)));
    let ratio = noisy.p99.as_secs_f64() / polite.p99.as_secs_f64();
    let doubt = if is_proven() { "" } else { "NOT PROVEN, the noise was too weak. " };
    let figure = format!(
        "{doubt}{} refused, {} disconnected; p99 {:.1?}, well-behaved {:.1?} ({ratio:.1} ×); CPU {:.0} %, {:.0} %; \
         slowest login {:.0?}, {:.0?}; the noise: {}",
        noisy.quiet.refused + polite.quiet.refused,
        noisy.quiet.disconnected + polite.quiet.disconnected,
        noisy.p99,
        polite.p99,
        100.0 * noisy.cpus,
        100.0 * polite.cpus,
        noisy.quiet.slowest_login,
        polite.quiet.slowest_login,
        noise.describe(),
    );
    Row::new(format!("a quiet tenant beside {}", kind.what), figure)
}

/// What a neighbour has done, and the signal that ends it.
#[derive(Default)]
struct Noise {
    counts: Mutex<BTreeMap<String, u64>>,
    is_over: AtomicBool,
}

impl Noise {
    fn add(&self, what: &str, count: u64) {
        *self.counts.lock().expect("no panic while it is held").entry(what.into()).or_default() += count;
    }

    fn note_peak(&self, what: &str, value: u64) {
        let mut counts = self.counts.lock().expect("no panic while it is held");
        let peak = counts.entry(what.into()).or_default();
        *peak = value.max(*peak);
    }

    /// The sum of the counts whose names begin with `what`.
    fn count(&self, what: &str) -> u64 {
        let counts = self.counts.lock().expect("no panic while it is held");
        counts.iter().filter(|(name, _)| name.starts_with(what)).map(|(_, count)| count).sum()
    }

    fn describe(&self) -> String {
        let counts = self.counts.lock().expect("no panic while it is held");
        Vec::from_iter(counts.iter().map(|(what, count)| format!("{count} {what}"))).join(", ")
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}

/// What a tenant logs in with.
struct Account {
    /// The user name and generated secret that its devices share.
    device: (String, String),
    /// The endpoint of each node, with the tenant's key.
    apis: Vec<Api>,
}

impl Account {
    fn create(platform: &Api, nodes: &[Broker], tenant: &str) -> Self {
        let added = platform.ok("POST /users", &json!({ "tenant": tenant, "user": "device" }));
        let text = |field: &str| added[field].as_str().expect("a text").to_owned();
        let keyed = platform.with_new_key(tenant, "operator", Some(tenant));
        let apis = nodes.iter().map(|node| Api { address: node.address("admin"), ..keyed.clone() }).collect();
        Self { device: (text("login"), text("secret")), apis }
    }

    fn options(&self, client_id: &str) -> ConnectOptions {
        ConnectOptions { credentials: Some(self.device.clone()), ..ConnectOptions::new(Version::V5, client_id) }
    }

    fn persistent(&self, client_id: &str) -> ConnectOptions {
        let mut options = ConnectOptions { clean: false, ..self.options(client_id) };
        PropertyWriter::new(&mut options.properties).u32(PropertyId::SessionExpiryInterval, 3_600);
        options
    }
}

/// A cluster with its two tenants.
struct Site {
    nodes: Vec<Broker>,
    setting: Setting,
    quiet: Account,
    loud: Account,
    _service: Option<LoginService>,
}

/// The outcome of one run beside a neighbour.
struct Observation {
    quiet: Experience,
    p99: Duration,
    /// The cores that the nodes have used together.
    cpus: f64,
}

impl Site {
    fn start(setting: Setting, passwords: &[u8], noise: &Arc<Noise>) -> Self {
        let service = (setting == Setting::LoginService).then(|| LoginService::start(noise));
        let (provider, source) = match &service {
            Some(service) => ("http", format!("url = \"http://{}/\"", service.address)),
            None => ("password_file", "path = \"passwords\"".to_owned()),
        };
        let budget_mib = if matches!(setting, Setting::SmallMemory | Setting::Volatile) { 64 } else { 512 };
        let durability = if setting == Setting::Volatile { "volatile" } else { "fsync" };
        let config = format!(
            "memory_budget_mib = {budget_mib}\n[store]\nranges = {RANGES}\ndurability = \"{durability}\"\n\
             [[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"users\", \"{provider}\"]\n\
             [auth.{provider}]\n{source}\ncache_ttl_s = 0\n"
        );
        let nodes = three_nodes(&config, &[("passwords", passwords)]);
        let platform = Api::of(&nodes[0]).with_new_key("platform", "admin", None);
        let [quiet, loud] = ["quiet", "loud"].map(|tenant| Account::create(&platform, &nodes, tenant));
        Self { nodes, setting, quiet, loud, _service: service }
    }

    /// The listener of a node. The numbers go round.
    fn tcp(&self, number: usize) -> SocketAddr {
        self.nodes[number % self.nodes.len()].tcp()
    }

    /// Runs both tenants. Refusals count from the start. Latency and CPU count after `build_up` has returned.
    fn observe(&self, noise: &Noise, run: impl FnOnce(&Self, &Noise) + Send, build_up: impl FnOnce()) -> Observation {
        let ((began, ended, cpu), quiet) = std::thread::scope(|scope| {
            // The scope waits for its threads, also after a panic.
            let stop = crate::isolation::StopOnDrop(&noise.is_over);
            let quiet = scope.spawn(|| quiet::live(self, noise));
            scope.spawn(|| run(self, noise));
            build_up();
            let (began, before) = (Instant::now(), cpu_of_all(&self.nodes));
            std::thread::sleep(choose(Duration::from_secs(5), Duration::from_millis(1_500)));
            let measured = (began, Instant::now(), cpu_of_all(&self.nodes) - before);
            drop(stop);
            (measured, quiet.join().expect("the quiet tenant reports its failures"))
        });
        Observation { p99: quiet.p99(began..ended), quiet, cpus: cpu.as_secs_f64() / (ended - began).as_secs_f64() }
    }

    /// Records the use of memory, and the metrics that the proof of this kind needs.
    fn sample(&self, noise: &Noise, kind: &Kind) {
        let is_needed = |what| kind.proof.iter().any(|&(needed, _)| needed == what);
        for (metric, what) in METRICS.into_iter().filter(|&(_, what)| is_needed(what)) {
            noise.note_peak(what, self.nodes.iter().map(|node| node.metric(metric)).sum::<f64>() as u64);
        }
        if is_needed(kinds::MEMORY) {
            let used = self.nodes.iter().map(|node| node.metric("bifro_memory_used_bytes") as u64 >> 20);
            noise.note_peak(kinds::MEMORY, used.max().unwrap_or_default());
        }
    }
}

/// The name and the reason of a packet that refuses something.
fn refusal(packet: &Packet<'_>) -> Option<String> {
    let (name, reason) = match packet {
        Packet::ConnAck(ack) => ("logins", ack.reason),
        Packet::PubAck(ack) => ("publishes", ack.reason),
        Packet::SubAck(ack) => ("filters", Reason(*ack.codes.iter().max()?)),
        Packet::Disconnect(disconnect) => ("connections", disconnect.reason),
        _ => return None,
    };
    reason.is_error().then(|| format!("{name} refused ({:#04x})", reason.0))
}

/// A password file with one person of each tenant.
fn password_file() -> Vec<u8> {
    let dir = fresh_dir("passwords");
    let file = dir.join("passwords");
    for user in ["quiet/person", "loud/person"] {
        let mut command = Command::new(binaries().join("bifroctl"));
        command.args(["passwd", "add", "--password-stdin"]).arg(&file).arg(user);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = piped.spawn().expect("bifroctl is built");
        writeln!(child.stdin.take().expect("it is piped"), "{PASSWORD}").expect("it reads the password");
        assert!(child.wait().expect("it ends").success(), "{user} was not added");
    }
    let passwords = std::fs::read(file).expect("it was written");
    // A leftover directory is harmless.
    let _ = std::fs::remove_dir_all(dir);
    passwords
}

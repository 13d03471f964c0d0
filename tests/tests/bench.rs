//! Runs each subcommand of the load generator briefly against the real broker, expecting no loss, duplicates or
//! reordering. Also checks that the generator detects faults injected into its own sink.

use bifro_tests::cluster::free_address;
use bifro_tests::process::{Broker, binaries, fresh_dir};
use bifro_tests::tls::Authority;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

/// One broker for all tests.
fn broker() -> SocketAddr {
    static BROKER: OnceLock<&'static Broker> = OnceLock::new();
    BROKER.get_or_init(|| Broker::start(2, "").leave_running()).tcp()
}

/// What a run printed, its exit code, and its result.
struct Run {
    text: String,
    code: Option<i32>,
    json: Value,
}

/// Runs the generator with the words of `line` against `target`.
#[track_caller]
fn bench(target: SocketAddr, line: &str) -> Run {
    let dir = fresh_dir("bench");
    let json = dir.join("result.json");
    let output = Command::new(binaries().join("bifro-bench"))
        .args(line.split_whitespace())
        .args((!line.contains("--duration")).then_some("--duration=0.5"))
        .args(["--target", &target.to_string(), "--warm-up", "0.1", "--json"])
        .arg(&json)
        .output()
        .expect("the generator runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    let json = std::fs::read(&json).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let _ = std::fs::remove_dir_all(dir);
    Run { text, code: output.status.code(), json }
}

/// A run in which every check holds and something was measured.
#[track_caller]
fn assert_good(line: &str) -> Value {
    let run = bench(broker(), line);
    assert_eq!(run.code, Some(0), "{line}:\n{}", run.text);
    run.json
}

#[track_caller]
fn assert_received(line: &str) {
    let json = assert_good(line);
    assert!(json["findings"]["received"].as_u64() > Some(0), "{line}: {json}");
    assert!(json["latency"]["count"].as_u64() > Some(0), "{line}: {json}");
}

#[test]
fn pairs_in_every_version_and_quality_of_service() {
    for protocol in ["3.1", "3.1.1", "5"] {
        for qos in 0..=2 {
            assert_received(&format!("pair --pairs 4 --window 20 --protocol {protocol} --qos {qos} --seed 10{qos}"));
        }
    }
}

#[test]
fn through_tls_websocket_and_both() {
    let authority = Authority::new("bench");
    let identity = authority.issue("broker", &["127.0.0.1"], false);
    let listeners: String = ["tls", "ws", "wss"]
        .map(|protocol| {
            let tls = match protocol {
                "ws" => "",
                _ => "tls = { certificate = \"cert.pem\", key = \"key.pem\" }\n",
            };
            format!("[[listener]]\nprotocol = \"{protocol}\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n{tls}")
        })
        .concat();
    let ca = authority.pem();
    let files = [
        ("cert.pem", identity.certificate.as_bytes()),
        ("key.pem", identity.key.as_bytes()),
        ("ca.pem", ca.as_bytes()),
    ];
    let broker = Broker::start_with(2, &listeners, &files);
    let trust = format!("--ca {}", broker.dir.join("ca.pem").display());
    for (protocol, transport) in
        [("tls", format!("--tls {trust}")), ("ws", "--ws".to_owned()), ("wss", "--tls --ws --insecure".to_owned())]
    {
        for load in [
            "pair --pairs 4 --qos 2 --payload 70000 --window 4",
            "conn --churn --connections 4",
            "takeover",
            "devices boot --devices 4 --turns 1",
        ] {
            let run = bench(broker.address(protocol), &format!("{load} {transport}"));
            assert_eq!(run.code, Some(0), "{protocol}, {load}:\n{}", run.text);
        }
    }
    let run = bench(broker.address("tls"), "pair --tls --ca /nowhere.pem");
    assert!(run.code != Some(0) && run.text.contains("/nowhere.pem"), "{}", run.text);
    let run = bench(broker.address("tls"), "pair --tls");
    assert!(run.code != Some(0) && run.text.contains("--insecure"), "{}", run.text);
}

#[test]
fn an_open_loop_keeps_its_rate() {
    let json = assert_good("pair --pairs 4 --rate 2000 --qos 1 --seed 2 --duration 10");
    let rate = json["published_per_s"].as_f64().unwrap_or_default();
    assert!((1800.0..2200.0).contains(&rate), "{rate}");
}

#[test]
fn an_open_loop_wakes_each_of_many_publishers_in_time() {
    // A round takes 10 s, so 100 publishers are due. One that misses its time waits for the next round.
    let json = assert_good("pair --pairs 200 --rate 20 --qos 1 --seed 200 --duration 5");
    assert!(json["latency"]["count"].as_u64() > Some(50), "{json}");
}

#[test]
fn two_cores_and_persistent_sessions() {
    assert_received("pair --pairs 4 --window 20 --qos 1 --cores 2 --persistent --seed 3");
    assert_received("fanout --subscribers 20 --window 20 --cores 2 --seed 3");
}

#[test]
fn fan_out_fan_in_and_wildcards() {
    assert_received("fanout --publishers 2 --subscribers 50 --window 20 --seed 4");
    assert_received("fanout --publishers 3 --own-topics --subscribers 5 --window 20 --seed 41");
    assert_received("fanin --publishers 10 --members 3 --window 20 --qos 1 --seed 4");
    assert_received("tree --publishers 32 --subscribers 12 --window 20 --seed 4");
}

#[test]
fn a_mix_by_weights() {
    let dir = fresh_dir("mix");
    std::fs::write(dir.join("mix.toml"), "pair = 2\nfanout = 1\nfanin = 2\ntree = 1\n").expect("a file");
    assert_received(&format!("mix --publishers 12 --window 10 --seed 5 --weights {}", dir.join("mix.toml").display()));
    let _ = std::fs::remove_dir_all(dir);
}

#[test]
fn idle_connections_and_connections_that_come_and_go() {
    let json = assert_good("conn --connections 200 --seed 6");
    assert_eq!(json["connections"], 200);
    let json = assert_good("conn --connections 10 --churn --seed 7");
    assert!(json["received_per_s"].as_f64() > Some(0.0), "{json}");
}

#[test]
fn retained_messages_sessions_and_takeovers() {
    for qos in 0..=2 {
        let json = assert_good(&format!("retain --topics 200 --replays 2 --qos {qos} --seed 8{qos}"));
        assert_eq!(json["findings"]["received"], 400);
    }
    for qos in 1..=2 {
        let json = assert_good(&format!("session --sessions 5 --messages 100 --qos {qos} --protocol 5 --seed 9{qos}"));
        assert_eq!(json["findings"]["received"], 500);
    }
    let json = assert_good("takeover --seed 10");
    assert!(json["connections"].as_u64() > Some(2), "{json}");
}

#[test]
fn every_message_of_a_load_of_devices_is_checked() {
    let loads =
        [("telemetry", 3), ("commands", 3), ("state", 3), ("request", 6), ("wake", 3), ("boot", 6), ("storm", 2)];
    for ((load, of_each), seed) in loads.into_iter().zip(300..) {
        let json = assert_good(&format!("devices {load} --devices 30 --busy 8 --turns 2 --cores 2 --seed {seed}"));
        assert_eq!(json["findings"]["received"], 30 * of_each, "{load}");
    }
}

#[test]
fn the_page_is_written() {
    let dir = fresh_dir("page");
    let page = dir.join("page.html");
    assert_received(&format!("pair --pairs 2 --window 5 --seed 11 --html {}", page.display()));
    let text = std::fs::read_to_string(&page).expect("a page");
    assert!(text.contains("<svg") && !text.contains("src="));
    let _ = std::fs::remove_dir_all(dir);
}

#[test]
fn a_broker_that_is_not_there_is_a_failure_that_says_so() {
    let run = bench(free_address(), "pair --pairs 1");
    assert_eq!(run.code, Some(1), "{}", run.text);
    assert!(run.text.contains("refused"), "{}", run.text);
}

#[test]
fn a_run_can_be_interrupted_while_a_broker_leaves_its_connections_unanswered() {
    for load in ["conn --connections 300", "pair --pairs 150"] {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let target = silent.local_addr().expect("it is bound").to_string();
        let mut command = Command::new(binaries().join("bifro-bench"));
        let mut child = command
            .args(load.split(' '))
            .args(["--target", &target])
            .stdout(Stdio::null())
            .spawn()
            .expect("the generator runs");
        let _first = silent.accept().expect("it connects");
        // SAFETY: no pointers; the child has not been waited for.
        unsafe { libc::kill(child.id().cast_signed(), libc::SIGINT) };
        let has_ended = (0..1_000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            child.try_wait().expect("it is a child").is_some()
        });
        let _ = (child.kill(), child.wait());
        assert!(has_ended, "{load}");
    }
}

/// The generator's own peer, or the limit; ended when dropped.
struct Sink {
    child: Child,
    address: SocketAddr,
}

impl Sink {
    fn start(binary: &Path, faults: &[&str]) -> Self {
        Self::run(Command::new(binary).args(["sink", "--bind", "127.0.0.1:0"]).args(faults))
    }

    fn run(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the sink starts");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("stdout is piped"))
            .read_line(&mut line)
            .expect("it says its address");
        let address = line.trim().rsplit(' ').next().and_then(|address| address.parse().ok()).expect("an address");
        Self { child, address }
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_broker_that_loses_duplicates_or_reorders_is_found() {
    let binary = binaries().join("bifro-bench");
    for (fault, found) in [("drop", "lost"), ("duplicate", "duplicates"), ("reorder", "reordered")] {
        let sink = Sink::start(&binary, &["--fault", fault, "--every", "50"]);
        let run = bench(sink.address, "pair --pairs 2 --rate 1000");
        assert_eq!(run.code, Some(1), "{fault}:\n{}", run.text);
        let is_named = run.text.lines().any(|line| line.starts_with("FAILED") && line.contains(found));
        assert!(is_named, "{fault}:\n{}", run.text);
    }
    let sink = Sink::start(&binary, &[]);
    let run = bench(sink.address, "pair --pairs 2 --rate 1000 --qos 1");
    assert_eq!(run.code, Some(0), "without a fault:\n{}", run.text);
}

#[test]
fn a_storm_fails_if_acknowledged_messages_do_not_arrive() {
    // The sink knows no shared subscriptions.
    let sink = Sink::start(&binaries().join("bifro-bench"), &[]);
    let run = bench(sink.address, "devices storm --devices 5 --patience 10");
    assert!(run.code == Some(1) && run.text.contains("5 messages were lost"), "{}", run.text);
}

#[test]
fn the_limit_passes_the_checks_of_the_loads_that_are_compared() {
    let limit = Sink::run(Command::new(binaries().join("bifro-limit")).arg("127.0.0.1:0"));
    let loads = [
        "pair --pairs 4 --qos 0",
        "pair --pairs 4 --qos 1 --payload 9000",
        "fanout --subscribers 20",
        "conn --churn --connections 4",
    ];
    for load in loads {
        let run = bench(limit.address, load);
        assert!(run.code == Some(0) && run.json["received_per_s"].as_f64() > Some(0.0), "{load}:\n{}", run.text);
    }
}

/// A comparison by TLS of the connect scenario, in `dir`. Returns its command, and the port of the broker.
fn comparison(dir: &Path, rounds: &str) -> (Command, u16) {
    let ports = [(); 2].map(|()| free_address().port());
    // SAFETY: it has no arguments.
    let cpus = format!("[{}]", unsafe { libc::sched_getcpu() });
    let config = include_str!("../../bench/compare.toml")
        .replace("18831", &ports[0].to_string())
        .replace("18841", &ports[1].to_string())
        .replace("repeats = 7", "repeats = 2")
        .replace("[0]", &cpus)
        .replace("[1]", &cpus);
    std::fs::write(dir.join("compare.toml"), config).expect("a file");
    let mut command = Command::new(binaries().join("bifro-bench"));
    command.args("compare --config compare.toml --tls --only churn --duration 0.5 --json result.json".split(' '));
    command.args(["--rounds", rounds, "--brokers", "bifro-uring,flashmq,limit"]);
    command.current_dir(dir).env("PATH", dir);
    (command, ports[0])
}

#[test]
fn a_comparison_loads_no_other_server_and_leaves_no_broker_behind() {
    let dir = fresh_dir("compare-ends");
    let (mut command, port) = comparison(&dir, "100");
    let other = std::net::TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    let output = command.output().expect("the generator runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("is in use"), "{output:?}");
    drop(other);

    let mut child = command.stderr(Stdio::piped()).spawn().expect("the generator runs");
    let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.starts_with("churn round 1")));
    // SAFETY: no pointers; the child has not been waited for.
    unsafe { libc::kill(child.id().cast_signed(), libc::SIGTERM) };
    assert_eq!(child.wait().expect("it ends").code(), Some(2));
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err());
    let _ = std::fs::remove_dir_all(dir);
}

#[test]
fn a_comparison_by_tls_repeats_its_runs_adds_plain_tcp_and_names_what_it_leaves_out() {
    let dir = fresh_dir("compare");
    let output = comparison(&dir, "1").0.output().expect("the generator runs");
    let table = String::from_utf8_lossy(&output.stdout);
    let left_out = "flashmq is LEFT OUT: there is no `flashmq` in PATH\nlimit is LEFT OUT: it has no tls_port\n";
    assert!(table.starts_with(left_out), "{output:?}");
    let json: Value = serde_json::from_slice(&std::fs::read(dir.join("result.json")).expect("a result")).expect("JSON");
    for name in ["bifro-uring", "plain TCP"] {
        let runs = json["results"]["churn"][name].as_array().expect("its runs");
        assert!(runs.len() == 2 && runs.iter().all(|run| run["received_per_s"].as_f64() > Some(0.0)), "{json}");
    }
    let _ = std::fs::remove_dir_all(dir);
}

#[test]
fn three_nodes_of_the_limit_deliver_every_command() {
    let dir = fresh_dir("compare-limit");
    let config = "setups = [\"limit:3\"]\nrounds = 1\nduration_s = 1.0\nwarm_up_s = 0.0\n[[scenario]]\nname = \"commands\"\n\
        run = \"devices commands --devices 30 --busy 8 --turns 20\"\n";
    std::fs::write(dir.join("limit.toml"), config).expect("a file");
    let mut command = Command::new(binaries().join("bifro-bench"));
    command.args("compare --config limit.toml --json result.json".split(' ')).current_dir(&dir);
    let output = command.output().expect("the generator runs");
    assert!(output.status.success(), "{output:?}");
    let json: Value = serde_json::from_slice(&std::fs::read(dir.join("result.json")).expect("a result")).expect("JSON");
    let run = &json["results"]["commands"]["limit:3"][0];
    assert!(run["latency"]["count"] == 600 && run["lost"] == 0, "{json}");
    let _ = std::fs::remove_dir_all(dir);
}

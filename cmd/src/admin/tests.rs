//! The endpoint over real sockets: what it answers, and what it does to clients that misbehave.

use super::*;
use bifro_broker::TenantRegistry;
use bifro_config::{Loaded, Source};
use bifro_control::cells::{CertificateCell, ClusterCell, Phase, ShardsCell, TenantSource};
use bifro_control::policies::Policies;
use bifro_core::config::LogConfig;
use bifro_core::event::{Event, EventKind};
use bifro_core::settings::{Quota, QuotaLimits, Resource};
use bifro_core::tenant::TenantName;
use bifro_core::timing::api::REQUEST_DEADLINE;
use bifro_events::logging::EventLog;
use bifro_transport::clock::Clock;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

#[derive(Debug)]
struct Tenants(Vec<(TenantName, Arc<Quota>)>);

impl TenantSource for Tenants {
    fn tenants(&self) -> Vec<(TenantName, Arc<Quota>)> {
        self.0.clone()
    }
}

fn state() -> AdminState {
    let limited = QuotaLimits { total_connections: 10, ..QuotaLimits::default() };
    let tenant = |name: &str| (TenantName::from(name), Arc::new(Quota::new(&limited)));
    AdminState {
        backend: bifro_transport::ring::Backend::Epoll,
        metrics: vec![Arc::default(), Arc::default()],
        beats: vec![Arc::default(), Arc::default()],
        tenants: Arc::new(Tenants(vec![tenant("acme"), tenant("b\"\n"), tenant("third"), tenant("fourth")])),
        readiness: Arc::default(),
        events: Arc::new(EventLog::new(2, &LogConfig::default())),
        lines_dropped: Arc::default(),
        storage: Arc::default(),
        seeds: None,
        cluster: ClusterCell::default(),
        shards: ShardsCell::default(),
        certificates: CertificateCell::default(),
    }
}

fn config() -> AdminConfig {
    AdminConfig { bind: Some(SocketAddr::from(([127, 0, 0, 1], 0))), tenant_metrics_max: 2, ..AdminConfig::default() }
}

/// Starts the endpoint with a control plane that stores nothing.
fn start(config: &AdminConfig, state: AdminState) -> io::Result<AdminHandle> {
    let mut loaded = Loaded::load(Source::Defaults).expect("the defaults are valid").volatile();
    loaded.config.admin = config.clone();
    let policies = Arc::new(Policies::of(&loaded));
    let tenants = Arc::new(TenantRegistry::new(policies.clone()));
    let control = Control::new(&loaded, state.clone(), tenants, policies, Clock::start()).expect("it reads no file");
    super::start(config, state, control)
}

fn endpoint(state: AdminState) -> AdminHandle {
    start(&config(), state).expect("a free port on loopback")
}

fn connect(admin: &AdminHandle) -> TcpStream {
    let stream = TcpStream::connect(admin.address.expect("switched on")).expect("it listens");
    stream.set_read_timeout(Some(REQUEST_DEADLINE * 2)).expect("a timeout");
    stream
}

/// Sends raw bytes and returns everything that comes back until the end of the connection.
fn exchange(admin: &AdminHandle, request: &[u8]) -> String {
    let mut stream = connect(admin);
    // The endpoint may answer and close before it has read everything.
    let _ = stream.write_all(request);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8(answer).expect("answers are text")
}

fn get(admin: &AdminHandle, path: &str) -> (String, String) {
    let answer = exchange(admin, format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes());
    let (head, body) = answer.split_once("\r\n\r\n").expect("a header and a body");
    (head.split(' ').nth(1).expect("a status").to_owned(), body.to_owned())
}

#[test]
fn metrics_sum_the_shards_or_tell_them_apart() {
    let state = state();
    state.metrics[0].connections_accepted.add(3);
    state.metrics[1].connections_accepted.add(4);
    state.metrics[1].sessions.set(2);
    state.metrics.iter().for_each(|shard| shard.ranges_unled.set(5));
    state.events.log_event(1, &Event::of(EventKind::Kicked, None, ""));
    let admin = endpoint(state);
    let (status, page) = get(&admin, "/metrics");
    assert_eq!(status, "200");
    for line in ["bifro_connections_accepted_total 7", "bifro_sessions 2", "bifro_events_total{kind=\"kicked\"} 1"] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
    assert!(page.contains("bifro_build_info{version=\"") && !page.contains("# EOF"), "{page}");
    assert!(page.contains("process_resident_memory_bytes ") && page.contains("process_cpu_seconds_total "), "{page}");
    assert!(!page.contains("shard=") && page.contains("\nbifro_ranges_unled 5\n"), "{page}");
    let (_, page) = get(&admin, "/metrics?per=shard");
    for line in ["bifro_connections_accepted_total{shard=\"0\"} 3", "bifro_connections_accepted_total{shard=\"1\"} 4"] {
        assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
    }
}

#[test]
fn prometheus_is_answered_in_the_format_it_asks_for() {
    let admin = endpoint(state());
    let request = "GET /metrics HTTP/1.1\r\nHost: test\r\nAccept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n\r\n";
    let answer = exchange(&admin, request.as_bytes());
    assert!(
        answer.contains("content-type: application/openmetrics-text; version=1.0.0") && answer.ends_with("# EOF\n")
    );
    assert!(answer.contains("# TYPE bifro_events counter\n"), "{answer}");
    let answer = exchange(&admin, b"GET /metrics HTTP/1.1\r\nHost: test\r\nAccept: */*\r\n\r\n");
    assert!(answer.contains("content-type: text/plain; version=0.0.4"), "{answer}");
    assert!(answer.contains("# TYPE bifro_events_total counter\n"), "{answer}");
    assert!(answer.contains("bifro_connect_seconds_bucket{le=\"1.0\"} "), "{answer}");
}

#[test]
fn web_pages_of_others_are_kept_out_but_for_monitoring() {
    let admin = endpoint(state());
    let status = |request: &str, headers: &str| {
        let answer = exchange(&admin, format!("{request} HTTP/1.1\r\n{headers}\r\n").as_bytes());
        answer.split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let pointed = "Host: evil.example:9091\r\n";
    assert_eq!(status("GET /api/v1/nodes", pointed), "403");
    for page in ["/metrics", "/healthz", "/foundedz", "/readyz"] {
        assert_ne!(status(&format!("GET {page}"), pointed), "403", "{page}");
    }
    let command = "POST /api/v1/nodes/rebalance";
    assert_eq!(status(command, "Host: 127.0.0.1:9091\r\nOrigin: https://evil.example\r\n"), "403");
    assert_eq!(status(command, "Host: 127.0.0.1:9091\r\n"), "409", "the node is alone");
}

#[test]
fn tenants_beyond_the_limit_are_summed_up() {
    let state = state();
    for (index, (_, quota)) in state.tenants.tenants().iter().enumerate() {
        assert!(quota.acquire(Resource::TotalConnections, 1 + index as u64));
    }
    let (_, page) = get(&endpoint(state), "/metrics");
    let connections: Vec<&str> = page.lines().filter(|line| line.contains("resource=\"total_connections\"")).collect();
    let expected = [
        "bifro_tenant_used{tenant=\"acme\",resource=\"total_connections\"} 1",
        "bifro_tenant_used{tenant=\"b\\\"\\n\",resource=\"total_connections\"} 2",
        "bifro_tenant_used{tenant=\"other\",resource=\"total_connections\"} 7",
        "bifro_tenant_limit{tenant=\"acme\",resource=\"total_connections\"} 10",
        "bifro_tenant_limit{tenant=\"b\\\"\\n\",resource=\"total_connections\"} 10",
    ];
    assert_eq!(connections, expected);
}

#[test]
fn readiness_follows_the_phase() {
    let state = AdminState { seeds: Some(vec!["a:1".to_owned(), "b:2".to_owned()]), ..state() };
    let readiness = Arc::clone(&state.readiness);
    let admin = endpoint(state);
    let waits = "waits for its cluster: all of the seeds a:1, b:2 must be running, or one that has the cluster\n";
    assert_eq!(get(&admin, "/foundedz"), ("503".to_owned(), waits.to_owned()));
    assert_eq!(get(&admin, "/readyz").0, "503");
    let (status, told) = get(&admin, "/api/v1/nodes");
    assert!(status == "503" && told.contains("has not joined"), "it is not alone: {status} {told}");
    readiness.enter(Phase::Starting);
    assert_eq!(get(&admin, "/foundedz"), ("200".to_owned(), "founded\n".to_owned()));
    assert_eq!(get(&admin, "/readyz"), ("503".to_owned(), "starting\n".to_owned()));
    readiness.enter(Phase::Ready);
    assert_eq!(get(&admin, "/readyz"), ("200".to_owned(), "ready\n".to_owned()));
    readiness.enter(Phase::Draining);
    assert_eq!(get(&admin, "/readyz"), ("503".to_owned(), "draining\n".to_owned()));
}

#[test]
fn a_node_that_is_stopping_takes_no_ban() {
    let state = state();
    state.readiness.enter(Phase::Draining);
    let ban = r#"{"kind":"client_id","value":"c"}"#;
    let request =
        format!("POST /api/v1/bans HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{ban}", ban.len());
    let answer = exchange(&endpoint(state), request.as_bytes());
    assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("the node is stopping"), "{answer}");
}

#[test]
fn health_and_readiness_name_the_shard_that_does_not_turn() {
    let state = state();
    state.readiness.enter(Phase::Ready);
    let beats = state.beats.clone();
    assert_eq!(get(&endpoint(state.clone()), "/healthz").0, "200");
    // A bound of zero makes any silence too long, so that the test need not wait.
    let strict = start(&AdminConfig { stall_s: 0, ..config() }, state).expect("a free port on loopback");
    beats[1].clone().for_shard()(bifro_transport::clock::Clock::start().now());
    for probe in ["/healthz", "/readyz"] {
        let (status, body) = get(&strict, probe);
        assert_eq!(status, "503", "{probe}");
        assert!(body.contains("shard 1 has been stalled for"), "{probe}: {body}");
    }
}

#[test]
fn wrong_paths_and_methods_get_their_status() {
    let admin = endpoint(state());
    let status = |request: &str| {
        let answer = exchange(&admin, format!("{request} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes());
        answer.split(' ').nth(1).unwrap_or_default().to_owned()
    };
    assert_eq!(status("GET /"), "200");
    assert_eq!(status("HEAD /healthz"), "200");
    assert_eq!(status("OPTIONS /"), "200", "the default check of HAProxy");
    assert_eq!(status("GET /nowhere"), "404");
    assert_eq!(status("GET /metrics/"), "404");
    assert_eq!(status("GET /..%2f..%2fetc/passwd"), "404");
    assert_eq!(status("GET /%ff%00"), "404");
    assert_eq!(status("GET /metrics?per=galaxy"), "400");
    assert_eq!(status("GET /metrics?per=%zz&x"), "400");
    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS", "BREW"] {
        assert_eq!(status(&format!("{method} /metrics")), "405", "{method}");
    }
}

#[test]
fn rules_are_refused_in_words_and_a_node_that_is_alone_has_none() {
    let admin = endpoint(state());
    assert_eq!(get(&admin, "/api/v1/traffic"), ("200".to_owned(), r#"{"rules":[],"nodes":[]}"#.to_owned()));
    for (rule, status, told) in [
        (r#"{"service":"mqtt","tenants":"acme","groups":{"blue":9}}"#, "409", "this node is alone"),
        (r#"{"service":"mqtt","groups":{"blue":0}}"#, "400", "a weight is 1 to 100"),
        (r#"{"service":"dist","groups":{"blue":1}}"#, "400", "there are rules for mqtt and retain"),
        (r#"{"service":"mqtt","group":"blue"}"#, "400", "unknown field"),
    ] {
        let request = format!("PUT /api/v1/traffic HTTP/1.0\r\nContent-Length: {}\r\n\r\n{rule}", rule.len());
        let answer = exchange(&admin, request.as_bytes());
        assert!(answer.contains(status) && answer.contains(told), "{rule}: {answer}");
    }
}

#[test]
fn oversized_and_malformed_requests_are_refused() {
    let admin = endpoint(state());
    let long = "a".repeat(server::HEADER_BYTES_MAX * 2);
    for request in [format!("GET /{long} HTTP/1.1\r\n\r\n"), format!("GET / HTTP/1.1\r\nHost: t\r\nX: {long}\r\n\r\n")]
    {
        let answer = exchange(&admin, request.as_bytes());
        // The answer may be lost to the reset that unread bytes cause; what must not come is success.
        assert!(!answer.contains("200 OK"), "{answer}");
    }
    let many: String = (0..200).map(|n| format!("X-{n}: y\r\n")).collect();
    let answer = exchange(&admin, format!("GET / HTTP/1.1\r\nHost: t\r\n{many}\r\n").as_bytes());
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");
    assert!(exchange(&admin, b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n").starts_with("HTTP/1.1 400"));
    assert!(exchange(&admin, b"GET / HTTP/9.9\r\n\r\n").starts_with("HTTP/1.1 400"));
    let body = exchange(&admin, b"GET / HTTP/1.1\r\nHost: t\r\nContent-Length: 99999999999\r\n\r\n");
    assert!(body.starts_with("HTTP/1.1 200"), "a body nobody asked for is not waited for: {body}");
    assert_eq!(get(&admin, "/healthz").0, "200", "and the endpoint goes on");
}

#[test]
fn slow_clients_are_cut_off_while_others_are_served() {
    let admin = endpoint(state());
    let begun = Instant::now();
    let mut slow: Vec<TcpStream> = (0..8).map(|_| connect(&admin)).collect();
    for stream in &mut slow {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: ").expect("half a header");
    }
    assert_eq!(get(&admin, "/healthz").0, "200");
    for stream in &mut slow {
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        assert!(!answer.starts_with(b"HTTP/1.1 200"));
    }
    assert!(begun.elapsed() < REQUEST_DEADLINE);
}

#[test]
fn a_probe_gets_in_while_silent_connections_fill_the_endpoint() {
    // Both ends of the connections are in this process. With the usual limit of 1,024, other tests would get no socket.
    bifro_machine::descriptors();
    let config = AdminConfig { monitoring_bind: config().bind, ..config() };
    let admin = start(&config, state()).expect("free ports on loopback");
    let mut silent: Vec<TcpStream> = (0..ADMIN_CONNECTIONS_MAX).map(|_| connect(&admin)).collect();
    let (status, page) = get(&admin, "/metrics");
    assert!(status == "200" && page.contains("\nbifro_api_connections_displaced_total 1\n"), "{page}");
    assert_eq!(silent[0].read(&mut [0]).ok(), Some(0), "the oldest has made room");
    for (request, status) in [("OPTIONS /healthz", "200"), ("OPTIONS /readyz", "503"), ("GET /api/v1/nodes", "404")] {
        let mut stream = TcpStream::connect(admin.monitoring_address.expect("switched on")).expect("it listens");
        write!(stream, "{request} HTTP/1.0\r\n\r\n").expect("it reads");
        let answer = std::io::read_to_string(stream).expect("text");
        assert_eq!(answer.split(' ').nth(1), Some(status), "{request}");
    }
}

#[test]
fn an_address_in_use_is_named() {
    let first = endpoint(state());
    let taken = AdminConfig { bind: first.address, ..config() };
    let error = start(&taken, state()).expect_err("the port is taken");
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    assert!(error.to_string().starts_with("admin.bind = \"127.0.0.1:"), "{error}");
}

#[test]
fn without_an_address_the_runtime_still_serves_plugins() {
    let admin = start(&AdminConfig { bind: None, ..config() }, state()).expect("nothing to bind");
    assert_eq!(admin.address, None);
    let (told, heard) = std::sync::mpsc::channel();
    admin.runtime.spawn(async move { told.send(std::thread::current().name().map(str::to_owned)) });
    assert_eq!(heard.recv_timeout(Duration::from_secs(10)), Ok(Some("admin".to_owned())));
}

//! Sparkplug B: the aliases of edge nodes, through backlogs, failovers and replays.

use super::http::service::Service;
use super::manual;
use super::nodes::{self, dead_letters, publish, until, until_empty, until_queue};
use super::postgres::server::Server;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::sparkplug::Edge;
use bifro_tests::{Broker, Client, cluster};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const NAME: &str = "plant";

fn connector(name: &str, service: &Service) -> Value {
    json!({
        "tenant": "default", "name": name, "kind": "http", "filters": ["spBv1.0/#"], "decode": "sparkplug",
        "url": format!("http://{}", service.address), "when": "json.message == 'NDATA'", "batch": 100, "keep_s": 3600,
        "body": r#"{"node": ${json.node}, "name": ${item.name}, "value": ${item.value}}"#,
    })
}

fn start(service: &Service) -> Broker {
    let node = nodes::one("", &[]);
    Api::of(&node).ok("PUT /connector", &connector(NAME, service));
    node
}

/// What the service has got from one edge node.
fn values(service: &Service, edge: &str) -> Vec<String> {
    let own = service.messages().into_iter().filter(|it| it["node"] == edge);
    own.map(|it| format!("{}={}", it["name"].as_str().unwrap(), it["value"])).collect()
}

#[test]
fn the_recipe_gives_a_row_for_each_metric() {
    let Some(server) = Server::new() else { return };
    let toml = manual::configuration("Sparkplug B", "postgres://bifro:change-me@127.0.0.1/iot", &server.url("admin"));
    let (node, mut edge) = (nodes::one(&toml, &[]), Edge::new("press"));
    let state = ("spBv1.0/STATE/host".to_owned(), br#"{"online":true}"#.to_vec());
    let garbage = ("spBv1.0/hall/NDATA/other".to_owned(), b"21.5".to_vec());
    publish(&node, [state, edge.birth(&["heat", "o'il"]), garbage, edge.data(&[(1, -87), (7, 1)])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 2);
    let row = |metric| format!("1772366400.123000|hall|press||{metric}");
    assert_eq!(
        server.sql(
            "SELECT extract(epoch FROM time), group_id, node, device, name, type, value, number FROM sparkplug_metrics"
        ),
        ["heat|Int16|0|0", "o'il|Int16|0|0", "o'il|Int16|-87|-87"].map(row).join("\n")
    );
    let letters = json!(dead_letters(&node, NAME)).to_string();
    assert!(letters.contains("alias 7: its name is unknown") && letters.contains("cannot be decoded"), "{letters}");
}

/// Each metric is a Boolean with the value true.
fn flagged(message: &str, name: u8, fields: &[u8]) -> (String, Vec<u8>) {
    let metric = [&[0x0a, 1, name, 0x20, 11, 0x70, 1], fields].concat();
    (format!("spBv1.0/hall/{message}"), [&[0x12, metric.len() as u8], &metric[..]].concat())
}

#[test]
fn a_bad_value_is_null_in_a_new_table_and_in_one_of_the_previous_release() {
    let Some(server) = Server::new() else { return };
    let toml = manual::configuration("Sparkplug B", "postgres://bifro:change-me@127.0.0.1/iot", &server.url("admin"));
    let (bad, transient) = (b"\x4a\x0d\x0a\x07Quality\x12\x02\x18\x00", b"\x30\x01");
    let run = || {
        let node = nodes::one(&toml, &[]);
        let data = [flagged("NDATA/n", b'g', b""), flagged("NDATA/n", b'b', bad), flagged("NDATA/n", b't', transient)];
        publish(&node, data.into_iter().chain([("spBv1.0/hall/DDEATH/n/d".to_owned(), b"\x08\x01".to_vec())]));
        assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
    };
    run();
    let rows = server.sql("SELECT message, name, number, quality, untrusted_value FROM sparkplug_metrics");
    assert_eq!(rows, "NDATA|g|1|GOOD|\nNDATA|b||BAD|true\nDDEATH|DDEATH|1|GOOD|");
    server.sql("TRUNCATE sparkplug_metrics");
    server.sql("ALTER TABLE sparkplug_metrics DROP message, DROP quality, DROP untrusted_value");
    run();
    assert_eq!(server.sql("SELECT name, value FROM sparkplug_metrics"), "g|true\nb|\nDDEATH|true");
}

#[test]
fn a_death_makes_the_last_values_of_its_births_stale() {
    let Some(server) = Server::new() else { return };
    server.sql("CREATE TABLE latest (metric text PRIMARY KEY, value text, quality text)");
    let toml = format!(
        "[[connector]]\nname = '{NAME}'\nkind = 'postgres'\nfilters = ['spBv1.0/#']\ndecode = 'sparkplug'\nurl = '{}'\n",
        server.url("admin")
    );
    let keys = "table = 'latest'\nupsert = ['metric']\n[connector.columns]\nvalue = '${item.value}'\n\
                quality = '${item.quality}'\nmetric = '${json.node}/${json.device}/${item.name}'";
    let node = nodes::one(&(toml + keys), &[]);
    let rows_after = |messages: Vec<(String, Vec<u8>)>| {
        publish(&node, messages);
        assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
        server.sql("SELECT * FROM latest WHERE metric NOT LIKE '%DEATH' ORDER BY right(metric, 1)")
    };
    let births = [("NBIRTH/n", b'a'), ("DBIRTH/n/d", b'b'), ("DBIRTH/n/e", b'c'), ("NBIRTH/other", b'd')];
    rows_after(Vec::from(births.map(|(message, name)| flagged(message, name, b""))));
    let death = |message: &str| vec![(format!("spBv1.0/hall/{message}"), b"\x08\x01".to_vec())];
    assert_eq!(rows_after(death("DDEATH/n/d")), "n//a|true|GOOD\nn/d/b||STALE\nn/e/c|true|GOOD\nother//d|true|GOOD");
    assert_eq!(rows_after(death("NDEATH/n")), "n//a||STALE\nn/d/b||STALE\nn/e/c||STALE\nother//d|true|GOOD");
}

#[test]
fn aliases_hold_behind_a_backlog_after_a_failover_and_in_a_replay() {
    let (mut nodes, mut service, copy) = (nodes::three("", &[]), Service::new(), Service::new());
    Api::of(&nodes[0]).ok("PUT /connector", &connector(NAME, &service));
    let mut edges = Vec::from_iter((0..12).map(Edge::new));
    publish(&nodes[0], edges.iter_mut().flat_map(|edge| [edge.birth(&["a", "b"]), edge.data(&[(0, 1)])]));
    let leader = until_empty(&nodes[0], NAME)["partitions"][0]["node"].clone();
    service.kill();
    let reborn = |edge: &mut Edge| [edge.data(&[(0, 2)]), edge.birth(&["b", "a"]), edge.data(&[(0, 3), (1, 4)])];
    publish(&nodes[0], edges.iter_mut().flat_map(reborn));
    drop(nodes.remove(nodes.iter().position(|node| leader == cluster::id(node)).unwrap()).crash());
    service.start();
    assert_eq!(until_empty(&nodes[0], NAME)["dead_letters"], 0);

    let (api, expected) = (Api::of(&nodes[0]), ["a=1", "a=2", "b=3", "a=4"]);
    api.ok("PUT /connector", &connector("copy", &copy));
    for flags in [&["--into", "copy"][..], &[]] {
        api.ctl(&[&["queue", "replay", NAME, "--since", "1h"], flags].concat(), 0);
    }
    until("all is replayed", || service.messages().len() + copy.messages().len() >= 3 * edges.len() * expected.len());
    for Edge { name, .. } in &edges {
        assert_eq!((values(&service, name), values(&copy, name).join(" ")), {
            (expected.repeat(2).into_iter().map(String::from).collect(), expected.join(" "))
        });
    }
}

#[test]
fn data_after_a_gap_asks_for_a_birth_and_never_gets_a_later_name() {
    let (service, mut edge) = (Service::new(), Edge::new("e"));
    let node = start(&service);
    let mut device = Client::connect(node.tcp(), Version::V311, "e");
    device.subscribe("spBv1.0/hall/NCMD/e", QoS::AtLeastOnce);
    publish(&node, [edge.birth(&["a"]), edge.data(&[(0, 1)])]);
    edge.birth(&["lost"]);
    publish(&node, [edge.data(&[(0, 2)])]);
    let received = device.recv_publish();
    let Packet::Publish(command) = received.packet() else { panic!("{received:?}") };
    assert!(String::from_utf8_lossy(command.payload).contains("Node Control/Rebirth"));
    publish(&node, [edge.birth(&["b"]), edge.data(&[(0, 3)])]);
    until_empty(&node, NAME);
    assert!(dead_letters(&node, NAME)[0]["reason"].as_str().unwrap().contains("are missing since the last birth"));

    Api::of(&node).ok("POST /queue/replay", &json!({ "name": NAME }));
    publish(&node, [edge.data(&[(0, 4)])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 1);
    assert_eq!(values(&service, "e"), ["a=1", "b=3", "b=4"]);
}

#[test]
fn swapped_messages_keep_their_names_and_a_lost_one_ends_the_wait() {
    let (service, mut edge) = (Service::new(), Edge::new("e"));
    let (node, mut config) = (nodes::one("", &[]), connector(NAME, &service));
    config["reorder_timeout_ms"] = json!(60_000);
    Api::of(&node).ok("PUT /connector", &config);
    let [birth, first, second] = [edge.birth(&["a"]), edge.data(&[(0, 1)]), edge.data(&[(0, 2)])];
    publish(&node, [birth, second]);
    until_queue(&node, NAME, |queue| queue["left_out"] == 1 && nodes::number(queue, "lag_ms") > 200);
    publish(&node, [first, edge.data(&[(0, 3)])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);

    Api::of(&node).ok("PUT /connector", &connector(NAME, &service));
    edge.data(&[(0, 4)]);
    publish(&node, [edge.data(&[(0, 5)])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 1);
    assert_eq!(values(&service, "e"), ["a=2", "a=1", "a=3"]);
}

/// A birth has QoS 0, so it is lost if its partition has no leader. The next `seq` can fit nevertheless.
#[test]
fn the_aliases_end_with_a_failover_but_not_with_a_planned_stop() {
    for is_planned in [true, false] {
        let (mut nodes, service, mut edge) = (nodes::three("", &[]), Service::new(), Edge::new("e"));
        let mut config = connector(NAME, &service);
        config["partitions"] = json!(1);
        Api::of(&nodes[0]).ok("PUT /connector", &config);
        publish(&nodes[0], [edge.birth(&["a"])]);
        let leader = until_empty(&nodes[0], NAME)["partitions"][0]["node"].clone();
        let leader = nodes.remove(nodes.iter().position(|node| leader == cluster::id(node)).unwrap());
        drop(if is_planned { leader.stop() } else { leader.crash() });
        until_empty(&nodes[0], NAME);
        publish(&nodes[0], [edge.data(&[(0, 7)])]);
        assert_eq!(until_empty(&nodes[0], NAME)["dead_letters"], u64::from(!is_planned));
        assert_eq!(values(&service, "e").len(), usize::from(is_planned));
    }
}

#[test]
fn a_refused_metric_keeps_its_name_until_its_replay() {
    let (service, mut edge) = (Service::new(), Edge::new("e"));
    let node = start(&service);
    service.answer(|request| if request.messages().iter().any(|it| it["value"] == 2) { 400 } else { 200 });
    publish(&node, [edge.birth(&["a", "b"]), edge.data(&[(0, 1), (1, 2)]), edge.birth(&["b", "a"])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 1);
    service.answer(|_| 200);
    Api::of(&node).ok("POST /queue/replay", &json!({ "name": NAME }));
    publish(&node, [edge.data(&[(1, 3)])]);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 0);
    assert_eq!(values(&service, "e"), ["a=1", "b=2", "a=3"]);
}

/// The births are large enough that their journal is replaced by a copy several times.
#[test]
fn births_survive_a_crash_and_have_a_limit() {
    let (service, [mut quiet, mut busy]) = (Service::new(), ["quiet", "busy"].map(Edge::new));
    let (node, mut config) = (nodes::one("", &[]), connector(NAME, &service));
    (config["partitions"], config["keep_s"]) = (json!(1), json!(0));
    Api::of(&node).ok("PUT /connector", &config);
    let long_names =
        |round: usize, count| Vec::from_iter((0..count).map(|at| format!("{round}{}{at}", "-".repeat(9_000))));
    publish(&node, [quiet.birth(&["a"])]);
    for round in 0..8 {
        publish(&node, [busy.birth(&long_names(round, 20))]);
        until_empty(&node, NAME);
    }
    Api::of(&node).ctl(&["connector", "pause", NAME], 0);
    until_queue(&node, NAME, |queue| queue["state"] == "paused");
    publish(&node, [quiet.data(&[(0, 1)]), busy.data(&[(3, 2)])]);
    let node = node.crash().restart();
    Api::of(&node).ctl(&["connector", "resume", NAME], 0);
    until_empty(&node, NAME);
    assert_eq!(
        [values(&service, "quiet"), values(&service, "busy")],
        [["a=1"], [&*format!("{}=2", long_names(7, 4)[3])]]
    );

    publish(&node, [quiet.birth(&["a"])]);
    for mut edge in (0..38).map(Edge::new) {
        publish(&node, [edge.birth(&long_names(0, 100))]);
        until_empty(&node, NAME);
    }
    node.wait_for_metric("bifro_api_births_refused_total", |count| count > 0.0);
    publish(&node, [quiet.data(&[(0, 3)])]);
    until("the old birth is used", || values(&service, "quiet") == ["a=1", "a=3"]);
}

#[test]
fn an_aware_broker_retains_the_births() {
    let (nodes, mut edge) = (nodes::three(manual::recipe("Sparkplug aware")[0], &[]), Edge::new("e"));
    let mut early = Client::connect(nodes[1].tcp(), Version::V5, "early");
    early.subscribe("$sparkplug/#", QoS::AtLeastOnce);
    let births = [edge.birth(&["a"]), edge.birth(&["b"])];
    publish(&nodes[0], [edge.data(&[(0, 1)])].iter().chain(&births).cloned());
    assert_eq!(early.recv_publishes(2).len(), 2);
    early.expect_silence();
    let topic = "$sparkplug/certificates/spBv1.0/hall/NBIRTH/e";
    let has_last_birth = |page: &Value| page.to_string().contains(r#"\"name\":\"b\""#);
    Api::of(&nodes[2]).until("GET /retained", &json!({ "filter": topic }), has_last_birth);
    let mut late = Client::connect(nodes[2].tcp(), Version::V311, "late");
    late.subscribe("$sparkplug/certificates/#", QoS::AtLeastOnce);
    let received = late.recv_publish();
    let Packet::Publish(copy) = received.packet() else { panic!("{received:?}") };
    assert_eq!((copy.topic, copy.payload, copy.retain), (topic, &*births[1].1, true));
    late.expect_silence();
}

#[test]
fn people_see_the_metrics_as_json() {
    let (node, mut edge) = (nodes::one("[[queue]]\nname = 'q'\nfilters = ['spBv1.0/#']", &[]), Edge::new("e"));
    let port = node.tcp().port().to_string();
    let mut sub = std::process::Command::new(bifro_tests::process::binaries().join("bifroctl"));
    sub.args(["sub", "--port", &port, "-t", "spBv1.0/#", "--decode", "--count", "2", "--verbose"]);
    let mut sub = sub.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(sub.stderr.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    publish(&node, [edge.birth(&["heat"]), edge.data(&[(0, -5)])]);
    let printed = String::from_utf8(sub.wait_with_output().unwrap().stdout).unwrap();
    assert!(printed.contains(r#""name":"heat","type":"Int16","value":-5"#), "{printed}");
    until_queue(&node, "q", |queue| queue["messages"] == 2);
    assert!(Api::of(&node).ctl(&["queue", "messages", "q"], 0).contains("heat"));
}

#[test]
fn a_birth_that_the_queue_has_missed_ends_the_aliases_although_seq_fits() {
    let (service, mut edge) = (Service::new(), Edge::new("e"));
    let (mut node, mut config) = (nodes::one("", &[]), connector(NAME, &service));
    (config["partitions"], config["max_mib"], config["keep_s"]) = (json!(1), json!(1), json!(0));
    for (round, (key, away)) in (1..).zip([("paused", json!(true)), ("filters", json!(["spBv1.0/other/#"]))]) {
        Api::of(&node).ok("PUT /connector", &config);
        publish(&node, [edge.birth(&["old"])]);
        until_empty(&node, NAME);
        let mut other = config.clone();
        other[key] = away;
        Api::of(&node).ok("PUT /connector", &other);
        until_queue(&node, NAME, |queue| key == "filters" || queue["state"] == "paused");
        publish(&node, [("spBv1.0/STATE/host", vec![b' '; 1 << 20])]);
        let ((topic, birth), mut device) =
            (edge.birth(&["new"]), Client::connect(node.tcp(), Version::V5, "publisher"));
        device.publish(&topic, &birth, QoS::AtMostOnce, false);
        until_queue(&node, NAME, |queue| key == "filters" || queue["dropped"] == 1);
        device.disconnect();
        node = node.stop().restart();
        Api::of(&node).ok("PUT /connector", &config);
        until_empty(&node, NAME);
        publish(&node, [edge.data(&[(0, 1)])]);
        assert_eq!((until_empty(&node, NAME)["dead_letters"].clone(), service.messages()), (json!(round), vec![]));
    }
}

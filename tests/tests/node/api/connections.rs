//! An HTTP connection stays open after a publish, and only then.

use super::{node, node_with};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::tls::{self, Authority};
use bifro_tests::{Client, PATIENCE, http};
use serde_json::{Value, json};
use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

fn connect(api: &Api) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(api.address).expect("the API listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("it is above zero");
    BufReader::new(stream)
}

/// The status, and whether the node says that it closes the connection.
fn call(stream: &mut BufReader<impl Read + Write>, api: &Api, operation: &str, fields: &Value) -> (u16, bool) {
    stream.get_mut().write_all(api.lasting_request(operation, fields).as_bytes()).expect("the connection is open");
    let answer = http::read(stream).expect("the node answers");
    (answer.status, answer.closes())
}

fn is_closed(mut stream: impl Read) -> bool {
    stream.read(&mut [0]).map_or_else(|error| error.kind() == ErrorKind::UnexpectedEof, |bytes| bytes == 0)
}

fn message() -> Value {
    json!({ "topic": "t", "qos": 1, "payload": "x" })
}

#[test]
fn publishes_share_a_connection_and_any_other_answer_ends_it() {
    let (broker, api) = node();
    let mut device = Client::connect(broker.tcp(), Version::V5, "device");
    device.subscribe("t", QoS::AtLeastOnce);
    for (last, fields, status) in [("GET /nodes", json!({}), 200), ("POST /publish", json!({ "topic": "#" }), 400)] {
        let mut stream = connect(&api);
        assert_eq!(call(&mut stream, &api, "POST /publish", &message()), (200, false));
        let batch = json!({ "messages": [message(), message()] });
        assert_eq!(call(&mut stream, &api, "POST /publish/batch", &batch), (200, false));
        assert_eq!(device.recv_publishes(3).len(), 3);
        assert_eq!(call(&mut stream, &api, last, &fields), (status, true));
        assert!(is_closed(stream));
    }
}

#[test]
fn each_request_on_a_connection_needs_its_key() {
    let (_broker, api) = node();
    let admin = api.with_new_key("admin", "admin", None);
    let mut stream = connect(&api);
    assert_eq!(call(&mut stream, &admin, "POST /publish", &message()), (200, false));
    assert_eq!(call(&mut stream, &api, "POST /publish", &message()), (401, true));
}

#[test]
fn idle_connections_keep_no_place_among_the_running_requests() {
    let (_broker, api) = node();
    let publish = |mut stream| {
        assert_eq!(call(&mut stream, &api, "POST /publish", &message()), (200, false));
        stream
    };
    // More than can run at once.
    let streams = Vec::from_iter((0..100).map(|_| publish(connect(&api))));
    streams.into_iter().for_each(|stream| drop(publish(stream)));
}

#[test]
fn a_reload_that_revokes_a_certificate_ends_its_idle_connection() {
    let [authority, other] = ["operators", "other"].map(Authority::new);
    let (server, operator) = (authority.issue("node", &["localhost"], false), authority.issue("ann", &[], false));
    let files = [("admin.pem", server.certificate), ("admin.key", server.key), ("operators.pem", authority.pem())];
    let (broker, api) = node_with("", super::tls::TLS, &files.each_ref().map(|(name, text)| (*name, text.as_bytes())));
    let config = tls::client_config(&authority, Some(&operator));
    let mut stream = BufReader::new(tls::dial(api.address, &config).expect("the certificate is valid"));
    assert_eq!(call(&mut stream, &api, "POST /publish", &message()), (200, false));
    std::fs::write(broker.dir.join("operators.pem"), other.pem()).expect("it is the test's");
    assert!(broker.reload().contains("reload done"));
    assert!(is_closed(stream));
}

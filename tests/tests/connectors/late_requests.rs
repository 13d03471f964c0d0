//! A request that was delayed does not change a newer queue of the same name.

use super::nodes::{self, publish, until};
use super::workers::jobs;
use bifro_tests::api::Api;
use bifro_tests::{Broker, PATIENCE, cluster};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// A request that is sent step by step.
struct Request {
    queue: String,
    text: String,
    connection: TcpStream,
}

impl Request {
    fn new(api: &Api, route: &str, fields: &Value) -> Self {
        let connection = TcpStream::connect(api.address).unwrap();
        connection.set_read_timeout(Some(3 * PATIENCE)).unwrap();
        Self { queue: fields["name"].as_str().unwrap().to_owned(), text: api.request(route, fields), connection }
    }

    /// Returns when the node waits for the body. A request that has none gets a space.
    fn send_head(&mut self) {
        let (head, body) = self.text.split_once("Content-Length").unwrap();
        let body = format!("{} ", body.split_once("\r\n\r\n").unwrap().1);
        let head = head.replace("HTTP/1.0", "HTTP/1.1\r\nConnection: close\r\nExpect: 100-continue");
        write!(self.connection, "{head}Content-Length: {}\r\n\r\n", body.len()).unwrap();
        let mut answer = [0; 25];
        self.connection.read_exact(&mut answer).unwrap();
        assert_eq!(String::from_utf8_lossy(&answer), "HTTP/1.1 100 Continue\r\n\r\n");
        self.text = body;
    }

    fn send_rest(&mut self) {
        self.connection.write_all(std::mem::take(&mut self.text).as_bytes()).unwrap();
    }

    fn status(&mut self) -> u16 {
        let mut answer = String::new();
        // A node resets a connection whose request has timed out unread.
        _ = self.connection.read_to_string(&mut answer);
        answer.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or_default()
    }
}

fn older(name: &str) -> Value {
    json!({ "tenant": "default", "name": name, "filters": ["mine"] })
}

fn forced(name: &str) -> Value {
    json!({ "tenant": "default", "name": name, "force": true })
}

/// Each kind of change, for a queue of its own.
fn changes(api: &Api, prefix: &str) -> [Request; 3] {
    let [set, deleted, purged] = [0, 1, 2].map(|nth| format!("{prefix}-{nth}"));
    [&set, &deleted, &purged].iter().for_each(|name| _ = api.until("PUT /queue", &older(name), |_| true));
    [
        Request::new(api, "PUT /queue", &older(&set)),
        Request::new(api, "DELETE /queue", &forced(&deleted)),
        Request::new(api, "DELETE /queue/messages", &json!({ "tenant": "default", "name": purged })),
    ]
}

/// Gives the names of the requests to new queues, or to connectors, with three messages each.
fn replace_queues(node: &Broker, admin: &Api, requests: &[Request], route: &str, mut newer: Value) {
    for Request { queue, .. } in requests {
        until("the queue is gone", || matches!(admin.call("DELETE /queue", &forced(queue)).0, 200 | 404));
        (newer["name"], newer["filters"]) = (json!(queue), json!(["jobs/#"]));
        admin.until(route, &newer, |_| true);
    }
    publish(node, jobs(0..3));
}

fn assert_untouched(admin: &Api, queue: &str) {
    let name = json!({ "tenant": "default", "name": queue });
    let shown = admin.until("GET /queue", &name, |queue| queue["state"] != "unavailable");
    assert!(shown["config"]["filters"] == json!(["jobs/#"]) && shown["messages"] == 3, "{shown}");
}

/// Nothing tells the node of a pause here.
#[test]
fn a_request_is_refused_if_its_queue_was_declared_since_it_arrived() {
    let node = nodes::one("", &[]);
    let admin = Api::of(&node).with_new_key("root", "admin", None);
    for (api, prefix) in [(&admin, "root"), (&admin.with_new_key("own", "admin", Some("default")), "own")] {
        let mut requests = changes(api, prefix);
        requests.iter_mut().for_each(Request::send_head);
        replace_queues(&node, &admin, &requests, "PUT /queue", json!({}));
        for request in &mut requests {
            request.send_rest();
            assert_eq!(request.status(), 409, "{}", request.queue);
            assert_untouched(&admin, &request.queue);
        }
    }
}

#[test]
fn equal_declarations_at_the_same_time_all_succeed() {
    let node = nodes::one("", &[]);
    let admin = Api::of(&node).with_new_key("root", "admin", None);
    let mut requests = [(); 3].map(|()| Request::new(&admin, "PUT /queue", &older("jobs")));
    requests.iter_mut().for_each(Request::send_head);
    requests.iter_mut().for_each(Request::send_rest);
    assert_eq!(requests.each_mut().map(Request::status), [200; 3]);
}

/// The node freezes while requests wait for their bodies, for another node, and in their sockets.
fn freeze_at_each_wait(tenant: Option<&str>, route: &str, newer: Value) {
    let nodes = nodes::three("", &[]);
    let admin = Api::of(&nodes[0]).with_new_key("root", "admin", None);
    let late = Api { address: nodes[1].address("admin"), ..admin.with_new_key("late", "admin", tenant) };
    let mut groups = ["body", "peer", "socket"].map(|prefix| changes(&late, prefix));
    let [for_body, for_peer, in_socket] = &mut groups;

    for_peer.iter_mut().for_each(Request::send_head);
    nodes[2].signal(libc::SIGSTOP);
    for_peer.iter_mut().for_each(Request::send_rest);
    // One thread serves all requests. So after these round trips, the earlier requests have gone as far as they can.
    for_body.iter_mut().for_each(Request::send_head);
    nodes[1].signal(libc::SIGSTOP);
    nodes[2].signal(libc::SIGCONT);
    for_body.iter_mut().chain(in_socket).for_each(Request::send_rest);

    let requests = groups.as_flattened_mut();
    [0, 2].iter().for_each(|&at| _ = cluster::wait_for(&nodes[at], &["alive", "alive", "dead"]));
    replace_queues(&nodes[0], &admin, requests, route, newer);
    nodes[1].signal(libc::SIGCONT);
    for request in requests {
        request.status();
        [&admin, &late].iter().for_each(|api| assert_untouched(api, &request.queue));
    }
}

#[test]
fn late_requests_leave_a_newer_queue_of_the_same_name_alone() {
    freeze_at_each_wait(None, "PUT /queue", json!({}));
}

#[test]
fn late_requests_of_a_tenant_leave_a_newer_queue_alone() {
    freeze_at_each_wait(Some("default"), "PUT /queue", json!({}));
}

#[test]
fn late_requests_of_a_tenant_leave_a_connector_of_the_same_name_alone() {
    let url = format!("http://{}/", nodes::free_address());
    freeze_at_each_wait(Some("default"), "PUT /connector", json!({ "kind": "http", "url": url }));
}

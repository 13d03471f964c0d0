//! Queues as operators declare, change and delete them.

use super::http::service::Service;
use super::nodes::{self, items, number, publish, reconfigure, until, until_empty, until_queue, until_state};
use super::workers::{JOBS, declaration, job, jobs, work, worker};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device, USERS_LISTENER};
use bifro_tests::cluster::{self, SECRET};
use bifro_tests::{Broker, Client};
use serde_json::json;

fn messages(api: &Api, tenant: &str) -> u64 {
    number(&api.ok("GET /queue", &json!({ "tenant": tenant, "name": "jobs" })), "messages")
}

#[test]
fn a_queue_gets_every_message_from_the_answer_on() {
    let nodes = nodes::three("", &[]);
    let (api, name) = (Api::of(&nodes[0]), json!({ "name": "jobs" }));
    api.ok("PUT /queue", &declaration());
    nodes.iter().for_each(|node| publish(node, jobs(0..10)));
    let listed = api.list("/queue/messages", &json!({ "name": "jobs", "limit": 7 }));
    assert!(listed.len() == 30 && listed.iter().all(|entry| entry["client_id"] == "publisher"), "{listed:?}");

    Api::of(&nodes[1]).ok("PUT /queue", &json!({ "name": "jobs", "filters": ["tasks/#", "tasks/+"] }));
    publish(&nodes[2], [("jobs/1", "1"), ("tasks/1", "2")]);
    assert_eq!(messages(&api, "default"), 31);
    assert_eq!(api.refusal("PUT /queue", &json!({ "name": "jobs", "filters": ["a"], "partitions": 2 })).0, 409);
    assert_eq!(api.refusal("DELETE /queue", &name), (409, "force".to_owned()));
    assert_eq!(api.ok("DELETE /queue/messages", &name)["count"], 31);
    api.ok("DELETE /queue", &name);
    nodes.iter().for_each(|node| assert_eq!(Api::of(node).refusal("GET /queue", &name).0, 404));
}

#[test]
fn a_full_queue_refuses_and_never_acknowledges() {
    let node = nodes::one(&format!("{JOBS}max_mib = 1\npartitions = 1\n"), &[]);
    let (mut client, payload) = (Client::connect(node.tcp(), Version::V5, "new"), "7".repeat(100_000));
    let reasons = Vec::from_iter((0..13).map(|_| client.publish_acked("jobs/a", payload.as_bytes())));
    assert_eq!(reasons, [[Reason::SUCCESS; 11].as_slice(), &[Reason::QUOTA_EXCEEDED; 2]].concat());
    let mut old = Client::connect(node.tcp(), Version::V311, "old");
    old.publish("jobs/a", b"8", QoS::AtLeastOnce, false);
    old.expect_closed();
    client.publish("jobs/a", b"9", QoS::AtMostOnce, false);
    let queue = until_queue(&node, "jobs", |queue| queue["dropped"] == 1);
    assert!(queue["messages"] == 11 && queue["full_percent"] == 100 && number(&queue, "refused") >= 3, "{queue}");
    Api::of(&node).until("GET /status", &json!({}), |status| status["queues"][0]["trouble"] == "nearly_full");

    worker(&node, Version::V5, "worker").recv_publishes(11);
    until_queue(&node, "jobs", |queue| queue["messages"] == 0);
    assert_eq!(client.publish_acked("jobs/a", b"10"), Reason::SUCCESS);
}

/// The topics have their schedules on all nodes, so most messages reach the queue through a link.
#[test]
fn a_full_queue_takes_delayed_messages_because_they_are_acknowledged() {
    let nodes = nodes::three(&format!("{JOBS}max_mib = 1\npartitions = 1\n"), &[]);
    let mut client = Client::connect(nodes[0].tcp(), Version::V5, "new");
    until("the queue is full", || client.publish_acked("jobs/a", &[b'7'; 100_000]) == Reason::QUOTA_EXCEEDED);
    publish(&nodes[1], (0..50).map(|n| (format!("$delayed/1/jobs/{n}"), "8")));
    until_queue(&nodes[0], "jobs", |queue| queue["messages"] == 11 + 50);
    assert_eq!(client.publish_acked("jobs/a", b"9"), Reason::QUOTA_EXCEEDED);
}

#[test]
fn one_key_has_as_much_room_as_many() {
    let (node, payload) = (nodes::one(&format!("{JOBS}max_mib = 1\n"), &[]), [b'7'; 20_000]);
    let mut client = Client::connect(node.tcp(), Version::V5, "new");
    for keys in [1, 100] {
        let taken =
            (0..100).filter(|nth| client.publish_acked(&format!("jobs/{}", nth % keys), &payload) == Reason::SUCCESS);
        assert_eq!(taken.count(), 53, "with {keys} keys");
        until_queue(&node, "jobs", |queue| queue["full_percent"] == 100);
        Api::of(&node).ok("DELETE /queue/messages", &json!({ "name": "jobs" }));
    }
}

#[test]
fn partitions_on_different_nodes_share_one_bound() {
    let nodes = nodes::three(&format!("{JOBS}max_mib = 1\npartitions = 16\nwhen_full = \"drop_oldest\"\n"), &[]);
    let is_spread = |all: &[serde_json::Value]| all.iter().any(|it| it["node"] != all[0]["node"]);
    until_queue(&nodes[0], "jobs", |queue| is_spread(items(&queue["partitions"])));
    publish(&nodes[0], (0..100).map(|_| ("jobs/a", [b'7'; 10_000])));
    until_queue(&nodes[0], "jobs", |queue| queue["messages"] == 100);
    publish(&nodes[0], (0..200).map(|key| (format!("jobs/{key}"), [b'7'; 10_000])));
    until_queue(&nodes[0], "jobs", |queue| {
        queue["received"] == 300 && (1 << 19..=1 << 20).contains(&number(queue, "bytes"))
    });
}

#[test]
fn a_full_queue_can_drop_and_count_its_oldest_messages() {
    let node = nodes::one(&format!("{JOBS}max_mib = 1\npartitions = 1\nwhen_full = \"drop_oldest\"\n"), &[]);
    publish(&node, (0..300).map(|number| ("jobs/a", format!("{number:010000}"))));
    let dropped = number(&until_queue(&node, "jobs", |queue| number(queue, "bytes") <= 1 << 20), "dropped") as u32;
    let kept = worker(&node, Version::V5, "worker").recv_publishes(300 - dropped as usize);
    assert!(kept.len() > 90 && kept.iter().map(|it| job(it).1).eq(dropped..300), "{dropped} are dropped");
}

#[test]
fn a_queue_that_leaves_the_file_keeps_what_it_has() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, jobs(0..20));
    assert_eq!(Api::of(&node).refusal("PUT /queue", &declaration()).0, 409);
    reconfigure(&node, JOBS, "# none\n");
    until_queue(&node, "jobs", |queue| queue["declared_in"] == "nowhere");
    node.wait_for_log("a warning", |line| line.contains("no longer declared"));
    let mut client = Client::connect(node.tcp(), Version::V5, "late");
    let mut is_closed = |(topic, _): (String, _)| client.publish_acked(&topic, b"0") == Reason::NO_MATCHING_SUBSCRIBERS;
    until("it is closed", || jobs(0..10).all(&mut is_closed));
    let kept = messages(&Api::of(&node), "default");

    // The partitions of the old layout are read until they are empty.
    reconfigure(&node, "# none\n", &format!("{JOBS}partitions = 2\n"));
    let mut heir = [worker(&node, Version::V5, "heir")];
    let taken = heir[0].recv_publishes(kept as usize);
    assert!((0..20).all(|number| taken.iter().any(|it| job(it).1 == number)));
    until_queue(&node, "jobs", |queue| items(&queue["partitions"]).len() == 2 && queue["state"] == "running");
    publish(&node, jobs(20..40));
    work(&mut heir, 20);
}

#[test]
fn tenants_have_their_own_queues_and_name_no_target() {
    let node = Broker::start_with(2, USERS_LISTENER, &[]);
    let admin = Api::of(&node).with_new_key("root", "admin", None);
    let mut devices = ["acme", "other"].map(|tenant| Device::add(&admin, tenant, "d").connect(node.tcp()).unwrap());
    let [acme, other] = ["acme", "other"].map(|tenant| admin.with_new_key(tenant, "admin", Some(tenant)));
    [&acme, &other].iter().for_each(|key| _ = key.ok("PUT /queue", &declaration()));
    assert_eq!(devices[0].publish_acked("jobs/1", b"1"), Reason::SUCCESS);
    devices[1].subscribe("$queue/jobs", QoS::AtLeastOnce);
    other.until("GET /queue", &json!({ "name": "jobs" }), |queue| queue["state"] == "running");
    devices[1].expect_silence();
    assert_eq!((messages(&admin, "acme"), messages(&admin, "other")), (1, 0));
    assert_eq!(other.column("/queues", &json!({}), "/tenant"), ["other"]);
    assert_eq!(other.refusal("GET /queue/messages", &json!({ "tenant": "acme", "name": "jobs" })).0, 403);

    let hook =
        json!({ "name": "hook", "kind": "http", "filters": ["#"], "url": "http://127.0.0.1:9/", "paused": true });
    assert_eq!(acme.refusal("PUT /connector", &hook).0, 403);
    assert_eq!(acme.refusal("POST /connector/test", &json!({ "config": hook })).0, 403);

    let nth = |nth: u32| json!({ "name": format!("q{nth}"), "filters": ["q"], "partitions": 1 });
    (1..100).for_each(|at| _ = acme.ok("PUT /queue", &nth(at)));
    assert_eq!(acme.refusal("PUT /queue", &nth(100)).0, 409);
    admin.until("DELETE /tenant", &json!({ "tenant": "acme" }), |_| true);
    admin.until("GET /queues", &json!({}), |page| items(&page["items"]).len() == 1);
}

#[test]
fn a_tenant_cannot_take_over_a_backlog_that_has_left_the_file() {
    let node = nodes::one(JOBS, &[]);
    publish(&node, jobs(0..20));
    reconfigure(&node, JOBS, "# none\n");
    until_queue(&node, "jobs", |queue| queue["declared_in"] == "nowhere");
    let admin = Api::of(&node).with_new_key("root", "admin", None);
    let (tenant, name) = (admin.with_new_key("own", "admin", Some("default")), json!({ "name": "jobs" }));
    assert_eq!(tenant.refusal("PUT /queue", &declaration()).0, 403);
    for route in ["DELETE /queue", "DELETE /queue/messages", "POST /queue/replay", "POST /queue/skip"] {
        assert_eq!(tenant.refusal(route, &name).0, 403, "{route}");
        assert_eq!(tenant.refusal(route, &json!({ "name": "unknown" })).0, 404, "{route}");
    }
    assert_eq!(messages(&tenant, "default"), 20);

    admin.ok("DELETE /queue", &json!({ "tenant": "default", "name": "jobs", "force": true }));
    tenant.ok("PUT /queue", &declaration());
    assert_eq!(messages(&tenant, "default"), 0);
}

#[test]
fn a_connector_in_a_file_does_not_take_the_queue_of_its_name() {
    let node = nodes::one("# none\n", &[]);
    let (api, name) = (Api::of(&node), json!({ "name": "jobs" }));
    api.ok("PUT /queue", &declaration());
    publish(&node, jobs(0..20));
    let url = format!("http://{}/", nodes::free_address());
    let filed = format!("[[connector]]\nname = \"jobs\"\nkind = \"http\"\nfilters = [\"a\"]\nurl = \"{url}\"\n");
    reconfigure(&node, "# none\n", &filed);
    node.wait_for_log("an error", |line| line.contains("a queue has the same name"));
    assert_eq!(api.refusal("GET /connector", &name).0, 404);
    assert_eq!(messages(&api, "default"), 20);

    api.ok("DELETE /queue", &json!({ "name": "jobs", "force": true }));
    until("the connector is declared", || api.call("GET /connector", &name).0 == 200);
    assert_eq!(messages(&api, "default"), 0);
}

#[test]
fn no_answer_no_log_and_no_backup_has_a_secret() {
    let url = format!("http://{}/in?token=hush", nodes::free_address());
    let secret = "whsec_hushhushhushhushhushhushhushhush";
    let filed = format!("[[connector]]\nname = \"filed\"\nkind = \"http\"\nfilters = [\"a\"]\nurl = \"{url}\"\n");
    let node = nodes::one(&format!("{filed}secret = \"{secret}\"\n"), &[]);
    let (api, name) = (Api::of(&node), json!({ "name": "hook" }));
    let mut hook = json!({ "name": "hook", "kind": "http", "filters": ["a"], "url": url, "secret": secret });
    (hook["user"], hook["password"], hook["headers"]) = (json!("u"), json!("hush"), json!({ "X-Key": "hush" }));
    api.ok("PUT /connector", &hook);
    api.ok("PUT /connector", &api.ok("GET /connector", &name)["config"]);
    publish(&node, [("a", "1")]);
    ["hook", "filed"].iter().for_each(|name| _ = until_state(&node, name, "retrying", ""));

    let routes = ["/connectors", "/queues", "/changes", "/status"];
    let answers = routes.map(|route| api.ok(&format!("GET {route}"), &json!({})).to_string());
    let trial = api.ok("POST /connector/test", &json!({ "connector": name })).to_string();
    let audit = std::fs::read_to_string(node.dir.join("data/audit.log")).unwrap();
    for text in answers.into_iter().chain([trial, audit, api.ctl(&["backup", "-"], 0)]).chain(node.log_lines()) {
        assert!(!text.contains("hush"), "{text}");
    }
}

#[test]
fn a_backup_has_queues_with_their_messages_and_ids() {
    let (old, new) = (nodes::one("", &[]), nodes::one("", &[]));
    Api::of(&old).ok("PUT /queue", &declaration());
    publish(&old, jobs(0..300));
    let file = old.dir.join("backup").to_string_lossy().into_owned();
    Api::of(&old).ctl(&["backup", &file], 0);
    Api::of(&new).ctl(&["restore", &file], 0);
    let [before, after] = [&old, &new].map(|node| Api::of(node).list("/queue/messages", &json!({ "name": "jobs" })));
    assert!(before.len() == 300 && before == after);
    assert!(Api::of(&new).ctl(&["restore", &file], 1).contains("messages in the queue"));
    publish(&new, jobs(300..310));
    work(&mut [worker(&new, Version::V5, "worker")], 310);
}

#[test]
fn a_restore_adds_only_what_a_queue_lacks() {
    let (old, new) = (nodes::one(JOBS, &[]), nodes::one("", &[]));
    let files = [0..100, 100..300].map(|numbers| {
        let file = old.dir.join(numbers.end.to_string()).to_string_lossy().into_owned();
        publish(&old, numbers.map(|number| ("jobs/a", format!("{number:08000}"))));
        Api::of(&old).ctl(&["backup", &file], 0);
        file
    });
    let restore = |node: &Broker, nth: usize| {
        Api::of(node).ctl(&["restore", &files[nth], "--force"], 0);
        messages(&Api::of(node), "default")
    };
    assert_eq!([restore(&new, 0), restore(&new, 1), restore(&new, 1), restore(&old, 1)], [100, 300, 300, 300]);
    Api::of(&old).ok("DELETE /queue/messages", &json!({ "name": "jobs" }));
    assert_eq!([restore(&old, 0), restore(&new.crash().restart(), 0)], [100, 300]);
}

#[test]
fn the_file_of_a_new_node_holds_only_when_it_is_changed() {
    let (seeds, outdated) = ([cluster::free_address()], JOBS.replace("jobs/#", "old/#"));
    let first = cluster::node(seeds[0], &seeds, JOBS, SECRET);
    let joined = cluster::node(cluster::free_address(), &seeds, &outdated, SECRET);
    for node in [&first, &joined] {
        assert_eq!(until_state(node, "jobs", "waiting", "different ways")["config"]["filters"], json!(["jobs/#"]));
    }
    reconfigure(&joined, "old/#", "new/#");
    until_queue(&first, "jobs", |queue| queue["config"]["filters"] == json!(["new/#"]));
}

#[test]
fn only_a_node_with_the_role_reads_for_a_connector() {
    let (far_side, seeds) = (nodes::one("", &[]), [cluster::free_address()]);
    let mut subscriber = Client::connect(far_side.tcp(), Version::V5, "subscriber");
    subscriber.subscribe("jobs/#", QoS::AtLeastOnce);
    let store = cluster::node(seeds[0], &seeds, "[roles]\nconnector = false\n", SECRET);
    let url = format!("mqtt://{}", far_side.tcp());
    Api::of(&store).ok("PUT /connector", &json!({ "name": "out", "kind": "mqtt", "filters": ["jobs/#"], "url": url }));
    publish(&store, jobs(0..50));
    until_state(&store, "out", "held", "roles.connector");

    let reader = cluster::node(cluster::free_address(), &seeds, "[roles]\ninbox = false\n", SECRET);
    assert!(subscriber.recv_publishes(50).iter().map(|it| job(it).1).eq(0..50));
    let partition = &until_empty(&store, "out")["partitions"][0];
    assert!(partition["node"] == cluster::id(&store) && partition["reader"] == cluster::id(&reader), "{partition}");
}

#[test]
fn a_node_without_a_disk_has_no_queues() {
    let node = nodes::one("[store]\ndurability = \"volatile\"\n", &[]);
    let (status, problem) = Api::of(&node).call("PUT /queue", &declaration());
    assert!(status == 409 && problem["detail"].as_str().unwrap().contains("on disk"), "{problem}");
    assert!(Api::of(&node).list("/queues", &json!({})).is_empty());
}

/// Right after a kill, some partitions have no leader. A backup and a deletion must not overlook them.
#[test]
fn no_partition_is_overlooked_during_an_election() {
    let declared = format!("{JOBS}partitions = 16\n");
    let mut nodes = nodes::three(&declared, &[]);
    publish(&nodes[0], (0..160).map(|number| (format!("jobs/{number}"), "x")));
    nodes.iter().for_each(|node| reconfigure(node, &declared, ""));
    let leader = until_queue(&nodes[0], "jobs", |it| it["declared_in"] == "nowhere")["partitions"][0]["node"].clone();
    let _crashed = nodes.remove(nodes.iter().position(|node| leader == cluster::id(node)).unwrap()).crash();
    let (api, name) = (Api::of(&nodes[0]), json!({ "name": "jobs" }));
    assert_eq!(api.until("DELETE /queue/messages", &name, |_| true)["count"], 160);
}

/// Only a node whose file has the newest declaration may read, and a removed node declares nothing.
#[test]
fn the_files_of_nodes_may_differ_for_a_while() {
    let (old, new) = (Service::new(), Service::new());
    let hook = format!(
        "[[connector]]\nname = \"hook\"\nkind = \"http\"\nfilters = [\"jobs/#\"]\nurl = \"http://{}\"\n",
        old.address
    );
    let mut nodes = nodes::three(&hook, &[]);
    reconfigure(&nodes[2], &old.address.to_string(), &new.address.to_string());
    let changed = cluster::id(&nodes[2]);
    until_queue(&nodes[0], "hook", |queue| items(&queue["partitions"]).iter().all(|it| it["reader"] == changed));
    publish(&nodes[0], jobs(0..40));
    until_empty(&nodes[0], "hook");
    until_state(&nodes[0], "hook", "running", "declared in different ways");
    assert_eq!((old.requests().len(), new.requests().len()), (0, 40));

    let _crashed = nodes.remove(2).crash();
    Api::of(&nodes[0]).until("POST /nodes/remove", &json!({ "node": changed, "lost": true }), |_| true);
    until_queue(&nodes[1], "hook", |queue| queue["state"] == "running" && queue["problem"].is_null());
    publish(&nodes[0], jobs(0..1));
    until("the remaining files hold", || !old.requests().is_empty());
}

/// The partitions of the backup are read beside the new ones, and have room for dead letters.
#[test]
fn a_backup_is_restored_into_another_layout() {
    let service = Service::new();
    service.answer(|request| if request.json()["payload"] == "7" { 400 } else { 200 });
    let hook = |keys| {
        format!("{}kind = \"http\"\nurl = \"http://{}\"\n{keys}", JOBS.replace("queue", "connector"), service.address)
    };
    let (old, new) = (nodes::one(&hook("paused = true"), &[]), nodes::one(&hook("partitions = 2"), &[]));
    publish(&old, jobs(0..40));
    let file = old.dir.join("backup").to_string_lossy().into_owned();
    Api::of(&old).ctl(&["backup", &file], 0);
    Api::of(&new).ctl(&["restore", &file], 0);
    Api::of(&new).ctl(&["connector", "resume", "--all"], 0);
    until_queue(&new, "jobs", |queue| queue["messages"] == 0 && queue["dead_letters"] == 1);
    assert_eq!(service.messages().len(), 39);
}

#[test]
fn at_a_quota_a_queue_is_declared_whole_or_not_at_all() {
    let quota = "[tenant_defaults.quota]\ntotal_persistent_subscriptions = 3\n";
    let divided = format!("[tenant_defaults]\nquota_scope = \"cluster\"\n{quota}");
    for nodes in [vec![nodes::one(quota, &[])], nodes::three(&divided, &[])] {
        let api = Api::of(&nodes[0]);
        let (status, answer) = api.call("PUT /queue", &declaration());
        assert!(status == 409 && answer.to_string().contains("total_persistent_subscriptions"), "{answer}");
        assert_eq!(api.refusal("GET /queue", &json!({ "name": "jobs" })).0, 404);

        let with = |filters: &[&str]| json!({ "name": "jobs", "filters": filters, "partitions": 3 });
        api.ok("PUT /queue", &with(&["old/#"]));
        api.ok("PUT /queue", &with(&["jobs/#"]));
        assert_eq!(api.refusal("PUT /queue", &with(&["a/#", "b/#"])).0, 409);
        publish(&nodes[0], jobs(0..40));
        assert_eq!(messages(&api, "default"), 40);
    }
    let from_file = nodes::one(&format!("{}{JOBS}", quota.replace('3', "1")), &[]);
    publish(&from_file, jobs(0..40));
    assert_eq!(messages(&Api::of(&from_file), "default"), 40);
}

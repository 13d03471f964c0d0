//! What crosses from one shard to another: publishes that wait for it, groups with members on both.

use super::*;
use bifro_core::ids::PublisherKey;
use bifro_core::message::MessageView;
use bifro_core::ports::{Completion, DuePublish};
use bifro_core::tenant::DEFAULT_TENANT;

fn two() -> Node {
    Node::new(Setup { shards: 2, ..Setup::default() })
}

#[test]
fn a_publish_that_another_shard_does_not_accept_in_time_fails_with_0x83_and_is_forgotten() {
    let mut node = two();
    let (publisher, subscriber) = (node.client(0, "p"), node.client(1, "s"));
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    node.publish(publisher, "t", b"first", Some(1));
    node.settle();
    assert_eq!(node.hear(publisher), ["PUBACK 1 0x00 SUCCESS"]);
    node.deaf = Some(1);
    node.publish(publisher, "t", b"stuck", Some(2));
    node.settle();
    assert!(node.hear(publisher).is_empty(), "nobody has taken it over");
    node.advance(Duration::from_secs(6));
    assert_eq!(node.hear(publisher), ["PUBACK 2 0x83 IMPLEMENTATION_SPECIFIC_ERROR"]);
    assert_eq!(node.metrics(0).publish_timeouts.read(), 1);
    node.deaf = None;
    node.settle();
    assert!(node.hear(publisher).is_empty(), "one answer per publish");
    assert!(node.brokers[0].is_idle());
}

#[test]
fn a_client_that_leaves_with_publishes_under_way_leaves_nothing_in_the_table() {
    let mut node = two();
    let (publisher, subscriber) = (node.client(0, "p"), node.client(1, "s"));
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    node.deaf = Some(1);
    for n in 1..=30 {
        node.publish(publisher, "t", b"x", Some(n));
    }
    node.end(publisher);
    node.settle();
    node.deaf = None;
    node.settle();
    node.advance(Duration::from_secs(6));
    assert!(node.brokers[0].is_idle());
    assert!(node.brokers.iter().all(|broker| broker.hub.services.requests.is_empty()));
}

#[test]
fn messages_of_one_topic_stay_in_order_while_its_receivers_are_asked_for() {
    let mut node = two();
    let publisher = node.client(0, "p");
    for topic in ["a", "b", "c", "d"] {
        let subscriber = node.client(1, topic);
        node.subscribed(subscriber, topic, QoS::AtMostOnce);
        for n in 0..20 {
            node.publish(publisher, topic, format!("{n}").as_bytes(), None);
        }
        node.settle();
        let expected: Vec<_> = (0..20).map(|n| format!("PUBLISH q0 {topic}={n}")).collect();
        assert_eq!(node.hear(subscriber), expected);
    }
}

/// [MQTT5-4.8.2]
#[test]
fn a_group_prefers_members_with_credit_wherever_they_are_and_loses_nothing_when_none_has() {
    let mut node = two();
    let publisher = node.client(0, "p");
    // Receive Maximum 2.
    let members = [
        node.client_with(0, Version::V5, "m0", &[0x21, 0, 2], 0),
        node.client_with(1, Version::V5, "m1", &[0x21, 0, 2], 0),
    ];
    for member in members {
        node.subscribed(member, "$share/g/t", QoS::AtLeastOnce);
    }
    for n in 1..=4 {
        node.publish(publisher, "t", format!("{n}").as_bytes(), Some(n));
        node.settle();
    }
    let heard = members.map(|member| node.hear(member));
    assert_eq!(heard.clone().map(|heard| heard.len()), [2, 2], "{heard:?}");
    for n in 5..=10 {
        node.publish(publisher, "t", format!("{n}").as_bytes(), Some(n));
    }
    node.settle();
    assert_eq!(node.hear(publisher).len(), 10, "each was taken over");
    // Those that wait come when there is room, to whichever member they wait for.
    let mut rest = 0;
    for _ in 0..10 {
        for member in members {
            for id in 1..=20 {
                node.puback(member, id);
            }
            node.settle();
            rest += node.hear(member).len();
        }
    }
    assert_eq!(rest, 6);
}

/// [MQTT5-4.8.2-4]
#[test]
fn what_a_departed_member_had_not_acknowledged_goes_to_another_and_never_back_to_it() {
    for ordered in [false, true] {
        let mut node = two();
        let publisher = node.client(0, "p");
        let members = [node.client(0, "m0"), node.client(1, "m1")];
        let filter = if ordered { "$oshare/g/t" } else { "$share/g/t" };
        for member in members {
            node.subscribed(member, filter, QoS::AtLeastOnce);
        }
        for n in 1..=6 {
            node.publish(publisher, "t", format!("{n}").as_bytes(), Some(n));
        }
        node.settle();
        let heard = members.map(|member| node.hear(member).len());
        assert_eq!(heard[0] + heard[1], 6);
        let leaves = usize::from(heard[1] > heard[0]);
        node.end(members[leaves]);
        node.settle();
        assert_eq!(node.hear(members[1 - leaves]).len(), heard[leaves], "ordered: {ordered}");
    }
}

#[test]
fn a_tenants_settings_after_a_reload_are_not_undone_by_a_peer_that_met_it_before() {
    let mut node = two();
    let old = node.registry.all()[0].clone();
    let tenant = TenantSettings { topic_levels_max: 3, ..TenantSettings::default() };
    let tenants = node.registry.reload(Arc::new(OnePolicy(tenant)));
    let reload = Arc::new(Reload { authorizer: Arc::new(Except("")), tenants, revoked: Arc::default() });
    node.command(|| Command::Reload(reload.clone()));
    node.brokers[1].handle_peer(ShardId(0), ShardMessage::Tenant(old.clone()));
    assert_eq!(node.brokers[1].hub.clients.tenants.ctx(old.idx).settings.topic_levels_max, 3);
}

/// Shard 0 is starting, and has found a will that an earlier process left.
fn recover_will(node: &mut Node) {
    node.brokers[0].early = Some(Vec::new());
    let client = Arc::new(ClientInfo {
        tenant: DEFAULT_TENANT.into(),
        user: "".into(),
        client_id: "mortal".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: Box::default(),
        expires_at: None,
        credentials: Default::default(),
    });
    let will = MessageView::new("will", b"bye", QoS::AtLeastOnce, PublisherKey(0)).to_message();
    node.brokers[0].handle_completion(Completion::Due(DuePublish::Will { client, will, stored: None }));
    node.settle();
}

/// The routes of sessions that an earlier process left come from their own shards, and this one may be ready before.
#[test]
fn a_will_that_is_due_at_the_start_waits_until_all_shards_know_their_receivers() {
    let mut node = two();
    let subscriber = node.client(1, "s");
    recover_will(&mut node);
    node.subscribed(subscriber, "will", QoS::AtMostOnce);
    assert!(node.hear(subscriber).is_empty());
    node.brokers[0].publish_early();
    node.settle();
    assert_eq!(node.hear(subscriber), ["PUBLISH q0 will=bye"]);
}

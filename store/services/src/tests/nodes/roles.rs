//! Nodes with some roles only. One without retained messages asks a retain node. Without inbox nodes there are no
//! sessions.

use super::replicas::set;
use super::*;
use bifro_core::ports::PortError;
use bifro_core::roles::Roles;
use bifro_core::traffic::{Rule, Service};

/// Three nodes, of which these do not have the role.
fn without(seed: u64, role: Roles, nodes: &[usize]) -> Cluster {
    let mut cluster = Cluster::new(seed, 3);
    for &node in nodes {
        cluster.duties[node].roles = Roles::ALL.without(role);
    }
    cluster.announce_nodes();
    cluster.run_until_idle();
    cluster
}

fn messages(cluster: &Cluster, node: usize) -> u64 {
    cluster.nodes[node].metrics.iter().map(|metrics| metrics.retained_messages.read()).sum()
}

#[test]
fn a_node_without_copies_sets_and_finds_retained_messages_on_those_that_have_them() {
    for seed in 0..20 {
        let mut cluster = without(seed, Roles::RETAIN, &[1]);
        let topics: Vec<String> = (0..6).map(|n| format!("t/{n}")).collect();
        for topic in &topics {
            let req = cluster.retain(1, 1, topic, "some words");
            while !cluster.completed(1).iter().any(set(req)) {
                assert!(cluster.step(), "it is answered");
            }
        }
        let all: Vec<String> = topics.iter().map(|topic| format!("{topic}=some words")).collect();
        for node in 0..3 {
            assert_eq!(cluster.retained(node), all, "node {node}");
        }
        assert_eq!((messages(&cluster, 0), messages(&cluster, 1), messages(&cluster, 2)), (6, 0, 6));
        cluster.retain(0, 0, "t/3", "");
        cluster.run_until_idle();
        cluster.retain(1, 0, "t/4", "other words");
        cluster.run_until_idle();
        let found = cluster.retained(1);
        assert_eq!((found.len(), &*found[3]), (5, "t/4=other words"));
        let is_done = |services: &RangeServices| services.retain.is_idle();
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(is_done));
    }
}

#[test]
fn the_group_that_a_rule_names_is_asked_for_a_tenant_s_retained_messages_while_it_can_be() {
    for wanted in [0, 2] {
        let mut cluster = without(1, Roles::RETAIN, &[1]);
        let weights = "near".parse().expect("weights");
        let rule = Rule { service: Service::Retain, prefix: "".into(), weights };
        let place = "groups=near".parse().expect("a place");
        let places = [(NodeId(wanted as u64 + 100), place)].into();
        cluster.traffic = Arc::new(Traffic { rules: [rule].into(), places });
        cluster.announce_nodes();
        cluster.run_until_idle();
        let asked = |cluster: &Cluster| {
            let busy = cluster.links.iter().find(|((from, ..), link)| *from == 1 && !link.there.is_empty());
            busy.map(|((_, _, to), _)| *to)
        };
        cluster.find(1);
        assert_eq!(asked(&cluster), Some(wanted));
        cluster.run_until_idle();
        cluster.kill(wanted);
        cluster.run_until_idle();
        cluster.find(1);
        assert_eq!(asked(&cluster), Some(2 - wanted), "no node of the group lives");
    }
}

#[test]
fn whatever_becomes_of_the_node_that_is_asked_another_one_answers() {
    for seed in 0..40 {
        let mut cluster = without(seed, Roles::RETAIN, &[1]);
        for topic in ["a", "b", "c"] {
            cluster.retain(0, 0, topic, "kept");
        }
        cluster.run_until_idle();
        let (found, kept) = (cluster.find(1), cluster.retain(1, 0, "d", "kept"));
        for _ in 0..cluster.pick(12) {
            cluster.step();
        }
        let asked = if seed % 2 == 0 { 0 } else { 2 };
        if seed % 3 == 0 {
            cluster.kill(asked);
        } else {
            let keys: Vec<_> =
                cluster.links.keys().copied().filter(|&(from, _, to)| from == 1 && to == asked).collect();
            for key in keys {
                cluster.cut(key);
                cluster.notice(key);
            }
        }
        cluster.run_until_idle();
        cluster.advance(LINK_LAPSE.as_secs());
        let completed = cluster.completed(1);
        assert!(completed.iter().any(set(kept)), "seed {seed}");
        let found = completed.iter().find_map(|completion| match completion {
            Completion::Retain(req, RetainAnswer::Found { messages, .. }) if *req == found => Some(messages.len()),
            _ => None,
        });
        assert!(found.is_some_and(|found| found == 3 || found == 4), "seed {seed}: {found:?}");
        assert_eq!(cluster.retained(1).len(), 4);
    }
}

#[test]
fn with_nobody_to_ask_for_long_nothing_is_set_or_found() {
    let mut cluster = without(1, Roles::RETAIN, &[0, 1, 2]);
    let (found, kept) = (cluster.find(1), cluster.retain(1, 0, "a", "lost"));
    cluster.run_until_idle();
    assert!(cluster.completed(1).is_empty(), "somebody may come");
    (0..12).for_each(|_| cluster.advance_by(Duration::from_millis(500)));
    let completed = cluster.completed(1);
    let is_refused = |of: &Completion| matches!(of, Completion::Retain(req, RetainAnswer::Set(Err(PortError::Unavailable))) if *req == kept);
    assert!(completed.iter().any(is_refused), "{completed:?}");
    let is_empty = |of: &Completion| matches!(of, Completion::Retain(req, RetainAnswer::Found { messages, .. }) if *req == found && messages.is_empty());
    assert!(completed.iter().any(is_empty), "{completed:?}");
    let (found, kept) = (cluster.find(1), cluster.retain(1, 0, "a", "in time"));
    cluster.duties[2].roles = Roles::ALL;
    cluster.announce_nodes();
    cluster.run_until_idle();
    let completed = cluster.completed(1);
    assert!(completed.iter().any(set(kept)), "{completed:?}");
    assert!(
        completed.iter().any(|of| matches!(of, Completion::Retain(req, RetainAnswer::Found { .. }) if *req == found)),
        "{completed:?}"
    );
}

/// Connects a persistent session on the first node. `None` if it waits.
fn attach(cluster: &mut Cluster) -> Option<Result<(), PortError>> {
    let (req, client, conn) = (cluster.nodes[0].req(), client("c"), conn(ShardId(0), 1));
    cluster.call(0, ShardId(0), |services, now, tenant| {
        let terms = AttachTerms { clean_start: false, expiry_s: 60, will: None };
        services.attach(now, req, conn, &client, tenant, terms);
    });
    cluster.run_until_idle();
    cluster.completed(0).into_iter().find_map(|completion| match completion {
        Completion::Inbox(Asker::Request(of), InboxAnswer::Attached(result)) if of == req => Some(result.map(|_| ())),
        _ => None,
    })
}

/// From now on, the first node takes its ranges for replicated ones. They never get a leader.
fn follow_leaders(cluster: &mut Cluster) {
    let tenant = cluster.nodes[0].tenant.clone();
    let fatal = Arc::new(|reason: &str| panic!("{reason}"));
    cluster.nodes[0].shards[0].follow_leaders(Arc::new(move |_| tenant.clone()), fatal, Arc::default());
}

#[test]
fn persistent_sessions_are_refused_while_no_node_may_have_them() {
    let mut cluster = without(1, Roles::INBOX, &[0, 1, 2]);
    assert_eq!(attach(&mut cluster), Some(Ok(())), "where no range is replicated, each node has its own sessions");
    follow_leaders(&mut cluster);
    assert_eq!(attach(&mut cluster), Some(Err(PortError::Unavailable)));
    cluster.duties[2] = Duties { is_draining: true, ..Duties::default() };
    cluster.announce_nodes();
    assert_eq!(attach(&mut cluster), None, "one that is to go has them until others come, so a leader is awaited");
}

#[test]
fn after_a_long_split_a_connect_waits_for_the_leader_again() {
    let mut cluster = without(1, Roles::INBOX, &[0]);
    follow_leaders(&mut cluster);
    cluster.set_views(|_, _| false);
    for _ in 0..2 {
        assert_eq!(attach(&mut cluster), None);
        cluster.advance(11);
        assert_eq!(attach(&mut cluster), Some(Err(PortError::Unavailable)), "no leader has come");
        cluster.announce_nodes();
    }
}

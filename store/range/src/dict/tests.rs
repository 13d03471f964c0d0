//! The owner table: takeovers in every order, with exact effects.

use super::*;
use crate::limits::LOSS_REMEMBERED_FOR;
use alloc::sync::Arc;
use alloc::vec;
use bifro_core::client::{Transport, Version};
use bifro_core::ids::{ShardId, Slot, TenantIdx};
use core::time::Duration;

const CLIENT: TenantKeyRef<'static> = TenantKeyRef { tenant: TenantIdx(0), name: "c" };

/// A client with the id of [`CLIENT`]; each connection has an identity of its own.
fn client() -> Client {
    client_of("ann")
}

fn client_of(user: &str) -> Client {
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: user.into(),
        client_id: CLIENT.name.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

fn conn(index: u32) -> ConnRef {
    ConnRef { node: NodeIdx::HERE, shard: ShardId(0), slot: Slot { index, generation: 0 } }
}

fn at(millis: u64) -> Instant {
    Instant::from_micros(millis * 1_000)
}

fn registered(index: u32) -> DictAnswer {
    DictAnswer::Registered { conn: conn(index), req: ReqId(u64::from(index)) }
}

fn kicked(index: u32) -> DictAnswer {
    DictAnswer::Kick { conn: conn(index) }
}

#[derive(Default)]
struct Driven {
    table: OwnerTable,
}

impl Driven {
    fn register(&mut self, millis: u64, index: u32) -> Vec<DictAnswer> {
        self.register_of("ann", millis, index)
    }

    fn register_of(&mut self, user: &str, millis: u64, index: u32) -> Vec<DictAnswer> {
        let (mut effects, client) = (vec![], client_of(user));
        self.table.register(at(millis), CLIENT.tenant, &client, conn(index), ReqId(u64::from(index)), &mut effects);
        self.table.validate();
        effects
    }

    fn unregister_of(&mut self, user: &str, millis: u64, index: u32) -> Vec<DictAnswer> {
        let mut effects = vec![];
        self.table.unregister(at(millis), CLIENT.tenant, &client_of(user), conn(index), &mut effects);
        self.table.validate();
        effects
    }

    fn unregister(&mut self, millis: u64, index: u32) -> Vec<DictAnswer> {
        self.unregister_of("ann", millis, index)
    }

    fn timeout(&mut self, millis: u64) -> Vec<DictAnswer> {
        let mut effects = vec![];
        self.table.handle_timeout(at(millis), &mut effects);
        self.table.validate();
        effects
    }
}

#[test]
fn the_first_to_come_owns_at_once_and_leaves_nothing_behind() {
    let mut dict = Driven::default();
    assert_eq!(dict.register(0, 1), [registered(1)]);
    assert_eq!(dict.table.owner(CLIENT), Some(conn(1)));
    assert_eq!(dict.unregister(1, 1), []);
    assert!(dict.table.is_empty());
    assert_eq!(dict.table.next_timeout(), None);
}

/// [MQTT-3.1.4-2] [MQTT5-3.1.4-3]
#[test]
fn a_second_connection_waits_until_the_kicked_owner_has_gone() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    assert_eq!(dict.register(10, 2), [kicked(1)]);
    assert_eq!(dict.table.owner(CLIENT), Some(conn(1)), "not before the first has gone");
    assert_eq!(dict.unregister(20, 1), [registered(2)]);
    assert_eq!(dict.table.next_timeout(), None);
}

#[test]
fn those_who_wait_are_served_in_order_and_each_is_kicked_as_soon_as_it_owns() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    assert_eq!(dict.register(1, 2), [kicked(1)]);
    assert_eq!(dict.register(2, 3), []);
    assert_eq!(dict.unregister(3, 1), [registered(2), kicked(2)]);
    assert_eq!(dict.unregister(4, 2), [registered(3)]);
    assert_eq!(dict.unregister(5, 3), []);
    assert!(dict.table.is_empty());
}

#[test]
fn a_repeated_registration_does_not_kick_its_own_connection() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    assert_eq!(dict.register(1, 2), [kicked(1)]);
    assert_eq!(dict.register(2, 2), []);
    assert_eq!(dict.unregister(3, 1), [registered(2)]);
}

#[test]
fn an_owner_that_does_not_go_is_succeeded_at_its_deadline_and_ignored_afterwards() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.register(100, 2);
    assert_eq!(dict.table.next_timeout(), Some(at(100) + TAKEOVER_DEADLINE));
    assert_eq!(dict.timeout(5_099), []);
    assert_eq!(dict.timeout(5_100), [registered(2)]);
    assert_eq!(dict.unregister(6_000, 1), [], "too late to matter");
    assert_eq!(dict.table.owner(CLIENT), Some(conn(2)));
}

#[test]
fn a_connection_that_only_waits_leaves_the_queue_by_unregistering() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.register(1, 2);
    dict.register(2, 3);
    assert_eq!(dict.unregister(3, 2), []);
    assert_eq!(dict.unregister(4, 1), [registered(3)]);
}

#[test]
fn an_owner_nobody_waits_for_any_more_stays_and_is_kicked_again_later() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.register(1, 2);
    dict.unregister(2, 2);
    assert_eq!(dict.timeout(6_000), []);
    assert_eq!(dict.table.owner(CLIENT), Some(conn(1)));
    assert_eq!(dict.register(7_000, 3), [kicked(1)]);
}

#[test]
fn a_deadline_is_renewed_for_each_successor() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.register(0, 2);
    dict.register(0, 3);
    assert_eq!(dict.timeout(5_000), [registered(2), kicked(2)]);
    assert_eq!(dict.table.next_timeout(), Some(at(5_000) + TAKEOVER_DEADLINE));
    assert_eq!(dict.timeout(10_000), [registered(3)]);
    assert_eq!(dict.table.next_timeout(), None);
}

#[test]
fn registering_again_changes_nothing() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    assert_eq!(dict.register(1, 1), [registered(1)]);
    assert_eq!(dict.table.len(), 1);
}

#[test]
fn beyond_the_limit_the_longest_waiting_is_kicked_unserved() {
    let mut dict = Driven::default();
    dict.register(0, 0);
    let last = u32::try_from(TAKEOVERS_WAITING_MAX).unwrap();
    for index in 1..=last {
        dict.register(0, index);
    }
    assert_eq!(dict.register(0, last + 1), [kicked(1)]);
    assert_eq!(dict.unregister(1, 0), [registered(2), kicked(2)]);
}

#[test]
fn tenants_do_not_share_client_ids() {
    let (mut dict, mut effects) = (OwnerTable::default(), vec![]);
    dict.register(at(0), CLIENT.tenant, &client(), conn(1), ReqId(1), &mut effects);
    dict.register(at(0), TenantIdx(1), &client(), conn(2), ReqId(2), &mut effects);
    assert_eq!(effects, [registered(1), registered(2)]);
    assert_eq!(Duration::from_secs(5), TAKEOVER_DEADLINE);
}

/// A connection of another node.
fn far(index: u32) -> ConnRef {
    ConnRef { node: NodeIdx(1), ..conn(index) }
}

impl Driven {
    /// Registers a connection that owned its client id on another node.
    fn reregister(&mut self, conn: ConnRef) -> Vec<DictAnswer> {
        let mut effects = vec![];
        self.table.reregister(CLIENT.tenant, &client(), conn, &mut effects);
        self.table.validate();
        effects
    }

    fn lose(&mut self, millis: u64) -> Vec<DictAnswer> {
        let mut effects = vec![];
        self.table.remove_node(at(millis), far(0).node, &mut effects);
        self.table.validate();
        effects
    }
}

#[test]
fn a_client_that_has_moved_to_a_node_which_was_lost_stays_there_when_that_is_back() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.lose(10);
    assert_eq!(dict.reregister(far(2)), [kicked(1)], "it has left this connection behind");
    assert_eq!(dict.table.owner(CLIENT), Some(far(2)));
    assert_eq!(dict.unregister(20, 1), [], "too late to matter");
    assert_eq!(dict.reregister(conn(1)), [kicked(1)]);
}

#[test]
fn a_client_that_has_moved_here_since_a_node_was_lost_stays_here() {
    let mut dict = Driven::default();
    dict.lose(0);
    dict.register(10, 1);
    assert_eq!(dict.reregister(far(2)), [DictAnswer::Kick { conn: far(2) }]);
    let mut dict = Driven::default();
    dict.reregister(far(2));
    dict.register(0, 1);
    assert_eq!(dict.lose(10), [registered(1)], "it has waited for the one that was lost");
    assert_eq!(dict.reregister(far(2)), [DictAnswer::Kick { conn: far(2) }]);
}

/// This node may have been paused while the others continued. It has declared no node dead, but was out of sync.
#[test]
fn a_node_counts_as_lost_anew_only_after_a_full_sync() {
    let mut dict = Driven::default();
    dict.table.set_synced(at(0), far(0).node, false);
    dict.table.set_synced(at(1), far(0).node, true);
    dict.register(10, 1);
    dict.table.set_synced(at(2_000), far(0).node, false);
    assert_eq!(dict.reregister(far(2)), [DictAnswer::Kick { conn: far(2) }], "it may be from before the first loss");
    dict.table.set_synced(at(3_000), far(0).node, true);
    dict.table.set_synced(at(20_000), far(0).node, false);
    assert_eq!(dict.reregister(far(3)), [kicked(1)], "it would have been told before");
}

#[test]
fn a_client_that_has_connected_again_on_a_lost_node_keeps_its_new_connection() {
    let mut dict = Driven::default();
    dict.reregister(far(1));
    dict.table.set_synced(at(0), far(0).node, false);
    assert_eq!(dict.reregister(far(2)), [DictAnswer::Kick { conn: far(1) }]);
}

#[test]
fn a_loss_is_forgotten_in_time() {
    let mut dict = Driven::default();
    dict.register(0, 1);
    dict.lose(0);
    let forgotten_at = at(0) + LOSS_REMEMBERED_FOR;
    assert_eq!(dict.table.next_timeout(), Some(forgotten_at));
    assert_eq!(dict.timeout(3_600_000), []);
    assert_eq!(dict.table.next_timeout(), None);
    assert_eq!(dict.reregister(far(2)), [DictAnswer::Kick { conn: far(2) }]);
}

#[test]
fn users_with_the_same_client_id_do_not_kick_each_other() {
    let mut dict = Driven::default();
    assert_eq!(dict.register_of("ann", 0, 1), [registered(1)]);
    assert_eq!(dict.register_of("bob", 0, 2), [registered(2)]);
    assert_eq!(dict.register_of("", 0, 3), [registered(3)]);
    assert_eq!(dict.register_of("bob", 1, 4), [kicked(2)], "one connection for each");
    assert_eq!(dict.unregister_of("ann", 2, 1), []);
    assert_eq!(dict.register_of("bob", 3, 5), [], "bob's third waits behind the second, though the client id is free");
    assert_eq!(dict.unregister_of("bob", 4, 2), [registered(4), kicked(4)]);
    assert_eq!(dict.unregister_of("bob", 5, 4), [registered(5)]);
    assert_eq!(dict.register_of("ann", 6, 6), [registered(6)]);
    assert_eq!(dict.table.owners_of(CLIENT.tenant, CLIENT.name), [6, 3, 5].map(conn));
    assert_eq!(dict.table.owners_of(CLIENT.tenant, ""), []);
    for (user, index) in [("bob", 5), ("", 3), ("ann", 6)] {
        assert_eq!(dict.unregister_of(user, 7, index), []);
    }
    assert!(dict.table.is_empty() && dict.table.per_user_keys.is_empty());
}

#[test]
fn users_who_name_their_client_ids_again_keep_them_side_by_side() {
    let (mut dict, mut effects) = (Driven::default(), vec![]);
    for (user, index) in [("ann", 1), ("bob", 2), ("ann", 1), ("bob", 2)] {
        dict.table.reregister(CLIENT.tenant, &client_of(user), conn(index), &mut effects);
    }
    assert_eq!(effects, []);
    dict.table.reregister(CLIENT.tenant, &client_of("bob"), conn(3), &mut effects);
    assert_eq!(effects, [kicked(3)]);
}

#[test]
fn whoever_comes_takes_over_a_client_id_that_belongs_to_nobody() {
    let mut dict = Driven::default();
    dict.table.share(CLIENT.tenant, true);
    dict.register_of("ann", 0, 1);
    assert_eq!(dict.register_of("bob", 1, 2), [kicked(1)]);
    assert_eq!(dict.unregister_of("ann", 2, 1), [registered(2)]);
}

#[test]
fn a_kick_that_was_lost_with_a_link_is_repeated_when_the_owner_registers_again() {
    let mut driven = Driven::default();
    assert_eq!(driven.register(0, 1), [registered(1)]);
    assert_eq!(driven.register(1, 2), [kicked(1)]);
    assert_eq!(driven.register(2, 1), [registered(1), kicked(1)], "the answer was lost as well");
    let mut effects = vec![];
    driven.table.reregister(CLIENT.tenant, &client(), conn(1), &mut effects);
    assert_eq!(effects, [kicked(1)]);
    assert_eq!(driven.unregister(3, 1), [registered(2)]);
}

#[test]
fn a_connection_that_another_node_has_granted_replaces_an_outdated_takeover() {
    let (mut dict, mut effects) = (Driven::default(), vec![]);
    (1..=3).for_each(|index| _ = dict.register(0, index));
    dict.table.supersede(at(10), CLIENT.tenant, &client(), conn(3), |_| true, &mut effects);
    assert_eq!(
        (effects, dict.table.owner(CLIENT), dict.table.next_timeout()),
        (vec![kicked(2), kicked(1)], Some(conn(3)), None)
    );
    let mut effects = vec![];
    dict.table.supersede(at(20), CLIENT.tenant, &client(), conn(1), |_| false, &mut effects);
    assert_eq!(effects, [kicked(1)]);
}

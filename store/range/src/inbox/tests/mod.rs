//! Exact effects of the inbox machine, driven without any other.

mod dates;
mod delayed;
mod disk;
mod durable;
mod leadership;
mod lifecycle;
mod operating;
mod partitions;
mod queueing;
mod rest;
mod subscribing;
mod users;

use super::*;
use crate::dist::Route;
use crate::key::ReplyTo;
use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::client::{Client, ClientInfo, Transport, Version};
use bifro_core::ids::{
    ConnRef, InboxSeq, NodeIdx, PublisherKey, RangeIdx, ReqId, ShardId, Slot, TenantIdx, publisher_key,
};
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::ports::{
    AttachTerms, Attached, DetachState, DuePublish, InboxAnswer, InboxMessage, OwnerRef, Receiver, SubOptions,
};
use bifro_core::settings::{Quota, QuotaLimits, Resource, TenantSettings};
use bifro_core::span::Priority;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;

const SEED: u64 = 7;
const TO: ReplyTo = ReplyTo { node: NodeIdx::HERE, shard: ShardId(1), announcement: 0, req: ReqId(1) };

const QOS0: SubOptions = SubOptions {
    qos: QoS::AtMostOnce,
    no_local: false,
    retain_as_published: false,
    subscription_id: None,
    check_deliveries: false,
};
const QOS1: SubOptions = SubOptions { qos: QoS::AtLeastOnce, ..QOS0 };
const QOS2: SubOptions = SubOptions { qos: QoS::ExactlyOnce, ..QOS0 };

fn at(secs: u64) -> Instant {
    Instant::from_micros(secs * 1_000_000)
}

fn applicant(conn: ConnRef) -> Applicant {
    Applicant { conn, id: None, is_reported: false }
}

fn conn(index: u32) -> ConnRef {
    ConnRef { node: NodeIdx::HERE, shard: ShardId(1), slot: Slot { index, generation: 0 } }
}

fn client(id: &str) -> Client {
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: "".into(),
        client_id: id.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

fn message(payload: &str, qos: QoS) -> Arc<Message> {
    message_with(payload, qos, None, PublisherKey(1))
}

fn message_with(payload: &str, qos: QoS, expiry_at: Option<Instant>, publisher: PublisherKey) -> Arc<Message> {
    let payload = payload.as_bytes();
    MessageView { retain: true, expiry_at, ..MessageView::new("a/b", payload, qos, publisher) }.to_message()
}

/// A one-line summary of an effect.
fn line(effect: &InboxEffect) -> String {
    let text = |message: &Message| String::from_utf8(message.payload().to_owned()).unwrap();
    match effect {
        InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached))) => format!("attached present={}", attached.present),
        InboxEffect::Answer(_, InboxAnswer::Attached(Err(refusal))) => format!("attach refused {refusal:?}"),
        InboxEffect::Publish(DuePublish::Delayed(_))
        | InboxEffect::ReadDelayed { .. }
        | InboxEffect::DelayedDone { .. } => "delayed".into(),
        InboxEffect::Resume { .. } => "attached when settled".into(),
        InboxEffect::Answer(_, InboxAnswer::Done(result)) => format!("done: {result:?}"),
        InboxEffect::Answer(_, InboxAnswer::Found { groups, given }) if given.is_empty() => format!("found {groups:?}"),
        InboxEffect::Answer(_, InboxAnswer::Found { groups, given }) => {
            let given: Vec<_> = given.iter().map(|given| (given.group, given.nonce)).collect();
            format!("found {groups:?}, given {given:?}")
        }
        InboxEffect::Answer(_, InboxAnswer::Detached) => "detached".into(),
        InboxEffect::Answer(_, InboxAnswer::Subscribed(result)) => {
            format!("subscribed {:?}", result.map(|answer| answer.existed))
        }
        InboxEffect::Answer(_, InboxAnswer::Unsubscribed { existed }) => format!("unsubscribed {existed}"),
        InboxEffect::Inserted { result, .. } => format!("inserted {result:?}"),
        InboxEffect::Tell(conn, _, InboxAnswer::Push(messages)) => {
            let each = messages.iter().map(|m| {
                let seq = m.seq.map_or("-".into(), |seq| format!("{}", seq.0));
                format!("{seq}:{}", text(&m.message))
            });
            format!("push {} {}", conn.slot.index, each.collect::<Vec<_>>().join(" "))
        }
        InboxEffect::Fetch { priority: Priority::Urgent, .. } => "fetch".into(),
        InboxEffect::Fetch { priority: Priority::Bulk, .. } => "fetch more".into(),
        InboxEffect::Fetch { .. } => "fetch in the background".into(),
        InboxEffect::PagePushed { .. } => unreachable!("only the owner of a table adds it"),
        InboxEffect::Tell(_, _, InboxAnswer::Backlog { begins_at }) => format!("backlog from {}", begins_at.0),
        InboxEffect::ReadChunks { .. } => "read chunks".into(),
        InboxEffect::Tell(conn, _, InboxAnswer::Lost) => format!("lost {}", conn.slot.index),
        InboxEffect::AddRoute(route) => format!("add route {}", route.filter.filter),
        InboxEffect::RemoveRoute(route) => format!("remove route {}", route.filter.filter),
        InboxEffect::Mark { route, is_away, .. } => format!("mark {} away={is_away}", route.filter.filter),
        InboxEffect::Publish(DuePublish::Will { client, will, .. }) => {
            format!("will of {}: {}", client.user, text(will))
        }
        InboxEffect::Publish(DuePublish::HandBack(it)) => format!("redeliver {} {}", it.filter, text(&it.message)),
        InboxEffect::Publish(DuePublish::Loss { connection, .. }) => format!("report {connection:?}"),
        InboxEffect::Answer(_, InboxAnswer::AskAgain) => "ask again".into(),
        InboxEffect::Answer(_, answer) | InboxEffect::Tell(.., answer) => format!("{answer:?}"),
        InboxEffect::Behind { .. } => "behind".into(),
        InboxEffect::CaughtUp { to } => format!("{} go on", to.len()),
        InboxEffect::Event(event) => format!("event {}", event.kind.name()),
    }
}

/// A table with one tenant, and the state of its requests.
struct Driven {
    table: InboxTable,
    tenant: TenantCtx,
    now: Instant,
    /// The result of the last attach.
    attached: Attached,
    /// Subscriptions made, with their inbox.
    places: Vec<(Slot, u32)>,
}

impl Driven {
    fn new() -> Self {
        Self::with(TenantSettings::default(), &QuotaLimits::default())
    }

    fn with(settings: TenantSettings, limits: &QuotaLimits) -> Self {
        let quota = Arc::new(Quota::new(limits));
        let tenant = TenantCtx { idx: TenantIdx(0), name: "t".into(), settings, quota };
        let table = InboxTable::new(RangeIdx(0), SEED);
        Self { table, tenant, now: at(0), attached: Attached::default(), places: vec![] }
    }

    fn run(&mut self, call: impl FnOnce(&mut Self, &mut Vec<InboxEffect>)) -> Vec<String> {
        let mut effects = vec![];
        call(self, &mut effects);
        self.table.validate();
        let lines = effects.iter().map(line).collect();
        for effect in effects {
            match effect {
                InboxEffect::Answer(_, InboxAnswer::Attached(Ok(attached))) => self.attached = *attached,
                InboxEffect::AddRoute(Route { receiver: Receiver::Inbox { inbox, subscription, .. }, .. }) => {
                    self.places.push((inbox, subscription));
                }
                _ => {}
            }
        }
        lines
    }

    fn owner(&self) -> OwnerRef {
        OwnerRef { inbox: self.attached.inbox.unwrap().1, epoch: self.attached.epoch }
    }

    fn attach(&mut self, conn_index: u32, client: &Client, clean_start: bool) -> Vec<String> {
        self.run(|this, effects| {
            let terms = AttachTerms { clean_start, expiry_s: u32::MAX, will: None };
            this.table.attach(this.now, TO, applicant(conn(conn_index)), client, &this.tenant, terms, effects);
        })
    }

    fn detach(&mut self, client: &Client, state: DetachState) -> Vec<String> {
        let owner = self.owner();
        self.run(|this, effects| this.table.detach(this.now, TO, owner, client, state, effects))
    }

    /// Subscribes, and has the route in place at once.
    fn subscribe(&mut self, full: &str, options: SubOptions) -> Vec<String> {
        let owner = self.owner();
        let made = self.places.len();
        let mut lines = self.run(|this, effects| this.table.subscribe(TO, owner, full, options, false, effects));
        if let Some(&(inbox, place)) = self.places.get(made) {
            lines.extend(self.run(|this, effects| this.table.route_added(inbox, place, Ok(()), effects)));
        }
        lines
    }

    fn unsubscribe(&mut self, full: &str) -> Vec<String> {
        let owner = self.owner();
        self.run(|this, effects| this.table.unsubscribe(TO, owner, full, effects))
    }

    /// Inserts for every subscription ever made.
    fn insert(&mut self, message: &Arc<Message>) -> Vec<String> {
        let places = self.places.clone();
        self.run(|this, effects| this.table.insert(this.now, TO, &this.tenant, &places, message, None, effects))
    }

    /// Inserts, and returns what was pushed.
    fn pushed(&mut self, message: &Arc<Message>) -> Vec<InboxMessage> {
        let (places, mut effects) = (self.places.clone(), vec![]);
        self.table.insert(self.now, TO, &self.tenant, &places, message, None, &mut effects);
        let messages = effects.into_iter().filter_map(|effect| match effect {
            InboxEffect::Tell(_, _, InboxAnswer::Push(messages)) => Some(messages),
            _ => None,
        });
        messages.flatten().collect()
    }

    fn commit(&mut self, seqs: &[u64]) -> Vec<String> {
        let (owner, done) = (self.owner(), seqs.iter().map(|&seq| InboxSeq(seq)).collect::<Vec<_>>());
        self.run(|this, effects| _ = this.table.commit(this.now, &AckWait::default(), owner, &done, effects))
    }

    fn timeout(&mut self, secs: u64) -> Vec<String> {
        self.now = at(secs);
        self.run(|this, effects| this.table.handle_timeout(this.now, effects))
    }

    fn used(&self, resource: Resource) -> u64 {
        self.tenant.quota.used(resource)
    }

    fn assert_nothing_used(&self) {
        for resource in [
            Resource::TotalPersistentSessions,
            Resource::TotalPersistentSessionSpaceBytes,
            Resource::TotalPersistentSubscriptions,
            Resource::TotalSharedSubscriptions,
        ] {
            assert_eq!(self.used(resource), 0, "{resource:?}");
        }
        let Totals { inboxes, messages, bytes, .. } = self.table.totals();
        assert_eq!((inboxes, messages, bytes), (0, 0, 0));
    }
}

fn for_s(expiry_s: u32) -> DetachState {
    DetachState { expiry_s, ..DetachState::default() }
}

fn with_will(delay_s: u64, expiry_s: u32) -> DetachState {
    let will = message("will", QoS::AtLeastOnce);
    DetachState { will: Some((core::time::Duration::from_secs(delay_s), will)), ..for_s(expiry_s) }
}

fn by_user(user: &str) -> Client {
    let mut info = Arc::into_inner(client("c")).unwrap();
    info.user = Box::from(user);
    Arc::new(info)
}

fn key_of(client: &Client) -> PublisherKey {
    publisher_key(SEED, "t", &client.client_id)
}

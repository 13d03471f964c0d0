//! Durable inboxes: exact record changes, and sessions that survive a restart.

mod ahead;
mod backlogs;
mod ending;
mod exchanges;
mod owed;
mod postponing;
mod room;
mod transfer;
mod wills;

use super::disk::{Page, Records};
use super::*;
use alloc::collections::BTreeMap;
use bifro_core::changes::{Change, Changes};
use bifro_core::ports::{FutureWill, InHand, Left, Origin};
use bifro_core::span::Span;
use core::num::NonZeroU16;
use core::time::Duration;
use proptest::prelude::*;

/// Origins name a publisher's inbox, which may be anywhere.
fn origin(packet_id: u16) -> Origin {
    Origin { inbox: (RangeIdx(7), Slot { index: 1, generation: 2 }), epoch: 3, packet_id, nth: 1, group: 0, attempt: 0 }
}

fn tenant(inbox_messages_max: u32) -> Arc<TenantCtx> {
    let settings = TenantSettings { inbox_messages_max, ..TenantSettings::default() };
    let quota = Arc::new(Quota::new(&QuotaLimits::default()));
    Arc::new(TenantCtx { idx: TenantIdx(0), name: "t".into(), settings, quota })
}

/// A durable table with its records.
pub(super) struct Kept {
    pub(super) table: InboxTable,
    pub(super) tenant: Arc<TenantCtx>,
    records: Records,
    pub(super) now: Instant,
    /// Places of subscriptions whose routes are there.
    places: Vec<(Slot, u32)>,
    owners: BTreeMap<String, OwnerRef>,
    /// Pushed to live owners and not committed.
    pub(super) pushed: BTreeMap<String, Vec<InboxMessage>>,
    pub(super) fetches: u32,
    /// If set, fetches wait here: each with what it would have read at once.
    delayed: Option<Vec<(u64, Span, Page)>>,
    term: u64,
    /// The records of messages that its load has read.
    pub(super) messages_loaded: usize,
    /// Those that the table has begun.
    internals: Vec<bifro_core::ports::StoredPublish>,
}

impl Kept {
    pub(super) fn new() -> Self {
        Self {
            table: InboxTable::durable(RangeIdx(0), SEED),
            tenant: tenant(50),
            records: Records::new(),
            now: at(1),
            places: vec![],
            owners: BTreeMap::new(),
            pushed: BTreeMap::new(),
            fetches: 0,
            delayed: None,
            term: 0,
            messages_loaded: 0,
            internals: vec![],
        }
    }

    /// The table after a restart.
    pub(super) fn recovered(&self) -> (Self, Vec<String>) {
        self.loaded(None)
    }

    /// The table as loaded by the next leader, whose sequence numbers start at `first`.
    pub(super) fn loaded(&self, first: Option<InboxSeq>) -> (Self, Vec<String>) {
        self.loaded_into(InboxTable::durable(RangeIdx(0), SEED), first)
    }

    pub(super) fn loaded_into(&self, table: InboxTable, first: Option<InboxSeq>) -> (Self, Vec<String>) {
        let tenant = tenant(self.tenant.settings.inbox_messages_max);
        let mut kept =
            Self { records: self.records.clone(), now: self.now, tenant, term: self.term + 1, ..Self::new() };
        let mut loader = Loader::new(table, self.term);
        kept.messages_loaded = disk::load(&mut loader, &self.records, &kept.tenant);
        let mut effects = vec![];
        kept.table = loader.finish(self.now, first, &mut effects);
        let lines = effects.iter().map(line).collect();
        if first.is_some() {
            kept.places.extend(kept.table.routes().filter_map(|route| match route.receiver {
                Receiver::Inbox { inbox, subscription, .. } => Some((inbox, subscription)),
                Receiver::Live { .. } | Receiver::Remote { .. } => None,
            }));
        }
        kept.carry_out(effects);
        (kept, lines)
    }

    pub(super) fn run(&mut self, call: impl FnOnce(&mut Self, &mut Vec<InboxEffect>)) -> Vec<String> {
        let mut effects = vec![];
        call(self, &mut effects);
        let lines = effects.iter().map(line).collect();
        self.carry_out(effects);
        lines
    }

    /// The receivers have all internal publishes so far.
    pub(super) fn finish_internals(&mut self) -> Vec<String> {
        let internals = core::mem::take(&mut self.internals);
        self.run(|kept, effects| {
            internals.into_iter().for_each(|it| assert!(kept.table.finish_internal(kept.now, it, effects)))
        })
    }

    /// Confirms routes, records the answers to clients, writes the changes, and then serves fetches.
    fn carry_out(&mut self, effects: Vec<InboxEffect>) {
        let (mut more, mut fetches) = (vec![], vec![]);
        for effect in effects {
            match effect {
                InboxEffect::AddRoute(Route { receiver: Receiver::Inbox { inbox, subscription, .. }, .. }) => {
                    self.places.push((inbox, subscription));
                    self.table.route_added(inbox, subscription, Ok(()), &mut more);
                }
                InboxEffect::RemoveRoute(Route { receiver: Receiver::Inbox { inbox, subscription, .. }, .. }) => {
                    self.places.retain(|&place| place != (inbox, subscription));
                }
                InboxEffect::Tell(conn, _, InboxAnswer::Push(messages)) => {
                    self.pushed.entry(name(conn.slot.index)).or_default().extend(messages);
                }
                InboxEffect::Answer(to, InboxAnswer::Attached(Ok(attached)))
                | InboxEffect::Resume { attached, to, .. } => {
                    let owner = OwnerRef { inbox: attached.inbox.expect("a place").1, epoch: attached.epoch };
                    self.owners.insert(name(to.req.0 as u32), owner);
                }
                InboxEffect::Publish(DuePublish::Will { stored: Some(stored), .. })
                | InboxEffect::Publish(DuePublish::Loss { stored, .. }) => self.internals.push(stored),
                InboxEffect::Publish(DuePublish::HandBack(it)) => self.internals.extend(it.stored),
                InboxEffect::Fetch { id, span, .. } => fetches.push((id, span)),
                _ => {}
            }
        }
        self.write();
        for (id, span) in fetches {
            self.fetches += 1;
            let page = Page::read(&self.records, &span);
            match &mut self.delayed {
                Some(delayed) => delayed.push((id, span, page)),
                None => self.table.fetched(self.now, id, page.fetched(), &mut more).expect("written by the table"),
            }
        }
        if !more.is_empty() || self.table.has_changes() {
            self.carry_out(more);
        }
    }

    fn write(&mut self) {
        let is_due = self.table.has_changes();
        self.table.seal();
        let bytes = self.table.changes().map_or_default(Changes::take);
        assert!(!is_due || !bytes.is_empty(), "effects would wait for a write that never comes");
        for change in Changes::read(&bytes) {
            match change.expect("just written") {
                Change::Put { key, value, fresh } => {
                    let before = self.records.insert(key.to_vec(), value.to_vec());
                    assert!(!fresh || before.is_none(), "what is said to be fresh is");
                }
                Change::Delete { key } => {
                    assert!(
                        self.records.remove(key).is_some() || disk::is_summary(key),
                        "only what is there is deleted"
                    );
                }
            }
        }
        self.table.validate();
        disk::check(&self.table, &self.records);
        let Totals { inboxes, bytes, .. } = self.table.totals();
        assert_eq!(self.tenant.quota.used(Resource::TotalPersistentSessions), inboxes);
        assert_eq!(self.tenant.quota.used(Resource::TotalPersistentSessionSpaceBytes), bytes);
    }

    pub(super) fn attach(&mut self, who: u32, clean_start: bool) -> Vec<String> {
        self.attach_with(who, AttachTerms { clean_start, expiry_s: 100, will: None })
    }

    fn attach_with(&mut self, who: u32, terms: AttachTerms) -> Vec<String> {
        self.pushed.remove(&name(who));
        let to = ReplyTo { node: NodeIdx::HERE, shard: ShardId(1), announcement: 0, req: ReqId(who.into()) };
        self.run(|kept, effects| {
            kept.table.attach(
                kept.now,
                to,
                applicant(conn(who)),
                &client(&name(who)),
                &kept.tenant.clone(),
                terms,
                effects,
            );
        })
    }

    fn owner(&self, who: u32) -> Option<OwnerRef> {
        self.owners.get(&name(who)).copied()
    }

    pub(super) fn subscribe(&mut self, who: u32, full: &str, options: SubOptions) -> Vec<String> {
        let Some(owner) = self.owner(who) else { return vec![] };
        self.run(|kept, effects| kept.table.subscribe(TO, owner, full, options, false, effects))
    }

    pub(super) fn insert(&mut self, payload: &str, qos: QoS, origin: Option<Origin>) -> Vec<String> {
        let (places, message) = (self.places.clone(), message(payload, qos));
        self.run(|kept, effects| {
            kept.table.insert(kept.now, TO, &kept.tenant.clone(), &places, &message, origin, effects);
        })
    }

    pub(super) fn commit_first(&mut self, who: u32) -> Vec<String> {
        let Some(owner) = self.owner(who) else { return vec![] };
        let pushed = self.pushed.entry(name(who)).or_default();
        if pushed.is_empty() {
            return vec![];
        }
        let done: Vec<InboxSeq> = pushed.remove(0).seq.into_iter().collect();
        self.run(|kept, effects| _ = kept.table.commit(kept.now, &AckWait::default(), owner, &done, effects))
    }

    fn hold_first(&mut self, who: u32) -> Vec<String> {
        let Some(owner) = self.owner(who) else { return vec![] };
        let first = self.pushed.get(&name(who)).and_then(|pushed| pushed.first()?.seq);
        let Some(seq) = first else { return vec![] };
        self.run(|kept, effects| kept.table.hold(TO, owner, seq, effects))
    }

    /// Detaches the connection with all pushed messages still in flight.
    pub(super) fn detach(&mut self, who: u32, expiry_s: u32) -> Vec<String> {
        let Some(owner) = self.owners.remove(&name(who)) else { return vec![] };
        let pushed = self.pushed.remove(&name(who)).unwrap_or_default();
        let sent = pushed.iter().filter(|message| message.qos != QoS::AtMostOnce).filter_map(|message| message.seq);
        let in_flight = sent.map(|seq| (seq.packet_id(), false, Left::Stored(seq))).collect();
        let state = DetachState { in_flight, expiry_s, ..DetachState::default() };
        self.run(|kept, effects| kept.table.detach(kept.now, TO, owner, &client(&name(who)), state, effects))
    }

    fn received(&mut self, who: u32, packet_id: u16, release: bool) -> Vec<String> {
        let Some(owner) = self.owner(who) else { return vec![] };
        let origin =
            Origin { inbox: (RangeIdx(0), owner.inbox), epoch: owner.epoch, packet_id, nth: 1, group: 0, attempt: 0 };
        self.run(|kept, effects| match release {
            false => kept.table.receive(TO, origin, effects),
            true => kept.table.release(TO, origin, effects),
        })
    }

    /// All durable state, by client.
    fn dump(&self) -> Vec<String> {
        let mut lines: Vec<String> = (self.table.inboxes.iter())
            .map(|inbox| {
                let slot = inbox.slot;
                let subscriptions: Vec<_> =
                    inbox.subscriptions.iter().map(|(place, entry)| (place, &*entry.full, entry.options)).collect();
                let queue: Vec<_> = (disk::queue_of(&self.records, slot).into_iter())
                    .map(|(seq, stored, at_rest)| {
                        let queued = inbox.queue.entry(seq);
                        let message = queued.map_or(&at_rest, |queued| &queued.resident.message);
                        (
                            seq.0,
                            message.qos,
                            message.message.payload().to_vec(),
                            queued.is_some_and(|it| it.held),
                            stored,
                        )
                    })
                    .collect();
                let mut received = inbox.activity.received_qos2.clone();
                received.sort_unstable();
                format!("{} {slot} {subscriptions:?} {queue:?} {received:?}", inbox.id())
            })
            .collect();
        lines.sort();
        lines.push(format!("{:?}", self.table.accounts.origins.noted()));
        lines
    }

    /// Records by the first byte of their keys.
    fn kinds(&self) -> Vec<u8> {
        self.records.keys().map(|key| key[0]).collect()
    }
}

fn name(who: u32) -> String {
    format!("c{who}")
}

#[test]
fn a_message_to_one_session_is_one_record_and_to_several_its_payload_is_written_once() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    assert_eq!(kept.kinds(), [1, 3, 4], "counter, session, subscription");
    kept.insert("one", QoS::AtLeastOnce, None);
    kept.insert("not kept", QoS::AtMostOnce, None);
    assert_eq!(kept.kinds(), [1, 3, 4, 5]);
    kept.attach(2, false);
    kept.subscribe(2, "a/+", QOS1);
    kept.insert("both", QoS::AtLeastOnce, None);
    assert_eq!(kept.kinds(), [1, 2, 3, 3, 4, 4, 5, 5, 5]);
    let with_payload = |kept: &Kept| {
        let has = |value: &Vec<u8>| value.windows(4).any(|bytes| bytes == b"both");
        kept.records.values().filter(|value| has(value)).count()
    };
    assert_eq!(with_payload(&kept), 1);
    kept.commit_first(2);
    assert_eq!(kept.kinds(), [1, 2, 3, 3, 4, 4, 5, 5], "the other still has it");
    // The first session's first message is "one", then the QoS 0 message that has no record, then "both".
    (0..3).for_each(|_| drop(kept.commit_first(1)));
    assert_eq!(kept.kinds(), [1, 3, 3, 4, 4], "nobody has it");
}

#[test]
fn an_ended_session_leaves_nothing_but_the_count() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    kept.subscribe(1, "$share/g/x", QOS1);
    kept.insert("one", QoS::ExactlyOnce, None);
    kept.hold_first(1);
    kept.received(1, 9, false);
    assert_eq!(kept.kinds(), [1, 3, 4, 4, 5, 6, 7]);
    kept.run(|kept, effects| kept.table.discard(kept.now, TO, Some(&kept.tenant.clone()), &client("c1"), effects));
    assert_eq!(kept.kinds(), [1]);
    let (mut kept, _) = kept.recovered();
    kept.attach(2, false);
    assert_eq!(kept.owner(2).map(|owner| owner.inbox.generation), Some(2), "no slot is given out twice");
}

/// [MQTT-4.4.0-1] [MQTT5-4.4.0-1]
#[test]
fn what_was_pushed_when_the_process_ended_comes_back_in_flight_under_its_identifier() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/#", QOS2);
    for payload in ["held", "sent", "gone"] {
        kept.insert(payload, QoS::ExactlyOnce, None);
    }
    kept.hold_first(1);
    let done = kept.pushed["c1"][2].seq.expect("stored");
    let owner = kept.owner(1).expect("attached");
    kept.run(|kept, effects| _ = kept.table.commit(kept.now, &AckWait::default(), owner, &[done], effects));
    kept.received(1, 77, false);
    let (mut kept, lines) = kept.recovered();
    assert_eq!(lines, ["add route a/#"]);
    let mut attached = None;
    let mut effects = vec![];
    let terms = AttachTerms::default();
    kept.table.attach(kept.now, TO, applicant(conn(1)), &client("c1"), &kept.tenant.clone(), terms, &mut effects);
    for effect in effects {
        match effect {
            InboxEffect::Resume { attached: found, .. } => attached = Some(found),
            InboxEffect::Tell(_, _, InboxAnswer::Push(messages)) => {
                panic!("{messages:?} may have reached the client: it is in flight")
            }
            _ => {}
        }
    }
    let attached = attached.expect("it is settled first, since a publish was received");
    let in_flight: Vec<_> = attached.in_flight.iter().map(|one| (one.packet_id.get(), one.released)).collect();
    assert_eq!(in_flight, [(1, true), (2, false)]);
    assert_eq!((attached.present, attached.received_qos2), (true, vec![77]));
}

/// [MQTT5-3.1.2-23] [MQTT5-3.1.2-8]
#[test]
fn a_session_that_had_an_owner_goes_on_as_if_the_connection_had_broken_at_the_start() {
    let mut kept = Kept::new();
    let will = FutureWill {
        delay: Duration::from_secs(5),
        expiry: Some(Duration::from_secs(60)),
        message: message("will", QoS::AtLeastOnce),
    };
    kept.attach_with(1, AttachTerms { clean_start: false, expiry_s: 100, will: Some(will) });
    kept.now = at(1_000);
    let (mut kept, _) = kept.recovered();
    let timeout = |kept: &mut Kept, secs| {
        kept.now = at(secs);
        kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
    };
    assert!(timeout(&mut kept, 1_004).is_empty());
    assert_eq!(timeout(&mut kept, 1_005), ["will of : will"]);
    kept.finish_internals();
    let (mut kept, _) = kept.recovered();
    assert!(timeout(&mut kept, 1_099).is_empty(), "the will is published once");
    assert_eq!(timeout(&mut kept, 1_100), ["event mqtt_session_stop"]);
    assert_eq!(kept.kinds(), [1]);
}

/// [MQTT-3.1.2-8] [MQTT5-3.1.2-8]
#[test]
fn an_inbox_for_a_will_alone_outlives_the_process_and_is_no_session() {
    let mut kept = Kept::new();
    let will = FutureWill { delay: Duration::ZERO, expiry: None, message: message("will", QoS::AtLeastOnce) };
    let terms = AttachTerms { clean_start: true, expiry_s: 0, will: Some(will) };
    assert_eq!(kept.attach_with(1, terms.clone()), ["attached present=false"]);
    assert_eq!(kept.table.totals().inboxes, 0);
    let (mut next, _) = kept.recovered();
    assert_eq!(next.run(|kept, effects| kept.table.handle_timeout(kept.now, effects)), ["will of : will"]);
    next.finish_internals();
    assert_eq!(next.kinds(), [1], "it is published once");
    assert_eq!(kept.attach(1, false), ["attached present=false"], "there is nothing to go on with");
    kept.attach_with(1, terms);
    assert_eq!(kept.detach(1, 0), ["detached"], "it went in order");
    assert_eq!(kept.kinds(), [1]);
}

#[test]
fn what_a_connection_brought_from_elsewhere_keeps_its_identifier() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    let owner = kept.owner(1).expect("attached");
    let id = NonZeroU16::new(40_000).expect("not zero");
    let retained = InboxMessage {
        seq: None,
        message: message("retained", QoS::ExactlyOnce),
        qos: QoS::ExactlyOnce,
        retain: true,
        subscription_ids: smallvec::SmallVec::new(),
        check_delivery: false,
    };
    let in_flight = vec![(id, true, Left::Unstored(Box::new(retained)))];
    let state = DetachState { in_flight, expiry_s: 100, ..DetachState::default() };
    kept.run(|kept, effects| kept.table.detach(kept.now, TO, owner, &client("c1"), state, effects));
    let (kept, _) = kept.recovered();
    let slot = kept.table.slots()[0];
    let inbox = kept.table.inboxes.occupant(slot).expect("indexed");
    let resumed = inbox.resumed(RangeIdx(0), true);
    assert_eq!(resumed.in_flight.iter().map(|one| (one.packet_id, one.released)).collect::<Vec<_>>(), [(id, true)]);
}

/// One step of a random history: what, who, and a detail.
fn steps() -> impl Strategy<Value = Vec<(u8, u32, u8)>> {
    prop::collection::vec((0_u8..16, 0_u32..4, any::<u8>()), 1..120)
}

fn step(kept: &mut Kept, (what, who, detail): (u8, u32, u8)) -> Vec<String> {
    const FILTERS: [&str; 4] = ["a/#", "a/b", "$share/g/a/b", "+/b"];
    let filter = FILTERS[(detail % 4) as usize];
    let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][(detail / 4 % 3) as usize];
    match what {
        0 | 1 => kept.attach(who, detail % 8 == 0),
        2 | 3 => kept.subscribe(who, filter, SubOptions { qos, ..QOS0 }),
        4 => {
            let Some(owner) = kept.owner(who) else { return vec![] };
            kept.run(|kept, effects| kept.table.unsubscribe(TO, owner, filter, effects))
        }
        5..=8 => kept.insert(&format!("m{detail}"), qos, (what == 8).then(|| origin((detail % 4).into()))),
        9 | 10 => kept.commit_first(who),
        11 => kept.hold_first(who),
        12 => kept.detach(who, u32::from(detail % 16) * 10),
        13 => kept.received(who, (detail % 3 + 1).into(), detail > 127),
        14 => kept.run(|kept, effects| kept.table.forget(kept.now, TO, origin((detail % 4).into()), false, effects)),
        _ => {
            kept.now = kept.now + Duration::from_secs((detail % 32).into());
            kept.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn a_table_recovered_at_any_moment_has_everything_that_outlives_a_process(
        before in steps(), after in steps(),
    ) {
        let mut kept = Kept::new();
        before.into_iter().for_each(|one| drop(step(&mut kept, one)));
        let (mut recovered, _) = kept.recovered();
        prop_assert_eq!(kept.dump(), recovered.dump());
        // The records written after recovery must be complete too.
        after.into_iter().for_each(|one| drop(step(&mut recovered, one)));
        let (again, _) = recovered.recovered();
        prop_assert_eq!(recovered.dump(), again.dump());
    }
}

/// A client with one connection, and what it has received of QoS 1 and 2.
struct Moving {
    kept: Kept,
    next: InboxSeq,
    received: Vec<String>,
    sent: u32,
    term: u64,
}

impl Moving {
    fn new() -> Self {
        // More than any sequence of steps publishes, because a full queue drops messages.
        let mut kept = Kept { tenant: tenant(1_000), ..Kept::new() };
        kept.attach(1, false);
        kept.subscribe(1, "a/#", QOS2);
        Self { kept, next: InboxSeq(0), received: vec![], sent: 0, term: 0 }
    }

    fn publish(&mut self, qos: QoS) {
        self.sent += 1;
        // A few of them are a backlog that is paced.
        self.kept.insert(&format!("{:500}", self.sent), qos, None);
        self.take_pushed();
    }

    /// The connection has the client acknowledge as soon as it is asked to.
    fn take_pushed(&mut self) {
        let pushed = self.kept.pushed.entry(name(1)).or_default();
        for message in pushed.iter().filter(|message| message.seq.is_some_and(|seq| seq >= self.next)) {
            if message.qos != QoS::AtMostOnce {
                self.received.push(String::from_utf8_lossy(message.message.payload()).trim().into());
            }
        }
        pushed.retain(|message| message.seq.is_some());
        self.next = pushed.last().and_then(|last| last.seq).map_or(self.next, |last| InboxSeq(last.0 + 1));
    }

    /// Changes the leader. The new one stores some messages before the connection reattaches.
    fn change_leader(&mut self, messages: u8, lost_commits: u8) {
        self.term += 1;
        let (mut kept, _) = self.kept.loaded(Some(InboxSeq(self.term << 40)));
        kept.owners.clone_from(&self.kept.owners);
        kept.pushed.clone_from(&self.kept.pushed);
        self.kept = kept;
        self.kept.table.expect_owners(self.kept.now);
        for _ in 0..messages {
            self.publish(QoS::AtLeastOnce);
        }
        let pushed = self.kept.pushed.entry(name(1)).or_default();
        pushed.drain(..pushed.len().min(lost_commits.into()));
        let in_hand = InHand { seqs: pushed.iter().filter_map(|message| message.seq).collect(), next: self.next };
        let owner = self.kept.owner(1).expect("attached");
        let conn = ConnRef { node: NodeIdx((self.term % 2) as u16), ..conn(1) };
        let lines = self.kept.run(|kept, effects| kept.table.reattach(kept.now, (conn, 0), owner, &in_hand, effects));
        assert!(!lines.iter().any(|line| line.starts_with("lost")), "{lines:?}");
        self.take_pushed();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// [MQTT-4.6.0-6] [MQTT-4.3.3-1]
    #[test]
    fn a_connection_that_goes_on_under_other_leaders_gets_everything_once_and_in_order(
        steps in prop::collection::vec((0_u8..8, 0_u8..4, 0_u8..4), 1..200),
    ) {
        let mut moving = Moving::new();
        let mut expected = vec![];
        for (what, detail, more) in steps {
            match what {
                0..=3 => {
                    let qos = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce][usize::from(detail.min(2))];
                    moving.publish(qos);
                    expected.extend((qos != QoS::AtMostOnce).then(|| format!("{}", moving.sent)));
                }
                4..=6 => {
                    moving.kept.commit_first(1);
                    moving.take_pushed();
                }
                _ => {
                    let first = moving.sent + 1;
                    moving.change_leader(detail, more);
                    expected.extend((first..=moving.sent).map(|number| format!("{number}")));
                }
            }
        }
        while moving.kept.pushed.get("c1").is_some_and(|pushed| !pushed.is_empty()) {
            moving.kept.commit_first(1);
            moving.take_pushed();
        }
        prop_assert_eq!(moving.received, expected);
        prop_assert_eq!(moving.kept.table.totals().messages, 0);
    }
}

#[test]
fn a_message_at_rest_keeps_its_time_when_the_clock_is_set() {
    let mut kept = Kept::new();
    kept.attach(1, false);
    kept.subscribe(1, "a/b", QOS1);
    kept.detach(1, 100);
    let message = message_with("m", QoS::AtLeastOnce, Some(at(60)), PublisherKey(1));
    kept.run(|kept, effects| kept.table.insert(kept.now, TO, &kept.tenant, &kept.places, &message, None, effects));
    kept.table.set_calendar(bifro_core::time::Calendar::ahead_by(3_600_000_000));
    kept.attach(1, false);
    assert_eq!((kept.fetches, kept.pushed[&name(1)][0].message.view().expiry_at), (1, Some(at(60))));
}

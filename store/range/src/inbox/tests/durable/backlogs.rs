//! Backlogs that are on disk only: their expiry, their summaries, and fetches that take time.

use super::*;
use crate::limits::PAGED_IN_BUDGET_PARTS;
use bifro_core::admin::{SessionKey, SessionOp, SessionOutcome};

impl Kept {
    /// Sessions that have subscribed and left.
    pub(super) fn absent(count: u32, filter: &str, inbox_messages_max: u32) -> Self {
        let mut kept = Self { tenant: tenant(inbox_messages_max), ..Self::new() };
        for who in 0..count {
            kept.attach(who, false);
            kept.subscribe(who, filter, QOS1);
            kept.detach(who, 100_000);
        }
        kept
    }

    fn insert_until(&mut self, payload: &str, expiry_at: Option<Instant>) {
        let message = message_with(payload, QoS::AtLeastOnce, expiry_at, PublisherKey(1));
        self.run(|kept, effects| kept.table.insert(kept.now, TO, &kept.tenant, &kept.places, &message, None, effects));
    }

    pub(super) fn pass_time(&mut self, to: Instant) -> Vec<String> {
        self.now = to;
        self.run(|kept, effects| kept.table.handle_timeout(kept.now, effects))
    }

    /// Connects, and acknowledges everything.
    pub(super) fn drain(&mut self, who: u32) -> Vec<String> {
        self.attach(who, false);
        self.acknowledge_all(who)
    }

    fn acknowledge_all(&mut self, who: u32) -> Vec<String> {
        let mut payloads = vec![];
        while let Some(first) = self.pushed.get(&name(who)).and_then(|pushed| pushed.first()) {
            payloads.push(String::from_utf8_lossy(first.message.payload()).into_owned());
            self.commit_first(who);
        }
        payloads
    }

    /// Answers one delayed fetch, with what it has read at its start or reads now.
    fn finish_fetch(&mut self, choice: u8) {
        let Some(delayed) = self.delayed.as_mut().filter(|delayed| !delayed.is_empty()) else { return };
        let (id, span, early) = delayed.remove(usize::from(choice / 2) % delayed.len());
        let page = if choice.is_multiple_of(2) { early } else { Page::read(&self.records, &span) };
        self.run(|kept, effects| kept.table.fetched(kept.now, id, page.fetched(), effects).expect("it is intact"));
    }

    fn operate(&mut self, who: u32, op: SessionOp) -> SessionOutcome {
        let key = SessionKey { tenant: self.tenant.clone(), client_id: name(who).into(), user: None };
        let mut outcome = SessionOutcome::Missing;
        self.run(|kept, effects| outcome = kept.table.administer(kept.now, TO, &key, op, effects));
        outcome
    }

    /// The whole queue, two messages at a time.
    fn peek_all(&self, slot: Slot) -> Vec<InboxSeq> {
        let (mut seqs, mut next) = (vec![], Some(InboxSeq(0)));
        while let Some(from) = next {
            let needed = self.table.needed_to_peek(slot, from, 2).unwrap_or_default();
            let page = Page::read(&self.records, &queued_keys(slot, needed.clone()));
            let Ok(SessionOutcome::Queue(slice)) = self.table.peek(slot, from, 2, (needed, page.fetched())) else {
                panic!("it is intact")
            };
            assert!(slice.items.len() <= 2 && slice.next.is_none_or(|next| next > from));
            seqs.extend(slice.items.iter().filter_map(|message| message.seq));
            next = slice.next;
        }
        seqs
    }

    /// Runs a leader that does not keep the summaries, as release 0.3. Returns the table of the next one.
    fn after_old_leader(&self, lead: impl FnOnce(&mut Self)) -> Self {
        let (mut old, _) = self.recovered();
        lead(&mut old);
        old.records.retain(|key, _| !disk::is_summary(key));
        old.records.extend(self.records.clone().into_iter().filter(|(key, _)| disk::is_summary(key)));
        // Release 0.4 has written the mark before, with its term.
        if let Some(mark) = old.records.get_mut(&*summaries::key_of(summaries::MARK, &[])) {
            mark[1..9].copy_from_slice(&self.term.to_le_bytes());
        }
        old.recovered().0
    }
}

#[test]
fn only_the_first_page_of_a_client_that_returns_is_urgent() {
    let mut kept = Kept::absent(1, "t", 100);
    numbers(9).iter().for_each(|payload| kept.insert_until(payload, None));
    kept.delayed = Some(vec![]);
    assert_eq!(kept.attach(0, false).last().expect("effects"), "fetch");
    let (id, _, page) = kept.delayed.as_mut().and_then(Vec::pop).expect("a fetch");
    let lines = kept.run(|kept, effects| kept.table.fetched(kept.now, id, page.fetched(), effects).expect("intact"));
    assert_eq!(lines.last().expect("effects"), "fetch more");
}

/// For one of two sessions that receive a backlog.
fn allowance(bytes: u64) -> Allowance {
    Allowance::of(2 * bytes * PAGED_IN_BUDGET_PARTS, Totals { receiving: 2, ..Totals::default() })
}

#[test]
fn a_session_pages_in_only_its_allowance_but_always_one_page() {
    let payloads = Vec::from_iter((0..30).map(|n| format!("{n:01000}")));
    for (receiving, pushed) in [(1, 30), (4, 9), (1_000, 3)] {
        let mut kept = Kept::absent(1, "t", 100);
        payloads.iter().for_each(|payload| kept.insert_until(payload, None));
        kept.table.set_allowance(allowance(40_000 / receiving));
        assert_eq!(kept.table.totals().receiving, 0);
        kept.attach(0, false);
        assert_eq!((kept.pushed[&name(0)].len(), kept.table.totals().receiving), (pushed, 1));
        assert!(kept.acknowledge_all(0) == payloads, "all arrive, in order");
    }
}

#[test]
fn qos_0_passes_a_backlog_that_has_used_up_its_allowance() {
    let mut kept = Kept::absent(1, "t", 100);
    numbers(9).iter().for_each(|payload| kept.insert_until(payload, None));
    kept.table.set_allowance(allowance(0));
    kept.attach(0, false);
    kept.insert("live", QoS::AtMostOnce, None);
    assert_eq!(kept.acknowledge_all(0)[..5], ["0", "1", "2", "live", "3"]);
}

#[test]
fn a_lack_of_memory_drops_no_qos_0_while_a_new_leader_waits_for_the_client() {
    for (is_connected, kept_messages) in [(true, 1), (false, 0)] {
        let mut kept = Kept::absent(1, "t", 100);
        if is_connected {
            kept.attach(0, false);
        }
        let (mut next, _) = kept.loaded(Some(InboxSeq(1 << 40)));
        next.table.set_allowance(allowance(0));
        next.insert("live", QoS::AtMostOnce, None);
        assert_eq!(next.table.totals().messages, kept_messages);
    }
}

fn numbers(count: u64) -> Vec<String> {
    (0..count).map(|n| format!("{n}")).collect()
}

#[test]
fn broadcasts_and_messages_of_groups_need_no_memory_and_no_load_reads_them() {
    for filter in ["a/b", "$share/g/a/b"] {
        let mut kept = Kept::absent(3, filter, 1_000);
        kept.insert_until("0", None);
        let one = kept.table.totals().resident_bytes;
        numbers(40)[1..].iter().for_each(|payload| kept.insert_until(payload, None));
        assert_eq!((kept.table.totals().resident_bytes, kept.table.accounts.shared.free_some(1)), (one, 0));
        let (mut kept, _) = kept.recovered();
        assert_eq!((kept.messages_loaded, kept.table.totals().messages), (0, 120));
        assert_eq!([0, 1, 2].map(|who| kept.drain(who)), [(); 3].map(|()| numbers(40)));
        assert_eq!(kept.kinds(), [1, 3, 3, 3, 4, 4, 4], "no summary is left");
    }
}

#[test]
fn the_first_leader_after_an_older_release_counts_again_and_the_next_need_not() {
    let mut kept = Kept::absent(2, "a/b", 1_000);
    numbers(5).iter().for_each(|payload| kept.insert_until(payload, None));
    let next = kept.after_old_leader(|old| {
        assert_eq!(old.drain(0), numbers(5));
        old.detach(0, 100);
        old.insert_until("5", None);
    });
    assert_eq!((next.messages_loaded, next.table.totals().messages), (6 + 7, 7));
    let (mut next, _) = next.recovered();
    assert_eq!((next.messages_loaded, next.drain(0), next.drain(1)), (0, vec!["5".into()], numbers(6)));
}

/// [MQTT5-3.3.2-5]
#[test]
fn a_sweep_ends_at_the_first_message_that_lasts_if_all_have_one_lifetime() {
    let mut kept = Kept::absent(1, "a/b", 1_000);
    (0..60).for_each(|n| kept.insert_until("m", Some(at(100 + 10 * n))));
    let (mut kept, _) = kept.recovered();
    assert_eq!(kept.table.next_timeout(), Some(at(160)));
    assert_eq!(kept.pass_time(at(160)), ["fetch in the background"]);
    assert_eq!((kept.table.totals().dropped_expired, kept.fetches), (7, 3));
    assert_eq!(kept.table.next_timeout(), Some(at(230)));
}

#[test]
fn a_sweep_finds_expired_messages_behind_those_that_last() {
    let mut kept = Kept::absent(2, "a/b", 1_000);
    for (n, payload) in numbers(10).iter().enumerate() {
        kept.insert_until(payload, None);
        kept.insert_until("brief", Some(at(if n < 9 { 50 } else { 500 })));
    }
    kept.pass_time(at(110));
    assert_eq!((kept.table.totals().dropped_expired, kept.table.next_timeout()), (18, Some(at(560))));
    kept.pass_time(at(560));
    assert_eq!((kept.table.totals().messages, kept.drain(1)), (20, numbers(10)));
}

#[test]
fn a_full_queue_takes_messages_while_its_expired_ones_are_swept_but_not_without_end() {
    let mut kept = Kept::absent(1, "a/b", 4);
    (0..4).for_each(|_| kept.insert_until("brief", Some(at(5))));
    (kept.now, kept.delayed) = (at(5), Some(vec![]));
    numbers(6).iter().for_each(|payload| kept.insert_until(payload, None));
    assert_eq!((kept.table.totals().messages, kept.table.totals().refused), (8, 2));
    (0..3).for_each(|_| kept.finish_fetch(0));
    kept.delayed = None;
    assert_eq!(kept.drain(0), numbers(4));
}

/// [MQTT5-4.8.2-4]
#[test]
fn an_ended_session_hands_back_what_it_has_on_disk_in_order() {
    let mut kept = Kept::absent(1, "$share/g/a/b", 1_000);
    numbers(8).iter().for_each(|payload| kept.insert_until(payload, None));
    let mut lines = kept.attach(0, true);
    while kept.table.totals().messages > 0 {
        lines.extend(kept.pass_time(kept.now + Duration::from_secs(1)));
        lines.extend(kept.finish_internals());
    }
    assert_eq!(Vec::from_iter(lines.iter().filter_map(|line| line.strip_prefix("redeliver a/b "))), numbers(8));
}

#[test]
fn an_operator_clears_a_queue_on_disk_but_not_what_comes_meanwhile() {
    let mut kept = Kept::absent(1, "a/b", 1_000);
    (0..10).for_each(|_| kept.insert_until("old", None));
    let (mut cleared, mut below, mut steps) = (0, Some(InboxSeq(u64::MAX)), 0);
    while let Some(end) = below {
        let SessionOutcome::Cleared(count, next) = kept.operate(0, SessionOp::Clear(end)) else { panic!("a session") };
        kept.insert_until(&format!("{steps}"), None);
        (cleared, below, steps) = (cleared + count, next, steps + 1);
    }
    assert_eq!((cleared, kept.drain(0)), (10, numbers(steps)));
}

/// As [`step`], with more messages, some that expire, and fetches that end at any time.
fn slow_step(kept: &mut Kept, (what, who, detail): (u8, u32, u8)) {
    match what {
        0..16 => drop(step(kept, (what, who, detail))),
        16..22 => kept.insert_until("m", (detail > 80).then(|| kept.now + Duration::from_secs((detail % 90).into()))),
        22..27 => kept.finish_fetch(detail),
        27 => drop(kept.pass_time(kept.now + Duration::from_secs(detail.into()))),
        28 => drop(kept.operate(who, SessionOp::Clear(InboxSeq(detail.into())))),
        29 => drop(kept.finish_internals()),
        _ => {
            // The connection leaves a retained message in flight, which joins the end of the queue.
            let Some(owner) = kept.owners.remove(&name(who)) else { return };
            let (message, qos) = (message("retained", QoS::AtLeastOnce), QoS::AtLeastOnce);
            let subscription_ids = Default::default();
            let retained =
                InboxMessage { seq: None, message, qos, retain: true, subscription_ids, check_delivery: false };
            let in_flight = vec![(NonZeroU16::MAX, false, Left::Unstored(Box::new(retained)))];
            let state = DetachState { in_flight, expiry_s: 1_000, ..DetachState::default() };
            kept.run(|kept, effects| kept.table.detach(kept.now, TO, owner, &client(&name(who)), state, effects));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// [`disk::check`] runs after every step.
    #[test]
    fn the_counts_stay_true_through_slow_fetches_and_leaders_of_either_release(
        leaders in prop::collection::vec((0_u8..3, prop::collection::vec((0_u8..31, 0_u32..3, any::<u8>()), 1..60)), 1..8),
    ) {
        let mut kept = Kept::absent(3, "a/b", 30);
        for (kind, steps) in leaders {
            let mut dump = vec![];
            let mut lead = |kept: &mut Kept| {
                kept.delayed = Some(vec![]);
                kept.table.set_allowance(allowance(20_000 / steps.len() as u64));
                steps.iter().for_each(|one| slow_step(kept, *one));
                dump = kept.dump();
            };
            kept = match kind {
                0 => kept.after_old_leader(lead),
                _ => {
                    lead(&mut kept);
                    kept.loaded((kind == 1).then(|| InboxSeq((kept.term + 1) << 40))).0
                }
            };
            prop_assert_eq!(kept.dump(), dump);
            for inbox in kept.table.inboxes.iter() {
                let stored = disk::queue_of(&kept.records, inbox.slot).into_iter().map(|(seq, ..)| seq);
                let shown = stored.filter(|seq| inbox.queue.entry(*seq).is_none_or(|queued| !queued.held));
                prop_assert_eq!(kept.peek_all(inbox.slot), Vec::from_iter(shown));
            }
        }
    }
}

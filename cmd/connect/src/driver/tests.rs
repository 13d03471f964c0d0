//! Rounds and holds against a modelled partition and target, in virtual time.

use super::holds::HOLDS_MAX;
use super::*;
use bifro_core::ids::keyed_hash;
use bifro_core::queue::{Entries, EntryId, PartitionEntry};

/// The time that a write takes.
const STEP: Duration = Duration::from_millis(10);

struct ByKey;

impl Sink for ByKey {
    fn write<'a>(&'a mut self, _: &'a [Record<'a>], _: &'a mut [Outcome]) -> crate::Attempt<'a> {
        unreachable!("the model answers")
    }
}

/// Each message has the two records `2 * ordinal` and `2 * ordinal + 1`, and is a chunk of its own.
struct Model {
    plan: Plan,
    progress: Progress,
    now: Instant,
    log: Vec<Entries>,
    stored: Settlement,
    /// Messages in a read, and records in a write.
    sizes: (usize, usize),
    written: Vec<(String, u64)>,
    dead: Vec<u64>,
}

fn number(record: &Record<'_>) -> u64 {
    2 * record.id.number + u64::from(record.id.item.unwrap())
}

fn fails_if(is_failing: bool) -> Outcome {
    if is_failing { Outcome::Refused(Fault::passing("500")) } else { Outcome::Written }
}

impl Model {
    fn new(sizes: (usize, usize)) -> Self {
        let config = ConnectorConfig { each: Some("json".into()), ..ConnectorConfig::default() };
        let plan = Plan::new(&config, Share { partitions: 1, key_level: 0, index: 0 }).unwrap();
        let (progress, (log, stored, written, dead)) = (Progress::new(&plan, Note::default()), Default::default());
        Self { plan, progress, now: Instant::now(), log, stored, sizes, written, dead }
    }

    fn publish(&mut self, topic: &str) {
        let id = EntryId { incarnation: 1, number: self.log.len() as u64 };
        self.log.push(Entries::from_iter([PartitionEntry { id, ..PartitionEntry::new(topic, b"[0,1]") }]));
    }

    /// A round with one write.
    fn round(&mut self, asked: Position, target: &mut impl FnMut(&Record<'_>) -> Outcome) {
        let from = asked.max(self.stored.upto);
        let batch =
            Batch { from, chunks: self.log[from.chunk as usize..].iter().take(self.sizes.0).cloned().collect() };
        if from > asked {
            self.progress.holds.drop_before(self.now, from);
        }
        self.progress.holds.begin(self.now, from);
        let (messages, end) = self.progress.open_messages(&self.plan, &batch, 0);
        let mut round = Round::new(&self.plan, &ByKey, &mut self.progress, &messages, end);
        let (mut outcomes, mut stopped) = (Vec::new(), std::collections::HashSet::new());
        for record in round.records.iter().take(round.offered(&self.progress.holds).min(self.sizes.1)) {
            let outcome = if stopped.contains(record.topic) { Outcome::Open } else { target(record) };
            match outcome {
                Outcome::Written => self.written.push((record.topic.to_owned(), number(record))),
                _ => _ = stopped.insert(record.topic),
            }
            outcomes.push(outcome);
        }
        round.apply(self.now, &mut self.progress.holds, outcomes);
        if let Some(settlement) = round.settle(&mut self.progress, self.stored.upto) {
            assert!(settlement.upto >= self.stored.upto);
            self.dead.extend(settlement.dead.iter().map(|letter| letter.id.number));
            self.stored = settlement;
        }
        round.finish(self.now, &mut self.progress);
    }

    fn run(&mut self, steps: u32, mut target: impl FnMut(&Record<'_>) -> Outcome) {
        for _ in 0..steps {
            self.now += STEP;
            self.round(self.progress.holds.front(), &mut target);
            if let Some((_, place)) = self.progress.holds.next_retry(self.now).filter(|&(at, _)| at <= self.now) {
                self.round(place, &mut target);
            }
        }
    }

    fn backlog(&self) -> u64 {
        self.log.len() as u64 - self.stored.upto.messages - self.stored.note.settled()
    }
}

#[test]
fn nothing_is_lost_or_reordered_whatever_fails() {
    for seed in 0..60 {
        let mut draws = 0_u64..;
        let mut random = |below: u64| keyed_hash(seed, &[&draws.next().unwrap().to_le_bytes()]) % below;
        let (mut model, has_crashes) = (Model::new((1 + random(20) as usize, 1 + random(20) as usize)), seed % 2 == 0);
        let bad = |record: &Record<'_>| (number(record) % 37 == 5).then(|| Outcome::Refused(Fault::Bad("no".into())));
        for _ in 0..200 {
            model.publish(&random(6).to_string());
            model.run(random(4) as u32, |record| match random(8) {
                0 => Outcome::Pending,
                draw => bad(record).unwrap_or(fails_if(draw == 1)),
            });
            if has_crashes && random(20) == 0 {
                model.progress = Progress::new(&model.plan, model.stored.note.clone());
            }
        }
        model.run(2_000, |record| bad(record).unwrap_or(Outcome::Written));
        let (mut seen, count) = (std::collections::BTreeSet::new(), model.written.len());
        model.written.retain(|(_, number)| seen.insert(*number));
        model.written.sort_by_key(|(topic, _)| topic.clone());
        model.dead.sort_unstable();
        assert!(model.written.is_sorted() && (has_crashes || count == seen.len()), "seed {seed}");
        assert!(seen.into_iter().eq((0..400).filter(|it| it % 37 != 5)), "seed {seed}");
        assert_eq!(model.dead, Vec::from_iter((5..400).step_by(37).map(|it| it / 2)), "seed {seed}");
        assert_eq!(model.stored.upto.messages, 200, "seed {seed}");
    }
}

#[test]
fn a_target_that_is_down_causes_no_dead_letter() {
    let mut model = Model::new((20, 8));
    // One key has strikes already when the outage begins.
    for second in 0..200 {
        (0..3).for_each(|key| model.publish(&key.to_string()));
        model.run(100, |record| fails_if(record.topic == "0" || second >= 30));
    }
    model.run(2_000, |_| Outcome::Written);
    assert_eq!((model.backlog(), model.dead.len(), model.written.len()), (0, 0, 1_200));
}

#[test]
fn a_key_that_always_fails_is_given_up_in_time_although_it_is_the_busiest() {
    let mut model = Model::new((10, 8));
    for second in 1..=100 {
        (0..10).for_each(|_| model.publish("bad"));
        model.publish("good");
        model.run(100, |record| fails_if(record.topic == "bad"));
        assert_eq!(model.written.len(), 2 * second);
        assert!(second > 60 || model.dead.is_empty());
    }
    assert!(model.dead.len() > 700, "{}", model.dead.len());
}

#[test]
fn the_messages_behind_a_poisonous_one_are_not_blamed() {
    let mut model = Model::new((10, 8));
    for _ in 0..80 {
        ["a", "b"].into_iter().for_each(|topic| model.publish(topic));
        model.run(100, |record| fails_if(number(record) == 0));
    }
    assert_eq!((model.backlog(), &model.dead[..], model.written.len()), (0, &[0][..], 319));
}

#[test]
fn at_the_limit_of_held_keys_further_ones_wait() {
    let mut model = Model::new((4_096, usize::MAX));
    (0..HOLDS_MAX + 10).for_each(|key| model.publish(&key.to_string()));
    model.run(6, |_| fails_if(true));
    assert_eq!(model.progress.holds.front().messages, HOLDS_MAX as u64);
    model.now += Duration::from_secs(5);
    model.run(10, |_| Outcome::Written);
    assert_eq!((model.backlog(), model.written.len()), (0, 2 * (HOLDS_MAX + 10)));
}

#[test]
fn rounds_shrink_for_a_slow_target_and_grow_again() {
    let mut model = Model::new((4_096, usize::MAX));
    (0..1_000).for_each(|_| model.publish("a"));
    for (has_kept_up, written) in [(false, 256), (true, 2_000)] {
        (0..9).for_each(|_| model.progress.resize(&model.plan, has_kept_up));
        model.run(1, |_| Outcome::Written);
        assert_eq!(model.written.len(), written);
    }
}

#[test]
fn a_key_that_never_catches_up_leaves_turns_to_older_ones() {
    let mut model = Model::new((10, 2));
    model.publish("quiet");
    for step in 0..1_000 {
        (0..2).for_each(|_| model.publish("busy"));
        model.run(1, |record| fails_if(step < if record.topic == "busy" { 5 } else { 200 }));
    }
    assert_eq!(model.written.iter().filter(|(topic, _)| topic == "quiet").count(), 2);
}

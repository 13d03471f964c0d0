//! The reader of a connector's partition: read, decode, select, write, classify, settle. All kinds share it.
//!
//! A message leaves the queue only after the target has its records, or in the step that makes it a dead letter. What a
//! write has decided is durable before the next write begins.

mod holds;
mod journal;
mod round;
#[cfg(test)]
mod tests;

use crate::partition::store;
use crate::time::now_us;
use crate::{Backoff, ConfigError, Deposed, Fault, Inlet, Limit, Outcome, Partition, Record, Selection, Sink};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::{Batch, Note, PartitionOp, PartitionOutcome, Position, Settlement, Share};
use futures_util::future::BoxFuture;
use round::{Progress, Round};
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The pause after a small batch, so that a busy queue is written in large ones.
const GATHER: Duration = Duration::from_millis(5);

/// Entries from which on a batch is not small.
const LARGE_BATCH: u64 = 512;

/// How often a lingering reader looks whether its batch is full.
const LINGER_STEP: Duration = Duration::from_millis(100);

/// How often a reader looks whether a late message of Sparkplug has come.
const REORDER_STEP: Duration = Duration::from_millis(20);

/// After this time a round begins no more writes, so that held keys and new messages do not wait long for each other.
const ROUND_TIME: Duration = Duration::from_secs(1);

/// How often a reader turns to its partition in a long pause. So it notices a skip, a purge or a successor.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Each write in a row that achieves nothing adds this to the pause, which spares a target that fails for all keys.
const VAIN_PAUSE_STEP: Duration = Duration::from_millis(2);
const VAIN_PAUSE_MAX: Duration = Duration::from_millis(250);

/// What the driver needs to know of a declaration.
pub struct Plan {
    config: ConnectorConfig,
    selection: Selection,
    share: Share,
    patience: Duration,
    /// How long a record waits for a batch to fill.
    linger: Duration,
    batch: usize,
    delivers_expired: bool,
}

impl Plan {
    /// The plan for the partition with this share.
    ///
    /// # Errors
    /// If `each` or `when` is wrong.
    pub fn new(config: &ConnectorConfig, share: Share) -> Result<Self, ConfigError> {
        Ok(Self {
            config: config.clone(),
            selection: Selection::new(config)?,
            share,
            patience: Duration::from_secs(config.hold_s.unwrap_or(60).into()),
            linger: Duration::from_millis(config.linger_ms.unwrap_or(0).into()),
            batch: config.batch.unwrap_or(1) as usize,
            delivers_expired: config.deliver_expired.unwrap_or(false),
        })
    }
}

/// Carries the backlog to the sink. Sparkplug needs an inlet for its commands. The future is boxed, so that it is
/// compiled and optimised in this crate.
///
/// # Errors
/// When the reader is deposed. Nothing else ends it.
pub fn read<'a>(
    partition: &'a dyn Partition,
    (epoch, note): (u64, Note),
    plan: &'a Plan,
    sink: &'a mut dyn Sink,
    inlet: Option<&'a dyn Inlet>,
) -> BoxFuture<'a, Result<!, Deposed>> {
    let driver = Driver {
        partition,
        epoch,
        plan,
        sink,
        inlet,
        progress: Progress::new(plan, note),
        serial: 0,
        stored_head: Position::default(),
        at_once: usize::MAX,
        outage: None,
        backoff: Backoff::default(),
        vain_pause: Duration::ZERO,
        linger_until: None,
        journal_bytes: 0,
        copy_bytes: 0,
    };
    Box::pin(driver.run())
}

/// Waits for entries from `place` on, and returns them with that place. They begin later if the head has moved.
async fn fetch(partition: &dyn Partition, epoch: u64, place: Position) -> Result<(Position, Box<Batch>), Deposed> {
    loop {
        match partition.run(PartitionOp::Ahead(epoch, place)).await {
            Some(PartitionOutcome::Batch(batch)) if batch.iter().next().is_some() => return Ok((place, batch)),
            Some(PartitionOutcome::Batch(_)) => {}
            Some(_) => return Err(Deposed),
            None => sleep(GATHER).await,
        }
    }
}

struct Driver<'a> {
    partition: &'a dyn Partition,
    epoch: u64,
    plan: &'a Plan,
    sink: &'a mut dyn Sink,
    inlet: Option<&'a dyn Inlet>,
    progress: Progress,
    serial: u64,
    stored_head: Position,
    /// Records in a write at most. It is halved when a group is refused as a whole, and doubled after progress.
    at_once: usize,
    /// The fault of the whole target in the last write.
    outage: Option<Fault>,
    backoff: Backoff,
    vain_pause: Duration,
    linger_until: Option<Instant>,
    /// The size of the [journal], and of the last copy that this reader has written into it.
    journal_bytes: usize,
    copy_bytes: usize,
}

impl Driver<'_> {
    /// New messages and held keys take turns.
    async fn run(mut self) -> Result<!, Deposed> {
        let (partition, epoch) = (self.partition, self.epoch);
        self.load_births().await?;
        let mut news = Box::pin(fetch(partition, epoch, Position::default()));
        loop {
            let retry_at = self.progress.holds.next_retry(Instant::now()).map(|(at, _)| at);
            tokio::select! {
                biased;
                fetched = &mut news, if !self.progress.holds.is_full() => {
                    self.round(fetched?).await?;
                    if self.progress.holds.is_full() {
                        partition.count(Limit::Holds);
                    }
                    news.set(fetch(partition, epoch, self.progress.holds.front()));
                }
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }
            let now = Instant::now();
            if let Some((_, place)) = self.progress.holds.next_retry(now).filter(|&(at, _)| at <= now) {
                self.round(fetch(partition, epoch, place).await?).await?;
            }
        }
    }

    /// Works on a batch.
    async fn round(&mut self, (asked, batch): (Position, Box<Batch>)) -> Result<(), Deposed> {
        if let Err(fault) = self.progress.decoder.prepare() {
            self.partition.report(Some(fault));
            return self.pause(WATCH_INTERVAL).await;
        }
        if batch.from > asked {
            self.progress.holds.drop_before(Instant::now(), batch.from);
            self.stored_head = self.stored_head.max(batch.from);
        }
        self.progress.holds.begin(Instant::now(), batch.from);
        let (messages, end) = self.progress.open_messages(self.plan, &batch, now_us());
        let mut round = Round::new(self.plan, self.sink, &mut self.progress, &messages, end);
        self.progress.watch.take_news().into_iter().for_each(|findings| self.partition.observe(findings));
        self.follow_up_births().await;
        let pause = match self.linger(&round.records) {
            Some(pause) => pause,
            None => self.deliver(&mut round).await?,
        };
        self.settle(&mut round).await?;
        // A sink may need many records to tell a standing fault from a bad record.
        let is_held = matches!(self.outage, Some(Fault::Standing(_)));
        self.progress.resize(self.plan, round.records.is_empty() || is_held || self.linger_until.is_some());
        round.finish(Instant::now(), &mut self.progress);
        let taken = end.messages - batch.from.messages;
        let is_small = taken < LARGE_BATCH && batch.iter().nth(taken as usize).is_none();
        let pause = if self.progress.is_waiting && taken == 0 { pause.max(REORDER_STEP) } else { pause };
        self.pause(if is_small { pause.max(GATHER) } else { pause }).await
    }

    /// How long to wait before these records are read again, if they should wait for more.
    fn linger(&mut self, records: &[Record<'_>]) -> Option<Duration> {
        let (until, now) = (self.linger_until.take(), Instant::now());
        let first = records.first().filter(|_| records.len() < self.plan.batch)?;
        let age = (SystemTime::UNIX_EPOCH + Duration::from_micros(first.received_at_us)).elapsed().unwrap_or_default();
        let until = until.unwrap_or(now + self.plan.linger.saturating_sub(age));
        self.linger_until = (now < until).then_some(until);
        self.linger_until.map(|until| LINGER_STEP.min(until - now))
    }

    /// Writes until the round's records or its time run out. Returns the pause before the next round.
    async fn deliver(&mut self, round: &mut Round<'_>) -> Result<Duration, Deposed> {
        let began = Instant::now();
        while !round.records.is_empty() && began.elapsed() < ROUND_TIME {
            let records = &round.records[..round.offered(&self.progress.holds).min(self.at_once)];
            let mut outcomes = vec![Outcome::Open; records.len()];
            self.outage = self.sink.write(records, &mut outcomes).await.err();
            let half = reopen_group(&mut outcomes);
            let has_progress = round.apply(Instant::now(), &mut self.progress.holds, outcomes) > 0;
            self.at_once = half.unwrap_or(self.at_once.saturating_mul(if has_progress { 2 } else { 1 }));
            self.settle(round).await?;
            if has_progress {
                self.vain_pause = Duration::ZERO;
                self.backoff.reset();
            }
            if let Some(fault) = &self.outage {
                return Ok(self.backoff.pause().max(fault.asked_pause()));
            }
            if !has_progress && half.is_none() {
                self.vain_pause = VAIN_PAUSE_MAX.min(self.vain_pause + VAIN_PAUSE_STEP);
                sleep(self.vain_pause).await;
            }
        }
        Ok(Duration::ZERO)
    }

    /// Stores what the round has achieved, and shows what is wrong.
    async fn settle(&mut self, round: &mut Round<'_>) -> Result<(), Deposed> {
        if let Some(settlement) = round.settle(&mut self.progress, self.stored_head) {
            let journal = self.take_birth_changes();
            self.store(Settlement { journal, ..settlement }).await?;
            self.shorten_journal().await?;
            round.exceeded.drain(..).for_each(|limit| self.partition.count(limit));
        }
        let outage = self.outage.clone().filter(|_| !round.records.is_empty());
        self.partition.report(outage.or_else(|| self.progress.holds.fault()));
        Ok(())
    }

    async fn store(&mut self, settlement: Settlement) -> Result<(), Deposed> {
        (self.serial, self.stored_head) = (self.serial + 1, settlement.upto);
        let settlement = Settlement { epoch: self.epoch, serial: self.serial, ..settlement };
        store(self.partition, PartitionOp::Settle(settlement.into())).await
    }

    async fn pause(&mut self, pause: Duration) -> Result<(), Deposed> {
        let until = Instant::now() + pause;
        while Instant::now() + WATCH_INTERVAL < until {
            sleep(WATCH_INTERVAL).await;
            timeout_at(until, fetch(self.partition, self.epoch, self.stored_head)).await.ok().transpose()?;
        }
        if !pause.is_zero() {
            sleep_until(until).await;
        }
        Ok(())
    }
}

/// Opens the records again that were refused as a group. Returns half their number.
fn reopen_group(outcomes: &mut [Outcome]) -> Option<usize> {
    let group = Vec::from_iter(outcomes.iter_mut().filter(|it| matches!(it, Outcome::Refused(Fault::BadAmong(_)))));
    let half = Some(group.len() / 2).filter(|&half| half > 0)?;
    group.into_iter().for_each(|outcome| *outcome = Outcome::Open);
    Some(half)
}

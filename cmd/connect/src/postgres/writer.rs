//! The sink of one partition: the size of its transactions, and what they mean for each record.

use super::session::{Session, Written};
use super::{Postgres, faults};
use crate::{Attempt, Context, Fault, OrderingKey, Outcome, Record, RecordId, Sink};
use std::sync::Arc;

/// Rows of one transaction at most, unless one message has more.
const ROWS_MAX: usize = 8_192;

/// The same for an upsert. Each update of a row passes over the versions that the transaction has already made.
const UPSERTS_MAX: usize = 512;

/// After this many refusals, old ones are deleted. The search reads all of `bifro_positions`.
const REFUSALS_PER_CLEANUP: usize = 10_000;

const REFUSED_BEFORE: &str = "PostgreSQL has refused this record in an earlier attempt: replay it to see the cause";

pub(super) struct Writer {
    target: Arc<Postgres>,
    context: Context,
    session: Option<Session>,
    /// Shrinks while writes take too long, so that a slow server or network still makes progress.
    rows_max: usize,
    /// The last record that this sink has committed.
    last: Option<RecordId>,
    /// Since the last cleanup. The first refusal causes one.
    refusals: usize,
}

impl Writer {
    pub(super) const fn new(target: Arc<Postgres>, context: Context) -> Self {
        Self { target, context, session: None, rows_max: ROWS_MAX, last: None, refusals: REFUSALS_PER_CLEANUP }
    }

    /// The first messages that one position can cover. After a restore, incarnations may change and ids may repeat.
    fn first_run<'a>(&self, records: &'a [Record<'a>]) -> &'a [Record<'a>] {
        let mut runs = records.chunk_by(|a, b| a.id.incarnation == b.id.incarnation && a.id < b.id);
        let run = runs.next().unwrap_or_default();
        let rows_max = if self.target.upserts() { self.rows_max.min(UPSERTS_MAX) } else { self.rows_max };
        run.get(rows_max - 1).map_or(run, |last| &run[..run.partition_point(|it| it.id.number <= last.id.number)])
    }

    async fn write_run(
        &mut self,
        session: &mut Session,
        run: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        let Written { count, previous, refused, inserted } = session.write(&self.target, run).await?;
        self.check_position(previous, run[count - 1].id);
        let old = run[..count].partition_point(|record| record.id.number.cast_signed() <= previous);
        let mut were_refused = Vec::new();
        if old > 0 {
            let ids = run[..old].iter().map(|record| record.id.to_string()).collect();
            were_refused = session.positions().recall(ids).await.map_err(faults::of)?;
        }
        outcomes[..count].fill(Outcome::Written);
        self.refusals += refused.len();
        let earlier = (0..old).zip(were_refused).filter(|it| it.1).map(|(at, _)| (at, REFUSED_BEFORE.to_owned()));
        for (at, reason) in earlier.chain(refused) {
            outcomes[at] = Outcome::Refused(Fault::Bad(reason));
        }
        let written = |upto: usize| outcomes[..upto].iter().filter(|it| matches!(it, Outcome::Written)).count() as u64;
        (self.context.skipped)(inserted.map_or_else(|| written(old), |rows| written(count).saturating_sub(rows)));
        if self.refusals > REFUSALS_PER_CLEANUP {
            session.positions().forget(2 * std::mem::take(&mut self.refusals)).await.map_err(faults::of)?;
        }
        Ok(())
    }

    /// Reports a position that is lower than this sink has left it.
    fn check_position(&mut self, previous: i64, now: RecordId) {
        if let Some(last) = self.last.replace(now)
            && last.incarnation == now.incarnation
            && previous < last.number.cast_signed()
        {
            let (table, count) = (&self.target.table, last.number.cast_signed().abs_diff(previous.max(0)).max(1));
            tracing::error!(table, count, "PostgreSQL has lost committed messages, as in a failover: replay them");
            (self.context.missed)(count);
        }
    }
}

impl Sink for Writer {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        Box::pin(async move {
            let (target, run) = (&self.target, self.first_run(records));
            let mut session = match self.session.take().filter(Session::is_open) {
                Some(session) => session,
                None => faults::within(target.timeout, Session::open(target, target.server.connect().await?)).await?,
            };
            let result = faults::within(target.timeout, self.write_run(&mut session, run, outcomes)).await;
            self.rows_max = match result {
                Err(Fault::Passing(..)) => run.len().div_ceil(2),
                _ => ROWS_MAX.min(2 * self.rows_max),
            };
            self.session = result.is_ok().then_some(session);
            result
        })
    }

    fn ordering_key(&self, _: &Record<'_>) -> OrderingKey {
        OrderingKey::Partition
    }
}

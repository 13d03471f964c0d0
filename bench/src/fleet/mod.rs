//! `fleet`: many devices with persistent sessions, and what clients notice when something happens to a node.
//!
//! One thread makes the sessions, keeps the traffic going, and goes through the events. Another program, the driver,
//! makes each event happen, so nothing here knows how nodes are run.

mod bulk;
mod events;
mod figures;
mod ledger;
mod maintenance;
mod options;
mod peer;
mod report;
mod sessions;
mod traffic;

pub use figures::Expectation;
pub use options::{Bulk, Effect, Event, EventError, FleetOptions};
pub use report::FleetReport;

use crate::check::Findings;
use crate::connect::ConnectError;
use crate::proc::{self, Usage};
use crate::report::Report;
use bulk::BulkClients;
use figures::Figure;
use ledger::{Group, Noticed};
use maintenance::Maintenance;
use report::{Course, HEADING, Row};
use std::cell::Cell;
use std::io;
use std::process::ExitStatus;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use traffic::{MEMBERS, Traffic, member_session};

/// How often a condition is looked at.
const POLL: Duration = Duration::from_millis(50);

/// How long the end of a run waits for the packets of `--maintenance`. Later ones count as lost.
const LOST_AFTER_S: u32 = 10;

/// The time between two points of a plot.
const PLOT_STEP: Duration = Duration::from_millis(250);

/// Why a run cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    /// The runtime could not be made.
    #[error("{0}")]
    Runtime(io::Error),
    /// A session could not be made in time.
    #[error("no session for {client_id}: {source}")]
    Session {
        /// Whose session.
        client_id: String,
        /// Why the last attempt failed.
        source: ConnectError,
    },
    /// Clients could not connect in time.
    #[error("{0} clients could not connect")]
    Unconnected(usize),
    /// An event needs a driver.
    #[error("events that act on nodes need --driver")]
    NoDriver,
    /// The driver could not be run.
    #[error("the driver cannot be run: {0}")]
    Driver(io::Error),
    /// The driver reported a failure.
    #[error("the driver failed: {0}")]
    DriverFailed(ExitStatus),
    /// The publisher of a broadcast or a load has failed.
    #[error("the publisher failed: {0}")]
    Publisher(ConnectError),
    /// It got no answer.
    #[error("no PUBACK came within --patience")]
    Unanswered,
    /// Its message was refused.
    #[error("PUBACK with code {0:#x}")]
    Refused(u8),
    /// A broadcast has not arrived whole in time.
    #[error("{missing} receivers lack the broadcast, and {damaged} copies were damaged")]
    Broadcast {
        /// Receivers without an intact copy.
        missing: usize,
        /// Copies with wrong bytes.
        damaged: u32,
    },
}

/// Runs the benchmark. `say` gets the text of the result as it becomes known, except for [`FleetReport::checks`].
///
/// # Errors
/// If the fleet cannot be made or connected.
pub fn run(options: FleetOptions, say: &dyn Fn(&str)) -> Result<FleetReport, FleetError> {
    if options.driver.is_none()
        && options.events.iter().any(|event| !matches!(event.effect, Effect::Wait(_) | Effect::Bulk(_)))
    {
        return Err(FleetError::NoDriver);
    }
    crate::proc::raise_descriptor_limit();
    let options = Rc::new(options);
    block_on(async {
        let cost = sessions::make_devices(&options).await?;
        say(&cost.to_string());
        sessions::make(&options, 0..MEMBERS, member_session).await?;
        let run = Run {
            traffic: Rc::new(Traffic::new(&options)),
            bulk: BulkClients::prepare(&options).await?,
            options,
            reported_disconnects: Cell::default(),
        };
        run.traffic.connect();
        let unconnected = || run.traffic.unconnected() + run.bulk.unconnected();
        if !run.until(run.options.patience, || unconnected() == 0).await {
            return Err(FleetError::Unconnected(unconnected()));
        }
        Ok(FleetReport { cost, ..run.measure(say).await })
    })?
}

/// Runs a future on this thread.
fn block_on<T>(future: impl Future<Output = T>) -> Result<T, FleetError> {
    let builder = monoio::RuntimeBuilder::<monoio::FusionDriver>::new().with_entries(4096).enable_timer();
    Ok(builder.build().map_err(FleetError::Runtime)?.block_on(future))
}

struct Run {
    bulk: Arc<BulkClients>,
    options: Rc<FleetOptions>,
    traffic: Rc<Traffic>,
    /// The unplanned disconnects that earlier events have counted.
    reported_disconnects: Cell<u64>,
}

impl Run {
    async fn measure(&self, say: &dyn Fn(&str)) -> FleetReport {
        let mut report = FleetReport::default();
        say(HEADING);
        self.count_elections().await;
        let before = self.usage();
        self.traffic.start();
        let calm = Event { name: "no event".to_owned(), effect: Effect::Wait(self.options.watch) };
        let mut calm_bytes = None;
        for event in std::iter::once(&calm).chain(&self.options.events) {
            let (mut row, outcome) = self.watch(event).await;
            if matches!(event.effect, Effect::Wait(_)) {
                calm_bytes.clone_from(&row.bytes);
            } else if let Some((bytes, calm)) = row.bytes.as_ref().zip(calm_bytes.as_ref()) {
                row.figures.extend(bytes.added(calm));
            }
            if report.events.is_empty() {
                report.calm = self.rates_since_start(before);
            }
            say(&row.to_string());
            report.events.push(row);
            if let Err(error) = outcome {
                report.failure = Some(format!("{}: {error}", event.name));
                break;
            }
        }
        let end = self.traffic.now();
        self.traffic.is_ending.set(true);
        let has_arrived = |group| {
            let ledger = self.traffic.ledger.borrow();
            // Nothing would end the wait for a last message of QoS 0 that was dropped.
            let is_quiet = group == Group::BystandersQos0 || ledger.longest_wait(group, Duration::MAX).is_zero();
            is_quiet && ledger.tally(group).lost == 0
        };
        self.until(self.options.patience, || Group::ALL.into_iter().all(has_arrived)).await;
        if self.options.has_all_kinds() {
            report.maintenance = Some(self.check_maintenance(&report.events).await);
        }
        self.add_waits(&mut report.events);
        report.targets = self.options.expectations.iter().map(|it| it.judge(&report.events)).collect();
        report.groups = Group::ALL.map(|group| self.course(group, end)).into();
        report.strays = self.traffic.strays.get();
        if !report.is_good() {
            report.calm.failures.push(report.checks());
        }
        report
    }

    async fn check_maintenance(&self, rows: &[Row]) -> Maintenance {
        let (traffic, always) = (&self.traffic, Duration::ZERO..Duration::MAX);
        let is_over = || !traffic.has_visit(|_| true) && traffic.noticed(&always).values().all(|it| it.lost == 0);
        self.until(LOST_AFTER_S, is_over).await;
        let start = |nth: usize| rows.get(nth).map_or(Duration::MAX, |row| Duration::from_secs_f64(row.at_s));
        let event = |nth: usize| (rows[nth].event.clone(), traffic.noticed(&(start(nth)..start(nth + 1))));
        Maintenance {
            is_judged: self.options.maintenance,
            wait_max_s: f64::from(self.options.wait_max) / 1e3,
            disconnects: traffic.unplanned_disconnects.get(),
            events: (0..rows.len()).map(event).collect(),
            groups: traffic.noticed(&always),
        }
    }

    /// Adds the figures that are known only when all packets have had their time.
    fn add_waits(&self, rows: &mut [Row]) {
        let longest = |groups: &[Noticed]| groups.iter().map(|it| it.longest_wait_s).fold(0.0, f64::max);
        let mut end = Duration::MAX;
        for row in rows.iter_mut().rev() {
            let [begin, done] = [row.at_s, row.at_s + row.took_s].map(Duration::from_secs_f64);
            // The end of the driver is noticed up to one poll late.
            let [all, later] = [begin, done.saturating_sub(POLL).max(begin)]
                .map(|from| Vec::from_iter(self.traffic.noticed(&(from..end)).into_values()));
            row.figures.extend([
                (Figure::WaitS, longest(&all)),
                (Figure::LaterWaitS, longest(&later)),
                (Figure::Refused, all.iter().map(|it| it.refused as f64).sum()),
                (Figure::Lost, all.iter().map(|it| it.lost as f64).sum()),
            ]);
            end = begin;
        }
    }

    fn usage(&self) -> Usage {
        proc::of_all(&self.options.target_pids, proc::usage)
    }

    fn rates_since_start(&self, before: Usage) -> Report {
        let (measured_s, cpu_s) = (self.traffic.now().as_secs_f64(), self.usage().cpu_s - before.cpu_s);
        let received = |group| self.traffic.ledger.borrow().tally(group).received;
        let all = Group::ALL.map(received).iter().sum::<u64>() as f64;
        Report {
            scenario: "fleet".into(),
            measured_s,
            received_per_s: all / measured_s,
            received_per_cpu_s: if cpu_s > 0.0 { all / cpu_s } else { 0.0 },
            findings: Findings {
                received: received(Group::Commands) + received(Group::Telemetry),
                ..Findings::default()
            },
            ..Report::default()
        }
    }

    /// Waits for at most `seconds`. Returns whether `is_done` became true.
    async fn until(&self, seconds: u32, is_done: impl Fn() -> bool) -> bool {
        let deadline = self.traffic.now() + Duration::from_secs(seconds.into());
        while !is_done() {
            if self.traffic.now() >= deadline {
                return false;
            }
            self.pause().await;
        }
        true
    }

    async fn pause(&self) {
        monoio::time::sleep(POLL).await;
        self.traffic.move_stranded();
    }

    fn course(&self, group: Group, end: Duration) -> Course {
        let (ledger, step_s) = (self.traffic.ledger.borrow(), PLOT_STEP.as_secs_f64());
        let mut series = ledger.series(group, PLOT_STEP, end);
        // The last step is not a whole one.
        series.pop();
        let points = series.iter().enumerate().map(|(index, (received, silence))| {
            let at_s = index as f64 * step_s;
            ((at_s, f64::from(*received) / step_s), (at_s, silence.as_secs_f64() * 1e3))
        });
        let (received_per_s, silence_ms) = points.unzip();
        Course { group, tally: ledger.tally(group), received_per_s, silence_ms }
    }
}

//! `fleet`: many devices with persistent sessions, and what clients notice when something happens to a node.
//!
//! One thread makes the sessions, keeps the traffic going, and goes through the events. Another program, the driver,
//! makes each event happen, so nothing here knows how nodes are run.

mod ledger;
mod maintenance;
mod options;
mod peer;
mod report;
mod sessions;
mod traffic;

pub use options::{Effect, Event, EventError, FleetOptions};
pub use report::FleetReport;

use crate::check::Findings;
use crate::connect::ConnectError;
use crate::proc::{self, Usage};
use crate::report::Report;
use ledger::Group;
use maintenance::Maintenance;
use report::{Course, HEADING, LONG_SILENCE, Row, Waits};
use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;
use traffic::{MEMBERS, Traffic, member_session};

/// How often a condition is looked at.
const POLL: Duration = Duration::from_millis(50);

/// The cluster has recovered when no message has waited this long.
const OVERDUE: Duration = Duration::from_secs(1);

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
    #[error("events other than wait need --driver")]
    NoDriver,
    /// The driver could not be run.
    #[error("the driver cannot be run: {0}")]
    Driver(io::Error),
    /// The driver reported a failure.
    #[error("the driver failed: {0}")]
    DriverFailed(ExitStatus),
}

/// Runs the benchmark. `say` gets the text of the result as it becomes known, except for [`FleetReport::checks`].
///
/// # Errors
/// If the fleet cannot be made or connected.
pub fn run(options: FleetOptions, say: &dyn Fn(&str)) -> Result<FleetReport, FleetError> {
    if options.driver.is_none() && options.events.iter().any(|event| !matches!(event.effect, Effect::Wait(_))) {
        return Err(FleetError::NoDriver);
    }
    crate::proc::raise_descriptor_limit();
    let builder = monoio::RuntimeBuilder::<monoio::FusionDriver>::new().with_entries(4096).enable_timer();
    let options = Rc::new(options);
    builder.build().map_err(FleetError::Runtime)?.block_on(async {
        let cost = sessions::make_devices(&options).await?;
        say(&cost.to_string());
        sessions::make(&options, 0..MEMBERS, member_session).await?;
        let run = Run { traffic: Rc::new(Traffic::new(&options)), options };
        run.traffic.connect();
        if !run.until(run.options.patience, || run.traffic.unconnected() == 0).await {
            return Err(FleetError::Unconnected(run.traffic.unconnected()));
        }
        Ok(FleetReport { cost, ..run.measure(say).await })
    })
}

struct Run {
    options: Rc<FleetOptions>,
    traffic: Rc<Traffic>,
}

impl Run {
    async fn measure(&self, say: &dyn Fn(&str)) -> FleetReport {
        let mut report = FleetReport::default();
        say(HEADING);
        self.count_elections().await;
        let before = self.usage();
        self.traffic.start();
        let calm = Event { name: "no event".to_owned(), effect: Effect::Wait(self.options.watch) };
        for event in std::iter::once(&calm).chain(&self.options.events) {
            let (row, outcome) = self.watch(event).await;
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
        if self.options.maintenance {
            report.maintenance = Some(self.check_maintenance(&report.events).await);
        }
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
            wait_max_s: f64::from(self.options.wait_max) / 1e3,
            disconnects: traffic.unplanned_disconnects.get(),
            events: (0..rows.len()).map(event).collect(),
            groups: traffic.noticed(&always),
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

    /// Makes `event` happen, and watches until the cluster has recovered.
    async fn watch(&self, event: &Event) -> (Row, Result<(), FleetError>) {
        let traffic = &self.traffic;
        if let Effect::Down(nodes) = &event.effect {
            traffic.down.borrow_mut().extend(nodes);
            self.until(self.options.patience, || !traffic.has_visit(|node| nodes.contains(&node))).await;
            traffic.follow_nodes();
        }
        traffic.lag.take();
        traffic.disconnects.take();
        let (begin, stranded) = (traffic.now(), traffic.stranded());
        let (outcome, seconds) = match event.effect {
            Effect::Wait(seconds) => (Ok(()), seconds),
            Effect::Fault(_) => (self.drive(&event.name, Stdio::inherit()).await.map(drop), self.options.fault),
            Effect::Down(_) | Effect::Up(_) => {
                (self.drive(&event.name, Stdio::inherit()).await.map(drop), self.options.watch)
            }
        };
        let took = traffic.now() - begin;
        if let Effect::Up(nodes) = &event.effect {
            traffic.down.borrow_mut().retain(|node| !nodes.contains(node));
            traffic.follow_nodes();
        }
        self.until(seconds, || outcome.is_err()).await;
        let is_served = |group| traffic.ledger.borrow().longest_wait(group, traffic.now()) < OVERDUE;
        // A fault lasts until the next event, so patience would make it longer.
        let is_fault = matches!(event.effect, Effect::Fault(_));
        let patience = if is_fault { 0 } else { self.options.patience };
        let has_recovered = self.until(patience, || Group::ALL.into_iter().all(is_served)).await;
        let elections = self.count_elections().await;
        let (ledger, window) = (traffic.ledger.borrow(), begin..traffic.now());
        let silence = |group, is_stranded| {
            ledger.silence(group, &window, |flow| stranded[flow] == is_stranded).map(|time| time.as_secs_f64())
        };
        let settled = begin + Duration::from_secs(self.options.settle.into())..window.end;
        let waits = |group| Waits {
            group,
            silences_s: ledger.silences(group, &window, LONG_SILENCE).iter().map(Duration::as_secs_f64).collect(),
            p99_ms: ledger.p99(group, &settled).map(|wait| wait.as_secs_f64() * 1e3),
        };
        let row = Row {
            event: event.name.clone(),
            at_s: begin.as_secs_f64(),
            took_s: took.as_secs_f64(),
            bystanders_qos0_s: silence(Group::BystandersQos0, false),
            bystanders_qos1_s: silence(Group::BystandersQos1, false),
            commands_s: silence(Group::Commands, false),
            telemetry_s: silence(Group::Telemetry, false),
            stranded_commands_s: silence(Group::Commands, true),
            stranded_telemetry_s: silence(Group::Telemetry, true),
            disconnects: traffic.disconnects.get(),
            elections,
            generator_lag_s: traffic.lag.get().as_secs_f64(),
            has_recovered,
            waits: if is_fault { Group::ALL.map(waits).into() } else { Vec::new() },
        };
        (row, outcome)
    }

    /// Runs the driver to its end. Only the driver knows how long an event may take, so it must bound its own time.
    async fn drive(&self, event: &str, stdout: Stdio) -> Result<Child, FleetError> {
        let mut command = Command::new(self.options.driver.as_ref().ok_or(FleetError::NoDriver)?);
        command.args(event.split([':', ','])).stdin(Stdio::null()).stdout(stdout);
        let mut driver = command.spawn().map_err(FleetError::Driver)?;
        loop {
            match driver.try_wait().map_err(FleetError::Driver)? {
                Some(status) if status.success() => return Ok(driver),
                Some(status) => return Err(FleetError::DriverFailed(status)),
                None => self.pause().await,
            }
        }
    }

    /// The most elections that a range has had since the last call. None if that is not wanted, or the driver fails.
    async fn count_elections(&self) -> Option<u64> {
        if !self.options.elections {
            return None;
        }
        let output = self.drive("elections", Stdio::piped()).await.ok()?.wait_with_output().ok()?;
        str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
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

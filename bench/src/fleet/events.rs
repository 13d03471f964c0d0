//! Makes one event happen, and measures it.

use super::figures::{Counters, Figure, Span};
use super::ledger::Group;
use super::report::{LONG_SILENCE, Row, Waits};
use super::{Effect, Event, FleetError, Run};
use serde::de::DeserializeOwned;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The cluster has recovered when no message has waited this long.
const OVERDUE: Duration = Duration::from_secs(1);

impl Run {
    /// Makes `event` happen, and watches until the cluster has recovered.
    pub(super) async fn watch(&self, event: &Event) -> (Row, Result<(), FleetError>) {
        let traffic = &self.traffic;
        self.take_out_of_service(&event.effect).await;
        let before = self.read_counters().await;
        traffic.lag.take();
        traffic.disconnects.take();
        let (begin, stranded) = (traffic.now(), traffic.stranded());
        let due_wills = if event.name.starts_with("kill:") { traffic.stranded_wills() } else { Vec::new() };
        let missing_wills =
            || due_wills.iter().filter(|peer| !traffic.arrived_wills.borrow().contains_key(peer)).count();

        let outcome = self.cause(event).await;
        let took = traffic.now() - begin;
        let meanwhile = self.bytes_since(before.clone()).await;
        if let Effect::Up(nodes) = &event.effect {
            self.put_into_service(nodes);
        }
        let (seconds, patience) = match event.effect {
            _ if outcome.is_err() => (0, 0),
            Effect::Wait(seconds) => (seconds, self.options.patience),
            // A fault lasts until the next event, so patience would make it longer.
            Effect::Fault(_) => (self.options.fault, 0),
            _ => (self.options.watch, self.options.patience),
        };
        self.until(seconds, || false).await;
        let is_served = |group| traffic.ledger.borrow().longest_wait(group, traffic.now()) < OVERDUE;
        let has_recovered =
            self.until(patience, || Group::ALL.into_iter().all(is_served) && missing_wills() == 0).await;
        let (bytes, elections) = (self.bytes_since(before).await, self.count_elections().await);
        self.put_into_service(&traffic.paused.take());

        let mut row = Row {
            took_s: took.as_secs_f64(),
            elections,
            has_recovered,
            bytes,
            ..self.silences(event, begin, &stranded)
        };
        let (missing_wills, wills) = (missing_wills(), traffic.arrived_wills.take());
        let disconnects = traffic.unplanned_disconnects.get() + u64::from(self.bulk.disconnects.load(SeqCst));
        let figures = [
            (Figure::Disconnects, Some((disconnects - self.reported_disconnects.replace(disconnects)) as f64)),
            (Figure::Elections, elections.map(|count| count as f64)),
            (Figure::Wills, self.options.all_kinds.then_some(wills.len() as f64)),
            (Figure::MissingWills, (!due_wills.is_empty()).then_some(missing_wills as f64)),
            (Figure::LastWillS, wills.values().max().map(|at| at.saturating_sub(begin).as_secs_f64())),
            (Figure::LinkShare, meanwhile.as_ref().map(Span::link_share)),
        ];
        row.figures.extend(figures.into_iter().filter_map(|(figure, value)| Some((figure, value?))));
        (row, outcome)
    }

    async fn take_out_of_service(&self, effect: &Effect) {
        let (Effect::Down(nodes) | Effect::Pause(nodes)) = effect else { return };
        if matches!(effect, Effect::Pause(_)) {
            self.traffic.paused.replace(nodes.clone());
        }
        self.traffic.down.borrow_mut().extend(nodes);
        self.until(self.options.patience, || !self.traffic.has_visit(|node| nodes.contains(&node))).await;
        self.traffic.follow_nodes();
    }

    fn put_into_service(&self, nodes: &[usize]) {
        self.traffic.down.borrow_mut().retain(|node| !nodes.contains(node));
        self.traffic.follow_nodes();
    }

    async fn cause(&self, event: &Event) -> Result<(), FleetError> {
        match event.effect {
            Effect::Wait(_) => Ok(()),
            Effect::Bulk(bulk) => {
                let clients = self.bulk.clone();
                let thread = std::thread::spawn(move || clients.run(bulk));
                // Each of its steps has a limit of its own.
                self.until(u32::MAX, || thread.is_finished()).await;
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }
            _ => self.drive(&event.name, Stdio::inherit()).await.map(drop),
        }
    }

    /// A row with what the clients have noticed since `begin`.
    fn silences(&self, event: &Event, begin: Duration, stranded: &[bool]) -> Row {
        let (ledger, window) = (self.traffic.ledger.borrow(), begin..self.traffic.now());
        let silence = |group, is_stranded| {
            ledger.silence(group, &window, |flow| stranded[flow] == is_stranded).map(|time| time.as_secs_f64())
        };
        let settled = begin + Duration::from_secs(self.options.settle.into())..window.end;
        let waits = |group| Waits {
            group,
            silences_s: ledger.silences(group, &window, LONG_SILENCE).iter().map(Duration::as_secs_f64).collect(),
            p99_ms: ledger.p99(group, &settled).map(|wait| wait.as_secs_f64() * 1e3),
        };
        Row {
            event: event.name.clone(),
            at_s: begin.as_secs_f64(),
            bystanders_qos0_s: silence(Group::BystandersQos0, false),
            bystanders_qos1_s: silence(Group::BystandersQos1, false),
            commands_s: silence(Group::Commands, false),
            telemetry_s: silence(Group::Telemetry, false),
            stranded_commands_s: silence(Group::Commands, true),
            stranded_telemetry_s: silence(Group::Telemetry, true),
            disconnects: self.traffic.disconnects.get(),
            generator_lag_s: self.traffic.lag.get().as_secs_f64(),
            waits: if matches!(event.effect, Effect::Fault(_)) { Group::ALL.map(waits).into() } else { Vec::new() },
            ..Row::default()
        }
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

    /// What the driver prints. `None` if it fails.
    async fn ask<T: DeserializeOwned>(&self, question: &str) -> Option<T> {
        let output = self.drive(question, Stdio::piped()).await.ok()?.wait_with_output().ok()?;
        serde_json::from_slice(&output.stdout).ok()
    }

    /// The most elections that a range has had since the last call.
    pub(super) async fn count_elections(&self) -> Option<u64> {
        if self.options.elections { self.ask("elections").await } else { None }
    }

    async fn read_counters(&self) -> Option<Counters> {
        let at_s = self.traffic.now().as_secs_f64();
        if self.options.counters { Some(Counters { at_s, ..self.ask("counters").await? }) } else { None }
    }

    async fn bytes_since(&self, before: Option<Counters>) -> Option<Span> {
        Some(Span(before?, self.read_counters().await?))
    }
}

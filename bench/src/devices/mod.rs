//! `devices`: what devices do all day, with MQTT 3.1.1 and QoS 1, and what one operation costs the broker.
//!
//! The calling thread gives all [`worker`]s one [`Step`] at a time, and measures. No single operation has a deadline: a
//! slow broker passes, and a run fails when nothing has advanced for `--patience`.

mod ledger;
mod line;
mod options;
mod worker;

pub use options::{Activity, DevicesOptions};

use crate::frames::{STAMP_BYTES, Stamp};
use crate::meter::{self, Metrics};
use crate::proc;
use crate::progress::{Phase, Progress, latency_histogram};
use crate::report::{Latency, Report};
use hdrhistogram::Histogram;
use ledger::Ledger;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often the threads look at each other's progress.
const TICK: Duration = Duration::from_millis(5);

/// Counters that a load must not raise.
const VERDICTS: [(&str, &str); 2] =
    [("bifro_cluster_shutouts_total", "shut out"), ("bifro_cluster_deaths_total", "declared dead")];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Connects the back end, and the devices that stay connected.
    Connect,
    /// Operates until each device has had this many turns in all, or until [`Phase::Drain`].
    Operate { until: u64 },
    /// Reads retained values.
    Audit,
}

/// What the threads share.
struct Site {
    options: DevicesOptions,
    /// Its counter `received` counts operations.
    progress: Progress,
    ledger: Ledger,
    /// Replaces the time in stamps, so that messages left by an earlier run are ignored.
    run_id: u64,
    /// Grows whenever the broker sends something.
    advances: AtomicU64,
    working: Mutex<usize>,
}

impl Site {
    /// The numbers below `count` that belong to worker `index`.
    fn share(&self, index: usize, count: u32) -> impl Iterator<Item = u32> + use<> {
        (index as u32..count).step_by(self.progress.cores.len())
    }

    /// The number of workers that have not finished the present step.
    fn working(&self) -> MutexGuard<'_, usize> {
        self.working.lock().expect("no thread panics while it counts")
    }

    fn stamp(&self, device: u32, sequence: u64) -> Vec<u8> {
        Stamp { publisher: device, sequence, intended_ns: self.run_id }.to_payload()
    }

    fn payload(&self, device: u32, sequence: u64) -> Vec<u8> {
        let mut payload = vec![b'.'; self.options.load.payload.max(STAMP_BYTES)];
        payload[..STAMP_BYTES].copy_from_slice(&self.stamp(device, sequence));
        payload
    }

    /// The messages of `device` up to `sequence` must arrive.
    fn promise(&self, device: u32, sequence: u64) {
        self.ledger.account(device).promised = sequence + 1;
    }

    fn failures(&self) -> u64 {
        self.progress.total(|core| &core.disconnects)
    }

    fn operations(&self) -> f64 {
        match self.options.activity {
            Activity::Idle => self.progress.now_ns() as f64 / 1e9,
            _ => self.progress.total(|core| &core.received) as f64,
        }
    }
}

/// Runs the load. In the report, `received_per_s` and the latency are those of whole operations. `stop` ends it early.
///
/// # Errors
/// If the options are unusable, a thread has no ring, or a node returns no metrics.
pub fn run(options: &DevicesOptions, stop: &AtomicBool) -> io::Result<Report> {
    let load = &options.load;
    if options.devices == 0 && options.activity != Activity::Idle || !load.rate.is_none_or(|rate| rate > 0.0) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "--devices and --rate must be above 0"));
    }
    proc::raise_descriptor_limit();
    let site = Arc::new(Site {
        options: options.clone(),
        progress: Progress::new(0, load.cores.min(options.busy as usize).max(1)),
        ledger: Ledger::new(options.devices),
        run_id: RandomState::new().hash_one(0),
        advances: AtomicU64::new(0),
        working: Mutex::new(0),
    });
    let start = |index| {
        let (site, (sender, steps)) = (site.clone(), mpsc::channel());
        (sender, std::thread::spawn(move || worker::run(index, site, &steps)))
    };
    let report = Report {
        scenario: format!("devices {:?}", options.activity).to_lowercase(),
        connections: options.devices.into(),
        target_before: proc::of_all(&load.target_pids, proc::usage),
        ..Report::default()
    };
    let (steps, workers) = (0..site.progress.cores.len()).map(start).unzip();
    let mut run = Run { site: &site, stop, steps, workers, report };
    let outcome = run.conduct();
    site.progress.enter(Phase::Stop);
    let mut latency = latency_histogram();
    for worker in run.workers {
        let of_worker = worker.join().map_err(|_| io::Error::other("a worker panicked"))??;
        latency.add(of_worker).expect("all have the same bounds");
    }
    outcome.map(|()| Report { latency: Latency::from(&latency), ..run.report })
}

struct Run<'a> {
    site: &'a Site,
    stop: &'a AtomicBool,
    steps: Vec<mpsc::Sender<Step>>,
    workers: Vec<JoinHandle<io::Result<Histogram<u64>>>>,
    report: Report,
}

impl Run<'_> {
    fn conduct(&mut self) -> io::Result<()> {
        let Site { options, ledger, progress, .. } = self.site;
        let before = Metrics::read(&options.load.target_admins)?;
        if self.complete(Step::Connect) && self.site.failures() == 0 {
            self.load()?;
        }
        self.report.is_interrupted = self.stop.load(Relaxed);
        self.report.findings = ledger.findings();
        self.report.lost = ledger.accounts().map(|account| account.missing()).sum();
        let retains = matches!(options.activity, Activity::State | Activity::Boot | Activity::Storm);
        if retains && options.topics == 1 && self.report.is_good() && self.report.lost + self.site.failures() == 0 {
            self.begin(Step::Audit);
            if !self.wait(|| *self.site.working() == 0) {
                self.report.failures.push("the newest message of a device is not its retained value".into());
            }
        }
        self.report.disconnects = self.site.failures();
        self.report.judge(1, progress.failure());
        let after = Metrics::read(&options.load.target_admins)?;
        let raised = VERDICTS.iter().filter(|(metric, _)| after.growth(&before, metric) > Some(0.0));
        self.report.failures.extend(raised.map(|(_, verdict)| format!("a node was {verdict}")));
        Ok(())
    }

    fn load(&mut self) -> io::Result<()> {
        let site @ Site { options, .. } = self.site;
        match (options.activity, options.turns) {
            (Activity::Storm, _) => self.measure(Self::storm)?,
            (Activity::Idle, _) => {
                self.pass(options.load.warm_up);
                self.measure(|run| run.pass(options.load.duration))?;
            }
            // The first turn creates sessions and fills caches, so it is never measured.
            (_, Some(turns)) => {
                if self.complete(Step::Operate { until: 1 }) {
                    self.measure(|run| _ = run.complete(Step::Operate { until: turns.saturating_add(1) }))?;
                }
            }
            (_, None) => {
                self.begin(Step::Operate { until: u64::MAX });
                self.pass(options.load.warm_up);
                if self.wait(|| site.operations() as u64 + site.failures() >= options.devices.into()) {
                    self.measure(|run| run.pass(options.load.duration))?;
                }
                site.progress.enter(Phase::Drain);
                self.settle();
            }
        }
        Ok(())
    }

    fn storm(&mut self) {
        for (until, what) in [(1, "the devices booted"), (2, "the wills arrived")] {
            let begin = Instant::now();
            if !self.complete(Step::Operate { until }) {
                return;
            }
            self.report.notes.push(format!("{what} in {:.1} s", begin.elapsed().as_secs_f64()));
            let early = self.site.ledger.accounts().filter(|account| account.has_surplus()).count();
            if until == 1 && early > 0 {
                self.report.failures.push(format!("the broker ended the connections of {early} devices"));
            }
        }
    }

    fn measure(&mut self, during: impl FnOnce(&mut Self)) -> io::Result<()> {
        let site @ Site { options, .. } = self.site;
        let usage = || [&options.load.target_pids[..], &[std::process::id()]].map(|of| proc::of_all(of, proc::usage));
        let measured = || {
            let (begin, first, [target_before, own_before]) = (Instant::now(), site.operations(), usage());
            site.progress.enter(Phase::Measure);
            during(self);
            let (seconds, done, [target, own]) = (begin.elapsed().as_secs_f64(), site.operations() - first, usage());
            let (report, cpu_s) = (&mut self.report, target.cpu_s - target_before.cpu_s);
            report.measured_s = seconds;
            report.received_per_s = done / seconds;
            report.published_per_s = done / seconds;
            report.generator_cpus = (own.cpu_s - own_before.cpu_s) / seconds;
            report.target_cpus = cpu_s / seconds;
            report.received_per_cpu_s = if cpu_s > 0.0 { done / cpu_s } else { 0.0 };
            report.target_after = target;
            let growth = target.rss_bytes.saturating_sub(report.target_before.rss_bytes);
            report.rss_per_connection = growth as f64 / f64::from(options.devices.max(1));
        };
        self.report.cost = meter::measure(&options.load, || site.operations(), measured)?;
        Ok(())
    }

    fn begin(&self, step: Step) {
        *self.site.working() += self.steps.len();
        // A worker that has ended returns its error when it is joined.
        self.steps.iter().for_each(|steps| _ = steps.send(step));
    }

    fn complete(&mut self, step: Step) -> bool {
        self.begin(step);
        self.settle()
    }

    /// Waits until the present step is finished and its messages have arrived. Returns whether that happened.
    fn settle(&mut self) -> bool {
        let is_finished = || *self.site.working() == 0;
        let is_settled = self.wait(|| is_finished() && self.site.ledger.accounts().all(|one| one.missing() == 0));
        if !is_finished() {
            self.report.failures.push("some operations got no answer".into());
        }
        is_settled
    }

    /// Returns false if the broker makes no progress, or a worker has ended. After Ctrl-C it waits a second at most.
    fn wait(&self, is_done: impl Fn() -> bool) -> bool {
        let (mut seen, mut since) = (0, Instant::now());
        while !is_done() {
            let (advances, is_stopped) = (self.site.advances.load(Relaxed), self.stop.load(Relaxed));
            if advances != seen && !is_stopped {
                (seen, since) = (advances, Instant::now());
            }
            let patience = Duration::from_secs(if is_stopped { 1 } else { self.site.options.patience });
            if since.elapsed() > patience || self.workers.iter().any(JoinHandle::is_finished) {
                return false;
            }
            std::thread::sleep(TICK);
        }
        true
    }

    fn pass(&self, seconds: f64) {
        let begin = Instant::now();
        while begin.elapsed().as_secs_f64() < seconds && !self.stop.load(Relaxed) {
            std::thread::sleep(TICK);
        }
    }
}

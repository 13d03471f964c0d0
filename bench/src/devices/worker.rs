//! One thread of `devices`: its share of the devices and of the back end, and what they do.

use super::ledger::Receiver;
use super::line::{Line, Outcome, QOS, Sender};
use super::{Activity, Site, Step, TICK};
use crate::progress::{Phase, latency_histogram};
use crate::schedule::Schedule;
use crate::transport::Transport;
use bifro_mqtt::packet::Will;
use bifro_mqtt::property::Properties;
use hdrhistogram::Histogram;
use monoio::time::sleep;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Connections of the back end, unless the generator has more threads.
const MEMBERS: u32 = 24;

/// Devices of one thread that connect at once before the load.
const HANDSHAKES_MAX: usize = 64;

/// How far away a device is that gets commands.
const ROUND_TRIP: Duration = Duration::from_millis(50);

/// Devices whose retained value is read after the load.
const AUDITED_MAX: u32 = 64;

/// How often a task looks at the ledger while it waits for a message. The timer rounds this up to its next tick.
const POLL: Duration = Duration::from_micros(100);

struct Device {
    number: u32,
    /// Operations done.
    turn: u64,
    line: Option<Line>,
}

struct Worker {
    index: usize,
    site: Arc<Site>,
    transport: Transport,
    /// The beginning of every topic, up to the end of its first level.
    root: String,
    /// Devices that wait for their turn in the present step. A device that fails takes no further part.
    waiting: RefCell<VecDeque<Device>>,
    /// Devices that have finished the present step.
    finished: RefCell<VecDeque<Device>>,
    senders: RefCell<Vec<Rc<Sender>>>,
    /// With `--rate`: the schedule of this step, and the number of the next operation.
    schedule: Cell<Option<(Schedule, u64)>>,
    latency: RefCell<Histogram<u64>>,
}

/// Executes `steps` until the run stops. Returns the durations of the measured operations.
pub(super) fn run(index: usize, site: Arc<Site>, steps: &mpsc::Receiver<Step>) -> io::Result<Histogram<u64>> {
    if let Some(&cpu) = site.options.load.cpus.get(index) {
        crate::proc::pin_thread(cpu);
    }
    let mut runtime =
        monoio::RuntimeBuilder::<monoio::FusionDriver>::new().with_entries(4096).enable_timer().build()?;
    let own = site.share(index, site.options.devices).map(|number| Device { number, turn: 0, line: None });
    let worker = Rc::new(Worker {
        index,
        transport: Transport::new(&site.options.load)?,
        root: format!("bench-{}", site.options.load.seed),
        waiting: RefCell::default(),
        finished: RefCell::new(own.collect()),
        senders: RefCell::default(),
        schedule: Cell::default(),
        latency: RefCell::new(latency_histogram()),
        site,
    });
    runtime.block_on(async move {
        while worker.site.progress.phase() != Phase::Stop {
            if let Ok(step) = steps.try_recv() {
                monoio::spawn(worker.clone().execute(step));
            }
            sleep(TICK).await;
        }
        Ok(worker.latency.replace(latency_histogram()))
    })
}

impl Worker {
    async fn execute(self: Rc<Self>, step: Step) {
        let Site { options, progress, .. } = &*self.site;
        match step {
            Step::Connect => {
                if self.check(self.connect_back_end().await) {
                    self.with_all_devices(step, HANDSHAKES_MAX).await;
                }
            }
            Step::Operate { .. } => {
                let of = |rate| Schedule::new(progress.now_ns(), rate, self.index as u32, progress.cores.len() as u32);
                self.schedule.set(options.load.rate.map(|rate| (of(rate), 0)));
                let busy = if options.activity == Activity::Storm { options.devices } else { options.busy };
                self.with_all_devices(step, self.site.share(self.index, busy).count()).await;
            }
            Step::Audit if self.index == 0 => _ = self.check(self.audit().await),
            Step::Audit => {}
        }
        *self.site.working() -= 1;
    }

    /// Counts a failure. Returns whether there was none.
    fn check(&self, outcome: Outcome) -> bool {
        if let Err(error) = &outcome {
            self.site.progress.fail(error.to_string());
            self.site.progress.cores[self.index].disconnects.fetch_add(1, Relaxed);
        }
        outcome.is_ok()
    }

    fn spawn(self: &Rc<Self>, task: impl Future<Output = Outcome> + 'static) {
        let worker = self.clone();
        monoio::spawn(async move { worker.check(task.await) });
    }

    async fn with_all_devices(self: &Rc<Self>, step: Step, at_once: usize) {
        self.waiting.swap(&self.finished);
        let tasks: Vec<_> = (0..at_once).map(|_| monoio::spawn(self.clone().serve_devices(step))).collect();
        for task in tasks {
            task.await;
        }
    }

    /// Serves one waiting device after the other.
    async fn serve_devices(self: Rc<Self>, step: Step) {
        while self.site.progress.phase() < Phase::Drain {
            let Some(mut device) = self.waiting.borrow_mut().pop_front() else { return };
            let (outcome, until) = match step {
                Step::Operate { until } => (self.take_turn(&mut device).await, until),
                _ => (self.connect_device(&mut device).await, 0),
            };
            if self.check(outcome) {
                let queue = if device.turn < until { &self.waiting } else { &self.finished };
                queue.borrow_mut().push_back(device);
            }
        }
    }

    async fn connect(&self, receiver: Receiver, turn: u64, clean: bool) -> Outcome<Line> {
        Line::connect(&self.site, &self.transport, receiver, turn, clean, None).await
    }

    fn topic(&self, device: u32, end: &str) -> String {
        format!("{}-dev/{device}/{end}", self.root)
    }

    async fn connect_back_end(self: &Rc<Self>) -> Outcome {
        let (filter, clean) = match self.site.options.activity {
            Activity::Idle => return Ok(()),
            Activity::Commands => (None, true),
            Activity::Telemetry | Activity::Wake => (Some("dev/+/tele/#"), false),
            Activity::State if self.site.options.topics > 1 => (Some("dev/+/state/+"), true),
            Activity::State | Activity::Boot | Activity::Storm => (Some("dev/+/state"), true),
            Activity::Request => (Some("ask/#"), true),
        };
        for number in self.site.share(self.index, MEMBERS.max(self.site.progress.cores.len() as u32)) {
            let mut line = self.connect(Receiver::Member(number), 0, clean).await?;
            if let Some(filter) = filter {
                line.subscribe(format!("$share/back/{}-{filter}", self.root)).await?;
                self.spawn(self.clone().listen(line));
            } else {
                let sender = Rc::new(Sender::default());
                self.senders.borrow_mut().push(sender.clone());
                self.spawn(sender.run(line));
            }
        }
        Ok(())
    }

    async fn connect_device(self: &Rc<Self>, device: &mut Device) -> Outcome {
        let connect = |clean| self.connect(Receiver::Device(device.number), 0, clean);
        match self.site.options.activity {
            Activity::Telemetry | Activity::State | Activity::Request => device.line = Some(connect(true).await?),
            Activity::Commands => {
                let mut line = connect(false).await?;
                line.subscribe(self.topic(device.number, "cmd/#")).await?;
                self.spawn(self.clone().listen(line));
            }
            Activity::Idle => self.spawn(self.clone().listen(connect(true).await?)),
            Activity::Wake | Activity::Boot | Activity::Storm => {}
        }
        Ok(())
    }

    /// Receives and answers until the connection fails.
    async fn listen(self: Rc<Self>, mut line: Line) -> Outcome {
        loop {
            line.exchange().await?;
            match self.site.options.activity {
                Activity::Commands => sleep(ROUND_TRIP).await,
                Activity::Request => line.arrived.iter().for_each(|ask| {
                    let topic = format!("{}-reply/{}/{}", self.root, ask.publisher, ask.sequence);
                    line.out.put(&topic, &self.site.payload(ask.publisher, ask.sequence + 1), false);
                }),
                _ => {}
            }
            line.arrived.clear();
        }
    }

    /// Does one operation when it is due, and counts it.
    async fn take_turn(&self, device: &mut Device) -> Outcome {
        let Site { options, progress, ledger, .. } = &*self.site;
        let mut begin_ns = progress.now_ns();
        if let Some((schedule, next)) = self.schedule.get() {
            self.schedule.set(Some((schedule, next + 1)));
            begin_ns = schedule.intended_ns(next);
            while let Some(early_ns) = begin_ns.checked_sub(progress.now_ns()) {
                if progress.phase() >= Phase::Drain {
                    return Ok(());
                }
                sleep(Duration::from_nanos(early_ns).min(Duration::from_secs(1))).await;
            }
        }
        self.operate(device).await?;
        device.turn += 1;
        while options.turns.is_some() && ledger.account(device.number).missing() > 0 {
            sleep(POLL).await;
        }
        // In a storm, booting and losing the connection are two turns, but one operation.
        if options.activity != Activity::Storm || device.line.is_some() {
            progress.cores[self.index].received.fetch_add(1, Relaxed);
            if progress.phase() == Phase::Measure {
                self.latency.borrow_mut().saturating_record(progress.now_ns() - begin_ns);
            }
        }
        Ok(())
    }

    async fn operate(&self, device: &mut Device) -> Outcome {
        let Device { number, turn, .. } = *device;
        let topic = |end| self.topic(number, end);
        match (self.site.options.activity, &mut device.line) {
            (Activity::Telemetry, Some(line)) => line.publish(&topic("tele/power"), number, turn, false).await?,
            (Activity::State, Some(line)) if self.site.options.topics > 1 => {
                let topic = self.topic(number, &format!("state/{}", turn % self.site.options.topics));
                line.publish(&topic, number, turn, true).await?;
            }
            (Activity::State, Some(line)) => line.publish(&topic("state"), number, turn, true).await?,
            (Activity::Request, Some(line)) => self.request(line, number, 2 * turn).await?,
            (Activity::Commands, _) => {
                self.sender_for(number).publish(&topic("cmd/set"), &self.site.payload(number, turn)).await?;
                self.site.promise(number, turn);
            }
            (Activity::Wake, _) => {
                let mut line = self.connect(Receiver::Device(number), turn, false).await?;
                line.subscribe(topic("cmd/#")).await?;
                line.publish(&topic("tele/power"), number, turn, false).await?;
                line.disconnect().await?;
            }
            (Activity::Boot, _) => {
                drop(self.boot(number, turn).await?);
                self.site.promise(number, 2 * turn + 1);
            }
            (Activity::Storm, None) => device.line = Some(self.boot(number, 0).await?),
            (Activity::Storm, Some(_)) => {
                device.line = None;
                self.site.promise(number, 1);
            }
            (Activity::Idle, _) | (_, None) => unreachable!("only connected devices with an operation get a turn"),
        }
        Ok(())
    }

    /// The sender's node is independent of the device's.
    fn sender_for(&self, device: u32) -> Rc<Sender> {
        let senders = self.senders.borrow();
        let stride = self.site.progress.cores.len() * self.site.options.load.targets.len();
        senders[device as usize / stride % senders.len()].clone()
    }

    async fn request(&self, line: &mut Line, device: u32, sequence: u64) -> Outcome {
        let [ask, reply] = ["ask", "reply"].map(|kind| format!("{}-{kind}/{device}/{sequence}", self.root));
        line.subscribe(reply.clone()).await?;
        line.publish(&ask, device, sequence, false).await?;
        self.site.promise(device, sequence + 1);
        while line.arrived.pop().is_none() {
            line.exchange().await?;
        }
        line.unsubscribe(&reply).await
    }

    async fn boot(&self, device: u32, turn: u64) -> Outcome<Line> {
        let (topic, payload) = (&self.topic(device, "state"), &self.site.stamp(device, 2 * turn + 1));
        let will = Some(Will { topic, payload, qos: QOS, retain: true, properties: Properties::new(&[]) });
        let mut line = Line::connect(&self.site, &self.transport, Receiver::Device(device), turn, true, will).await?;
        for filter in [self.topic(device, "cmd/#"), self.topic(device, "config"), format!("{}-all/#", self.root)] {
            line.subscribe(filter).await?;
        }
        line.publish(topic, device, 2 * turn, true).await?;
        Ok(line)
    }

    /// Returns when a sample of the devices has its newest message retained.
    async fn audit(&self) -> Outcome {
        let mut line = self.connect(Receiver::Auditor, 0, true).await?;
        let devices = self.site.options.devices;
        for device in (0..devices).step_by(devices.div_ceil(AUDITED_MAX) as usize) {
            let topic = self.topic(device, "state");
            // A will has no acknowledgement that tells when it is stored.
            while !self.site.ledger.account(device).is_retained() {
                line.subscribe(topic.clone()).await?;
                sleep(POLL).await;
            }
        }
        line.disconnect().await
    }
}

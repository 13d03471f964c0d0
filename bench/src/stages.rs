//! Loads with separately timed stages: `retain` (store, replay, clear), `session` (queue while offline, reconnect,
//! drain) and `takeover` (repeated connects with one client identifier).

use crate::check::{Findings, Flow};
use crate::client::Client;
use crate::connect::ConnectError;
use crate::frames::PublishImage;
use crate::options::{LoadOptions, RetainOptions, SessionOptions, TakeoverOptions};
use crate::proc;
use crate::progress::latency_histogram;
use crate::report::{Latency, Report};
use futures_util::future::try_join_all;
use std::error::Error;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

type Outcome = Result<Report, Box<dyn Error>>;

/// Runs `stages` on this thread, and adds the resource usage to the report.
fn on_this_thread(options: &LoadOptions, stages: impl Future<Output = Outcome>) -> Outcome {
    proc::raise_descriptor_limit();
    if let Some(cpu) = options.cpus.first() {
        proc::pin_thread(*cpu);
    }
    let before = proc::of_all(&options.target_pids, proc::usage_with_pss);
    let own_before = proc::usage(std::process::id()).unwrap_or_default();
    let begin = Instant::now();
    let mut runtime =
        monoio::RuntimeBuilder::<monoio::FusionDriver>::new().with_entries(1024).enable_timer().build()?;
    let mut report = runtime.block_on(stages)?;
    let elapsed_s = begin.elapsed().as_secs_f64();
    report.measured_s = elapsed_s;
    report.target_before = before;
    report.target_after = proc::of_all(&options.target_pids, proc::usage_with_pss);
    let cpu_s = report.target_after.cpu_s - before.cpu_s;
    report.target_cpus = cpu_s / elapsed_s;
    report.received_per_cpu_s = if cpu_s > 0.0 { report.findings.received as f64 / cpu_s } else { 0.0 };
    report.generator_cpus = (proc::usage(std::process::id()).unwrap_or_default().cpu_s - own_before.cpu_s) / elapsed_s;
    report.judge(options.qos, None);
    Ok(report)
}

/// Messages sent before their acknowledgements are waited for.
fn window(client: &Client, options: &LoadOptions) -> u64 {
    options.window.min(client.receive_maximum.into())
}

/// Publishes one message from each image, a window at a time.
async fn publish_each(client: &mut Client, images: &[PublishImage], options: &LoadOptions) -> std::io::Result<()> {
    for some in images.chunks(window(client, options) as usize) {
        let mut frames = Vec::new();
        for (sequence, image) in some.iter().enumerate() {
            // The sequence gives each message of a batch an identifier of its own.
            image.put(sequence as u64, 0, &mut frames);
        }
        client.publish(frames, options.quality(), some.len() as u64).await?;
    }
    Ok(())
}

/// `retain`.
///
/// # Errors
/// If the broker cannot be reached or does not answer.
pub fn retain(options: &RetainOptions, stop: &AtomicBool) -> Outcome {
    on_this_thread(&options.load, async {
        let load = &options.load;
        let (version, qos) = (load.version(), load.quality());
        let name = |role: &str| format!("bench-{}-retain-{role}", load.seed);
        let topic = |index: u32| format!("bench/{}/retain/{index}", load.seed);
        let image = |index| PublishImage::new(version, &topic(index), qos, true, load.payload, index);
        let images: Vec<PublishImage> = (0..options.topics).map(image).collect();
        let mut publisher = Client::connect(load, name("pub"), true, &[], 0).await?;
        let begin = Instant::now();
        publish_each(&mut publisher, &images, load).await?;
        let stored_s = begin.elapsed().as_secs_f64();
        let mut seen = vec![0_u64; images.len()];
        let (mut latency, mut rounds, mut replayed_s) = (latency_histogram(), 0_u64, 0.0);
        while rounds < u64::from(options.replays) && !stop.load(Ordering::Relaxed) {
            let begin = Instant::now();
            let filter = [format!("bench/{}/retain/#", load.seed)];
            let mut subscriber = Client::connect(load, name("sub"), true, &filter, rounds).await?;
            let count = &mut |stamp: crate::frames::Stamp| {
                if let Some(count) = seen.get_mut(stamp.publisher as usize) {
                    *count += 1;
                }
            };
            subscriber.receive(images.len() as u64, count).await?;
            latency.saturating_record(begin.elapsed().as_nanos() as u64);
            replayed_s += begin.elapsed().as_secs_f64();
            subscriber.disconnect().await?;
            rounds += 1;
        }
        let mut clears = Vec::new();
        for index in 0..options.topics {
            put_clear(version, &topic(index), &mut clears);
        }
        publisher.publish(clears, bifro_core::message::QoS::AtMostOnce, 0).await?;
        let received = seen.iter().sum::<u64>();
        let duplicates = seen.iter().map(|count| count.saturating_sub(rounds)).sum();
        Ok(Report {
            scenario: "retain".into(),
            connections: rounds + 1,
            published_per_s: images.len() as f64 / stored_s,
            received_per_s: received as f64 / f64::max(replayed_s, f64::MIN_POSITIVE),
            latency: Latency::from(&latency),
            findings: Findings { received, duplicates, ..Findings::default() },
            lost: seen.iter().map(|count| rounds.saturating_sub(*count)).sum(),
            is_interrupted: stop.load(Ordering::Relaxed),
            ..Report::default()
        })
    })
}

/// An empty retained message clears what is stored [MQTT-3.3.1-10].
fn put_clear(version: bifro_core::client::Version, topic: &str, out: &mut Vec<u8>) {
    use bifro_mqtt::packet::{Packet, Publish, PublishProperties};
    let qos = bifro_core::message::QoS::AtMostOnce;
    let properties = PublishProperties::default();
    let publish = Publish { dup: false, qos, retain: true, topic, packet_id: None, properties, payload: &[] };
    bifro_mqtt::codec::encode(&Packet::Publish(publish), version, out);
}

/// `session`.
///
/// # Errors
/// If the broker cannot be reached or does not answer.
pub fn session(options: &SessionOptions, stop: &AtomicBool) -> Outcome {
    on_this_thread(&options.load, async {
        let publishers = || (0..options.publishers).map(|number| Publisher { options, number });
        try_join_all(publishers().map(Publisher::subscribe)).await?;
        let begin = Instant::now();
        try_join_all(publishers().map(Publisher::fill)).await?;
        let queued_s = begin.elapsed().as_secs_f64();
        let drained = try_join_all(publishers().map(|publisher| publisher.drain(stop))).await?;
        let (mut findings, mut latency) = (Findings::default(), latency_histogram());
        for (found, took) in drained.iter().flatten() {
            findings.add(found);
            latency.saturating_record(took.as_nanos() as u64);
        }
        let drained_s = drained.iter().map(|sessions| sessions.iter().map(|(_, took)| took.as_secs_f64()).sum());
        let lost = |found: &Findings| u64::from(options.messages).saturating_sub(found.received - found.duplicates);
        Ok(Report {
            scenario: "session".into(),
            connections: latency.len(),
            published_per_s: f64::from(options.sessions) * f64::from(options.messages) / queued_s,
            received_per_s: findings.received as f64 / drained_s.fold(f64::MIN_POSITIVE, f64::max),
            latency: Latency::from(&latency),
            findings,
            lost: drained.iter().flatten().map(|(found, _)| lost(found)).sum(),
            is_interrupted: stop.load(Ordering::Relaxed),
            ..Report::default()
        })
    })
}

/// One publisher of `session` and its share of the sessions, which it serves one after the other.
#[derive(Clone, Copy)]
struct Publisher<'a> {
    options: &'a SessionOptions,
    number: u32,
}

impl Publisher<'_> {
    fn sessions(self) -> impl Iterator<Item = u32> {
        (self.number..self.options.sessions).step_by(self.options.publishers as usize)
    }

    fn topic(self, index: u32) -> String {
        format!("bench/{}/session/{index}", self.options.load.seed)
    }

    async fn connect(self, index: u32, clean: bool, filters: &[String]) -> Result<Client, ConnectError> {
        let load = &self.options.load;
        Client::connect(load, format!("bench-{}-session-{index}", load.seed), clean, filters, index.into()).await
    }

    async fn subscribe(self) -> Result<(), Box<dyn Error>> {
        for index in self.sessions() {
            // Discard any old session with this name first.
            self.connect(index, true, &[]).await?.disconnect().await?;
            self.connect(index, false, &[self.topic(index)]).await?.disconnect().await?;
        }
        Ok(())
    }

    async fn fill(self) -> Result<(), Box<dyn Error>> {
        let (load, messages) = (&self.options.load, u64::from(self.options.messages));
        let name = format!("bench-{}-session-pub-{}", load.seed, self.number);
        let mut publisher = Client::connect(load, name, true, &[], self.number.into()).await?;
        for index in self.sessions() {
            let topic = self.topic(index);
            let image = PublishImage::new(load.version(), &topic, load.quality(), false, load.payload, index);
            let mut sent = 0;
            while sent < messages {
                let end = (sent + window(&publisher, load)).min(messages);
                let mut frames = Vec::new();
                (sent..end).for_each(|sequence| image.put(sequence, 0, &mut frames));
                publisher.publish(frames, load.quality(), end - sent).await?;
                sent = end;
            }
        }
        Ok(())
    }

    /// Returns what each session has received, and how long that took.
    async fn drain(self, stop: &AtomicBool) -> Result<Vec<(Findings, Duration)>, Box<dyn Error>> {
        let mut drained = Vec::new();
        for index in self.sessions().take_while(|_| !stop.load(Ordering::Relaxed)) {
            let (begin, mut flow, mut strays) = (Instant::now(), Flow::default(), 0);
            let mut subscriber = self.connect(index, false, &[]).await?;
            let each = &mut |stamp: crate::frames::Stamp| {
                if stamp.publisher == index {
                    flow.record(stamp.sequence);
                } else {
                    strays += 1;
                }
            };
            // Messages that miss the timeout count as lost.
            let _ = subscriber.receive(self.options.messages.into(), each).await;
            drained.push((Findings { strays, ..flow.findings() }, begin.elapsed()));
            subscriber.disconnect().await?;
            self.connect(index, true, &[]).await?.disconnect().await?;
        }
        Ok(drained)
    }
}

/// `takeover`.
///
/// # Errors
/// If the broker cannot be reached, does not answer, or lets the older connection live.
pub fn takeover(options: &TakeoverOptions, stop: &AtomicBool) -> Outcome {
    on_this_thread(&options.load, async {
        let load = &options.load;
        let client_id = format!("bench-{}-takeover", load.seed);
        let mut latency = latency_histogram();
        let clean = !load.persistent;
        let mut older = Client::connect(load, client_id.clone(), clean, &[], 0).await?;
        let begin = Instant::now();
        while begin.elapsed() < load.measured() && !stop.load(Ordering::Relaxed) {
            let at = Instant::now();
            let newer = Client::connect(load, client_id.clone(), clean, &[], latency.len() + 1).await?;
            latency.saturating_record(at.elapsed().as_nanos() as u64);
            older.closed().await?;
            older = newer;
        }
        older.disconnect().await?;
        Ok(Report {
            scenario: "takeover".into(),
            connections: latency.len() + 1,
            received_per_s: latency.len() as f64 / begin.elapsed().as_secs_f64(),
            latency: Latency::from(&latency),
            is_interrupted: stop.load(Ordering::Relaxed),
            ..Report::default()
        })
    })
}

//! Logging to standard error: levels that change at run time, text or JSON, typed events with a level and a counter per
//! kind.
//!
//! Logging never waits for output: lines go through a bounded queue to a writer thread ([`queue`]), and those that do
//! not fit are dropped and counted. A hung terminal must not stop a shard.

mod events;
mod journal;
mod lines;
mod printable;
mod queue;
mod reasons;
mod repeats;

pub use events::{EventLog, shown, shown_claim};
pub use journal::as_error;
pub use lines::Lines;
pub use printable::printable;
pub use reasons::{Origins, Overridden, Reasons};

use bifro_core::config::{LogConfig, LogFormat, LogLevel};
use queue::LineQueue;
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::SetGlobalDefaultError;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::{Registry, reload};

/// Logging of this process.
#[derive(Debug)]
pub struct Logging {
    filter: reload::Handle<Targets, Registry>,
    queue: LineQueue,
    events: Arc<EventLog>,
}

impl Logging {
    /// Starts logging for the whole process. `shards` is how many shards will report events.
    ///
    /// # Errors
    /// If a global subscriber is already set.
    pub fn start(config: &LogConfig, shards: usize) -> Result<Self, SetGlobalDefaultError> {
        let queue = LineQueue::start(std::io::stderr());
        let (layer, filter) = reload::Layer::new(targets(config.level));
        let writer = journal::Prefixed::new(queue.clone(), journal::is_journal());
        let lines = line_layer(config.format, std::io::stderr().is_terminal(), writer);
        tracing::subscriber::set_global_default(Registry::default().with(layer).with(lines))?;
        Ok(Self { filter, queue, events: Arc::new(EventLog::new(shards, config)) })
    }

    /// Applies the reloadable settings.
    pub fn apply(&self, config: &LogConfig) {
        // Fails only if the subscriber has gone, and then nothing is logged that could be filtered.
        let _ = self.filter.reload(targets(config.level));
        self.events.apply(config);
    }

    /// Where shards report their events.
    pub fn events(&self) -> &Arc<EventLog> {
        &self.events
    }

    /// Lines dropped because standard error did not keep up.
    pub fn lines_dropped(&self) -> Arc<AtomicU64> {
        self.queue.dropped()
    }

    /// Logs the pending repeat counts, then waits up to `timeout` for all lines to be written. Call it before the
    /// process exits.
    pub fn flush(&self, timeout: Duration) {
        self.events.tell_repeated(Instant::now() + repeats::WINDOW);
        self.queue.flush(timeout);
    }
}

/// Writes warnings to standard error, one a line, for commands that end before anything runs.
pub fn warnings() -> impl tracing::Subscriber + Send + Sync {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).without_time();
    Registry::default().with(targets(LogLevel::Warn)).with(lines.with_target(false))
}

/// Logs our own crates at `level`. Dependencies are limited to warnings, except at trace level.
fn targets(level: LogLevel) -> Targets {
    let own = level_filter(level);
    let foreign = if level == LogLevel::Trace { own } else { own.min(LevelFilter::WARN) };
    // The Kafka client logs an error at every retry. A connector reports such a fault once.
    let kafka = if level == LogLevel::Trace { own } else { LevelFilter::OFF };
    Targets::new().with_default(foreign).with_target("krafka", kafka).with_target("bifro", own)
}

const fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Off => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}

fn line_layer<S, W>(format: LogFormat, colour: bool, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'s> tracing_subscriber::registry::LookupSpan<'s>,
    W: for<'w> MakeWriter<'w> + Send + Sync + 'static,
{
    let layer = tracing_subscriber::fmt::layer().with_writer(writer);
    match format {
        LogFormat::Text => layer.with_ansi(colour).boxed(),
        LogFormat::Json => layer.json().flatten_event(true).boxed(),
    }
}

#[cfg(test)]
mod tests;

//! Progress lines on standard error.

use std::io::Write;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);

/// Writes whole lines, so that the output also reads well in a log.
pub(crate) struct Progress<'a> {
    notes: &'a mut dyn Write,
    last_update: Instant,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(notes: &'a mut dyn Write) -> Self {
        Self { notes, last_update: Instant::now() }
    }

    /// Writes a line, at most once per [`INTERVAL`].
    pub(crate) fn update(&mut self, line: impl FnOnce() -> String) {
        if self.last_update.elapsed() >= INTERVAL {
            self.note(&line());
            self.last_update = Instant::now();
        }
    }

    pub(crate) fn note(&mut self, line: &str) {
        // A closed standard error must not end the command.
        let _ = writeln!(self.notes, "{line}");
    }
}

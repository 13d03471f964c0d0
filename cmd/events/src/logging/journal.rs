//! Gives each line its priority if the log goes to systemd's journal, so that `journalctl -p warning` works.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Whether standard error is the journal. The variable alone may be inherited from another service.
pub(super) fn is_journal() -> bool {
    let stream = io::stderr().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).metadata());
    let named = std::env::var("JOURNAL_STREAM").ok();
    stream.is_ok_and(|stream| named == Some(format!("{}:{}", stream.dev(), stream.ino())))
}

/// The prefix that the journal reads, and then removes.
const fn prefix(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// The last words of a process, for standard error.
pub fn as_error(text: &str) -> String {
    let prefix = if is_journal() { prefix(Level::ERROR) } else { "" };
    text.lines().flat_map(|line| [prefix, line, "\n"]).collect()
}

/// A writer that gets whole lines, and its maker. Without a prefix, it passes them on as they are.
pub(super) struct Prefixed<W> {
    inner: W,
    prefix: Option<&'static str>,
}

impl<W> Prefixed<W> {
    pub(super) fn new(inner: W, is_journal: bool) -> Self {
        Self { inner, prefix: is_journal.then_some("") }
    }
}

impl<'w, W: MakeWriter<'w>> MakeWriter<'w> for Prefixed<W> {
    type Writer = Prefixed<W::Writer>;

    fn make_writer(&'w self) -> Self::Writer {
        Prefixed { inner: self.inner.make_writer(), prefix: None }
    }

    fn make_writer_for(&'w self, event: &Metadata<'_>) -> Self::Writer {
        Prefixed { inner: self.inner.make_writer(), prefix: self.prefix.map(|_| prefix(*event.level())) }
    }
}

impl<W: Write> Write for Prefixed<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(prefix) = self.prefix else { return self.inner.write(line) };
        self.inner.write_all(&[prefix.as_bytes(), line].concat()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

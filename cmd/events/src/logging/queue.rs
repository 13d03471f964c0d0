//! The queue of formatted lines for the writer thread: one buffer, which the writer swaps for an empty one.

use bifro_access::lock;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing_subscriber::fmt::MakeWriter;

/// Bytes waiting at most; lines that do not fit are dropped and counted.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// Capacity the buffers keep between writes.
const KEPT_BYTES: usize = 64 << 10;

/// Minimum interval between writes. A wake-up and a write per line would cost more than the connection being logged.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// The sending end; clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct LineQueue {
    shared: Arc<Shared>,
    dropped: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when the buffer becomes non-empty or a flush is requested.
    changed: Condvar,
    /// [`State::written`] has grown.
    written: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// Buffers the thread has taken.
    taken: u64,
    /// Buffers it has written.
    written: u64,
    /// A flush is waiting, so skip the pause.
    urgent: bool,
}

impl LineQueue {
    /// Starts the thread that writes to `out`; it lives as long as the process.
    pub(super) fn start(out: impl Write + Send + 'static) -> Self {
        let shared = Arc::<Shared>::default();
        let dropped = Arc::<AtomicU64>::default();
        let (lines, lost) = (Arc::clone(&shared), Arc::clone(&dropped));
        let writer = std::thread::Builder::new().name("log".to_owned()).spawn(move || write_lines(&lines, &lost, out));
        // Without the thread the buffer fills, further lines count as dropped, and the node goes on.
        drop(writer);
        Self { shared, dropped }
    }

    /// Lines dropped so far.
    pub(super) fn dropped(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.dropped)
    }

    /// Waits until everything queued so far is written, but not longer than `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let mut state = lock(&self.shared.state);
        let awaited = state.taken + u64::from(!state.lines.is_empty());
        while state.written < awaited {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            state.urgent = true;
            self.shared.changed.notify_one();
            (state, _) = self.shared.written.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

fn write_lines(shared: &Shared, dropped: &AtomicU64, mut out: impl Write) {
    let mut lines = Vec::new();
    // Lines lost since the last write that succeeded.
    let mut lost = 0;
    let mut state = lock(&shared.state);
    loop {
        state =
            shared.changed.wait_while(state, |state| state.lines.is_empty()).unwrap_or_else(PoisonError::into_inner);
        std::mem::swap(&mut lines, &mut state.lines);
        state.taken += 1;
        drop(state);
        if out.write_all(&lines).and_then(|()| out.flush()).is_err() {
            // The log may be a file on a full disk. Until there is space again, only the metric can show the gap.
            let count = lines.split_inclusive(|&byte| byte == b'\n').count() as u64;
            dropped.fetch_add(count, Ordering::Relaxed);
            lost += count;
        } else if lost > 0 {
            let count = std::mem::take(&mut lost);
            tracing::warn!(count, "log lines were lost because standard error could not be written");
        }
        lines.clear();
        lines.shrink_to(KEPT_BYTES);
        state = lock(&shared.state);
        state.written += 1;
        shared.written.notify_all();
        let rested =
            shared.changed.wait_timeout_while(state, WRITE_INTERVAL, |state| !std::mem::take(&mut state.urgent));
        (state, _) = rested.unwrap_or_else(PoisonError::into_inner);
    }
}

impl Write for LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = lock(&self.shared.state);
        if state.lines.len() + line.len() > WAITING_BYTES_MAX {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return Ok(line.len());
        }
        let first = state.lines.is_empty();
        state.lines.extend_from_slice(line);
        drop(state);
        if first {
            self.shared.changed.notify_one();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'w> MakeWriter<'w> for LineQueue {
    type Writer = Self;

    fn make_writer(&'w self) -> Self {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// Reports each write, and blocks until it receives a ticket.
    struct Stuck {
        tickets: Receiver<()>,
        writes: Sender<Vec<u8>>,
    }

    impl Write for Stuck {
        fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
            let _ = self.writes.send(lines.to_vec());
            let _ = self.tickets.recv();
            Ok(lines.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stuck_terminal_costs_lines_but_never_stops_the_caller() {
        let ((ticket, tickets), (writes, written)) = (channel(), channel());
        let mut queue = LineQueue::start(Stuck { tickets, writes });
        let line = [b'x'; 1024];
        queue.write_all(&line).expect("the queue takes or drops");
        assert_eq!(written.recv().expect("the thread writes").len(), line.len());
        let (fit, extra) = (WAITING_BYTES_MAX / line.len(), 10);
        for _ in 0..fit + extra {
            queue.write_all(&line).expect("the queue takes or drops");
        }
        assert_eq!(queue.dropped().load(Ordering::Relaxed), extra as u64);
        drop(ticket);
        queue.flush(Duration::from_secs(10));
        let later: Vec<usize> = written.try_iter().map(|lines| lines.len()).collect();
        assert_eq!(later, [WAITING_BYTES_MAX], "everything that waited, in one write");
    }

    #[test]
    fn lines_that_a_full_disk_refuses_are_counted() {
        // A buffer without room fails like a file on a full disk.
        let mut queue = LineQueue::start(io::Cursor::new([0_u8; 0]));
        for line in [&b"first\n"[..], b"second\n"] {
            queue.write_all(line).expect("the queue takes or drops");
        }
        queue.flush(Duration::from_secs(10));
        assert_eq!(queue.dropped().load(Ordering::Relaxed), 2);
    }

    #[test]
    fn lines_written_in_a_rest_go_out_together_and_a_flush_cuts_the_rest_short() {
        let ((ticket, tickets), (writes, written)) = (channel(), channel());
        drop(ticket);
        let mut queue = LineQueue::start(Stuck { tickets, writes });
        queue.write_all(b"first\n").expect("the queue takes or drops");
        queue.flush(Duration::from_secs(10));
        for line in [&b"second\n"[..], b"third\n"] {
            queue.write_all(line).expect("the queue takes or drops");
        }
        queue.flush(Duration::from_secs(10));
        assert_eq!(written.try_iter().collect::<Vec<_>>().concat(), b"first\nsecond\nthird\n");
    }
}

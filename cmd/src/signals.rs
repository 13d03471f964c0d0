//! Turns signals into requests. A dedicated thread waits for them, so that no shard has to act on a signal.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::{Handle, Signals};
use signal_hook::low_level::signal_name;
use std::io;
use std::thread::JoinHandle;

/// What the operator asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// SIGHUP: read the configuration and the files it names again.
    Reload,
    /// First SIGTERM or SIGINT: stop accepting, end sessions, exit 0.
    Drain,
    /// Any SIGTERM or SIGINT after that: exit now.
    Exit,
}

/// Which request a signal is, given whether the node is draining already.
const fn request(signal: i32, draining: bool) -> Option<Request> {
    match signal {
        SIGHUP => Some(Request::Reload),
        SIGTERM | SIGINT if draining => Some(Request::Exit),
        SIGTERM | SIGINT => Some(Request::Drain),
        _ => None,
    }
}

/// The waiting thread; ends when this is dropped.
#[derive(Debug)]
pub(crate) struct SignalThread {
    handle: Handle,
    thread: Option<JoinHandle<()>>,
}

/// Calls `act` for each request in turn, on a dedicated thread. Reloads requested during a reload are coalesced into
/// one.
///
/// # Errors
/// The handlers cannot be installed or the thread cannot be started.
pub(crate) fn start(mut act: impl FnMut(Request) + Send + 'static) -> io::Result<SignalThread> {
    // Scripts written for mosquitto send the last two, which would end the process.
    let mut signals = Signals::new([SIGHUP, SIGTERM, SIGINT, SIGUSR1, SIGUSR2])?;
    let handle = signals.handle();
    let run = move || {
        let mut draining = false;
        for signal in signals.forever() {
            let Some(request) = request(signal, draining) else {
                let name = signal_name(signal).unwrap_or("a signal");
                tracing::warn!("{name} is ignored; `bifroctl backup` saves the data");
                continue;
            };
            draining |= request == Request::Drain;
            act(request);
        }
    };
    let thread = std::thread::Builder::new().name("signals".to_owned()).spawn(run)?;
    Ok(SignalThread { handle, thread: Some(thread) })
}

impl Drop for SignalThread {
    fn drop(&mut self) {
        self.handle.close();
        // If the callback drops this, the thread must not join itself.
        if let Some(thread) = self.thread.take().filter(|thread| thread.thread().id() != std::thread::current().id()) {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;
    use std::time::Duration;

    const PATIENCE: Duration = Duration::from_secs(10);

    /// One test, since signals reach the whole process.
    #[test]
    fn hup_reloads_the_first_term_drains_and_the_second_exits() {
        let (sender, requests) = channel();
        let thread = start(move |request| sender.send(request).expect("the test listens")).expect("handlers");
        for (signal, expected) in
            [(SIGHUP, Request::Reload), (SIGTERM, Request::Drain), (SIGHUP, Request::Reload), (SIGINT, Request::Exit)]
        {
            signal_hook::low_level::raise(signal).expect("raise");
            assert_eq!(requests.recv_timeout(PATIENCE), Ok(expected));
        }
        drop(thread);
        assert!(requests.recv_timeout(PATIENCE).is_err(), "the thread has ended and dropped its callback");
    }
}

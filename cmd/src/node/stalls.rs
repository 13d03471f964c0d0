//! Watches the shards from a dedicated thread. A shard without a heartbeat for `admin.stall_s` is logged with its
//! thread's state, and woken. If it keeps sleeping for as long again, or spins, the process exits so that its
//! supervisor restarts it. Nothing else would end the connections of that shard.
//!
//! The thread also flushes the log's summaries of repeated events, and returns freed memory to the kernel.
//!
//! Time is counted in checks, one per second, so a pause of the whole process or machine is not taken for a stall.

use bifro_control::cells::AdminState;
use bifro_events::logging::Logging;
use bifro_transport::cores::{SHARD_PANIC_EXIT_CODE, ShardThread};
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Time between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A shard spins if one turn has used this many times `admin.stall_s` of CPU time.
const SPIN_FACTOR: u32 = 6;

/// A thread's activity as reported by `/proc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Activity {
    /// The letter of `/proc/self/task/ID/stat`.
    state: char,
    /// How long it has run, in nanoseconds.
    ran_ns: u64,
    /// The system call it is in.
    call: Option<libc::c_long>,
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            'R' => return f.write_str("it is working on something long, or gets no CPU"),
            'T' | 't' => return f.write_str("it was stopped from outside"),
            'D' => f.write_str("it waits for the disk or for memory")?,
            _ => f.write_str("it sleeps")?,
        }
        match self.call {
            Some(libc::SYS_io_uring_enter) => f.write_str(" in io_uring_enter"),
            Some(libc::SYS_futex) => f.write_str(" in futex: it waits for another thread"),
            Some(call) => write!(f, " in system call {call}"),
            None => Ok(()),
        }
    }
}

impl Activity {
    /// Reads the activity of one of our threads; `None` if it has exited or `/proc` lacks the data.
    fn read(thread: libc::pid_t) -> Option<Self> {
        let read = |name: &str| std::fs::read_to_string(format!("/proc/self/task/{thread}/{name}")).ok();
        // The name, in brackets, may hold anything.
        let state = read("stat")?.rsplit_once(") ")?.1.chars().next()?;
        let ran_ns = read("schedstat")?.split(' ').next()?.parse().ok()?;
        let call = read("syscall").and_then(|line| line.split(' ').next()?.parse().ok());
        Some(Self { state, ran_ns, call })
    }
}

/// The result of checking a shard.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// The shard runs.
    Healthy,
    /// The shard runs again, after this many checks.
    Recovered(u32),
    /// The shard has just reached the stall threshold.
    Stalled,
    /// The stall continues.
    StillStalled,
    /// The shard sleeps and cannot be woken, or it spins.
    Lost,
}

/// What is known of one shard.
#[derive(Debug, Default)]
struct Watch {
    /// The last heartbeat seen.
    beat: Duration,
    /// Checks since then.
    quiet: u32,
    /// The thread's last activity, and for how many checks it has been unchanged.
    activity: Option<(Activity, u32)>,
    /// The CPU time of the thread at the first of these checks.
    first_ran_ns: Option<u64>,
}

impl Watch {
    /// Checks the shard once. `beat` is the time of its last heartbeat; `threshold` counts checks.
    fn check(&mut self, beat: Duration, activity: Option<Activity>, threshold: u32) -> Finding {
        if beat != self.beat || beat.is_zero() {
            let quiet = std::mem::take(self).quiet;
            self.beat = beat;
            return if quiet >= threshold { Finding::Recovered(quiet) } else { Finding::Healthy };
        }
        self.quiet += 1;
        let same = self.activity.filter(|(before, _)| activity == Some(*before)).map_or(0, |(_, checks)| checks + 1);
        self.activity = activity.map(|activity| (activity, same));
        let sleeps = activity.is_some_and(|activity| activity.state == 'S');
        let ran_ns = activity.map_or(0, |now| now.ran_ns.saturating_sub(*self.first_ran_ns.get_or_insert(now.ran_ns)));
        match self.quiet {
            quiet if quiet < threshold => Finding::Healthy,
            quiet if quiet == threshold => Finding::Stalled,
            quiet if quiet >= 2 * threshold && sleeps && same >= threshold => Finding::Lost,
            _ if Duration::from_nanos(ran_ns) >= CHECK_INTERVAL * threshold * SPIN_FACTOR => Finding::Lost,
            _ => Finding::StillStalled,
        }
    }
}

/// Starts the thread. It ignores shards that have not started their loop yet, or have exited.
pub(super) fn start(
    state: AdminState,
    threads: Vec<ShardThread>,
    stall_s: u32,
    logging: Arc<Logging>,
) -> io::Result<()> {
    let mut watches: Vec<Watch> = threads.iter().map(|_| Watch::default()).collect();
    let watch = move || {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            logging.events().tell_repeated(std::time::Instant::now());
            // The allocator does this only while it is in use, so an idle node would keep its peak.
            mimalloc::collect(false);
            for (shard, (thread, watch)) in threads.iter().zip(&mut watches).enumerate() {
                if !Path::new("/proc/self/task").join(thread.id.to_string()).exists() {
                    continue;
                }
                let activity = Activity::read(thread.id);
                match watch.check(state.beats[shard].last(), activity, stall_s.max(1)) {
                    Finding::Healthy => continue,
                    Finding::Recovered(quiet) => {
                        tracing::warn!(shard, seconds = quiet, "the shard turns again");
                        continue;
                    }
                    Finding::Stalled => {
                        let activity = activity
                            .map_or_else(|| "what it does is not known".to_owned(), |activity| activity.to_string());
                        tracing::error!(
                            shard,
                            seconds = stall_s,
                            "the shard is stalled, and its clients wait: {activity}"
                        );
                    }
                    Finding::StillStalled => {}
                    Finding::Lost => {
                        tracing::error!(
                            shard,
                            "the shard spins, or sleeps and cannot be woken; the process exits, so that it can be restarted"
                        );
                        logging.flush(super::LOG_TIMEOUT);
                        std::process::exit(SHARD_PANIC_EXIT_CODE);
                    }
                }
                state.shards.mailboxes()[shard].wake();
                thread.wake();
            }
        }
    };
    std::thread::Builder::new().name("watch".to_owned()).spawn(watch).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: u32 = 3;

    fn activity(state: char, ran_ns: u64) -> Option<Activity> {
        Some(Activity { state, ran_ns, call: Some(libc::SYS_futex) })
    }

    /// The finding of each check, for a shard whose last heartbeat was a second after its start.
    fn findings(checks: impl IntoIterator<Item = Option<Activity>>) -> Vec<Finding> {
        let mut watch = Watch::default();
        assert_eq!(watch.check(Duration::from_secs(1), None, THRESHOLD), Finding::Healthy);
        checks.into_iter().map(|activity| watch.check(Duration::from_secs(1), activity, THRESHOLD)).collect()
    }

    #[test]
    fn a_shard_that_sleeps_and_cannot_be_woken_is_lost_after_twice_the_patience() {
        use Finding::{Healthy, Lost, Stalled, StillStalled};
        assert_eq!(
            findings((0..6).map(|_| activity('S', 5))),
            [Healthy, Healthy, Stalled, StillStalled, StillStalled, Lost]
        );
    }

    #[test]
    fn a_shard_that_spins_is_lost_by_its_cpu_time() {
        for (ns_per_check, lost_at) in [(1_000_000_000, 18), (250_000_000, 72)] {
            let found = findings((0..100).map(|check| activity('R', 7 + check * ns_per_check)));
            assert_eq!(found.iter().position(|finding| *finding == Finding::Lost), Some(lost_at));
        }
    }

    #[test]
    fn a_shard_that_gets_no_cpu_waits_for_the_disk_or_was_stopped_is_never_lost() {
        for state in ['R', 'D', 'T', 't'] {
            assert!(!findings((0..100).map(|_| activity(state, 5))).contains(&Finding::Lost), "{state}");
        }
        assert!(!findings((0..100).map(|check| activity('S', check))).contains(&Finding::Lost), "it runs in between");
        assert!(!findings((0..100).map(|_| None)).contains(&Finding::Lost), "the kernel does not tell");
    }

    #[test]
    fn a_shard_that_turns_again_is_told_once_and_one_that_has_not_begun_is_left_alone() {
        let mut watch = Watch::default();
        for _ in 0..100 {
            assert_eq!(watch.check(Duration::ZERO, activity('S', 5), THRESHOLD), Finding::Healthy);
        }
        let beat = Duration::from_secs(1);
        let found: Vec<_> = (0..5).map(|_| watch.check(beat, activity('S', 5), THRESHOLD)).collect();
        assert_eq!(found[3..], [Finding::Stalled, Finding::StillStalled]);
        assert_eq!(watch.check(2 * beat, activity('S', 6), THRESHOLD), Finding::Recovered(4));
        assert_eq!(watch.check(3 * beat, activity('S', 7), THRESHOLD), Finding::Healthy);
    }

    #[test]
    fn what_a_thread_waits_for_is_read_from_the_kernel() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let thread = std::thread::spawn(move || {
            sender.send(rustix::thread::gettid().as_raw_pid()).expect("the test listens");
            let _ = ended.recv();
        });
        let id = receiver.recv().expect("it says so");
        let sleeps = std::iter::repeat_with(|| Activity::read(id))
            .find(|activity| activity.is_some_and(|activity| activity.state == 'S'));
        let text = sleeps.flatten().expect("it waits").to_string();
        assert_eq!(text, "it sleeps in futex: it waits for another thread");
        drop(end);
        thread.join().expect("it ends");
        // The kernel wakes the joining thread before it removes the other from /proc.
        let is_gone = (0..5_000).any(|_| {
            std::thread::sleep(Duration::from_millis(1));
            Activity::read(id).is_none()
        });
        assert!(is_gone);
    }
}

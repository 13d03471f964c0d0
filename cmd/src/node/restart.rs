//! Starts the program again in the same process, for changes that are possible only before the files are open. To the
//! cluster this is a crash and a start. It needs no supervisor.

use bifro_store::fatal::Fatal;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{env, io};

/// The time that the thread of the log gets to write the reason.
const LOG_DELAY: Duration = Duration::from_millis(100);

/// Returns a callback that never returns. Call this on the main thread: the new program inherits the CPUs of the thread
/// that starts it, and a shard may be pinned to one.
pub(super) fn on_damage() -> io::Result<Fatal> {
    let program = env::current_exe();
    let (sender, receiver) = mpsc::channel::<String>();
    std::thread::Builder::new().name("restart".to_owned()).spawn(move || {
        let Ok(what) = receiver.recv() else { return };
        tracing::error!("{what}; this node restarts, and repairs its data from the other nodes");
        run_again(program)
    })?;
    Ok(Arc::new(move |what| {
        if sender.send(what.to_owned()).is_ok() {
            loop {
                std::thread::park();
            }
        }
    }))
}

/// Restarts at once. Call this on the main thread.
pub(super) fn now() -> ! {
    run_again(env::current_exe())
}

fn run_again(program: io::Result<PathBuf>) -> ! {
    std::thread::sleep(LOG_DELAY);
    close_files_on_exec();
    let error = program.map_or_else(|error| error, |program| Command::new(program).args(env::args_os().skip(1)).exec());
    eprintln!("fatal: the node cannot restart itself ({error}): start it again");
    std::process::exit(1)
}

/// The engine of the log opens its files without this flag.
fn close_files_on_exec() {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    for fd in open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(|fd| *fd > libc::STDERR_FILENO) {
        // SAFETY: the call passes no memory, and fails if the descriptor is no longer open.
        unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
    }
}

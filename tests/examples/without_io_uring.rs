//! `without_io_uring COMMAND...` runs a command, and all that it starts, under a seccomp filter that answers EPERM to
//! io_uring, as the default profiles of container runtimes do.

use bifro_tests::seccomp::{self, Action, IO_URING};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let Some(program) = arguments.next() else {
        eprintln!("usage: without_io_uring COMMAND...");
        return ExitCode::from(2);
    };
    let mut command = Command::new(&program);
    seccomp::refuse(command.args(arguments), &IO_URING, Action::Errno(libc::EPERM));
    eprintln!("{}: {}", program.display(), command.exec());
    ExitCode::FAILURE
}

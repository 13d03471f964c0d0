//! Starts a program under a seccomp filter that refuses io_uring, as container runtimes and systemd do.

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_long, sock_filter};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The system calls of io_uring.
pub const IO_URING: [c_long; 3] = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];

/// What the filter does to a refused call.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// The call fails with this error.
    Errno(i32),
    /// The process is killed.
    Kill,
}

/// Whether io_uring is refused to this process, and so to the brokers that it starts.
pub fn is_io_uring_refused() -> bool {
    // SAFETY: with a null pointer for its parameters, the call fails with EFAULT wherever it is allowed.
    unsafe { libc::syscall(libc::SYS_io_uring_setup, 1_usize, 0_usize) };
    std::io::Error::last_os_error().raw_os_error() != Some(libc::EFAULT)
}

/// Makes `command` and its children meet `action` at each of `calls`.
pub fn refuse(command: &mut Command, calls: &[c_long], action: Action) {
    let verdict = match action {
        Action::Errno(errno) => libc::SECCOMP_RET_ERRNO | errno.cast_unsigned(),
        Action::Kill => libc::SECCOMP_RET_KILL_PROCESS,
    };
    let instruction = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    // The number of the call is the first word of the filter's input.
    let mut filter = vec![instruction(BPF_LD | BPF_W | BPF_ABS, 0)];
    for &call in calls {
        filter.push(sock_filter { jf: 1, ..instruction(BPF_JMP | BPF_JEQ | BPF_K, call as u32) });
        filter.push(instruction(BPF_RET | BPF_K, verdict));
    }
    filter.push(instruction(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW));
    let install = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: `program` and the instructions that it points to outlive the call.
        let is_installed = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) == 0
                && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program) == 0
        };
        if is_installed { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    // SAFETY: between fork and exec the closure only makes system calls.
    unsafe { command.pre_exec(install) };
}

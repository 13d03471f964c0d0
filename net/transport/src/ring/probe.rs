//! Finds out whether this process may use io_uring, and explains a refusal to the operator.

use super::RingConfig;
use super::buffers::Buffers;
use super::uring::Uring;
use rustix::thread::{SecureComputingMode, secure_computing_mode};
use std::io;

const SYSTEM_CALLS: [(&str, libc::c_long); 3] = [
    ("io_uring_setup", libc::SYS_io_uring_setup),
    ("io_uring_register", libc::SYS_io_uring_register),
    ("io_uring_enter", libc::SYS_io_uring_enter),
];

const SECCOMP_REMEDY: &str = "allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile \
    (Docker: --security-opt seccomp=FILE; Kubernetes: a Localhost profile; systemd: SystemCallFilter=@aio)";

/// An operation of io_uring that does not work here.
#[derive(Debug, thiserror::Error)]
#[error("{operation} is refused ({error}): {}", explain(error))]
pub struct UringUnavailable {
    /// The system call or opcode.
    pub operation: &'static str,
    /// What the kernel answered.
    pub error: io::Error,
}

impl From<UringUnavailable> for io::Error {
    fn from(refusal: UringUnavailable) -> Self {
        Self::new(refusal.error.kind(), refusal)
    }
}

/// Sets up a small ring as a shard would, and drops it.
///
/// # Errors
/// The first operation that is refused.
pub fn probe() -> Result<(), UringUnavailable> {
    if has_seccomp_filter() {
        for (operation, number) in SYSTEM_CALLS {
            try_in_child(number).map_err(|why| UringUnavailable {
                operation,
                error: io::Error::new(io::ErrorKind::PermissionDenied, why),
            })?;
        }
    }
    let config = RingConfig { entries: 4, cq_entries: 4, ..RingConfig::default() };
    let mut buffers = Buffers::new(1, 1).map_err(|error| UringUnavailable { operation: "mmap", error })?;
    Uring::new(&config, &mut buffers).map(drop)
}

/// Whether io_uring could lock so many bytes now. All processes of a user share the limit, also in other containers.
pub fn can_lock(bytes: u32) -> bool {
    let tried = io_uring::IoUring::new(2).and_then(|ring| Buffers::new(1, bytes)?.try_locking(&ring));
    tried.err().is_none_or(|error| error.raw_os_error() != Some(libc::ENOMEM))
}

/// The cause of an error of io_uring on this host, and its remedy. Also fits the errors of glommio's executors.
pub fn explain(error: &io::Error) -> String {
    let host = Host {
        release: read("/proc/sys/kernel/osrelease"),
        disabled: read("/proc/sys/kernel/io_uring_disabled"),
        has_seccomp_filter: has_seccomp_filter(),
    };
    host.explain(error)
}

/// The settings that decide whether io_uring is available.
struct Host {
    release: String,
    /// The value of `kernel.io_uring_disabled`.
    disabled: String,
    has_seccomp_filter: bool,
}

impl Host {
    fn explain(&self, error: &io::Error) -> String {
        let Self { release, disabled, has_seccomp_filter } = self;
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        match error.raw_os_error() {
            Some(libc::EPERM) if matches!(disabled.as_str(), "1" | "2") => {
                let filter = if *has_seccomp_filter { format!(", and {SECCOMP_REMEDY}") } else { String::new() };
                format!("kernel.io_uring_disabled is {disabled}; run `sysctl -w kernel.io_uring_disabled=0`{filter}")
            }
            _ if is_denied && *has_seccomp_filter => format!("a seccomp filter is active; {SECCOMP_REMEDY}"),
            _ if is_denied => "a security module forbids it; allow io_uring in the SELinux or AppArmor policy".into(),
            Some(libc::ENOSYS) if *has_seccomp_filter => {
                format!("a seccomp filter hides it, or kernel {release} lacks it; on 6.1 or newer, {SECCOMP_REMEDY}")
            }
            Some(libc::ENOMEM) => {
                "this user's processes have used up the lockable memory; raise RLIMIT_MEMLOCK (ulimit -l, \
                 LimitMEMLOCK=), or set node.io = \"epoll\""
                    .into()
            }
            Some(libc::EMFILE | libc::ENFILE) => {
                "no descriptor is left; raise RLIMIT_NOFILE (ulimit -n, LimitNOFILE=)".into()
            }
            _ => format!("it needs Linux 6.1 or newer with CONFIG_IO_URING, and this is {release}"),
        }
    }
}

fn has_seccomp_filter() -> bool {
    secure_computing_mode() != Ok(SecureComputingMode::Disabled)
}

/// Fails unless a child process survives the system call. systemd's `SystemCallFilter` kills the caller by default.
fn try_in_child(number: libc::c_long) -> Result<(), String> {
    // SAFETY: the child makes only system calls, so it needs no lock that another thread may hold. Descriptor or
    // size -1 and null pointers are invalid for all three calls, so they do nothing.
    unsafe {
        let child = libc::fork();
        if child == 0 {
            // Leave no core file.
            libc::prctl(libc::PR_SET_DUMPABLE, 0_usize);
            libc::syscall(number, -1_isize, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize);
            libc::_exit(0);
        }
        let mut status = 0;
        if child < 0 || libc::waitpid(child, &raw mut status, 0) != child {
            return Err(format!("the child process that tests it cannot run: {}", io::Error::last_os_error()));
        }
        if libc::WIFSIGNALED(status) { Err("the caller is killed".into()) } else { Ok(()) }
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).map_or_else(|_| "unknown".into(), |text| text.trim().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_names_what_to_change() {
        for (errno, disabled, has_seccomp_filter, expected) in [
            (libc::EINVAL, "unknown", true, "6.1 or newer with CONFIG_IO_URING, and this is 5.15.0"),
            (libc::EOPNOTSUPP, "0", false, "6.1"),
            (libc::ENOSYS, "unknown", false, "CONFIG_IO_URING"),
            (libc::ENOSYS, "0", true, "seccomp filter"),
            (libc::EPERM, "0", true, "seccomp filter"),
            (libc::EPERM, "1", false, "kernel.io_uring_disabled is 1"),
            (libc::EPERM, "2", true, "kernel.io_uring_disabled=0`, and allow"),
            (libc::EACCES, "0", false, "SELinux"),
            (libc::ENOMEM, "0", true, "RLIMIT_MEMLOCK"),
            (libc::EMFILE, "0", true, "RLIMIT_NOFILE"),
        ] {
            let host = Host { release: "5.15.0".into(), disabled: disabled.into(), has_seccomp_filter };
            let message = host.explain(&io::Error::from_raw_os_error(errno));
            assert!(message.contains(expected), "{message}");
        }
    }
}

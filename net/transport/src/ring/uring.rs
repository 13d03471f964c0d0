//! The io_uring back end: queues requests, enters the kernel and reaps completions.
//!
//! Invariant: a request is either in the submission queue, in the backlog behind it, or with the kernel; order is kept.

use super::buffers::{BUFFER_GROUP, Buffers};
use super::kernel::Completion;
use super::sending::{Sending, Unsent};
use super::user_data::Op;
use super::{RingConfig, UringUnavailable};
use bifro_core::ids::Slot;
use io_uring::{EnterFlags, IoUring, Probe, cqueue, opcode, squeue, types};
use std::collections::VecDeque;
use std::io;
use std::num::NonZeroU16;
use std::os::fd::RawFd;
use std::time::Duration;

/// How long one wait for cancelled requests may take when a ring is dropped, before their memory is leaked instead.
const QUIESCE_WAIT: Duration = Duration::from_secs(1);

/// The operations that the ring submits.
const OPCODES: [(&str, u8); 5] = [
    ("IORING_OP_RECV", opcode::RecvMulti::CODE),
    ("IORING_OP_SEND", opcode::Send::CODE),
    ("IORING_OP_SENDMSG", opcode::SendMsg::CODE),
    ("IORING_OP_POLL_ADD", opcode::PollAdd::CODE),
    ("IORING_OP_ASYNC_CANCEL", opcode::AsyncCancel::CODE),
];

/// An io_uring and its backlog of requests.
pub(super) struct Uring {
    ring: IoUring,
    /// Requests that did not fit into the submission queue even after a submit. Bounded by one receive, one send and
    /// their cancellations per socket.
    backlog: VecDeque<squeue::Entry>,
    /// Requests whose final completion is outstanding, cancels excepted.
    in_flight: u32,
    /// Calls of `io_uring_enter`.
    pub(super) enters: u64,
    /// Times the submission queue was full.
    pub(super) queue_full: u64,
}

impl std::fmt::Debug for Uring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uring").field("in_flight", &self.in_flight).finish_non_exhaustive()
    }
}

/// A ring is not made smaller than this for lack of memory.
const ENTRIES_MIN: u32 = 64;

/// Since Linux 6.14 the queues count as locked memory. Smaller ones cost only more system calls.
fn set_up(entries: u32, cq_entries: u32) -> io::Result<IoUring> {
    let ring = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all()
        .setup_cqsize(cq_entries)
        .build(entries);
    match ring {
        Err(error) if error.raw_os_error() == Some(libc::ENOMEM) && entries > ENTRIES_MIN => {
            set_up(entries / 4, cq_entries / 4)
        }
        ring => ring,
    }
}

impl Uring {
    /// Sets up the ring, registers `buffers`, and checks that the kernel supports every operation that the ring uses.
    pub(super) fn new(config: &RingConfig, buffers: &mut Buffers) -> Result<Self, UringUnavailable> {
        let refused = |operation| move |error| UringUnavailable { operation, error };
        let ring = set_up(config.entries, config.cq_entries).map_err(refused("io_uring_setup"))?;
        let mut supported = Probe::new();
        ring.submitter().register_probe(&mut supported).map_err(refused("io_uring_register"))?;
        if let Some(&(operation, _)) = OPCODES.iter().find(|(_, code)| !supported.is_supported(*code)) {
            return Err(UringUnavailable { operation, error: io::Error::from_raw_os_error(libc::EOPNOTSUPP) });
        }
        buffers.register(&ring).map_err(refused("IORING_REGISTER_PBUF_RING"))?;
        let mut uring = Self { ring, backlog: VecDeque::new(), in_flight: 0, enters: 0, queue_full: 0 };
        uring.submit(EnterFlags::GETEVENTS).map_err(refused("io_uring_enter"))?;
        Ok(uring)
    }

    pub(super) fn recv(&mut self, slot: Slot, fd: RawFd, bytes_max: Option<NonZeroU16>) {
        let entry = match bytes_max {
            None => opcode::RecvMulti::new(types::Fd(fd), BUFFER_GROUP).build(),
            Some(bytes) => opcode::Recv::new(types::Fd(fd), std::ptr::null_mut(), bytes.get().into())
                .buf_group(BUFFER_GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT),
        };
        self.push(entry, Op::Recv(slot));
    }

    pub(super) fn send(&mut self, slot: Slot, fd: RawFd, sending: &mut Sending) {
        // The kernel itself continues a partial send.
        let (fd, flags) = (types::Fd(fd), sending.flags() | libc::MSG_WAITALL);
        let entry = match sending.unsent() {
            Unsent::Bytes(bytes) => opcode::Send::new(fd, bytes.as_ptr(), bytes.len() as u32).flags(flags).build(),
            Unsent::Pieces(header) => opcode::SendMsg::new(fd, header).flags(flags.cast_unsigned()).build(),
        };
        self.push(entry, Op::Send(slot));
    }

    pub(super) fn poll(&mut self, op: Op, fd: RawFd) {
        self.push(opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32).multi(op.is_multishot()).build(), op);
    }

    pub(super) fn cancel(&mut self, op: Op) {
        self.push_silent(opcode::AsyncCancel::new(op.pack()).build());
    }

    /// Queues a request whose completions matter.
    ///
    /// The caller keeps everything the entry points to alive and in place until its final completion.
    fn push(&mut self, entry: squeue::Entry, op: Op) {
        self.in_flight += 1;
        self.push_entry(entry.user_data(op.pack()));
    }

    /// Queues a request whose outcome is of no interest.
    fn push_silent(&mut self, entry: squeue::Entry) {
        self.push_entry(entry.user_data(Op::Ignored.pack()).flags(squeue::Flags::SKIP_SUCCESS));
    }

    fn push_entry(&mut self, entry: squeue::Entry) {
        if self.backlog.is_empty() && self.try_push(&entry) {
            return;
        }
        if self.backlog.is_empty() {
            self.queue_full += 1;
            // The error can be ignored: the next turn submits the remaining entries and reports errors.
            let _ = self.submit(EnterFlags::empty());
            if self.try_push(&entry) {
                return;
            }
        }
        self.backlog.push_back(entry);
    }

    fn try_push(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: what the entry points to outlives the operation: the callers keep it in the socket table or in
        // `Ring` until the final completion, and dropping the ring waits for that or leaks it.
        unsafe { self.ring.submission().push(entry).is_ok() }
    }

    /// Submits what is queued and collects what is complete, in one system call, or in none if there is nothing.
    ///
    /// # Errors
    /// Only errors that make the ring unusable.
    pub(super) fn enter(&mut self) -> io::Result<()> {
        while let Some(entry) = self.backlog.pop_front() {
            if !self.try_push(&entry) {
                self.backlog.push_front(entry);
                break;
            }
        }
        if self.needs_enter() { self.submit(EnterFlags::GETEVENTS) } else { Ok(()) }
    }

    fn needs_enter(&mut self) -> bool {
        let queue = self.ring.submission();
        !queue.is_empty() || queue.taskrun() || queue.cq_overflow()
    }

    fn submit(&mut self, flags: EnterFlags) -> io::Result<()> {
        self.enters += 1;
        let queued = u32::try_from(self.ring.submission().len()).expect("the queue has at most 32768 entries");
        // SAFETY: no argument is passed; the entries are valid, see `try_push`.
        let entered = unsafe { self.ring.submitter().enter::<libc::sigset_t>(queued, 0, flags.bits(), None) };
        match entered {
            Ok(_) => Ok(()),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Moves every completion that is in the queue to `out`.
    pub(super) fn reap(&mut self, out: &mut Vec<Completion>) {
        let before = out.len();
        out.extend(self.ring.completion().map(|entry| Completion {
            op: Op::unpack(entry.user_data()),
            result: entry.result(),
            more: cqueue::more(entry.flags()),
            buffer: cqueue::buffer_select(entry.flags()),
        }));
        let finished = out[before..].iter().filter(|completion| completion.op != Op::Ignored && !completion.more);
        let finished = u32::try_from(finished.count()).expect("the queue has at most 65536 entries");
        self.in_flight = self.in_flight.checked_sub(finished).expect("one final completion per request");
    }

    /// Whether [`Self::enter`] or [`Self::reap`] would find something to do.
    pub(super) fn has_work(&mut self) -> bool {
        self.needs_enter() || !self.backlog.is_empty() || !self.ring.completion().is_empty()
    }

    /// Submits queued requests and sleeps until a completion, a signal or `deadline` (relative to now).
    ///
    /// # Errors
    /// Only errors that make the ring unusable.
    pub(super) fn wait(&mut self, deadline: Option<Duration>) -> io::Result<()> {
        self.enters += 1;
        let timeout = deadline.map(types::Timespec::from);
        let waited = match &timeout {
            Some(timeout) => self.ring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(timeout)),
            None => self.ring.submitter().submit_and_wait(1),
        };
        match waited {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::ETIME) || is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Cancels everything and waits until the kernel is done with it. False if it
    /// is not done: then no memory the requests point to may be freed.
    pub(super) fn quiesce(&mut self) -> bool {
        self.push_silent(opcode::AsyncCancel2::new(types::CancelBuilder::any()).build());
        let mut reaped = Vec::new();
        loop {
            if self.enter().is_err() {
                return false;
            }
            self.reap(&mut reaped);
            reaped.clear();
            if self.in_flight == 0 {
                return true;
            }
            let timeout = types::Timespec::from(QUIESCE_WAIT);
            let wait = types::SubmitArgs::new().timespec(&timeout);
            if self.ring.submitter().submit_with_args(1, &wait).is_err() {
                return false;
            }
        }
    }
}

/// Whether the next turn can retry: the call was interrupted, or completions must be reaped first.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EBUSY | libc::EAGAIN))
}

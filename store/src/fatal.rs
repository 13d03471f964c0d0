//! Callbacks with which the storage layers end the process and wake a shard.

use std::any::Any;
use std::sync::Arc;

/// Called with a reason when continuing would risk acknowledged data (a failed fsync, a broken base). It should end the
/// process. If it returns, as in tests, the layer refuses all further work.
pub type Fatal = Arc<dyn Fn(&str) + Send + Sync>;

/// Wakes a shard that may be asleep. Storage threads call it after they have queued something for the shard.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// Exit code of a process that could not trust its storage (`EX_IOERR` of sysexits.h).
pub const EXIT_CODE: i32 = 74;

/// Prints the reason to standard error and exits without running destructors, so that nothing more is written.
pub fn exit_process() -> Fatal {
    Arc::new(|reason| {
        eprintln!("fatal: {reason}");
        std::process::exit(EXIT_CODE)
    })
}

/// The message of a panic.
pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("panic without a message")
}

/// What an operator can do about damage that no other node repairs.
pub(crate) const SALVAGE_ADVICE: &str = "check the disk, and restore a backup or save the rest: stop the node, and run \
    `bifro-uring --salvage` with the node's usual options";

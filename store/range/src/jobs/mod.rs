//! Hands the entries of queues to workers, as jobs.
//!
//! ```text
//! partition ◄─ reads, commits ─ Dispatcher ── Order ──► Supervisor ── PUBLISH ──► worker
//!            (the leader's shard)          ◄─ Report ──            ◄── PUBACK ──
//! ```
//! A partition has one [`Dispatcher`], which chooses workers, counts deliveries and retries. A shard has one
//! [`Supervisor`], which sees all jobs of a connection, from whichever partition. So the supervisor keeps the window
//! and the deadlines, and sends a suspect alone.
//!
//! # Why a key keeps its order
//! A dispatcher gives a worker the next jobs of a free key together, as a *run*. The supervisor sends each job of a run
//! only when the one before is done, and returns the rest if a job ends in any other way. So a worker has one job of a
//! key at a time, and the next job needs no round trip between nodes.
//!
//! # Why a change of leader repeats no job
//! A supervisor remembers how each delivery has ended, until the dispatcher says that this is durable. A new dispatcher
//! first greets every worker. From then on the supervisor ignores earlier dispatchers, and it answers with what it
//! remembers and with the jobs that the worker still has. The dispatcher hands out nothing before all have answered.

mod capacity;
mod dispatcher;
mod keys;
pub mod limits;
mod message;
mod pool;
mod supervisor;
#[cfg(test)]
mod tests;
mod workload;

pub use dispatcher::{Dispatcher, DispatcherEffect};
pub use message::{DispatcherRef, FromWorker, Job, JobRef, Order, Report, Site, ToWorker, WorkerRef};
pub use supervisor::{Supervisor, SupervisorEffect};

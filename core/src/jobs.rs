//! Jobs: the entries of a queue on their way to its workers. These are the types that the layers exchange.

use crate::admin::Reply;
use crate::ids::{InboxSeq, Slot, TenantIdx};
use crate::queue::{PartitionId, PartitionOutcome};
use crate::tenant::TenantName;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

/// Why a worker must not subscribe with QoS 0, and the remedy.
pub const NEEDS_QOS_1: &str = "a worker needs QoS 1, because with QoS 0 it would empty the queue: subscribe with QoS \
                               1, or look at the jobs with `bifroctl queue messages NAME`";

/// Why a tenant cannot have workers, and the remedy.
pub const NEEDS_MAXIMUM_QOS_1: &str = "a worker needs QoS 1, but the tenant's maximum_qos is 0: raise it";

/// How a queue treats its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobTerms {
    /// How long a job may be the oldest unanswered one of its worker.
    pub ack_timeout: Duration,
    /// A job that fails in this delivery becomes a dead letter.
    pub deliveries_max: u32,
    /// The pause after the first failure of a job.
    pub retry_delay: Duration,
    /// The unanswered jobs of one worker at most.
    pub window: u16,
    /// A worker that is slow with a suspect gets only as many jobs as it handles in a short time.
    pub is_paced: bool,
    /// A job waits for the earlier ones with its key.
    pub keeps_order: bool,
}

/// Who reads a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Consumer {
    /// MQTT clients, with the filters of the queue.
    Workers(JobTerms, Vec<String>),
    /// A connector.
    Connector,
}

/// What the shards know of the declared queues.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JobCatalog {
    /// By tenant and name.
    pub queues: BTreeMap<String, BTreeMap<String, Consumer>>,
    /// Changes the ids that workers see in a copy of a cluster. Otherwise 0.
    pub copy_mark: u64,
    /// Partitions, with their tenants, that are not read until the earlier partitions of their queue are empty.
    pub waiting: BTreeSet<(String, PartitionId)>,
}

impl JobCatalog {
    /// `None` if there is no such queue.
    pub fn consumer(&self, tenant: &str, queue: &str) -> Option<&Consumer> {
        self.queues.get(tenant)?.get(queue)
    }

    /// Whether a partition is among the [waiting](Self::waiting) ones.
    pub fn is_waiting(&self, tenant: &str, partition: &PartitionId) -> bool {
        self.waiting.contains(&(tenant.into(), partition.clone()))
    }

    /// `None` unless workers read the queue.
    pub fn terms(&self, tenant: &str, queue: &str) -> Option<JobTerms> {
        match self.consumer(tenant, queue)? {
            Consumer::Workers(terms, _) => Some(*terms),
            Consumer::Connector => None,
        }
    }
}

/// What a connection offers to one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The name of the queue.
    pub queue: Arc<str>,
    /// The jobs that it takes at once. 0 if it takes no more.
    pub window: u16,
}

/// Jobs that a connection is to send now.
#[derive(Debug, PartialEq, Eq)]
pub struct Handout {
    /// The connection.
    pub conn: Slot,
    /// The name of their queue.
    pub queue: Arc<str>,
    /// The ticket of the first job. The others follow it.
    pub first: InboxSeq,
    /// For each job, the number of this delivery and the encoded [entry](crate::queue::PartitionEntry).
    pub jobs: Vec<(u32, Arc<[u8]>)>,
}

/// How the connection of a worker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The broker has ended it for its own reasons.
    SentAway,
    /// The client has sent DISCONNECT.
    Orderly,
    /// In any other way.
    Abrupt,
}

/// How a delivery has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The worker has acknowledged the job.
    Done,
    /// The job had expired, and was not sent.
    Expired,
    /// The broker has taken the job back. The delivery does not count.
    Returned,
    /// The worker has ended, and nothing points to this job. The delivery counts.
    Interrupted,
    /// The worker has ended. The job may be the cause, but that is not certain.
    Suspected,
    /// The job itself has failed.
    Failed(Failure),
}

/// Why a job has failed. The displayed form is the reason of its dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The worker has answered with this error code.
    Refused(u8),
    /// The worker has not answered in time.
    Overdue,
    /// The worker has ended while it had only this job.
    Crashed,
    /// The same, with DISCONNECT.
    Left,
    /// The worker takes no packet of this size.
    TooLarge,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(code) => write!(f, "a worker has refused it with the reason code {code:#04X}"),
            Self::Overdue => f.write_str("a worker has not acknowledged it within ack_timeout_s"),
            Self::Crashed | Self::Left => f.write_str("a worker has disconnected while it had only this job"),
            Self::TooLarge => f.write_str("the message is larger than the worker's Maximum Packet Size"),
        }
    }
}

/// What holds up jobs of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A job is being retried. Its last failure is unknown after a change of leader.
    Retrying(Option<Failure>),
    /// The dead letters have no room.
    LettersFull,
    /// A worker is free, but the jobs of busy keys fill the room for reading ahead.
    Crowded,
}

/// The workers of a queue in the whole cluster, and its partitions on one shard.
#[derive(Debug)]
pub struct JobReport {
    /// The tenant of the queue.
    pub tenant: TenantName,
    /// Its name.
    pub queue: Arc<str>,
    /// The number of its workers.
    pub workers: usize,
    /// The partitions that have trouble.
    pub troubles: Vec<(PartitionId, Trouble)>,
}

/// An operator's command about jobs.
#[derive(Debug)]
pub enum JobCommand {
    /// Report the queues that have workers or trouble.
    Report(Reply<Vec<JobReport>>),
    /// Make a dead letter of the oldest job of a partition that is being retried.
    Skip(TenantIdx, PartitionId, Reply<PartitionOutcome>),
}

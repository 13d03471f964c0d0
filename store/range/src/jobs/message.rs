//! What dispatchers and supervisors tell each other, and its encoding between nodes.

use crate::record::{Reader, Writer};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::jobs::{Failure, Fate, Offer};
use bifro_core::queue::{PartitionEntry, Share};
use bifro_core::wire::{Sink, Source, Wire};

/// A supervisor, and the way to it. Over a new link it is a new site, because messages may have been lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// Its node.
    pub node: NodeIdx,
    /// Its shard there.
    pub shard: ShardId,
    /// The shard of this node where its link arrives.
    pub gateway: ShardId,
    /// That shard's number for the link.
    pub link: u32,
}

impl Site {
    /// The supervisor of a shard of this node.
    pub const fn here(shard: ShardId) -> Self {
        Self { node: NodeIdx::HERE, shard, gateway: shard, link: 0 }
    }
}

/// A worker: one subscription of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerRef {
    /// Its supervisor.
    pub site: Site,
    /// The supervisor's number for it.
    pub number: u64,
}

/// A dispatcher. Of two for the same partition, the later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DispatcherRef {
    /// The term in which its node leads the partition's range.
    pub term: u64,
    /// Its shard's number for it.
    pub number: u64,
    /// Its shard.
    pub shard: ShardId,
}

/// One delivery of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobRef {
    /// The place of the job in its partition.
    pub ordinal: u64,
    /// Derived from the job's id. A partition that is made anew has other jobs in the same places.
    pub stamp: u64,
    /// The number of the delivery, from 1.
    pub delivery: u32,
}

/// A job for a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// Which job.
    pub id: JobRef,
    /// It may have ended a worker, so it is sent alone.
    pub is_suspect: bool,
    /// A worker that had this suspect has sent DISCONNECT. The next one first gets time to leave by choice.
    pub is_on_trial: bool,
    /// It has waited for another worker already.
    pub goes_first: bool,
    /// The encoded entry.
    pub entry: Arc<[u8]>,
}

/// How a delivery has ended, or `None` if the worker still has the job.
pub type Report = (JobRef, Option<Fate>);

/// What a dispatcher wants of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Obey this dispatcher from now on, and report all deliveries of its partition.
    Greet,
    /// Send these jobs, in order.
    Take(Vec<Job>),
    /// Return the jobs that are not sent yet.
    Recall,
    /// The fates of these deliveries are durable.
    Forget(Vec<JobRef>),
}

/// An order with its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToWorker {
    /// The number of the worker in its supervisor.
    pub worker: u64,
    /// The sender.
    pub from: DispatcherRef,
    /// Its partition of the worker's queue.
    pub share: Share,
    /// The order.
    pub order: Order,
}

/// What a supervisor says about one of its workers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromWorker {
    /// For all shards: the worker is new, or has changed.
    Offers(Offer),
    /// For all shards: the worker of this queue has left, and has nothing more to report.
    Gone(Arc<str>),
    /// For one dispatcher.
    Reports {
        /// The dispatcher.
        to: DispatcherRef,
        /// These answer [`Order::Greet`].
        are_all: bool,
        /// The reports.
        reports: Vec<Report>,
    },
}

impl Wire for ToWorker {
    fn put(&self, out: &mut impl Sink) {
        self.encode().put(out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        Self::decode(from.byte_list()?).ok()
    }
}

impl Wire for FromWorker {
    fn put(&self, out: &mut impl Sink) {
        self.encode().put(out);
    }

    fn take(from: &mut impl Source) -> Option<Self> {
        Self::decode(from.byte_list()?).ok()
    }
}

type Decoded<T> = Result<T, RecordError>;

fn write_all<T>(out: &mut Writer<'_>, items: &[T], write: impl Fn(&T, &mut Writer<'_>)) {
    out.count(items.len());
    items.iter().for_each(|item| write(item, out));
}

fn read_all<T>(from: &mut Reader<'_>, read: impl Fn(&mut Reader<'_>) -> Decoded<T>) -> Decoded<Vec<T>> {
    (0..from.count()?).map(|_| read(from)).collect()
}

impl DispatcherRef {
    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.term);
        out.u64(self.number);
        out.u16(self.shard.0);
    }

    fn read(from: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Self { term: from.u64()?, number: from.u64()?, shard: ShardId(from.u16()?) })
    }
}

impl JobRef {
    fn write(&self, out: &mut Writer<'_>) {
        out.u64(self.ordinal);
        out.u64(self.stamp);
        out.u32(self.delivery);
    }

    fn read(from: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Self { ordinal: from.u64()?, stamp: from.u64()?, delivery: from.u32()? })
    }
}

impl Job {
    fn write(&self, out: &mut Writer<'_>) {
        self.id.write(out);
        out.u8(self.is_suspect.into());
        out.u8(self.is_on_trial.into());
        out.u8(self.goes_first.into());
        out.bytes(&self.entry);
    }

    fn read(from: &mut Reader<'_>) -> Decoded<Self> {
        let id = JobRef::read(from)?;
        let (is_suspect, is_on_trial, goes_first, entry) = (from.flag()?, from.flag()?, from.flag()?, from.bytes()?);
        PartitionEntry::read(&mut &*entry).ok_or(RecordError::Value("entry of a queue"))?;
        Ok(Self { id, is_suspect, is_on_trial, goes_first, entry: entry.into() })
    }
}

/// MQTT's error codes begin at 0x80, so they share the byte with the other fates.
fn write_report((job, fate): &Report, out: &mut Writer<'_>) {
    job.write(out);
    out.u8(match *fate {
        None => 0,
        Some(Fate::Done) => 1,
        Some(Fate::Expired) => 2,
        Some(Fate::Returned) => 3,
        Some(Fate::Suspected) => 4,
        Some(Fate::Failed(Failure::Overdue)) => 5,
        Some(Fate::Failed(Failure::Crashed)) => 6,
        Some(Fate::Failed(Failure::TooLarge)) => 7,
        Some(Fate::Failed(Failure::Left)) => 8,
        Some(Fate::Interrupted) => 9,
        Some(Fate::Failed(Failure::Refused(code))) => code,
    });
}

fn read_report(from: &mut Reader<'_>) -> Decoded<Report> {
    let job = JobRef::read(from)?;
    let fate = match from.u8()? {
        0 => return Ok((job, None)),
        1 => Fate::Done,
        2 => Fate::Expired,
        3 => Fate::Returned,
        4 => Fate::Suspected,
        5 => Fate::Failed(Failure::Overdue),
        6 => Fate::Failed(Failure::Crashed),
        7 => Fate::Failed(Failure::TooLarge),
        8 => Fate::Failed(Failure::Left),
        9 => Fate::Interrupted,
        code @ 0x80.. => Fate::Failed(Failure::Refused(code)),
        _ => return Err(RecordError::Value("fate of a job")),
    };
    Ok((job, Some(fate)))
}

impl ToWorker {
    /// Its encoding.
    pub fn encode(&self) -> Vec<u8> {
        let (mut bytes, Share { partitions, key_level, index }) = (Vec::new(), self.share);
        let out = &mut Writer::begin(&mut bytes);
        out.u64(self.worker);
        self.from.write(out);
        [partitions, key_level, index].into_iter().for_each(|number| out.u8(number));
        match &self.order {
            Order::Greet => out.u8(0),
            Order::Take(jobs) => {
                out.u8(1);
                write_all(out, jobs, Job::write);
            }
            Order::Recall => out.u8(2),
            Order::Forget(jobs) => {
                out.u8(3);
                write_all(out, jobs, JobRef::write);
            }
        }
        bytes
    }

    /// Reads what another node has sent.
    ///
    /// # Errors
    /// If the bytes are not such a message.
    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let mut reader = Reader::new(bytes)?;
        let (worker, from) = (reader.u64()?, DispatcherRef::read(&mut reader)?);
        let [partitions, key_level, index, kind] = reader.array()?;
        let order = match kind {
            0 => Order::Greet,
            1 => Order::Take(read_all(&mut reader, Job::read)?),
            2 => Order::Recall,
            3 => Order::Forget(read_all(&mut reader, JobRef::read)?),
            _ => return Err(RecordError::Value("order for a worker")),
        };
        reader.finish().map(|()| Self { worker, from, share: Share { partitions, key_level, index }, order })
    }
}

impl FromWorker {
    /// Its encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let out = &mut Writer::begin(&mut bytes);
        match self {
            Self::Offers(Offer { queue, window }) => {
                out.u8(0);
                out.bytes(queue.as_bytes());
                out.u16(*window);
                // Release 0.5 expects to be told that the worker has QoS 1.
                out.u8(true.into());
            }
            Self::Gone(queue) => {
                out.u8(1);
                out.bytes(queue.as_bytes());
            }
            Self::Reports { to, are_all, reports } => {
                out.u8(2);
                to.write(out);
                out.u8((*are_all).into());
                write_all(out, reports, write_report);
            }
        }
        bytes
    }

    /// Reads what another node has sent.
    ///
    /// # Errors
    /// If the bytes are not such a message.
    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        let mut from = Reader::new(bytes)?;
        let message = match from.u8()? {
            0 => {
                let (queue, window, has_qos_1) = (from.str()?.into(), from.u16()?, from.flag()?);
                // A node of release 0.5 admits a worker with QoS 0.
                Self::Offers(Offer { queue, window: if has_qos_1 { window } else { 0 } })
            }
            1 => Self::Gone(from.str()?.into()),
            2 => Self::Reports {
                to: DispatcherRef::read(&mut from)?,
                are_all: from.flag()?,
                reports: read_all(&mut from, read_report)?,
            },
            _ => return Err(RecordError::Value("message of a worker")),
        };
        from.finish().map(|()| message)
    }
}

//! Writes entries with an idempotent producer.
//!
//! The producer goes on with the next batch of a partition after one has failed, which would break the order. So a
//! write is never larger than one batch that its topics accept, and each partition takes its share whole or not at all.

use super::KafkaTarget;
use super::client::{Client, fault};
use super::record::RECORD_BYTES_MAX;
use crate::{Fault, Sink};
use bifro_core::queue::PartitionEntry;
use bytes::BytesMut;
use futures_util::future::BoxFuture;
use krafka::admin::{AdminClient, ConfigResource, DescribeConfigsOptions};
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use krafka::{CloseOptions, KrafkaError, Record};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Long enough that the producer sends nothing before a write is complete and flushed.
const LINGER: Duration = Duration::from_millis(500);

/// Kafka's default for `max.message.bytes`. It is assumed if the user may not read the settings of a topic.
const BATCH_BYTES_DEFAULT: usize = 1 << 20;

/// Topics whose limits a connection remembers.
const TOPICS_MAX: usize = 4_096;

pub(super) struct KafkaSink {
    target: Arc<KafkaTarget>,
    connection: Option<Connection>,
    /// Entries in a write at most. What follows a failed entry may have been written, and is written again. So this
    /// falls to 1 after a fault, and doubles after a success.
    window: usize,
    source: Option<JoinHandle<()>>,
}

struct Connection {
    producer: Arc<Producer>,
    admin: AdminClient,
    /// The largest batch that each topic accepts.
    batch_bytes: HashMap<String, usize>,
}

impl KafkaSink {
    pub(super) const fn new(target: Arc<KafkaTarget>, source: Option<JoinHandle<()>>) -> Self {
        Self { target, connection: None, window: 1, source }
    }
}

impl Sink for KafkaSink {
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>> {
        Box::pin(async move {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => Connection::open(&self.target.client).await?,
            };
            let entries = &entries[..entries.len().min(self.window)];
            let records = match connection.prepare(&self.target, entries).await {
                Ok(records) => records,
                Err(fault) => {
                    self.connection = matches!(fault, Fault::Bad(_)).then_some(connection);
                    return Err(fault);
                }
            };
            let mut written = 0;
            let fault = connection.send(records, &mut written).await.err().map(|error| {
                fault(&format!("topic {}", self.target.outgoing.topic(&entries[written]).unwrap_or_default()), &error)
            });
            self.window = if fault.is_some() { 1 } else { self.window.max(2 * written) };
            self.connection = matches!(fault, None | Some(Fault::Bad(_) | Fault::BadAmong(_))).then_some(connection);
            fault.filter(|_| written == 0).map_or(Ok(written), Err)
        })
    }
}

impl Drop for KafkaSink {
    fn drop(&mut self) {
        self.source.iter().for_each(JoinHandle::abort);
    }
}

impl Connection {
    async fn open(client: &Client) -> Result<Self, Fault> {
        let kafka = client.connect(true).await?;
        let builder = kafka
            .producer()
            .idempotent(true)
            .acks(Acks::All)
            .linger(LINGER)
            .batch_size(RECORD_BYTES_MAX)
            .buffer_memory(RECORD_BYTES_MAX)
            .delivery_timeout(client.timeout + LINGER)
            .max_block(client.topic_wait())
            .metrics_push(false);
        let producer = Arc::new(client.ask("cannot start the producer", builder.build()).await?);
        Ok(Self { producer, admin: kafka.admin(), batch_bytes: HashMap::new() })
    }

    /// The records of the first entries. They end before one that fails or no longer fits into a batch.
    async fn prepare(&mut self, target: &KafkaTarget, entries: &[PartitionEntry<'_>]) -> Result<Vec<Record>, Fault> {
        let mut buffer = BytesMut::with_capacity(entries.iter().map(PartitionEntry::bytes).sum());
        let (mut records, mut bytes) = (Vec::with_capacity(entries.len()), 0);
        for entry in entries {
            let record = match target.outgoing.record(entry, &mut buffer) {
                Ok(record) => record,
                Err(reason) if records.is_empty() => return Err(Fault::Bad(reason)),
                Err(_) => break,
            };
            let bytes_max = match self.batch_bytes.get(&record.topic) {
                Some(&known) => known,
                None if records.is_empty() => self.learn(&target.client, &record.topic).await?,
                None => break,
            };
            bytes += record.estimated_size();
            // Kafka itself decides about a single record.
            if bytes > bytes_max && !records.is_empty() {
                break;
            }
            records.push(record);
        }
        Ok(records)
    }

    /// Checks that a topic exists, and returns the largest batch that it accepts.
    async fn learn(&mut self, client: &Client, topic: &str) -> Result<usize, Fault> {
        let what = format!("topic {topic}");
        let found = async {
            loop {
                match self.producer.partitions_for(topic).await {
                    Err(KrafkaError::Timeout { .. }) => {}
                    answer => return answer,
                }
            }
        };
        client.ask(&what, found).await?;
        let options = DescribeConfigsOptions::default().config_names(vec!["max.message.bytes".to_owned()]);
        let answers = client.ask(&what, self.admin.describe_configs([ConfigResource::topic(topic)], options)).await?;
        let limit = answers.into_values().flatten().flatten().find_map(|setting| setting.value?.parse().ok());
        let limit = limit.unwrap_or(BATCH_BYTES_DEFAULT).min(RECORD_BYTES_MAX);
        if self.batch_bytes.len() == TOPICS_MAX {
            self.batch_bytes.clear();
        }
        self.batch_bytes.insert(topic.to_owned(), limit);
        Ok(limit)
    }

    /// Sends all records at once, and counts those that Kafka has acknowledged before the first that fails.
    async fn send(&mut self, records: Vec<Record>, written: &mut usize) -> krafka::Result<()> {
        let (count, bytes) = (records.len(), records.iter().map(Record::estimated_size).sum::<usize>());
        let mut deliveries = Vec::with_capacity(count);
        for record in records {
            deliveries.push(self.producer.enqueue(record).await?);
        }
        self.producer.flush().await?;
        for delivery in deliveries {
            let outcome = delivery.await;
            if count > 1 && matches!(outcome, Err(KrafkaError::Broker { code: ErrorCode::MessageTooLarge, .. })) {
                // A limit is lower than was known. The producer has already tried a quarter.
                self.batch_bytes.values_mut().for_each(|limit| *limit = (bytes / 8).min(*limit));
            }
            _ = outcome?;
            *written += 1;
        }
        Ok(())
    }
}

impl Drop for Connection {
    /// A producer that is only dropped goes on sending.
    fn drop(&mut self) {
        let (producer, at_once) = (self.producer.clone(), CloseOptions::new().timeout(Duration::ZERO));
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { producer.close_with(at_once).await });
        }
    }
}

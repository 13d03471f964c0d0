//! Writes records with an idempotent producer.
//!
//! The producer goes on with the next batch of a partition after one has failed, which would break the order. So a
//! write is never larger than one batch that its topics accept, and each partition takes its share whole or not at all.

use super::KafkaTarget;
use super::client::{Access, Client, fault, is_about_topic, is_missing};
use super::record::RECORD_BYTES_MAX;
use crate::{Attempt, Fault, OrderingKey, Outcome, Record, Sink};
use bytes::BytesMut;
use krafka::admin::{AdminClient, ConfigResource, DescribeConfigsOptions};
use krafka::error::ErrorCode;
use krafka::producer::{Acks, Producer};
use krafka::{CloseOptions, KrafkaError};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Long enough that the producer sends nothing before a write is complete and flushed.
const LINGER: Duration = Duration::from_millis(500);

/// On a busy machine, a write ends after this time. If it reached [`LINGER`], it would become two batches.
const ENQUEUE_TIME_MAX: Duration = Duration::from_millis(50);

/// Kafka's default for `max.message.bytes`. It is assumed if the user may not read the settings of a topic.
const BATCH_BYTES_DEFAULT: usize = 1 << 20;

/// Topics whose limits a connection remembers.
const TOPICS_MAX: usize = 4_096;

/// Enough to send the request at which Kafka may create a topic.
const CREATION_REQUEST_TIME: Duration = Duration::from_millis(50);

/// Records for Kafka, each with its index in the write.
type Batch = Vec<(usize, krafka::Record)>;

pub(super) struct KafkaSink {
    target: Arc<KafkaTarget>,
    connection: Option<Connection>,
    /// Records in a write at most. It falls to 1 after a fault and doubles after a success, which suits a slow network.
    window: usize,
    /// A topic was missing or denied. From then on topics are looked up first, because the producer waits for them.
    is_wary: bool,
    /// Dropping it ends the task that reads the `incoming` topics.
    _source: JoinSet<()>,
}

struct Connection {
    producer: Arc<Producer>,
    admin: AdminClient,
    /// The largest batch that each topic accepts.
    batch_bytes: HashMap<String, usize>,
}

impl KafkaSink {
    pub(super) const fn new(target: Arc<KafkaTarget>, source: JoinSet<()>) -> Self {
        Self { target, connection: None, window: 1, is_wary: false, _source: source }
    }

    /// Renders as many records as fit into a batch, and refuses those that cannot be sent.
    async fn prepare(
        &mut self,
        connection: &mut Connection,
        records: &[Record<'_>],
        outcomes: &mut [Outcome],
    ) -> Result<Batch, Fault> {
        let KafkaTarget { client, outgoing, .. } = &*self.target;
        let mut buffer = BytesMut::with_capacity(records.iter().take(self.window).map(|it| it.payload.len()).sum());
        let (mut batch, mut bytes, mut refused) = (Batch::new(), 0, HashMap::new());
        for (at, (record, outcome)) in records.iter().zip(outcomes).enumerate() {
            let record = match outgoing.record(record, &mut buffer) {
                Ok(record) => record,
                Err(reason) => {
                    *outcome = Outcome::Refused(Fault::Bad(reason));
                    continue;
                }
            };
            let limit = match refused.get(&record.topic) {
                Some(fault) => Err(Fault::clone(fault)),
                None => connection.batch_limit(client, &record.topic, self.is_wary).await,
            };
            match limit {
                Ok(bytes_max) => {
                    bytes += record.estimated_size();
                    // Kafka itself decides about a single record.
                    if bytes > bytes_max && !batch.is_empty() || batch.len() == self.window {
                        break;
                    }
                    batch.push((at, record));
                }
                Err(fault) if is_about_topic(&fault) && outgoing.only_topic.is_none() => {
                    (*outcome, self.is_wary) = (Outcome::Refused(fault.clone()), true);
                    refused.insert(record.topic, fault);
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(batch)
    }

    async fn write_batch(&mut self, records: &[Record<'_>], outcomes: &mut [Outcome]) -> Result<(), Fault> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.target).await?,
        };
        let batch = self.prepare(&mut connection, records, outcomes).await?;
        let (window, prepared) = (std::mem::replace(&mut self.window, 1), batch.len());
        let answers = connection.send(batch).await.map_err(|error| fault("cannot write", &error))?;
        let window = if answers.len() < prepared { answers.len() } else { window.max(2 * prepared) };
        let (outgoing, mut is_healthy, mut result) = (&self.target.outgoing, true, Ok(()));
        for (at, answer) in answers {
            let what = || format!("topic {}", outgoing.topic(&records[at]).unwrap_or_default());
            match answer.map_err(|error| fault(&what(), &error)) {
                answer @ (Ok(()) | Err(Fault::BadAmong(_))) => outcomes[at] = answer.into(),
                Err(fault) if is_about_topic(&fault) && outgoing.only_topic.is_none() => {
                    (outcomes[at], self.is_wary, is_healthy) = (Outcome::Refused(fault), true, false);
                }
                Err(fault) => result = result.and(Err(fault)),
            }
        }
        result?;
        (self.window, self.connection) = (window, is_healthy.then_some(connection));
        Ok(())
    }
}

impl Sink for KafkaSink {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        Box::pin(self.write_batch(records, outcomes))
    }

    fn ordering_key(&self, message: &Record<'_>) -> OrderingKey {
        self.target.outgoing.topic(message).map_or(OrderingKey::OfQueue, OrderingKey::Named)
    }
}

/// The first record, and those whose turn comes within [`ENQUEUE_TIME_MAX`] after it.
fn in_time<T>(records: Vec<T>, mut clock: impl FnMut() -> Instant) -> impl Iterator<Item = T> {
    let mut began = None;
    records.into_iter().take_while(move |_| {
        let now = clock();
        now - *began.get_or_insert(now) <= ENQUEUE_TIME_MAX
    })
}

impl Connection {
    async fn open(KafkaTarget { client, outgoing, .. }: &KafkaTarget) -> Result<Self, Fault> {
        let kafka = client.connect(true).await?;
        let builder = kafka
            .producer()
            .idempotent(true)
            .acks(Acks::All)
            .compression(outgoing.compression)
            .linger(LINGER)
            .batch_size(RECORD_BYTES_MAX)
            .buffer_memory(RECORD_BYTES_MAX)
            .delivery_timeout(client.timeout + LINGER)
            .max_block(client.topic_wait())
            .metrics_push(false);
        let producer = Arc::new(client.ask("cannot start the producer", builder.build()).await?);
        Ok(Self { producer, admin: kafka.admin(), batch_bytes: HashMap::new() })
    }

    /// Checks that a topic exists, and returns the largest batch that it accepts.
    async fn batch_limit(&mut self, client: &Client, topic: &str, is_wary: bool) -> Result<usize, Fault> {
        if let Some(&known) = self.batch_bytes.get(topic) {
            return Ok(known);
        }
        if is_wary && let Err(fault) = client.describe(&self.admin, topic, Access::Write).await {
            if is_missing(&fault) {
                _ = tokio::time::timeout(CREATION_REQUEST_TIME, self.producer.partitions_for(topic)).await;
            }
            return Err(fault);
        }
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

    /// Sends the records at once, as many as time allows. Returns Kafka's answer for each of those.
    async fn send(&mut self, batch: Batch) -> krafka::Result<Vec<(usize, krafka::Result<()>)>> {
        let (count, bytes) = (batch.len(), batch.iter().map(|(_, record)| record.estimated_size()).sum::<usize>());
        let (mut deliveries, mut answers) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for (at, record) in in_time(batch, Instant::now) {
            deliveries.push((at, self.producer.enqueue(record).await?));
        }
        self.producer.flush().await?;
        for (at, delivery) in deliveries {
            let outcome = delivery.await;
            if count > 1 && matches!(outcome, Err(KrafkaError::Broker { code: ErrorCode::MessageTooLarge, .. })) {
                // A limit is lower than was known. The producer has already tried a quarter.
                self.batch_bytes.values_mut().for_each(|limit| *limit = (bytes / 8).min(*limit));
            }
            answers.push((at, outcome.map(drop)));
        }
        Ok(answers)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_ends_before_the_producer_would_split_it_and_has_at_least_one_record() {
        for (step, count) in [(Duration::ZERO, 1_000), (LINGER / 100, 11), (LINGER, 1)] {
            let (start, mut steps) = (Instant::now(), 0..);
            assert!(
                in_time(Vec::from_iter(0..1_000), || start + step * steps.next().unwrap()).eq(0..count),
                "{step:?}"
            );
        }
    }
}

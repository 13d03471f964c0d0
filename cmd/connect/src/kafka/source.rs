//! Reads the `incoming` topics, and commits a record only after the inlet has published it.
//!
//! The consumer group only stores the offsets, and has no members. The cluster already chooses one reader, so the next
//! reader need not wait until Kafka gives up a dead member.

use super::KafkaTarget;
use super::client::{Access, Client, fault};
use crate::{Backoff, Fault, Inlet};
use krafka::admin::{AdminClient, ListOffsetsOptions, OffsetSpec};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TopicPartition};
use krafka::{ConsumerRecord, Kafka};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Records that are published together.
const RECORDS_MAX: i32 = 2_000;

/// Bytes that one broker sends at once, unless a single batch is larger.
const FETCH_BYTES_MAX: i32 = 4 << 20;

/// How long Kafka holds a request if it has no records. It is below the shortest timeout.
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// How often the topics are checked. The consumer itself retries most errors without reporting them.
const SURVEY_INTERVAL: Duration = Duration::from_secs(3);

type Offsets = HashMap<TopicPartition, i64>;

/// The id and the number of partitions of each topic. The id changes if a topic is created again.
type Layout = Vec<([u8; 16], i32)>;

struct Source {
    target: Arc<KafkaTarget>,
    inlet: Arc<dyn Inlet>,
    report: Arc<dyn Fn(Option<Fault>) + Send + Sync>,
    backoff: Backoff,
    /// As of the last connection.
    layout: Layout,
    /// The next record of each partition.
    offsets: Offsets,
    /// Published records are not committed yet. The next connection begins with that, so they do not come in again.
    owes_commit: bool,
}

pub(super) async fn run(
    target: Arc<KafkaTarget>,
    inlet: Arc<dyn Inlet>,
    report: Arc<dyn Fn(Option<Fault>) + Send + Sync>,
) {
    let (backoff, offsets) = (Backoff::default(), Offsets::new());
    let mut source = Source { target, inlet, report, backoff, layout: Layout::new(), offsets, owes_commit: false };
    loop {
        if let Err(fault) = source.read().await {
            (source.report)(Some(fault));
        }
        tokio::time::sleep(source.backoff.pause()).await;
    }
}

/// The offsets that the group has stored.
pub(super) async fn committed(client: &Client, admin: &AdminClient) -> Result<Offsets, Fault> {
    let listed = async {
        let answers = admin.list_consumer_group_offsets(&client.id, Default::default()).await?;
        let known = answers.into_iter().map(|(partition, answer)| Ok(answer?.offset.map(|at| (partition, at))));
        known.filter_map(Result::transpose).collect()
    };
    client.ask(&format!("group {}", client.id), listed).await
}

impl Source {
    /// Connects, and reads until a fault or until the layout changes.
    async fn read(&mut self) -> Result<(), Fault> {
        let kafka = self.target.client.connect(false).await?;
        let admin = kafka.admin();
        let layout = self.survey(&admin).await?;
        self.rewind_new_topics(&layout);
        if self.owes_commit {
            self.commit(&admin).await?;
        }
        self.offsets = committed(&self.target.client, &admin).await?;
        self.offsets.retain(|partition, _| self.target.incoming.topics.contains(&partition.topic));
        let consumer = self.target.client.ask("cannot start the consumer", self.consumer(&kafka, &layout)).await?;
        let outcome = self.consume(&consumer, &admin, &layout).await;
        _ = self.target.client.ask("cannot close the consumer", consumer.close()).await;
        outcome
    }

    /// A topic that was created again is read from its beginning. The old offsets would skip its first records.
    fn rewind_new_topics(&mut self, layout: &Layout) {
        let before = std::mem::replace(&mut self.layout, layout.clone());
        for ((topic, &(id, partitions)), (old_id, _)) in self.target.incoming.topics.iter().zip(layout).zip(before) {
            if id != old_id {
                self.offsets.retain(|partition, _| partition.topic != *topic);
                self.offsets.extend((0..partitions).map(|at| (TopicPartition::new(topic, at), 0)));
                self.owes_commit = true;
            }
        }
    }

    async fn consumer(&self, kafka: &Kafka, layout: &Layout) -> krafka::Result<Consumer> {
        let builder = kafka
            .consumer_without_group()
            .enable_auto_commit(false)
            .initial_offsets(&self.offsets)
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .isolation_level(IsolationLevel::ReadCommitted)
            .max_poll_records(RECORDS_MAX)
            .fetch_max_bytes(FETCH_BYTES_MAX)
            .fetch_max_wait(FETCH_WAIT)
            .metrics_push(false);
        let consumer = builder.build().await?;
        for (topic, &(_, partitions)) in self.target.incoming.topics.iter().zip(layout) {
            consumer.assign(topic, Vec::from_iter(0..partitions)).await?;
        }
        Ok(consumer)
    }

    async fn consume(&mut self, consumer: &Consumer, admin: &AdminClient, layout: &Layout) -> Result<(), Fault> {
        loop {
            let surveyed_at = Instant::now();
            while surveyed_at.elapsed() < SURVEY_INTERVAL {
                let records = consumer.poll(FETCH_WAIT).await.map_err(|error| fault("cannot read", &error))?;
                if !records.is_empty() {
                    self.publish(&records).await;
                    self.commit(admin).await?;
                }
            }
            if self.survey(admin).await? != *layout {
                return Ok(());
            }
            // Kafka forgets the offsets of a group without members some days after their last commit.
            self.commit(admin).await?;
        }
    }

    /// Checks that all topics may be read and that their leaders answer.
    async fn survey(&self, admin: &AdminClient) -> Result<Layout, Fault> {
        let (client, mut layout) = (&self.target.client, Layout::new());
        for topic in &self.target.incoming.topics {
            let description = client.describe(admin, topic, Access::Read).await?;
            let count = description.partitions.len() as i32;
            let ends = Vec::from_iter((0..count).map(|at| (TopicPartition::new(topic, at), OffsetSpec::Latest)));
            let listed = async {
                admin
                    .list_offsets(ends, ListOffsetsOptions::default())
                    .await?
                    .into_values()
                    .try_for_each(|it| it.map(drop))
            };
            client.ask(&format!("topic {topic}"), listed).await?;
            layout.push((description.topic_id, count));
        }
        Ok(layout)
    }

    async fn publish(&mut self, records: &[ConsumerRecord]) {
        let incoming = &self.target.incoming;
        let parts = Vec::from_iter(records.iter().map(|record| incoming.parts(record)));
        let entries = Vec::from_iter(records.iter().zip(&parts).map(|(record, parts)| incoming.entry(record, parts)));
        self.inlet.publish(&entries).await;
        let runs = records.chunk_by(|a, b| a.partition == b.partition && a.topic == b.topic);
        for last in runs.filter_map(<[_]>::last) {
            self.offsets.insert(TopicPartition::new(&*last.topic, last.partition), last.offset + 1);
        }
        self.owes_commit = true;
    }

    async fn commit(&mut self, admin: &AdminClient) -> Result<(), Fault> {
        let client = &self.target.client;
        let committed = async {
            let answers = admin.alter_consumer_group_offsets(&client.id, self.offsets.clone(), Default::default());
            answers.await?.into_values().collect::<krafka::Result<()>>()
        };
        client.ask(&format!("group {}", client.id), committed).await?;
        self.owes_commit = false;
        self.backoff.reset();
        (self.report)(None);
        Ok(())
    }
}

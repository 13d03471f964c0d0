//! Reads the `incoming` topics, and commits a record only after the inlet has published it.
//!
//! The consumer group only stores the offsets, and has no members. The cluster already chooses one reader, so the next
//! reader need not wait until Kafka gives up a dead member.

use super::KafkaTarget;
use super::client::{Access, Client, fault, is_missing};
use crate::{Backoff, Context, Fault, Inlet};
use krafka::admin::{AdminClient, ListOffsetsOptions, OffsetSpec};
use krafka::consumer::{AutoOffsetReset, Consumer, IsolationLevel, TopicPartition};
use krafka::{ConsumerRecord, Kafka, KrafkaError};
use std::collections::{HashMap, HashSet};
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

/// It changes if a topic is created again.
type TopicId = [u8; 16];

/// The id and the number of partitions of each topic that can be read.
type Layout = HashMap<String, (TopicId, i32)>;

struct Source {
    target: Arc<KafkaTarget>,
    inlet: Arc<dyn Inlet>,
    context: Context,
    backoff: Backoff,
    /// As each topic was last read.
    ids: HashMap<String, TopicId>,
    /// Topics that were missing. All their records are newer than the connector.
    awaited: HashSet<String>,
    /// Why topics are left out.
    faults: Vec<Fault>,
    /// The next record of each partition.
    offsets: Offsets,
    /// Published records are not committed yet. The next connection begins with that, so they do not come in again.
    owes_commit: bool,
}

pub(super) async fn run(target: Arc<KafkaTarget>, inlet: Arc<dyn Inlet>, context: Context) {
    let (backoff, ids, awaited, faults, offsets) = Default::default();
    let mut source = Source { target, inlet, context, backoff, ids, awaited, faults, offsets, owes_commit: false };
    loop {
        if let Err(fault) = source.read().await {
            (source.context.report)(Some(fault));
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
        self.find_offsets(&admin, &layout).await?;
        self.commit(&admin).await?;
        let consumer = self.target.client.ask("cannot start the consumer", self.consumer(&kafka, &layout)).await?;
        let outcome = self.consume(&consumer, &admin, &layout).await;
        _ = self.target.client.ask("cannot close the consumer", consumer.close()).await;
        outcome
    }

    /// Decides where each partition goes on.
    async fn find_offsets(&mut self, admin: &AdminClient, layout: &Layout) -> Result<(), Fault> {
        let (mut stored, group) = (committed(&self.target.client, admin).await?, &self.target.client.id);
        let firsts = self.list(admin, layout, OffsetSpec::Earliest).await?;
        let ends = self.list(admin, layout, OffsetSpec::Latest).await?;
        let owes_commit = std::mem::replace(&mut self.owes_commit, true);
        stored.extend(self.offsets.drain().filter(|_| owes_commit));
        let known: HashSet<_> = stored.keys().map(|it| &it.topic).chain(&self.awaited).collect();
        for (place, first) in firsts {
            let (topic, partition, end) = (&place.topic, place.partition, ends.get(&place).copied().unwrap_or(first));
            let offset = match stored.get(&place).copied() {
                // The offsets of the old topic would skip the first records of the new one.
                _ if self.ids.get(topic).zip(layout.get(topic)).is_some_and(|(old, (id, _))| old != id) => first,
                None if self.target.incoming.starts_at_end && !known.contains(topic) => end,
                None => first,
                Some(offset) if offset < first => {
                    let count = first.abs_diff(offset);
                    tracing::warn!(
                        group,
                        topic,
                        partition,
                        count,
                        "Kafka has deleted unread records: keep them longer"
                    );
                    (self.context.missed)(count);
                    first
                }
                Some(offset) if offset > end => {
                    tracing::warn!(group, topic, partition, "Kafka's log ends before the offset, so it is read again");
                    first
                }
                Some(offset) => offset,
            };
            self.offsets.insert(place, offset);
        }
        self.ids.extend(layout.iter().map(|(topic, (id, _))| (topic.clone(), *id)));
        Ok(())
    }

    /// Asks the leaders of all partitions for an offset.
    async fn list(&self, admin: &AdminClient, layout: &Layout, which: OffsetSpec) -> Result<Offsets, Fault> {
        let mut offsets = Offsets::new();
        for (topic, &(_, partitions)) in layout {
            let asked = Vec::from_iter((0..partitions).map(|at| (TopicPartition::new(topic, at), which)));
            let listed = async {
                for (partition, answer) in admin.list_offsets(asked, ListOffsetsOptions::default()).await? {
                    offsets.insert(partition, answer?.offset);
                }
                Ok(())
            };
            self.target.client.ask(&format!("topic {topic}"), listed).await?;
        }
        Ok(offsets)
    }

    async fn consumer(&self, kafka: &Kafka, layout: &Layout) -> krafka::Result<Consumer> {
        let builder = kafka
            .consumer_without_group()
            .enable_auto_commit(false)
            .initial_offsets(&self.offsets)
            .auto_offset_reset(AutoOffsetReset::None)
            .isolation_level(IsolationLevel::ReadCommitted)
            .max_poll_records(RECORDS_MAX)
            .fetch_max_bytes(FETCH_BYTES_MAX)
            .fetch_max_wait(FETCH_WAIT)
            .metrics_push(false);
        let consumer = builder.build().await?;
        for (topic, &(_, partitions)) in layout {
            consumer.assign(topic, Vec::from_iter(0..partitions)).await?;
        }
        Ok(consumer)
    }

    async fn consume(&mut self, consumer: &Consumer, admin: &AdminClient, layout: &Layout) -> Result<(), Fault> {
        loop {
            let surveyed_at = Instant::now();
            while surveyed_at.elapsed() < SURVEY_INTERVAL {
                match consumer.poll(FETCH_WAIT).await {
                    Ok(records) if records.is_empty() => {}
                    Ok(records) => self.publish(&records).await,
                    // An offset is no longer in the log. The next connection counts what is lost.
                    Err(KrafkaError::NoOffset { .. }) => return Ok(()),
                    Err(error) => return Err(fault("cannot read", &error)),
                }
                // The consumer's position also passes aborted records and the markers of transactions.
                for (place, offset) in &mut self.offsets {
                    let position = consumer.position(&place.topic, place.partition).await.unwrap_or(*offset);
                    self.owes_commit |= std::mem::replace(offset, position) != position;
                }
                if self.owes_commit {
                    self.commit(admin).await?;
                }
            }
            if self.survey(admin).await? != *layout {
                return Ok(());
            }
            // This finds a leader that is silent.
            self.list(admin, layout, OffsetSpec::Latest).await?;
            // Kafka forgets the offsets of a group without members some days after their last commit.
            self.commit(admin).await?;
        }
    }

    /// Finds the topics that exist and may be read. Fails if there is none.
    async fn survey(&mut self, admin: &AdminClient) -> Result<Layout, Fault> {
        let mut layout = Layout::new();
        self.faults.clear();
        for topic in &self.target.incoming.topics {
            match self.target.client.describe(admin, topic, Access::Read).await {
                Ok(found) => _ = layout.insert(topic.clone(), (found.topic_id, found.partitions.len() as i32)),
                Err(fault @ Fault::Standing(_)) => {
                    self.awaited.extend(is_missing(&fault).then(|| topic.clone()));
                    self.faults.push(fault);
                }
                Err(fault) => return Err(fault),
            }
        }
        if layout.is_empty() { Err(Fault::of_all(&self.faults)) } else { Ok(layout) }
    }

    async fn publish(&self, records: &[ConsumerRecord]) {
        let incoming = &self.target.incoming;
        let parts = Vec::from_iter(records.iter().map(|record| incoming.parts(record)));
        let entries = Vec::from_iter(records.iter().zip(&parts).map(|(record, parts)| incoming.entry(record, parts)));
        self.inlet.publish(&entries).await;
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
        (self.context.report)((!self.faults.is_empty()).then(|| Fault::of_all(&self.faults)));
        Ok(())
    }
}

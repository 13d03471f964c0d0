//! Reads retained messages with their QoS, by subscribing to a few of their topics at a time.

use super::Failures;
use super::endpoint::Endpoint;
use super::list::list;
use super::reader::{Event, Reader};
use crate::CtlError;
use crate::progress::Progress;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Publish;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// Subscriptions at a time: below the default queue and subscription limits of mosquitto, EMQX and BifroMQ.
const WINDOW: usize = 64;

/// A retained message of the source.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) payload: Vec<u8>,
    pub(super) qos: QoS,
    /// The encoded MQTT 5 properties, without the expiry interval.
    pub(super) properties: Vec<u8>,
    pub(super) expires_at: Option<Instant>,
    /// The payload is marked as UTF-8, but is not. A broker may end the connection for that.
    pub(super) is_mislabelled: bool,
}

impl Message {
    fn new(publish: &Publish<'_>) -> Self {
        let expiry = publish.properties.message_expiry;
        Self {
            topic: publish.topic.to_owned(),
            payload: publish.payload.to_vec(),
            qos: publish.qos,
            properties: publish.properties.forward().into_owned(),
            expires_at: expiry.map(|seconds| Instant::now() + Duration::from_secs(seconds.into())),
            is_mislabelled: publish.properties.payload_is_utf8 && str::from_utf8(publish.payload).is_err(),
        }
    }

    /// Brokers count in whole seconds, so a message may go up to a second early.
    pub(super) fn may_have_expired(&self) -> bool {
        self.expires_at.is_some_and(|at| at <= Instant::now() + Duration::from_secs(1))
    }
}

/// The messages of `topics`, which were listed with `filters`. A topic that is neither returned nor added to
/// `failures` has no retained message any more.
pub(super) fn fetch(
    source: &Endpoint,
    topics: &[&str],
    filters: &[String],
    failures: &mut Failures,
    progress: &mut Progress<'_>,
) -> Result<Vec<Message>, CtlError> {
    let mut messages = Vec::with_capacity(topics.len());
    let mut missing = pass(source, topics, WINDOW, &mut messages, failures, progress)?;
    if !missing.is_empty() {
        // Either they were cleared, or the source's queue is shorter than the window.
        let listing = list(source, filters, progress)?;
        missing.retain(|topic| !listing.is_complete || listing.digests.contains_key(*topic));
        for topic in pass(source, &missing, 1, &mut messages, failures, progress)? {
            failures.insert(topic.to_owned(), "the source lists it but did not send it; raise --idle-ms".to_owned());
        }
    }
    Ok(messages)
}

/// Returns the topics for which nothing arrived.
fn pass<'t>(
    source: &Endpoint,
    topics: &[&'t str],
    window: usize,
    messages: &mut Vec<Message>,
    failures: &mut Failures,
    progress: &mut Progress<'_>,
) -> Result<Vec<&'t str>, CtlError> {
    let (mut reader, total) = (Reader::open(source)?, messages.len() + topics.len());
    let (mut queued, mut pending, mut missing) = (topics.iter().copied(), HashSet::new(), Vec::new());
    loop {
        for topic in queued.by_ref().take(window - pending.len()) {
            reader.subscribe(&[topic], QoS::ExactlyOnce);
            pending.insert(topic);
        }
        if pending.is_empty() {
            return reader.connection.close().map(|()| missing);
        }
        match reader.next(Message::new)? {
            Event::Retained(message) if pending.remove(message.topic.as_str()) => {
                reader.unsubscribe(&message.topic);
                messages.push(message);
            }
            Event::Refused(topic, reason) if pending.remove(topic.as_str()) => {
                failures.insert(topic, format!("the source refused the subscription: {reason}"));
            }
            Event::Retained(_) | Event::Refused(..) => {}
            Event::Idle => missing.extend(pending.drain().inspect(|topic| reader.unsubscribe(topic))),
        }
        progress.update(|| format!("reading from {source}: {} of {total}", messages.len()));
    }
}

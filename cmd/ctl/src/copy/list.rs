//! Lists the retained messages of a broker.
//!
//! MQTT has no end marker for retained messages, and mosquitto drops the rest of them once the socket and its packet
//! queue are full. So the SUBSCRIBE has a second filter, the *sentinel*: a topic that is known to be in the list. The
//! broker queues that message again behind all others [MQTT-3.8.4-4]. Unless it arrives twice, the list was cut off.

use super::endpoint::Endpoint;
use super::fetch::Message;
use super::reader::{Event, Reader};
use crate::CtlError;
use crate::progress::Progress;
use bifro_core::message::QoS;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

/// Attempts to get a complete list. Whether a socket fills up depends on timing.
const ATTEMPTS: usize = 5;

/// mosquitto's count of its retained messages, which includes those below `$SYS`.
const COUNT_TOPIC: &str = "$SYS/broker/retained messages/count";

/// The retained messages of a broker.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Payload digests by topic.
    pub(super) digests: BTreeMap<String, u64>,
    pub(super) is_complete: bool,
}

impl Listing {
    pub(super) fn contains(&self, message: &Message) -> bool {
        self.digests.get(&message.topic) == Some(&digest(&message.payload))
    }
}

fn digest(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

pub(super) fn list(endpoint: &Endpoint, filters: &[String], progress: &mut Progress<'_>) -> Result<Listing, CtlError> {
    let mut listing = Listing { digests: BTreeMap::new(), is_complete: true };
    'filters: for filter in filters {
        for _ in 0..ATTEMPTS {
            let Some((sentinel, digest)) = scan(endpoint, &[filter], 1, progress)?.pop() else { continue 'filters };
            if sentinel == *filter {
                listing.digests.insert(sentinel, digest);
                continue 'filters;
            }
            let found = scan(endpoint, &[filter, &sentinel], usize::MAX, progress)?;
            let sentinels = found.iter().filter(|(topic, _)| *topic == sentinel).count();
            listing.digests.extend(found);
            if sentinels >= 2 {
                continue 'filters;
            }
        }
        listing.is_complete = false;
    }
    Ok(listing)
}

/// Topics and digests of up to `limit` messages. Does little for each, to keep the socket from filling up.
fn scan(
    endpoint: &Endpoint,
    filters: &[&str],
    limit: usize,
    progress: &mut Progress<'_>,
) -> Result<Vec<(String, u64)>, CtlError> {
    let (mut reader, mut found) = (Reader::open(endpoint)?, Vec::new());
    reader.subscribe(filters, QoS::AtMostOnce);
    while found.len() < limit {
        match reader.next(|publish| (publish.topic.to_owned(), digest(publish.payload)))? {
            Event::Retained(entry) => found.push(entry),
            Event::Refused(filter, reason) => {
                let advice = "use a user who may subscribe to it, or name other filters with --topic".to_owned();
                return Err(reader.connection.refused(format!("the subscription to {filter}"), reason, Some(advice)));
            }
            Event::Idle => break,
        }
        progress.update(|| format!("listing {endpoint}: {}", found.len()));
    }
    reader.connection.close()?;
    Ok(found)
}

/// The number of retained messages outside `$SYS` by the broker's own statistics, if they can be read.
pub(super) fn own_count(endpoint: &Endpoint) -> Option<usize> {
    let mut reader = Reader::open(endpoint).ok()?;
    reader.subscribe(&["$SYS/#"], QoS::AtMostOnce);
    let (mut total, mut statistics) = (None::<usize>, 0);
    while let Event::Retained((is_count, payload)) =
        reader.next(|publish| (publish.topic == COUNT_TOPIC, publish.payload.to_vec())).ok()?
    {
        statistics += 1;
        if is_count {
            total = String::from_utf8_lossy(&payload).parse().ok();
        }
    }
    reader.connection.close().ok()?;
    total?.checked_sub(statistics)
}

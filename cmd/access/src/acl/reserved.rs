//! The topics on which only the broker publishes, whatever the rules say. Back ends trust what they read there.

use bifro_mqtt::topic::{SYS_PREFIX, filter_matches};

/// Bridges of mosquitto report their state here, also in their wills.
const BRIDGE_STATE: &str = "$SYS/broker/connection/+/state";

/// Whether this is a topic of statistics, client events or presence events.
#[inline]
pub(super) fn is_reserved(topic: &str) -> bool {
    topic.strip_prefix(SYS_PREFIX).is_some_and(|below| {
        matches!(below.split('/').next(), Some("broker" | "brokers" | "presence"))
            && !filter_matches(BRIDGE_STATE, topic)
    })
}

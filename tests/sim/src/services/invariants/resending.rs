//! A session is sent a packet again only on a new connection [MQTT5-4.4.0-1], and never after PUBREL [MQTT5-4.3.3-6].
//! The identifier of a QoS 2 packet is not reused before PUBREL: the client would drop the new message as a duplicate.

use super::super::messages::{ConnId, Mark};
use crate::queue::Moment;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Resending {
    /// The last message under each packet identifier, until its PUBACK.
    sent: BTreeMap<(ConnId, u16), Mark>,
    /// QoS 2 messages that wait for PUBREL, by subscriber and packet identifier.
    unreleased: BTreeMap<(usize, u16), Mark>,
    /// When a subscriber got PUBREL for a message.
    released: BTreeMap<(usize, Mark), Moment>,
}

impl Resending {
    /// Checks a PUBLISH received on a connection that was opened at `opened`.
    pub(crate) fn published(&mut self, subscriber: usize, conn: ConnId, opened: Moment, packet_id: u16, mark: Mark) {
        let before = self.sent.insert((conn, packet_id), mark);
        assert!(before != Some(mark), "{conn:?} is sent {mark:?} twice as packet {packet_id}");
        if let Some(&at) = self.released.get(&(subscriber, mark)) {
            assert!(opened <= at, "subscriber {subscriber} is sent {mark:?} after its PUBREL, on {conn:?}");
        } else if mark.once {
            let first = *self.unreleased.entry((subscriber, packet_id)).or_insert(mark);
            assert_eq!(first, mark, "packet {packet_id} of subscriber {subscriber} is reused before its PUBREL");
        }
    }

    /// Records a PUBACK. A repeated publish of QoS 1 is stored again, and that copy may get the freed identifier.
    pub(crate) fn acknowledged(&mut self, conn: ConnId, packet_id: u16) {
        self.sent.remove(&(conn, packet_id));
    }

    /// Records a PUBREL.
    pub(crate) fn released(&mut self, subscriber: usize, now: Moment, packet_id: u16) {
        if let Some(mark) = self.unreleased.remove(&(subscriber, packet_id)) {
            self.released.insert((subscriber, mark), now);
        }
    }
}

//! An acknowledged message reaches every session that subscribed before it was published. For each publisher and topic,
//! first deliveries to a session are in publish order. Messages that a node has answered with an error are exempt from
//! the order, because the publisher may resend them after later ones. These are the QoS 1 rules of the history checker
//! in bifro-tests.
//!
//! A QoS 2 message may be redelivered to a session only under its original packet identifier. Order is guaranteed among
//! messages of the same QoS [MQTT5-4.6.0-6].
//!
//! A connection without a session gets a QoS 2 message at most once. It gets every acknowledged message that was
//! published after its SUBACK, or is closed.

use super::super::messages::{ConnId, FILTERS, Mark, TOPICS, is_for};
use super::groups::Groups;
use crate::queue::Moment;
use std::collections::{BTreeMap, BTreeSet};

/// A published message.
#[derive(Debug)]
struct Sent {
    at: Moment,
    /// Sessions that had subscribed before it was published.
    promised: BTreeSet<usize>,
    /// The sessions in `promised` that have not received it yet.
    owed: BTreeSet<usize>,
    is_acknowledged: bool,
    /// A node has refused the message, whether or not the publisher has read that.
    is_given_up: bool,
    /// Its publisher has sent it again on a new connection, or it was open when a node lost an answer.
    is_resent: bool,
}

/// The model of one session.
#[derive(Debug, Default)]
struct Session {
    /// Filters with a SUBACK and no later UNSUBSCRIBE, with the time of the SUBACK.
    filters: BTreeMap<usize, Moment>,
    /// Sequence numbers received, by publisher, topic and whether the QoS is 2.
    seen: BTreeMap<(u32, u32, bool), BTreeSet<u32>>,
    /// The packet identifier of each QoS 2 message received.
    packet_ids: BTreeMap<Mark, u16>,
}

impl Session {
    fn wants(&self, topic: u32, at: Moment) -> bool {
        self.filters.iter().any(|(filter, since)| *since <= at && is_for(topic, *filter))
    }
}

/// The model of a connection without a session.
#[derive(Debug)]
struct Listening {
    /// Its filter and the time of its SUBACK. Messages may arrive before the SUBACK.
    since: Option<(usize, Moment)>,
    received: BTreeSet<Mark>,
}

/// Checks the delivery guarantees described in the module documentation.
#[derive(Debug)]
pub(crate) struct Delivery {
    listening: BTreeMap<ConnId, Listening>,
    sent: BTreeMap<Mark, Sent>,
    sessions: Vec<Session>,
    pub(crate) groups: Groups,
}

impl Delivery {
    pub(crate) fn new(sessions: usize) -> Self {
        let sessions = (0..sessions).map(|_| Session::default()).collect();
        Self { listening: BTreeMap::new(), sent: BTreeMap::new(), sessions, groups: Groups::default() }
    }

    /// Records a session's SUBACK.
    pub(crate) fn subscribed(&mut self, session: usize, filter: usize, since: Moment) {
        self.sessions[session].filters.entry(filter).or_insert(since);
    }

    /// Records an UNSUBSCRIBE, which ends the guarantees for the filter.
    pub(crate) fn unsubscribes(&mut self, session: usize, filter: usize) {
        self.sessions[session].filters.remove(&filter);
        let session_now = &self.sessions[session];
        for (mark, sent) in &mut self.sent {
            if !session_now.wants(mark.topic, sent.at) {
                sent.owed.remove(&session);
                // The session may miss the first attempt and receive a retry.
                sent.promised.remove(&session);
            }
        }
    }

    /// A message is published for the first time.
    pub(crate) fn published(&mut self, mark: Mark, at: Moment) {
        self.groups.published(mark, at);
        let promised: BTreeSet<usize> =
            (0..self.sessions.len()).filter(|session| self.sessions[*session].wants(mark.topic, at)).collect();
        let owed = promised.clone();
        self.sent
            .insert(mark, Sent { at, promised, owed, is_acknowledged: false, is_given_up: false, is_resent: false });
    }

    /// When the message was first published.
    pub(crate) fn published_at(&self, mark: Mark) -> Option<Moment> {
        self.sent.get(&mark).map(|sent| sent.at)
    }

    pub(crate) fn acknowledged(&mut self, mark: Mark) {
        if let Some(sent) = self.sent.get_mut(&mark) {
            sent.is_acknowledged = true;
        }
    }

    /// The messages that were acknowledged.
    pub(crate) fn all_acknowledged(&self) -> impl Iterator<Item = Mark> {
        self.sent.iter().filter(|(_, sent)| sent.is_acknowledged).map(|(mark, _)| *mark)
    }

    pub(crate) fn is_given_up(&self, mark: Mark) -> bool {
        self.sent.get(&mark).is_some_and(|sent| sent.is_given_up)
    }

    pub(crate) fn is_resent(&self, mark: Mark) -> bool {
        self.sent.get(&mark).is_some_and(|sent| sent.is_resent)
    }

    pub(crate) fn resent(&mut self, mark: Mark) {
        if let Some(sent) = self.sent.get_mut(&mark) {
            sent.is_resent = true;
        }
    }

    /// Records that a node could not complete the publish in time.
    pub(crate) fn given_up(&mut self, mark: Mark) {
        if let Some(sent) = self.sent.get_mut(&mark) {
            sent.is_given_up = true;
        }
    }

    /// Records that the publish was rejected, so delivery is not required.
    pub(crate) fn refused(&mut self, mark: Mark) {
        self.groups.refused(mark);
        if let Some(sent) = self.sent.get_mut(&mark) {
            sent.owed.clear();
            sent.promised.clear();
        }
    }

    /// Checks a delivery to a session.
    pub(crate) fn received(&mut self, session: usize, mark: Mark, packet_id: u16) {
        let Some(sent) = self.sent.get_mut(&mark) else { panic!("{mark:?} was never published") };
        sent.owed.remove(&session);
        // A message published before the subscription may arrive out of order if its publisher resends it.
        let is_promised = sent.promised.contains(&session) && !sent.is_given_up;
        if mark.once {
            let first = *self.sessions[session].packet_ids.entry(mark).or_insert(packet_id);
            assert_eq!(first, packet_id, "subscriber {session} gets {mark:?} a second time");
        }
        let seen = self.sessions[session].seen.entry((mark.publisher, mark.topic, mark.once)).or_default();
        let last = seen.last().copied();
        let is_overtaken = seen.insert(mark.seq) && is_promised && last.is_some_and(|last| last > mark.seq);
        assert!(!is_overtaken, "subscriber {session} sees {mark:?} for the first time after {last:?}");
    }

    fn listening(&mut self, conn: ConnId) -> &mut Listening {
        self.listening.entry(conn).or_insert_with(|| Listening { since: None, received: BTreeSet::new() })
    }

    /// Records the SUBACK of a connection without a session.
    pub(crate) fn listens(&mut self, conn: ConnId, filter: usize, since: Moment) {
        self.listening(conn).since = Some((filter, since));
    }

    /// Records the end of a connection without a session.
    pub(crate) fn stops_listening(&mut self, conn: ConnId) {
        self.listening.remove(&conn);
    }

    /// Checks a delivery to a connection without a session.
    pub(crate) fn listener_received(&mut self, conn: ConnId, mark: Mark) {
        assert!(self.sent.contains_key(&mark), "{mark:?} was never published");
        let is_new = self.listening(conn).received.insert(mark);
        assert!(is_new || !mark.once, "{conn:?} without a session gets {mark:?} a second time");
    }

    /// Finds an acknowledged message that a subscribed listener did not receive.
    pub(crate) fn missed_by_listener(&self) -> Option<(ConnId, Mark)> {
        self.listening.iter().find_map(|(&conn, listening)| {
            let (filter, since) = listening.since?;
            let is_missed = |(mark, sent): &(&Mark, &Sent)| {
                sent.is_acknowledged
                    && sent.at > since
                    && is_for(mark.topic, filter)
                    && !listening.received.contains(mark)
            };
            self.sent.iter().find(is_missed).map(|(&mark, _)| (conn, mark))
        })
    }

    /// Whether all required deliveries to sessions and groups have happened.
    pub(crate) fn is_all_received(&self) -> bool {
        self.sent.values().all(|sent| !sent.is_acknowledged || sent.owed.is_empty()) && self.missed_by_group().is_none()
    }

    fn missed_by_group(&self) -> Option<Mark> {
        self.groups.missed(|mark| self.sent.get(&mark).is_some_and(|sent| sent.is_acknowledged))
    }

    /// Panics with details if a required delivery is missing.
    pub(crate) fn check_all_received(&self) {
        let missed = self.missed_by_group();
        assert!(missed.is_none(), "{missed:?} was acknowledged, and never came to a member of the group of sessions");
        let missed = |(_, sent): &(&Mark, &Sent)| sent.is_acknowledged && !sent.owed.is_empty();
        let Some((mark, sent)) = self.sent.iter().find(missed) else { return };
        let filters = |session: &usize| {
            let filters = self.sessions[*session].filters.keys().map(|filter| FILTERS[*filter]);
            (*session, filters.collect::<Vec<_>>())
        };
        let owed: Vec<_> = sent.owed.iter().map(filters).collect();
        let (topic, at) = (TOPICS[mark.topic as usize], sent.at);
        panic!("{mark:?} to {topic}, published at {at} and acknowledged, never came to subscribers {owed:?}");
    }
}

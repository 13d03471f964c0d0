//! Which events get a line of their own, so that neither a client nor an outage floods the log.
//!
//! The first event of a kind for one client is logged. Repeats within [`WINDOW`] are counted and summarised in one
//! line. Events that concern the node, such as an unresponsive authentication service, are grouped by tenant instead of
//! by client.

use bifro_core::event::{Event, EventKind};
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::time::{Duration, Instant};

/// How long repeats of a logged event are suppressed.
pub(super) const WINDOW: Duration = Duration::from_secs(10);

/// Clients that get a line for one kind of event within a window; more are counted together.
const CLIENTS_MAX: u32 = 1_000;

/// The same limit for unauthenticated connections. It is lower, because they can use a new name each time.
const UNIDENTIFIED_MAX: u32 = 100;

/// A summary of suppressed events.
#[derive(Debug)]
pub(super) struct Repeated {
    /// One of the suppressed events.
    pub(super) sample: Event,
    /// How many were suppressed.
    pub(super) count: u64,
}

/// Events of one kind about one subject, since the last line about them.
#[derive(Debug)]
struct Subject {
    kind: EventKind,
    until: Instant,
    count: u64,
    sample: Option<Event>,
    /// This entry collects all subjects beyond the limit.
    is_rest: bool,
}

/// The subjects of the last [`WINDOW`].
#[derive(Debug)]
pub(super) struct Repeats {
    hasher: RandomState,
    subjects: HashMap<u64, Subject>,
    /// Subjects by kind.
    lines: [u32; EventKind::ALL.len()],
}

impl Default for Repeats {
    fn default() -> Self {
        Self { hasher: RandomState::new(), subjects: HashMap::new(), lines: [0; EventKind::ALL.len()] }
    }
}

impl Repeats {
    /// Whether `event` gets a line; else it is counted.
    pub(super) fn admit(&mut self, now: Instant, event: &Event) -> bool {
        let most = if event.client.is_some() { CLIENTS_MAX } else { UNIDENTIFIED_MAX };
        let lines = self.lines[event.kind as usize];
        let new = |is_rest| Subject { kind: event.kind, until: now + WINDOW, count: 0, sample: None, is_rest };
        // Beyond the limit each address has a line, so that a noisy one does not hide the others.
        let peer = event.unauthenticated.as_ref().and_then(|unauthenticated| unauthenticated.peer);
        let by_address = peer.map(|peer| (self.hasher.hash_one((event.kind, peer.ip())), 2 * most));
        let mut keys = [(self.subject(event), most)].into_iter().chain(by_address);
        let key = match keys.find(|(key, most)| lines < *most || self.subjects.contains_key(key)) {
            Some((key, _)) if !self.subjects.contains_key(&key) => {
                self.lines[event.kind as usize] += 1;
                self.subjects.insert(key, new(false));
                return true;
            }
            Some((key, _)) => key,
            None => self.hasher.hash_one(event.kind),
        };
        let subject = self.subjects.entry(key).or_insert_with(|| new(true));
        subject.count += 1;
        subject.sample.get_or_insert_with(|| event.clone());
        false
    }

    /// Whether further clients are only counted, until the next call of [`Self::due`].
    pub(super) fn is_flooded(&self, kind: EventKind) -> bool {
        self.lines[kind as usize] >= CLIENTS_MAX
            && self.subjects.get(&self.hasher.hash_one(kind)).is_some_and(|rest| rest.sample.is_some())
    }

    /// Adds the events that were counted elsewhere during a flood.
    pub(super) fn count_flood(&mut self, kind: EventKind, count: u64) {
        self.subjects.entry(self.hasher.hash_one(kind)).and_modify(|rest| rest.count += count);
    }

    /// The summaries of the windows that have ended by `now`.
    pub(super) fn due(&mut self, now: Instant) -> Vec<Repeated> {
        let mut due = Vec::new();
        let Self { subjects, lines, .. } = self;
        subjects.retain(|_, subject| {
            if subject.until > now {
                return true;
            }
            let Some(sample) = subject.sample.take() else {
                lines[subject.kind as usize] -= u32::from(!subject.is_rest);
                return false;
            };
            due.push(Repeated { sample, count: std::mem::take(&mut subject.count) });
            subject.until = now + WINDOW;
            true
        });
        due
    }

    fn subject(&self, event: &Event) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        (event.kind, event.setting, event.tenant()).hash(&mut hasher);
        match (&event.client, &event.unauthenticated) {
            _ if concerns_node(event.kind) => event.detail.hash(&mut hasher),
            (Some(client), _) => (&client.user, &client.client_id).hash(&mut hasher),
            (None, Some(unauthenticated)) => match &unauthenticated.client_id {
                Some(client_id) => (client_id, &unauthenticated.user).hash(&mut hasher),
                // Devices behind one address may fail their handshakes for different reasons.
                None => {
                    let address = unauthenticated.peer.map(|peer| peer.ip());
                    (unauthenticated.listener, address, &event.detail).hash(&mut hasher);
                }
            },
            (None, None) => {}
        }
        hasher.finish()
    }
}

/// Whether the cause is the node or a service it depends on, so that the event is the same for all clients.
const fn concerns_node(kind: EventKind) -> bool {
    use EventKind as E;
    matches!(
        kind,
        E::AuthError
            | E::ServerBusy
            | E::InboxTransientError
            | E::WillDistError
            | E::PubDistError
            | E::MsgRetainedError
            | E::MatchRetainError
            | E::ListenerPaused
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::event::Unauthenticated;

    fn by(client_id: &str) -> Event {
        let unauthenticated = Unauthenticated { client_id: Some(client_id.into()), ..Unauthenticated::default() };
        Event::of(EventKind::UnauthenticatedClient, None, "wrong credentials").by(unauthenticated)
    }

    fn counts(repeated: Vec<Repeated>) -> Vec<u64> {
        repeated.into_iter().map(|repeated| repeated.count).collect()
    }

    #[test]
    fn each_client_has_a_line_in_ten_seconds_and_the_rest_is_counted() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        assert!(repeats.admit(start, &by("a")) && repeats.admit(start, &by("b")));
        for _ in 0..312 {
            assert!(!repeats.admit(start + WINDOW / 2, &by("a")));
        }
        assert!(repeats.due(start + WINDOW / 2).is_empty());
        assert_eq!(counts(repeats.due(start + WINDOW)), [312]);
        assert!(!repeats.admit(start + WINDOW, &by("a")), "it goes on, and the next line is due in ten seconds");
        assert!(repeats.admit(start + WINDOW, &by("b")), "nothing had happened again");
        assert_eq!(counts(repeats.due(start + 2 * WINDOW)), [1]);
        assert!(repeats.due(start + 3 * WINDOW).is_empty());
        assert!(repeats.subjects.is_empty() && repeats.lines.iter().all(|lines| *lines == 0), "nothing is kept");
    }

    #[test]
    fn names_that_change_each_time_do_not_help() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let lines = (0..5_000).filter(|n| repeats.admit(start, &by(&n.to_string()))).count();
        assert_eq!(lines, UNIDENTIFIED_MAX as usize);
        assert_eq!(counts(repeats.due(start + WINDOW)), [5_000 - u64::from(UNIDENTIFIED_MAX)]);
    }

    #[test]
    fn a_noisy_address_or_tenant_hides_no_other() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let from = |host: u8, n: u32| {
            let (peer, client_id) = (Some(([10, 0, 0, host], 1).into()), Some(n.to_string().into()));
            by("").by(Unauthenticated { peer, client_id, ..Unauthenticated::default() })
        };
        assert_eq!((0..500).filter(|&n| repeats.admit(start, &from(1, n))).count(), UNIDENTIFIED_MAX as usize + 1);
        assert!(repeats.admit(start, &from(2, 500)));
        let of = |tenant: &str| Event::of(EventKind::MsgRetainedError, None, "full").in_tenant(&tenant.into());
        assert_eq!(["one", "one", "two"].map(|tenant| repeats.admit(start, &of(tenant))), [true, false, true]);
    }

    #[test]
    fn each_cause_of_a_failed_handshake_has_a_line() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let failed = |why: &str| Event { detail: why.into(), ..by("").by(Unauthenticated::default()) };
        assert_eq!(
            ["expired", "revoked", "expired"].map(|why| repeats.admit(start, &failed(why))),
            [true, true, false]
        );
    }

    #[test]
    fn what_is_the_nodes_fault_is_told_once_for_all_clients() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let busy = |client: &str, why: &str| Event { kind: EventKind::AuthError, detail: why.into(), ..by(client) };
        let told = |repeats: &mut Repeats, why: &str| {
            (0..3_000).filter(|n| repeats.admit(start, &busy(&n.to_string(), why))).count()
        };
        assert_eq!((told(&mut repeats, "the queue is full"), told(&mut repeats, "the service is away")), (1, 1));
    }
}

//! Makes one history of what nodes report about connections.
//!
//! Invariant: leaving out stale events, each client's `connected` and `disconnected` alternate, and name the same
//! connection. So an end that its node cannot report in time is made up here, and the late report is left out.

use super::hub::Process;
use bifro_api_types::clients::Protocol;
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_events::clock;
use smallvec::SmallVec;
use std::collections::{HashMap, HashSet, VecDeque};

/// How long a connection that was declared ended must stay open before it is declared resumed, in microseconds.
const DOUBT_US: u64 = 2_000_000;

/// What the stream has said last about a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Said {
    Connected,
    /// `connected`, marked as stale.
    Stale,
    Disconnected,
}

/// A connection whose node has not reported its end.
#[derive(Debug)]
struct Open {
    connection: Box<str>,
    from: Process,
    address: Option<Box<str>>,
    protocol: Option<Protocol>,
    said: Said,
}

/// The connections of a client, the newest last.
#[derive(Debug, Default)]
struct History {
    open: SmallVec<Open, 1>,
    /// When the newest began.
    newest: u64,
}

impl History {
    fn current(&mut self) -> Option<&mut Open> {
        self.open.iter_mut().find(|open| open.said == Said::Connected)
    }
}

/// Tenant, client id and user, joined by U+0000. Only the user may contain that.
fn key(event: &StreamEvent) -> Box<str> {
    [&event.tenant, &event.client_id, &event.user].map(|part| part.as_deref().unwrap_or_default()).join("\0").into()
}

impl Open {
    fn event(&self, key: &str, event: Kind) -> StreamEvent {
        let mut parts = key.splitn(3, '\0').map(str::to_owned);
        StreamEvent {
            event,
            at: clock::now(),
            node: self.from.0.to_string(),
            tenant: parts.next(),
            client_id: parts.next(),
            user: parts.next(),
            address: self.address.as_deref().map(str::to_owned),
            protocol: self.protocol,
            connection: Some(self.connection.to_string()),
            ..StreamEvent::default()
        }
    }

    /// Declares it ended, unless that has been done.
    fn end(&mut self, key: &str, reason: &str) -> Option<StreamEvent> {
        let said = std::mem::replace(&mut self.said, Said::Disconnected);
        let event = || StreamEvent {
            reason: Some(reason.to_owned()),
            stale: said == Said::Stale,
            ..self.event(key, Kind::Disconnected)
        };
        (said != Said::Disconnected).then(event)
    }
}

/// The clients that have connected since the stream began, and are still there.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    clients: HashMap<Box<str>, History>,
    lost: HashSet<Process>,
    /// Clients that may have an open connection although the stream has said otherwise, and when to look.
    doubts: VecDeque<(u64, Box<str>)>,
}

impl Tracker {
    /// The connection that ends if `event` is the beginning of another.
    pub(super) fn superseded_by(&mut self, event: &StreamEvent) -> Option<&str> {
        if event.event != Kind::Connected {
            return None;
        }
        Some(&self.clients.get_mut(&key(event))?.current()?.connection)
    }

    /// Takes a node's `connected` or `disconnected`.
    pub(super) fn take(&mut self, from: Process, time: u64, mut event: StreamEvent, out: &mut Vec<StreamEvent>) {
        let key = key(&event);
        let history = self.clients.entry(key.clone()).or_default();
        if event.event == Kind::Connected {
            event.stale = time < history.newest && history.current().is_some();
            if !event.stale {
                history.newest = time;
                out.extend(history.current().and_then(|open| open.end(&key, "superseded")));
            }
            let (connection, address) =
                (event.connection.as_deref().unwrap_or_default().into(), event.address.as_deref().map(Box::from));
            let said = if event.stale { Said::Stale } else { Said::Connected };
            history.open.push(Open { connection, from, address, protocol: event.protocol, said });
            return out.push(event);
        }
        let at = history.open.iter().position(|open| Some(&*open.connection) == event.connection.as_deref());
        let said = at.map(|at| history.open.remove(at).said);
        // An unknown connection is older than the stream.
        event.stale = said.map_or_else(|| history.current().is_some(), |said| said == Said::Stale);
        out.extend((said != Some(Said::Disconnected)).then_some(event));
        if history.open.is_empty() {
            self.clients.remove(&key);
        } else if history.current().is_none() {
            self.doubts.push_back((time + DOUBT_US, key));
        }
    }

    /// Ends the connections of a node that is dead or cut off.
    pub(super) fn lose(&mut self, node: Process, now: u64, out: &mut Vec<StreamEvent>) {
        self.lost.insert(node);
        for (key, history) in &mut self.clients {
            out.extend(
                history.open.iter_mut().filter(|open| open.from == node).filter_map(|open| open.end(key, "node_lost")),
            );
            if history.current().is_none() && history.open.iter().any(|open| open.from != node) {
                self.doubts.push_back((now + DOUBT_US, key.clone()));
            }
        }
    }

    /// A node was only cut off, and all that it had to report has been taken.
    pub(super) fn regain(&mut self, node: Process, now: u64) {
        self.lost.remove(&node);
        let there = self.clients.iter().filter(|(_, history)| history.open.iter().any(|open| open.from == node));
        self.doubts.extend(there.map(|(key, _)| (now + DOUBT_US, key.clone())));
    }

    /// The ends of a node's connections may never be reported.
    pub(super) fn forget(&mut self, node: Process) {
        self.lost.remove(&node);
        self.clients.retain(|_, history| {
            history.open.retain(|open| open.from != node);
            !history.open.is_empty()
        });
    }

    /// Declares connections resumed that have turned out to be open.
    pub(super) fn resume(&mut self, now: u64, out: &mut Vec<StreamEvent>) {
        while let Some((_, key)) = self.doubts.pop_front_if(|(at, _)| *at <= now) {
            if let Some(history) = self.clients.get_mut(&key)
                && history.current().is_none()
                && let Some(open) = history.open.iter_mut().rfind(|open| !self.lost.contains(&open.from))
            {
                out.extend(open.end(&key, "superseded"));
                open.said = Said::Connected;
                out.push(StreamEvent { resumed: true, ..open.event(&key, Kind::Connected) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::NodeId;

    /// Steps are `+CONNECTION@TIME`, `-CONNECTION`, `lose NODE`, `regain NODE` and `wait`. A connection's name begins
    /// with the digit of its node.
    fn history(steps: &[&str]) -> Vec<String> {
        let (mut tracker, mut out) = (Tracker::default(), Vec::new());
        for step in steps {
            let node = (NodeId(step.chars().find_map(|digit| digit.to_digit(10)).unwrap_or(0).into()), 0);
            let (name, time) =
                step[1..].split_once('@').map_or((&step[1..], 0), |(name, time)| (name, time.parse().expect("a time")));
            let event = |event| StreamEvent { event, connection: Some(name.to_owned()), ..StreamEvent::default() };
            match &step[..1] {
                "+" => tracker.take(node, time, event(Kind::Connected), &mut out),
                "-" => tracker.take(node, time, event(Kind::Disconnected), &mut out),
                "l" => tracker.lose(node, 0, &mut out),
                "r" => tracker.regain(node, 0),
                _ => tracker.resume(u64::MAX, &mut out),
            }
        }
        let describe = |event: StreamEvent| {
            let marks = [event.reason.as_deref(), event.stale.then_some("stale"), event.resumed.then_some("resumed")];
            let name = format!(
                "{}{}",
                if event.event == Kind::Connected { '+' } else { '-' },
                event.connection.unwrap_or_default()
            );
            marks.into_iter().flatten().fold(name, |line, mark| format!("{line} {mark}"))
        };
        out.into_iter().map(describe).collect()
    }

    #[test]
    fn an_end_that_is_reported_late_is_made_up_in_time_and_comes_once() {
        assert_eq!(history(&["+1a@1", "+2b@2", "-1a", "-2b", "wait"]), ["+1a", "-1a superseded", "+2b", "-2b"]);
        assert_eq!(history(&["+1a@1", "lose 1", "+2b@2", "-1a", "regain 1", "wait"]), ["+1a", "-1a node_lost", "+2b"]);
    }

    #[test]
    fn a_connection_that_has_survived_a_cut_is_resumed() {
        assert_eq!(
            history(&["+1a@1", "lose 1", "wait", "regain 1", "wait", "-1a"]),
            ["+1a", "-1a node_lost", "+1a resumed", "-1a"]
        );
        assert_eq!(history(&["+1a@1", "lose 1", "+2b@2", "-2b", "wait"]), ["+1a", "-1a node_lost", "+2b", "-2b"]);
    }

    #[test]
    fn news_from_behind_a_cut_do_not_end_a_newer_connection() {
        assert_eq!(
            history(&["+2b@5", "+1a@1", "-1a", "-1old", "-2b"]),
            ["+2b", "+1a stale", "-1a stale", "-1old stale", "-2b"]
        );
        assert_eq!(
            history(&["+2b@5", "+1a@1", "-2b", "wait"]),
            ["+2b", "+1a stale", "-2b", "-1a superseded stale", "+1a resumed"]
        );
    }
}

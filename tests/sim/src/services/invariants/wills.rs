//! Which wills are due. This follows from what a device has done and heard on its connections.
//!
//! - A will is due if its connection got CONNACK, and ended without DISCONNECT [MQTT5-3.1.2-8].
//! - A delayed will is cancelled if the session is resumed in time [MQTT5-3.1.3-9]. A Clean Start makes it due.
//! - During a failure, a DISCONNECT or an unanswered CONNECT may or may not count.

use super::super::messages::{ConnId, Mark};
use super::super::options::WAIT_MAX;
use crate::queue::Moment;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use std::fmt;
use std::time::Duration;

/// The publisher in the marks of the first device.
const FIRST_DEVICE: u32 = 1_000;
/// Each connection has so many sequence numbers. The last is that of its will.
const NUMBERS: u32 = 10_000;

pub(crate) fn client_id(device: usize) -> String {
    format!("device {device}")
}

/// The device and the number of the connection that a message is from.
pub(super) const fn source(mark: Mark) -> (usize, usize) {
    ((mark.publisher - FIRST_DEVICE) as usize, (mark.seq / NUMBERS) as usize)
}

pub(super) const fn is_will(mark: Mark) -> bool {
    mark.seq % NUMBERS == NUMBERS - 1
}

/// What is the same on all connections of a device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    pub(crate) qos: QoS,
    pub(crate) version: Version,
    pub(crate) is_persistent: bool,
    pub(crate) delay: Duration,
}

/// How a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Disconnect,
    Broken,
    TakenOver,
    /// By the broker, or by its death.
    Closed,
}

/// Whether a message must arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It must, and was published at about this time.
    Due(Moment),
    Open,
    Forbidden,
}

/// One connection of a device.
#[derive(Debug)]
pub(super) struct Life {
    pub(super) conn: ConnId,
    pub(super) starts_clean: bool,
    /// No failure touches it.
    pub(super) is_calm: bool,
    pub(super) opened: Moment,
    pub(super) accepted: Option<Moment>,
    pub(super) ended: Option<(End, Moment)>,
    pub(super) published: u32,
    /// When a publish last failed at its deadline. Those behind it may fail with it.
    pub(super) timed_out: Moment,
}

impl fmt::Display for Life {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} at {}", self.conn, if self.starts_clean { "starts clean" } else { "resumes" }, self.opened)?;
        self.accepted.iter().try_for_each(|at| write!(f, ", CONNACK at {at}"))?;
        self.ended.iter().try_for_each(|(end, at)| write!(f, ", {end:?} at {at}"))
    }
}

/// All connections of a device.
#[derive(Debug)]
pub(super) struct History {
    pub(super) device: usize,
    pub(super) habits: Habits,
    pub(super) lives: Vec<Life>,
    /// When a broker has reported that it gave up a will of the device.
    pub(super) given_up: Vec<Moment>,
}

impl History {
    pub(super) fn mark(&self, life: usize, number: u32) -> Mark {
        let (topic, once) = (self.device as u32, self.habits.qos == QoS::ExactlyOnce);
        Mark { publisher: FIRST_DEVICE + topic, topic, seq: life as u32 * NUMBERS + number, once }
    }

    pub(super) fn will(&self, life: usize) -> Mark {
        self.mark(life, NUMBERS - 1)
    }

    /// The connections after `life`, up to and with the first that was accepted.
    fn successors(&self, life: usize) -> &[Life] {
        self.lives[life + 1..].split_inclusive(|next| next.accepted.is_some()).next().unwrap_or_default()
    }

    /// Whether a will was reported as given up while a later CONNECT waited.
    pub(super) fn is_given_up(&self, life: usize) -> bool {
        let next = self.successors(life);
        let (Some(first), Some(last)) = (next.first(), next.last()) else { return false };
        self.given_up.iter().any(|&at| first.opened <= at && last.accepted.is_none_or(|until| at <= until + WAIT_MAX))
    }

    pub(super) fn fate(&self, life: usize, has_one_clock: bool) -> Fate {
        let Life { is_calm, accepted, ended, .. } = self.lives[life];
        let (end, at) = match ended {
            None => return Fate::Forbidden,
            Some((End::Disconnect, _)) if is_calm => return Fate::Forbidden,
            Some(ended) => ended,
        };
        if end == End::Disconnect || accepted.is_none() || self.is_given_up(life) {
            return Fate::Open;
        }
        let (due, next) = (at + self.habits.delay, self.successors(life));
        // A new leader measures the delay by its own clock.
        let is_timed = has_one_clock || self.habits.delay.is_zero();
        if !is_timed && (next.iter().any(|next| !next.starts_clean) || next.iter().all(|next| next.accepted.is_none()))
        {
            return Fate::Open;
        }
        if self.habits.delay.is_zero() || next.iter().all(|next| next.starts_clean) {
            return Fate::Due(
                next.first().map_or(due, |next| if is_timed { due.min(next.opened) } else { next.opened }),
            );
        }
        match &next[0] {
            next if is_calm && next.accepted.is_some_and(|at| at < due) => Fate::Forbidden,
            next if is_calm && next.opened > due + WAIT_MAX => Fate::Due(due),
            _ => Fate::Open,
        }
    }

    /// Names a message with its client, its connection and the connection after that.
    pub(super) fn describe(&self, mark: Mark) -> String {
        let (what, (device, life)) = (if is_will(mark) { "will" } else { "message" }, source(mark));
        let next = self.lives.get(life + 1).map_or_else(String::new, |next| format!("; then {next}"));
        format!("the {what} {mark:?} of \"{}\" ({:?}; {}{next})", client_id(device), self.habits, self.lives[life])
    }
}

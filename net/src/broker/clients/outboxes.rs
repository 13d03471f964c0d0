//! The buffers that sessions write to. They are shared by the shard and lent to one session at a time.

use super::conn::Conn;
use super::flush::WirePool;
use bifro_mqtt::session::{Effect, Outbox, Session, Tally};

/// The parts of an [`Outbox`] that do not belong to a connection.
pub(super) struct Outboxes {
    pub(super) wires: WirePool,
    /// Effects of the current call. Empty between calls.
    pub(super) effects: Vec<Effect>,
    /// Counters that sessions update. They are added to the metrics once per turn.
    pub(super) tally: Tally,
    turn_bytes_per_conn: usize,
}

impl Outboxes {
    pub(super) fn new(turn_bytes_per_conn: usize) -> Self {
        Self { wires: WirePool::default(), effects: Vec::new(), tally: Tally::default(), turn_bytes_per_conn }
    }

    /// Returns a connection's session with an outbox for one call. The caller must queue the effects afterwards.
    #[inline(always)]
    pub(super) fn lend<'a>(&'a mut self, conn: &'a mut Conn) -> (&'a mut Session, Outbox<'a>) {
        self.wires.supply(&mut conn.wire);
        let out = Outbox {
            wire: &mut conn.wire,
            effects: &mut self.effects,
            tally: &mut self.tally,
            congested: conn.congested,
            share: self.turn_bytes_per_conn,
        };
        (&mut conn.session, out)
    }
}

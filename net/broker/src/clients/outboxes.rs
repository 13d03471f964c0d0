//! The buffers that sessions write to. They are shared by the shard and lent to one session at a time.

use super::conn::Conn;
use super::flush::WirePool;
use super::tenants::TrafficTable;
use bifro_core::ids::TenantIdx;
use bifro_mqtt::session::{Effect, Outbox, Session, Tally};

/// The parts of an [`Outbox`] that do not belong to a connection.
pub(crate) struct Outboxes {
    pub(super) wires: WirePool,
    /// Effects of the current call. Empty between calls.
    pub(super) effects: Vec<Effect>,
    /// Counters that sessions update. They are added to the metrics once per turn.
    tally: Tally,
    pub(crate) traffic: TrafficTable,
    /// The tenant of the last session, and how many publishes of the tally were sent before its turn began.
    counting: (TenantIdx, u32),
    turn_bytes_per_conn: usize,
}

impl Outboxes {
    pub(super) fn new(turn_bytes_per_conn: usize, traffic: TrafficTable) -> Self {
        let (wires, tally, counting) = (WirePool::default(), Tally::default(), (TenantIdx(0), 0));
        Self { wires, effects: Vec::new(), tally, traffic, counting, turn_bytes_per_conn }
    }

    /// Takes the counters, and resets them.
    pub(super) fn take_tally(&mut self) -> Tally {
        self.count_for(self.counting.0);
        self.counting.1 = 0;
        std::mem::take(&mut self.tally)
    }

    /// Credits the publishes sent so far to their tenant, and the following ones to `tenant`.
    fn count_for(&mut self, tenant: TenantIdx) {
        let (last, before) = std::mem::replace(&mut self.counting, (tenant, self.tally.publishes_sent));
        if self.tally.publishes_sent != before {
            self.traffic.of(last).messages_sent.add(self.tally.publishes_sent.wrapping_sub(before).into());
        }
    }

    /// Returns a connection's session with an outbox for one call. The caller must queue the effects afterwards.
    #[inline(always)]
    pub(super) fn lend<'a>(&'a mut self, conn: &'a mut Conn) -> (&'a mut Session, Outbox<'a>) {
        let wire = &mut conn.activity.to_mut().wire;
        self.wires.supply(wire);
        if conn.session.tenant() != self.counting.0 {
            self.count_for(conn.session.tenant());
        }
        let out = Outbox {
            wire,
            effects: &mut self.effects,
            tally: &mut self.tally,
            congested: conn.congested,
            share: self.turn_bytes_per_conn,
        };
        (&mut conn.session, out)
    }
}

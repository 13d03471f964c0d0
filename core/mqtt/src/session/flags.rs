//! A session's boolean state, as bits.

/// Something that is true of a session or not.
#[derive(Clone, Copy, Debug)]
pub(super) enum Flag {
    /// A mosquitto bridge: it gets retain flags as published and never its own messages back.
    Bridge,
    /// CONNECT had Clean Start.
    CleanStart,
    /// The client asked for a session that outlives its connection.
    AskedToPersist,
    /// The session holds one unit of the tenant's connection quota.
    HoldsConnection,
    /// `Register` has been emitted.
    Registered,
    /// A successful CONNACK was sent.
    Started,
    /// Check every delivery, because queued messages may predate a permission change.
    ChecksAll,
    /// The client wants no reason strings [MQTT5-3.1.2-29].
    NoProblemInformation,
    /// A client that exceeds the announced limits is disconnected.
    DisconnectsOnExcess,
}

/// The [`Flag`]s that are set.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Flags(u16);

const _: () = assert!((Flag::DisconnectsOnExcess as u32) < u16::BITS, "the last flag has a bit");

impl Flags {
    pub(super) const fn has(self, flag: Flag) -> bool {
        self.0 >> flag as u8 & 1 != 0
    }

    pub(super) const fn set(&mut self, flag: Flag, is_set: bool) {
        self.0 = self.0 & !(1 << flag as u8) | (is_set as u16) << flag as u8;
    }
}

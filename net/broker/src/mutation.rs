//! Mistakes that can be planted in the broker, to show that the simulator finds them. Without the feature `mutations`
//! none is planted, and the compiler removes the branches.

macro_rules! mutations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// One mistake.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[$doc])* $name,)*
        }

        impl Mutation {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

mutations! {
    /// Order: a message passes one that waits in the FIFO of its publisher.
    PassFifo,
    /// Order: a PUBLISH does not wait for the SUBSCRIBE before it.
    PassSubscribe,
    /// Order: a retained message is routed before new subscribers would find it.
    RouteBeforeRetaining,
    /// Order: a new publish does not queue behind a retry.
    OvertakeRetries,
    /// Order: a publish is given up although its client cannot be told yet.
    RefuseInSilence,
    /// Retry: the newest publish is retried first.
    RetryNewestFirst,
    /// Retry: a publish with a lost part is acknowledged.
    AcknowledgeInsteadOfRetry,
    /// Retry: of several ranges that have missed a publish, only one gets it again.
    OweOneRange,
    /// Retry: a publish is acknowledged at its deadline.
    AcknowledgeAtDeadline,
    /// Exactly once: the publisher's inbox does not store the packet identifier.
    SkipNoting,
    /// Exactly once: notes of origins are never deleted.
    KeepNotes,
    /// Exactly once: connections without an inbox get a repeated publish again.
    DeliverRepetitions,
    /// Exactly once: the next leader sends a will or a handed-back message under a new number.
    NumberInternalsAnew,
    /// Takeover: the old connection of a client id stays open.
    IgnoreKicks,
    /// Shared groups: a retry does not ask which groups have the message.
    SkipInquiry,
    /// Shared groups: a message that one member declines is not offered to the next.
    DropDeclinedOffers,
    /// Shared groups: the publisher's inbox is not told which process has the member.
    GiveWithoutNote,
    /// Forwarding: a publish is routed although receivers are missing from the routes.
    RouteUnsynced,
    /// Forwarding: a publish does not wait for a range that has no leader.
    SkipUnledRanges,
    /// Forwarding: a QoS 2 publish goes to other nodes without its origin.
    ForwardWithoutOrigin,
    /// Forwarding: what was on a link when it ended counts as accepted.
    AcknowledgeLostForwards,
    /// Forwarding: what was sent to a node that has died counts as accepted.
    AcknowledgeForDeadNodes,
    /// Forwarding: a node that returns is not told that messages were routed without it.
    HideGaps,
    /// Pauses: leases outlast a pause that the monotonic clock has not counted.
    TrustStoppedClock,
    /// Drain: a node that is being drained accepts new clients.
    AdmitWhileDraining,
    /// Shutdown: a shard stops before its connections are closed.
    StopWithConnections,
}

thread_local! {
    static PLANTED: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

impl Mutation {
    /// Plants a mistake, or none, in all brokers of this thread.
    #[cfg(feature = "mutations")]
    pub fn plant(mutation: Option<Self>) {
        PLANTED.set(mutation);
    }

    #[inline]
    pub(super) fn is_planted(self) -> bool {
        cfg!(feature = "mutations") && PLANTED.get() == Some(self)
    }
}

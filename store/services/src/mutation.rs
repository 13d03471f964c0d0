//! Bugs that can be injected, to show that the simulator, the torture and the soak find them. They need the feature
//! `mutations`, which is off by default. Without it, every check for one is `false` at compile time.

/// An injectable bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutations"), expect(unreachable_pub, reason = "public and made with the feature only"))]
pub enum Mutation {
    /// Publishes are routed without a lease on the routes of each range.
    RouteWithoutLease,
    /// A node that has lost its coalition routes publishes until its leases end.
    RouteWhileCutOff,
    /// One node that attests to the routes of a range is taken as enough.
    AttestWithoutCoalition,
    /// A leader grants leases without asking whether its term is current.
    GrantWithoutVoters,
    /// A leader does not record the leases that it grants in a renewal.
    ForgetRenewedHolder,
    /// A leader confirms a subscription that no coalition has.
    ConfirmWithoutCoalition,
    /// A leader confirms a subscription before the other nodes have its route.
    ConfirmOnLeader,
    /// Answers do not wait until their changes are committed and durable.
    AnswerAtOnce,
    /// A subscriber without an inbox does not wait until the other nodes have its route.
    SubscribeAlone,
    /// An insertion is acknowledged although the leadership ended before it was stored.
    ConfirmLostInsertions,
    /// A QoS 2 message is stored without its origin.
    StoreWithoutNote,
    /// A QoS 2 step is confirmed to a connection that has lost its session.
    ConfirmStepsOfOthers,
    /// A leader without its leader lease pushes and answers without a write.
    GoAheadWithoutLease,
    /// A QoS 2 message is pushed before it is durable.
    SendQos2Ahead,
    /// A message that goes ahead of the disk overtakes those that wait for it.
    OvertakeHeldPushes,
    /// A message is answered although it is neither written nor acknowledged.
    AnswerUnwritten,
    /// An unwritten message is answered before the deletion of earlier ones is durable.
    AnswerBeforeDeletions,
    /// A planned transfer does not wait for what is open.
    TransferUnprepared,
    /// A connection does not wait for the will of the one before it.
    AttachBeforeWill,
    /// A will with QoS 2 goes ahead of its record, and nothing waits for its deletion.
    PostponeQos2Wills,
    /// A retained payload leaves the memory before a read can find its record.
    PageOutUnapplied,
    /// The conversion to data format 2 keeps only the head of a retained message.
    ConvertWithoutBody,
    /// A start ignores the state that a checkpoint has written into its table. bifro-store plants it.
    #[cfg(feature = "mutations")]
    IgnoreStateOfTable,
}

#[cfg(feature = "mutations")]
impl Mutation {
    /// All mutations that the simulator can find. It has no files.
    pub const ALL: [Self; 22] = [
        Self::RouteWithoutLease,
        Self::RouteWhileCutOff,
        Self::AttestWithoutCoalition,
        Self::GrantWithoutVoters,
        Self::ForgetRenewedHolder,
        Self::ConfirmWithoutCoalition,
        Self::ConfirmOnLeader,
        Self::AnswerAtOnce,
        Self::SubscribeAlone,
        Self::ConfirmLostInsertions,
        Self::StoreWithoutNote,
        Self::ConfirmStepsOfOthers,
        Self::GoAheadWithoutLease,
        Self::SendQos2Ahead,
        Self::OvertakeHeldPushes,
        Self::AnswerUnwritten,
        Self::AnswerBeforeDeletions,
        Self::TransferUnprepared,
        Self::AttachBeforeWill,
        Self::PostponeQos2Wills,
        Self::PageOutUnapplied,
        Self::ConvertWithoutBody,
    ];

    /// The mutation that `BIFRO_PLANTED` names, for tests that run real programs.
    pub(crate) fn from_environment() -> Option<Self> {
        let name = std::env::var("BIFRO_PLANTED").ok()?;
        let mut all = Self::ALL.into_iter().chain([Self::IgnoreStateOfTable]);
        Some(all.find(|it| format!("{it:?}") == name).expect("BIFRO_PLANTED names a mutation"))
    }
}

#[cfg(not(feature = "mutations"))]
impl Mutation {
    pub(crate) const fn from_environment() -> Option<Self> {
        None
    }
}

#[cfg(feature = "mutations")]
impl super::RangeServices {
    /// Injects a bug into the services.
    pub fn plant(&mut self, mutation: Mutation) {
        self.cx.mutation = Some(mutation);
    }
}

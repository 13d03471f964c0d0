//! What a tenant uses of its limits on one node. All shards share these counters.

mod fan_out;
#[cfg(test)]
mod tests;

pub use fan_out::FanOut;

use super::{QuotaLimits, Resource};
use crate::event::Setting;
use crate::ids::RangeIdx;
use crate::limits::{INBOX_OVERHEAD_BYTES, RATE_DEBT_MAX, RETAINED_OVERHEAD_BYTES};
use crate::message::Message;
use crate::time::Instant;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use core::task::Waker;
use core::time::Duration;

/// The [part](Quota::part) of a rate is counted in thousandths, so that many nodes can share a low rate.
pub const RATE_PART_SCALE: u64 = 1_000;

/// The part of a limit that is not divided among nodes.
const WHOLE: u64 = u64::MAX;

/// The rates that slow publishers down. The last two concern only retained messages.
const PUBLISH_RATES: [Resource; 5] = [
    Resource::TotalInboundBytesPerSecond,
    Resource::TotalTransientFanOutBytesPerSeconds,
    Resource::TotalPersistentFanOutBytesPerSeconds,
    Resource::TotalRetainedMessagesPerSeconds,
    Resource::TotalRetainedBytesPerSecond,
];

/// The rates that slow subscribers down.
const LOOKUP_RATES: [Resource; 2] = [Resource::TotalRetainMatchPerSeconds, Resource::TotalRetainMatchBytesPerSecond];

/// The limits that the data of a backup can meet.
const STORAGE: [Resource; 8] = [
    Resource::TotalPersistentSessions,
    Resource::TotalPersistentSessionSpaceBytes,
    Resource::TotalPersistentSubscriptions,
    Resource::TotalSharedSubscriptions,
    Resource::TotalRetainTopics,
    Resource::TotalRetainMessageSpaceBytes,
    Resource::TotalRetainedMessagesPerSeconds,
    Resource::TotalRetainedBytesPerSecond,
];

/// The level that changes with each stored message.
const QUEUED: Resource = Resource::TotalPersistentSessionSpaceBytes;

/// A part of [`QUEUED`] on a cache line of its own. It wraps, and only the sum with the account has a meaning.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

/// Each has its own cache line, so that a write does not slow down the shards that read another limit.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Account {
    /// 0 = unlimited.
    limit: AtomicU64,
    part: AtomicU64,
    /// The level in use. For a rate, the count within `second`.
    used: AtomicU64,
    second: AtomicU64,
    /// For a rate: all that was ever spent.
    spent: AtomicU64,
    /// For a rate: what was spent and has not drained yet, as of `drained_at_us`.
    debt: AtomicU64,
    drained_at_us: AtomicU64,
    /// See [`Quota::take_refusal`].
    has_refused: AtomicBool,
    /// See [`Quota::take_demand`].
    has_demand: AtomicBool,
    /// See [`Quota::waive_storage`].
    is_waived: AtomicBool,
}

impl Account {
    #[inline]
    fn enforced_limit(&self) -> Option<u64> {
        Some(self.limit.load(Relaxed)).filter(|&limit| limit != 0 && !self.is_waived.load(Relaxed))
    }

    /// The highest level on this node. `None` if there is no limit.
    #[inline]
    fn level_max(&self) -> Option<u64> {
        self.enforced_limit().map(|limit| limit.min(self.part.load(Relaxed)))
    }

    /// The rate on this node, in thousandths. `None` if there is no limit.
    #[inline]
    fn rate(&self) -> Option<u64> {
        self.enforced_limit().map(|limit| limit.saturating_mul(RATE_PART_SCALE).min(self.part.load(Relaxed)).max(1))
    }

    /// How long the debt and `more` take to drain.
    fn owed(&self, rate: u64, more: u64, now: Instant) -> Duration {
        const US_SCALED: u128 = 1_000_000 * RATE_PART_SCALE as u128;
        let (since, now) = (self.drained_at_us.load(Relaxed), now.as_micros());
        let (debt, rate) = (u128::from(self.debt.load(Relaxed)), u128::from(rate));
        let drained = (rate * u128::from(now.saturating_sub(since)) / US_SCALED).min(debt);
        // The time of a part of one unit is kept for the next call, or a low rate would never drain.
        let until = if drained == debt { now } else { since + (drained * US_SCALED).div_ceil(rate) as u64 };
        if until > since && self.drained_at_us.compare_exchange(since, until, Relaxed, Relaxed).is_ok() {
            self.debt.update(Relaxed, Relaxed, |debt| debt.saturating_sub(drained as u64));
        }
        let us = (debt - drained + u128::from(more)) * US_SCALED / rate;
        Duration::from_micros(u64::try_from(us).unwrap_or(u64::MAX))
    }

    fn charge(&self, amount: u64, now: Instant) {
        self.debt.fetch_add(amount, Relaxed);
        self.spent.fetch_add(amount, Relaxed);
        if self.second.swap(now.as_unix_secs(), Relaxed) != now.as_unix_secs() {
            self.used.store(0, Relaxed);
        }
        self.used.fetch_add(amount, Relaxed);
    }

    /// Drains the bucket of a rate that has a limit, and charges it.
    #[inline]
    fn overdraw(&self, amount: u64, now: Instant) {
        if let Some(rate) = self.rate() {
            self.owed(rate, 0, now);
            self.charge(amount, now);
        }
    }

    /// How long it takes until the bucket of a rate has room again. `None` if it has room.
    fn wait(&self, now: Instant) -> Option<Duration> {
        let wait = self.owed(self.rate()?, 1, now).checked_sub(Duration::from_secs(1)).filter(|wait| !wait.is_zero());
        wait.filter(|_| self.debt.load(Relaxed) > 0)
    }

    /// Marks a refusal. Returns whether it is the first since [`Quota::take_demand`].
    fn mark_refusal(&self) -> bool {
        self.has_refused.store(true, Relaxed);
        !self.has_demand.swap(true, Relaxed)
    }
}

/// A tenant's limits and what is in use. A rate without a limit is not counted, so it costs no shared write.
///
/// A rate is a leaky bucket that holds one second's worth.
#[derive(Debug, Default)]
pub struct Quota {
    accounts: [Account; Resource::ALL.len()],
    /// Ranges are dealt to these as they are to shards, so few shards write to the same one.
    queued: [Stripe; 16],
    /// One of [`PUBLISH_RATES`] or [`LOOKUP_RATES`] has a limit.
    slows_clients: AtomicBool,
    /// See [`Quota::is_suspended`].
    is_suspended: AtomicBool,
    /// The memory of subscriptions and their routes.
    filter_bytes: AtomicU64,
    /// The part of the session memory that waits to be sent to clients.
    unsent_bytes: AtomicU64,
    /// See [`Quota::kept_bytes`].
    kept_bytes: AtomicU64,
    /// The part of the queued bytes that are delayed messages.
    delayed_bytes: AtomicU64,
    /// See [`Quota::session_share`]. It is stored as the distance to `u64::MAX`, so that the default is unlimited.
    session_share_below_max: AtomicU64,
    /// See [`Quota::has_full_receiver`].
    has_full_receiver: AtomicBool,
    /// See [`Quota::match_steps`].
    match_steps: AtomicU32,
    /// See [`Quota::logins`].
    logins: Account,
    /// See [`Quota::charge_forwarded`].
    forwarded: [Account; FanOut::ALL.len()],
    /// See [`Quota::waking`].
    on_demand: Option<Waker>,
}

impl Quota {
    /// A quota with nothing in use.
    pub fn new(limits: &QuotaLimits) -> Self {
        let quota = Self::default();
        quota.set_limits(limits);
        quota.divide(None);
        quota
    }

    /// Wakes `waker` when [`Self::take_demand`] has something new, so that a node asks for a larger part at once.
    #[must_use]
    pub fn waking(self, waker: Waker) -> Self {
        Self { on_demand: Some(waker), ..self }
    }

    #[inline]
    const fn of(&self, resource: Resource) -> &Account {
        &self.accounts[resource.index()]
    }

    /// Records a refusal, and returns `is_admitted`.
    #[inline]
    fn note(&self, account: &Account, is_admitted: bool) -> bool {
        if !is_admitted && account.mark_refusal() {
            self.on_demand.iter().for_each(Waker::wake_by_ref);
        }
        is_admitted
    }

    /// As [`Account::wait`], for a client. A wait counts as a refusal.
    fn client_wait(&self, account: &Account, now: Instant) -> Option<Duration> {
        let wait = account.wait(now);
        self.note(account, wait.is_none());
        wait
    }

    /// Replaces the limits; what is in use stays.
    pub fn set_limits(&self, limits: &QuotaLimits) {
        for &resource in Resource::ALL {
            self.of(resource).limit.store(limits.limit(resource), Relaxed);
        }
        self.logins.limit.store(limits.total_connect_per_second, Relaxed);
        self.logins.part.store(WHOLE, Relaxed);
        for (account, kind) in self.forwarded.iter().zip(FanOut::ALL) {
            account.limit.store(limits.limit(kind.rate()), Relaxed);
            account.part.store(WHOLE, Relaxed);
        }
        self.slows_clients
            .store(PUBLISH_RATES.iter().chain(&LOOKUP_RATES).any(|&rate| limits.limit(rate) != 0), Relaxed);
    }

    /// The tenant's setting `suspended`, for ranges, which keep the quota and get no new settings.
    pub fn is_suspended(&self) -> bool {
        self.is_suspended.load(Relaxed)
    }

    /// Sets that.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.store(is_suspended, Relaxed);
    }

    /// The bytes of the disk that each persistent session may use. Unlimited until the disks have been measured.
    #[inline]
    pub fn session_share(&self) -> u64 {
        u64::MAX - self.session_share_below_max.load(Relaxed)
    }

    /// Whether a session or a queue of the tenant was refusing messages a moment ago, on any node.
    pub fn has_full_receiver(&self) -> bool {
        self.has_full_receiver.load(Relaxed)
    }

    /// Sets both, as the reports of all nodes give them.
    pub fn set_room(&self, session_share: u64, has_full_receiver: bool) {
        self.session_share_below_max.store(u64::MAX - session_share, Relaxed);
        self.has_full_receiver.store(has_full_receiver, Relaxed);
    }

    /// Whether the sessions and queues hold twice their limit. Only wills can bring that about, because nothing refuses
    /// them once their client is connected.
    pub fn is_space_far_overdrawn(&self) -> bool {
        self.of(QUEUED).enforced_limit().is_some_and(|limit| self.used(QUEUED) / 2 > limit)
    }

    /// Whether it has a limit that [`Self::waive_storage`] lifts.
    pub fn limits_storage(&self) -> bool {
        STORAGE.iter().any(|&resource| self.limit(resource) != 0)
    }

    /// Lifts the limits on stored data, or puts them back in force. The data is still counted.
    pub fn waive_storage(&self, is_waived: bool) {
        STORAGE.iter().for_each(|&resource| self.of(resource).is_waived.store(is_waived, Relaxed));
    }

    /// Gives this node an equal part of each limit that has none yet. Without `nodes`, it gets the whole limits.
    pub fn divide(&self, nodes: Option<u64>) {
        for &resource in Resource::ALL {
            let total = self.total(resource);
            match nodes.filter(|_| total != 0 && !resource.is_on_every_node()) {
                Some(nodes) => _ = self.of(resource).part.compare_exchange(WHOLE, total / nodes, Relaxed, Relaxed),
                None => self.of(resource).part.store(WHOLE, Relaxed),
            }
        }
    }

    /// The limit in the unit of [`Self::part`].
    pub fn total(&self, resource: Resource) -> u64 {
        self.limit(resource).saturating_mul(if resource.is_rate() { RATE_PART_SCALE } else { 1 })
    }

    /// This node's part of a limit that holds for the whole cluster. `None` for any other limit.
    pub fn part(&self, resource: Resource) -> Option<u64> {
        Some(self.of(resource).part.load(Relaxed)).filter(|&part| part != WHOLE)
    }

    /// Changes a part. Does nothing if the limit is not divided.
    pub fn set_part(&self, resource: Resource, part: u64) {
        _ = self.of(resource).part.try_update(Relaxed, Relaxed, |old| (old != WHOLE).then_some(part.min(WHOLE - 1)));
    }

    /// Whether a client was refused or slowed down since the last call.
    pub fn take_demand(&self, resource: Resource) -> bool {
        self.of(resource).has_demand.swap(false, Relaxed)
    }

    /// The limit in force; 0 = unlimited.
    #[inline]
    pub fn limit(&self, resource: Resource) -> u64 {
        self.of(resource).limit.load(Relaxed)
    }

    /// What is in use; for rates the count of the last second that saw any.
    pub fn used(&self, resource: Resource) -> u64 {
        self.with_stripes(resource, self.of(resource).used.load(Relaxed))
    }

    fn with_stripes(&self, resource: Resource, used: u64) -> u64 {
        if resource != QUEUED {
            return used;
        }
        let sum = self.queued.iter().fold(used, |sum, stripe| sum.wrapping_add(stripe.0.load(Relaxed)));
        // The loads may see a release without its reservation.
        sum.cast_signed().max(0).cast_unsigned()
    }

    /// Where a range counts its queued bytes. `None` under a limit, which is exact only with a single counter.
    fn stripe(&self, range: RangeIdx) -> Option<&AtomicU64> {
        (self.limit(QUEUED) == 0).then(|| &self.queued[usize::from(range.0) % self.queued.len()].0)
    }

    /// As [`Self::acquire`], for a message that a session of `range` queues.
    pub fn acquire_queued(&self, range: RangeIdx, bytes: u64) -> bool {
        let Some(stripe) = self.stripe(range) else { return self.acquire(QUEUED, bytes) };
        replace(stripe, 0, bytes);
        true
    }

    /// As [`Self::acquire_queued`], for a delayed message. These leave an eighth of the limit to the sessions, which
    /// must have room for them when they are due.
    pub fn acquire_delayed(&self, range: RangeIdx, bytes: u64) -> bool {
        let reserve = self.of(QUEUED).level_max().map_or(0, |most| most / 8);
        self.has_room(QUEUED, bytes.saturating_add(reserve)) && self.acquire_queued(range, bytes)
    }

    /// Replaces `counted` with `held` in the bytes of delayed messages, which are acquired already.
    pub fn recount_delayed(&self, counted: u64, held: u64) {
        replace(&self.delayed_bytes, counted, held);
    }

    /// Whether the sessions and queues of this node alone exceed the whole limit. Due messages can bring that about,
    /// because each receiver counts. Those that still wait do not count, or they could wait for each other.
    pub fn is_space_overdrawn(&self) -> bool {
        let of_receivers = || self.used(QUEUED).saturating_sub(self.delayed_bytes.load(Relaxed));
        self.of(QUEUED).enforced_limit().is_some_and(|limit| of_receivers() > limit)
    }

    /// As [`Self::release`], for queued and delayed messages.
    pub fn release_queued(&self, range: RangeIdx, bytes: u64) {
        replace(self.stripe(range).unwrap_or(&self.of(QUEUED).used), bytes, 0);
    }

    /// Whether [`Self::acquire`] would succeed. It reserves nothing.
    pub fn has_room(&self, resource: Resource, amount: u64) -> bool {
        let account = self.of(resource);
        self.note(account, account.level_max().is_none_or(|most| self.used(resource).saturating_add(amount) <= most))
    }

    /// All that was spent of a rate while it had a limit.
    pub fn spent(&self, resource: Resource) -> u64 {
        self.of(resource).spent.load(Relaxed)
    }

    /// Reserves `amount` of a level, or returns false and reserves nothing. Undo it with [`Quota::release`].
    pub fn acquire(&self, resource: Resource, amount: u64) -> bool {
        debug_assert!(!resource.is_rate());
        if amount == 0 {
            return self.has_room(resource, 0);
        }
        let account = self.of(resource);
        let before = self.with_stripes(resource, account.used.fetch_add(amount, Relaxed));
        let is_admitted = account.level_max().is_none_or(|most| before.saturating_add(amount) <= most);
        if !is_admitted {
            account.used.fetch_sub(amount, Relaxed);
        }
        self.note(account, is_admitted)
    }

    /// The key of the first resource in `among` that has refused a request, and clears that mark. Lets a caller that
    /// only sees a quota error log which limit was reached.
    pub fn take_refusal(&self, among: &[Resource]) -> Option<&'static Setting> {
        among.iter().find(|one| self.of(**one).has_refused.swap(false, Relaxed)).map(|one| one.setting())
    }

    /// Replaces `counted` with `held` in a level, ignoring the limit. For usage that can only be measured afterwards.
    pub fn recount(&self, resource: Resource, counted: u64, held: u64) {
        debug_assert!(!resource.is_rate());
        replace(&self.of(resource).used, counted, held);
    }

    /// Gives back `amount` of a level.
    pub fn release(&self, resource: Resource, amount: u64) {
        debug_assert!(!resource.is_rate());
        replace(&self.of(resource).used, amount, 0);
    }

    /// Spends `amount` of a rate, or returns false and spends nothing. An empty bucket takes any amount.
    pub fn spend(&self, resource: Resource, amount: u64, now: Instant) -> bool {
        debug_assert!(resource.is_rate());
        self.spend_from(self.of(resource), amount, now)
    }

    fn spend_from(&self, account: &Account, amount: u64, now: Instant) -> bool {
        let Some(rate) = account.rate() else { return true };
        let is_admitted = account.owed(rate, amount, now) <= Duration::from_secs(1) || account.debt.load(Relaxed) == 0;
        if is_admitted {
            account.charge(amount, now);
        }
        self.note(account, is_admitted)
    }

    /// Spends `amount` of a rate, even beyond its limit. The next client must then wait for it.
    #[inline]
    pub fn charge(&self, resource: Resource, amount: u64, now: Instant) {
        self.of(resource).overdraw(amount, now);
    }

    /// As [`Self::charge`], unless the rate is exceeded by [`RATE_DEBT_MAX`] already.
    #[inline]
    pub fn borrow(&self, resource: Resource, amount: u64, now: Instant) -> bool {
        let account = self.of(resource);
        let Some(rate) = account.rate() else { return true };
        let is_admitted = account.owed(rate, 0, now) < RATE_DEBT_MAX;
        if is_admitted {
            account.charge(amount, now);
        }
        self.note(account, is_admitted)
    }

    /// As [`Self::borrow`], for both rates of retained messages. Clearing a topic is free.
    pub fn borrow_retained(&self, message: &Message, now: Instant) -> bool {
        let bytes = message.footprint_bytes() as u64 + RETAINED_OVERHEAD_BYTES;
        message.payload_bytes() == 0
            || self.borrow(Resource::TotalRetainedMessagesPerSeconds, 1, now)
                && self.borrow(Resource::TotalRetainedBytesPerSecond, bytes, now)
    }

    /// Whether [`Self::publish_wait`] and [`Self::subscribe_wait`] are worth asking.
    #[inline]
    pub fn slows_clients(&self) -> bool {
        self.slows_clients.load(Relaxed)
    }

    /// How long the next PUBLISH must wait, and for which rate.
    pub fn publish_wait(&self, is_retained: bool, now: Instant) -> Option<(Duration, Resource)> {
        self.longest_wait(if is_retained { &PUBLISH_RATES } else { &PUBLISH_RATES[..3] }, now)
            .or_else(|| self.forwarding_wait(now))
    }

    /// The same for the next SUBSCRIBE.
    pub fn subscribe_wait(&self, now: Instant) -> Option<(Duration, Resource)> {
        self.longest_wait(&LOOKUP_RATES, now)
    }

    fn longest_wait(&self, rates: &[Resource], now: Instant) -> Option<(Duration, Resource)> {
        rates
            .iter()
            .filter_map(|&rate| Some((self.client_wait(self.of(rate), now)?, rate)))
            .max_by_key(|(wait, _)| *wait)
    }

    /// Counts a login whose check is costly, at the rate of CONNECTs. It has a bucket of its own, so that wrong
    /// passwords do not keep out clients that need no costly check.
    pub fn logins(&self, now: Instant) -> bool {
        self.spend_from(&self.logins, 1, now)
    }

    /// Replaces `counted` with `held` in the memory of subscriptions and their routes.
    pub fn recount_filters(&self, counted: u64, held: u64) {
        replace(&self.filter_bytes, counted, held);
    }

    /// Replaces `counted` with `held` in the part of the session memory that waits to be sent.
    pub fn recount_unsent(&self, counted: u64, held: u64) {
        replace(&self.unsent_bytes, counted, held);
    }

    /// Replaces `counted` with `held` in [`Self::kept_bytes`].
    pub fn recount_kept(&self, counted: u64, held: u64) {
        replace(&self.kept_bytes, counted, held);
    }

    /// The messages that queues keep after their delivery. They use what a limit leaves, and never count against it.
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes.load(Relaxed)
    }

    /// The memory of persistent sessions without their queues, and of subscriptions.
    pub fn resting_bytes(&self) -> u64 {
        self.used(Resource::TotalPersistentSessions) * INBOX_OVERHEAD_BYTES + self.filter_bytes.load(Relaxed)
    }

    /// The bytes of queued and retained messages.
    pub fn stored_bytes(&self) -> u64 {
        self.used(Resource::TotalPersistentSessionSpaceBytes) + self.used(Resource::TotalRetainMessageSpaceBytes)
    }

    /// Whether the session memory is at `percent` of its limit, and unsent messages alone at `unsent_percent`.
    #[inline]
    pub fn is_memory_at(&self, percent: u64, unsent_percent: u64) -> bool {
        let account = self.of(Resource::TotalSessionMemoryBytes);
        let Some(most) = account.level_max() else { return false };
        let is_at = |bytes: &AtomicU64, percent| bytes.load(Relaxed) * 100 >= most.saturating_mul(percent);
        !self.note(account, !is_at(&account.used, percent) || !is_at(&self.unsent_bytes, unsent_percent))
    }

    /// Whether the session memory, together with that of subscriptions and routes, leaves room for a subscription.
    pub fn has_memory_for_filter(&self) -> bool {
        let account = self.of(Resource::TotalSessionMemoryBytes);
        let held = account.used.load(Relaxed) + self.filter_bytes.load(Relaxed);
        self.note(account, account.level_max().is_none_or(|most| held < most))
    }

    /// The steps that recent searches for the receivers of a topic have taken. 0 if they were cheap.
    #[inline]
    pub fn match_steps(&self) -> u32 {
        self.match_steps.load(Relaxed)
    }

    /// Takes note of such a search. The figure rises at once, and falls slowly.
    pub fn note_match(&self, steps: usize) {
        const CHEAP_STEPS: u32 = 256;
        let before = self.match_steps();
        let steps = u32::try_from(steps).unwrap_or(u32::MAX).max(before - before / 8);
        if steps >= CHEAP_STEPS || before != 0 {
            self.match_steps.store(if steps < CHEAP_STEPS { 0 } else { steps }, Relaxed);
        }
    }
}

fn replace(counter: &AtomicU64, counted: u64, held: u64) {
    if held != counted {
        counter.fetch_add(held.wrapping_sub(counted), Relaxed);
    }
}

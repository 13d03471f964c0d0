//! A semaphore that tenants share [fairly](bifro_core::fair). The waiting tenant that holds least goes first.

use crate::lock;
use bifro_core::fair;
use bifro_core::tenant::TenantName;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// Clones share the turns.
#[derive(Clone, Debug)]
pub struct FairTurns(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// What one tenant can get, and what all can get together.
    budget: u64,
    capacity: u64,
    /// While this is set, only one tenant has asked, and it can get the whole capacity.
    only: Option<Option<TenantName>>,
    total: u64,
    held: HashMap<TenantName, u64>,
    /// No queue is empty.
    waiting: HashMap<TenantName, VecDeque<Waiter>>,
    tickets: u64,
}

#[derive(Debug)]
struct Waiter {
    ticket: u64,
    amount: u64,
    wake: oneshot::Sender<Turn>,
}

/// Gives its amount back when it is dropped.
#[derive(Debug)]
pub struct Turn {
    turns: FairTurns,
    pub tenant: TenantName,
    amount: u64,
}

impl State {
    fn own(&self, tenant: &str) -> u64 {
        self.held.get(tenant).copied().unwrap_or(0)
    }

    fn fits(&self, tenant: &str, amount: u64) -> bool {
        let (own, before_last) = (self.own(tenant), amount.saturating_sub(1));
        let is_fair = own == 0 || fair::has_room(own + before_last, self.total + before_last, self.budget);
        self.total + amount <= self.capacity && (is_fair || self.only.is_some())
    }

    /// Whether a newcomer can take its turn without waiting.
    fn admits(&mut self, tenant: &TenantName, amount: u64) -> bool {
        self.only.take_if(|only| only.get_or_insert_with(|| tenant.clone()) != tenant);
        !self.waiting.contains_key(tenant) && self.fits(tenant, amount)
    }

    /// Takes the next waiter that fits.
    fn next(&mut self) -> Option<(TenantName, Waiter)> {
        self.waiting.retain(|_, queue| {
            while queue.pop_front_if(|waiter| waiter.wake.is_closed()).is_some() {}
            !queue.is_empty()
        });
        let fitting = self.waiting.iter().filter(|(tenant, queue)| self.fits(tenant, queue[0].amount));
        let tenant = fitting.min_by_key(|(tenant, queue)| (self.own(tenant), queue[0].ticket))?.0.clone();
        let waiter = self.waiting.get_mut(&tenant)?.pop_front()?;
        Some((tenant, waiter))
    }
}

impl FairTurns {
    /// One tenant can get `budget`, and smaller ones a quarter more.
    pub fn new(budget: u64) -> Self {
        Self(Arc::new(Mutex::new(State { budget, capacity: fair::with_reserve(budget), ..State::default() })))
    }

    /// Never gives out more than `capacity`. From the second tenant on, a fifth of that is kept for small tenants.
    pub fn capped(capacity: u64) -> Self {
        let state = State { budget: capacity - capacity / 5, capacity, only: Some(None), ..State::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    fn give(&self, state: &mut State, tenant: TenantName, amount: u64) -> Turn {
        state.total += amount;
        *state.held.entry(tenant.clone()).or_default() += amount;
        Turn { turns: self.clone(), tenant, amount }
    }

    /// What all tenants hold.
    pub fn taken(&self) -> u64 {
        lock(&self.0).total
    }

    /// One turn, if it is free.
    pub fn try_take(&self, tenant: &TenantName) -> Option<Turn> {
        self.try_take_many(tenant, 1)
    }

    /// As [`Self::try_take`], for an amount. One that exceeds the budget takes the budget.
    pub fn try_take_many(&self, tenant: &TenantName, amount: u64) -> Option<Turn> {
        let state = &mut *lock(&self.0);
        let amount = amount.min(state.budget).max(1);
        state.admits(tenant, amount).then(|| self.give(state, tenant.clone(), amount))
    }

    /// Waits for `amount`, which is at least 1 and at most the budget.
    pub async fn take(&self, tenant: &TenantName, amount: u64) -> Turn {
        let woken = {
            let state = &mut *lock(&self.0);
            if state.admits(tenant, amount) {
                return self.give(state, tenant.clone(), amount);
            }
            let (wake, woken) = oneshot::channel();
            state.tickets += 1;
            state.waiting.entry(tenant.clone()).or_default().push_back(Waiter { ticket: state.tickets, amount, wake });
            woken
        };
        // Those before it may have given up.
        self.wake();
        woken.await.expect("a waiter is dropped only after it has given up")
    }

    fn wake(&self) {
        let mut woken = Vec::new();
        {
            let state = &mut *lock(&self.0);
            while let Some((tenant, waiter)) = state.next() {
                woken.push((waiter.wake, self.give(state, tenant, waiter.amount)));
            }
        }
        // Without the lock, because a turn that nobody takes is dropped.
        woken.into_iter().for_each(|(wake, turn)| drop(wake.send(turn)));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        {
            let state = &mut *lock(&self.turns.0);
            state.total -= self.amount;
            match state.own(&self.tenant) - self.amount {
                0 => state.held.remove(&self.tenant),
                own => state.held.insert(self.tenant.clone(), own),
            };
        }
        self.turns.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn all(turns: &FairTurns, tenant: &str) -> Vec<Turn> {
        std::iter::from_fn(|| turns.try_take(&tenant.into())).collect()
    }

    #[test]
    fn one_tenant_gets_the_budget_and_leaves_room_for_others() {
        let turns = FairTurns::new(32);
        assert_eq!(
            ["a", "b", "c", "d", "e", "f"].map(|tenant| all(&turns, tenant)).map(|held| held.len()),
            [32, 4, 2, 1, 1, 0]
        );
        assert_eq!(turns.taken(), 0);
    }

    #[test]
    fn a_capacity_is_divided_only_once_a_second_tenant_has_asked() {
        let turns = FairTurns::capped(40);
        assert_eq!(all(&turns, "a").len(), 40);
        assert_eq!(all(&turns, "b").len(), 32);
    }

    #[test]
    fn the_tenant_that_holds_least_goes_first_and_one_that_has_given_up_holds_nothing() {
        let (turns, loud, quiet) = (FairTurns::capped(2), "loud".into(), "quiet".into());
        let mut held = all(&turns, "loud");
        let [mut early, mut gone, mut late] = [&loud, &quiet, &quiet].map(|tenant| Box::pin(turns.take(tenant, 1)));
        assert!([&mut early, &mut gone, &mut late].into_iter().all(|waiter| waiter.now_or_never().is_none()));
        drop((gone, held.pop()));
        assert!(early.as_mut().now_or_never().is_none());
        assert!(late.now_or_never().is_some());
        assert!(early.now_or_never().is_some());
        assert_eq!(turns.taken(), 1);
    }
}

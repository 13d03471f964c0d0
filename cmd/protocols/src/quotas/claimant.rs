//! What a node knows of its own use of the limits.

use super::{Claim, Claims, News, Round};
use crate::mutation::Mutation;
use alloc::string::ToString;
use alloc::sync::Arc;
use bifro_core::ids::TenantIdx;
use bifro_core::settings::{RATE_PART_SCALE, Resource};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use core::time::Duration;
use hashbrown::HashMap;

/// How long a refusal counts as demand.
const DEMAND_LASTS: Duration = Duration::from_secs(2);
/// The time over which the use of a rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// Reports this node's claims, and takes its parts. Its methods get the tenants whose limits are divided.
#[derive(Debug, Default)]
pub struct Claimant {
    meters: HashMap<(TenantIdx, Resource), Meter>,
    /// The nonce of the coordinator, and what it was last told.
    coordinator: u64,
    reported: News,
    /// The coordinator and the number of the last round.
    last_round: (u64, u64),
}

#[derive(Debug)]
struct Meter {
    refused_at: Option<Instant>,
    /// The beginning of the window of a rate, what was spent before it, and the rate in the window before.
    window: (Instant, u64),
    rate: u64,
}

impl Claimant {
    /// Whether the node should ask the coordinator with this nonce for a round. News stay until a round fetches them.
    pub fn has_news(&mut self, coordinator: u64, tenants: &[Arc<TenantCtx>], now: Instant) -> bool {
        !self.news(coordinator, tenants, now).is_empty()
    }

    /// Puts the new parts in force. Returns `None` for a round that a later one has overtaken.
    pub fn handle_round(&mut self, round: Round, tenants: &[Arc<TenantCtx>], now: Instant) -> Option<News> {
        let has_same_coordinator = self.last_round.0 == round.coordinator;
        let is_late = has_same_coordinator && (1..=self.last_round.1).contains(&round.number);
        if is_late && !Mutation::TakeLateRounds.is_planted() {
            return None;
        }
        self.last_round = (round.coordinator, round.number);
        // Otherwise the parts rest on claims that another coordinator may have changed since.
        if has_same_coordinator {
            for tenant in tenants {
                let parts = round.parts.get(&*tenant.name).into_iter().flatten();
                let known = parts.filter_map(|&(index, part)| Some((*Resource::ALL.get(index)?, part)));
                known.for_each(|(resource, part)| tenant.quota.set_part(resource, part));
            }
        }
        if round.wants_all {
            self.reported.clear();
        }
        let mut news = self.news(round.coordinator, tenants, now);
        // This node may not know yet that the tenant's quotas hold for the cluster.
        for name in round.parts.into_keys().filter(|name| !self.reported.contains_key(name)) {
            news.entry(name).or_default();
        }
        self.reported.extend(news.clone());
        Some(news)
    }

    fn news(&mut self, coordinator: u64, tenants: &[Arc<TenantCtx>], now: Instant) -> News {
        if self.coordinator != coordinator {
            self.coordinator = coordinator;
            self.reported.clear();
        }
        let mut all: News = self.reported.keys().map(|name| (name.clone(), Claims::new())).collect();
        all.extend(tenants.iter().map(|tenant| (tenant.name.to_string(), self.claims(tenant, now))));
        all.retain(|name, claims| self.reported.get(name) != Some(claims));
        all
    }

    fn claims(&mut self, tenant: &TenantCtx, now: Instant) -> Claims {
        let (quota, mut claims) = (&tenant.quota, Claims::new());
        for &resource in Resource::ALL {
            let (Some(part), spent) = (quota.part(resource), quota.spent(resource)) else { continue };
            let new = Meter { refused_at: None, window: (now, spent), rate: 0 };
            let meter = self.meters.entry((tenant.idx, resource)).or_insert(new);
            if quota.take_demand(resource) {
                meter.refused_at = Some(now);
            }
            let (length, in_window) = (now.since(meter.window.0), spent - meter.window.1);
            if length >= RATE_WINDOW {
                meter.rate = (in_window as f64 * RATE_PART_SCALE as f64 / length.as_secs_f64()) as u64;
                meter.window = (now, spent);
            }
            let used = if resource.is_rate() { meter.rate } else { quota.used(resource) };
            let wants_more = meter.refused_at.is_some_and(|at| now.since(at) < DEMAND_LASTS);
            claims.insert(resource.index(), (quota.total(resource), Claim { used, part, wants_more }));
        }
        claims
    }
}

//! The rule by which tenants share something scarce, such as memory or the places in a queue.
//!
//! One tenant may use the whole budget. Beyond the budget lies a reserve. A tenant may use the reserve only while it
//! holds less than is left of it. So the largest tenant is refused first, and each tenant leaves room for smaller ones.
//! The rule needs no list of tenants.

/// The budget together with its reserve, which is a quarter of the budget.
pub const fn with_reserve(budget: u64) -> u64 {
    budget.saturating_add(budget / 4)
}

/// Whether a tenant that holds `own` may take more, if all tenants together hold `total`.
pub const fn has_room(own: u64, total: u64, budget: u64) -> bool {
    total < budget || is_small(own, total, budget)
}

/// Whether a tenant holds less than is left of the budget and its reserve.
pub const fn is_small(own: u64, total: u64, budget: u64) -> bool {
    own < with_reserve(budget).saturating_sub(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_tenant_gets_the_whole_budget_and_each_later_one_half_of_what_is_left() {
        let mut total = 0;
        let shares = [(); 5].map(|()| {
            let own = (0..).find(|&own| !has_room(own, total + own, 1_280)).expect("it ends");
            total += own;
            own
        });
        assert_eq!(shares, [1_280, 160, 80, 40, 20]);
    }
}

//! Frees the table of a leadership that has ended, in steps. A node may lose all its leaderships at once.

use super::session::Inbox;
use super::table::InboxTable;
use crate::limits::RETIRED_PER_STEP_MAX;
use bifro_core::settings::Resource;

/// A table that serves nobody any more. Its sessions count against their tenants' quotas until they are freed.
#[derive(Debug)]
#[must_use = "its quotas are released only by `free_some`"]
pub struct Retired(pub(super) InboxTable);

impl Retired {
    /// Frees about [`RETIRED_PER_STEP_MAX`] sessions, subscriptions and messages. Returns true if none is left.
    pub fn free_some(&mut self) -> bool {
        let table = &mut self.0;
        let mut budget = RETIRED_PER_STEP_MAX - table.schedules.free_some(RETIRED_PER_STEP_MAX);
        while budget > 0 {
            let Some(last) = table.inboxes.bound().checked_sub(1) else {
                return table.accounts.shared.free_some(budget) < budget;
            };
            if let Some(inbox) = table.inboxes.at_mut(last) {
                budget -= inbox.free_some(budget);
                if budget == 0 {
                    break;
                }
                inbox.release_quota();
                // There is at most one for each session.
                table.deadlines.pop_first();
            }
            table.inboxes.drop_last();
            budget -= 1;
        }
        false
    }
}

impl Inbox {
    /// Frees up to `most` subscriptions and messages. Returns less than `most` only if none is left.
    fn free_some(&mut self, most: usize) -> usize {
        let mut freed = 0;
        while freed < most {
            if let Some(subscription) = self.subscriptions.pop() {
                self.release_subscription(subscription.is_shared());
            } else if self.queue.pop_first().is_none() {
                break;
            }
            freed += 1;
        }
        freed
    }

    fn release_quota(&self) {
        self.quota.release(Resource::TotalPersistentSessionSpaceBytes, self.activity.charged);
        self.quota.release(Resource::TotalPersistentSessions, self.is_counted().into());
    }
}

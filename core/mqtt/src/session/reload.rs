//! Permissions and settings change under a live session.
//!
//! A subscription survives the loss of its permission, because MQTT cannot ask a client to subscribe again. Forbidden
//! messages are skipped until the permission returns. A member of a shared group does leave the group meanwhile, or it
//! would take messages from the other members.

use super::flags::Flag;
use super::subscriptions::{Subscription, parse_accepted};
use super::{Cx, Effect, Expulsion, Outbox, Session, Violation};
use crate::reason::Reason;
use bifro_core::event::EventKind;
use bifro_core::plugin::Verdict;
use bifro_core::ports::SubOptions;

impl Session {
    /// Rechecks every subscription after a reload of permissions or settings. The completions of the resulting effects
    /// are ignored.
    pub fn handle_reloaded(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        if cx.tenant.settings.suspended && self.flags.has(Flag::Registered) {
            let (reason, kind, detail) = (Reason::BANNED, EventKind::ByServer, Violation::Suspended.detail());
            let expulsion = Expulsion { reason, kind, detail, server_reference: None, publishes_will: false };
            return self.expel(cx, &expulsion, out);
        }
        self.forget_permissions();
        // Queued and stored messages were accepted under the old permissions.
        let waits = self.outbound.as_deref().is_some_and(|outbound| outbound.queue.bytes() > 0);
        self.flags.set(Flag::ChecksAll, self.flags.has(Flag::ChecksAll) || waits || self.inbox.is_some());
        if self.is_connected() && !self.redirect(cx, out) {
            self.recheck_subscriptions(cx, out);
        }
    }

    /// Ends the session without its will, because its login was revoked.
    pub fn end_revoked(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        self.will = None;
        self.fail(cx, Violation::UserRevoked, out);
    }

    /// See [`Session::handle_reloaded`].
    pub(super) fn recheck_subscriptions(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let Some(mut table) = self.subscriptions.take() else { return };
        for Subscription { full, options, .. } in table.iter_mut() {
            let is_member = parse_accepted(full).group.is_some();
            let verdict = self.subscribe_verdict(cx, full, options.qos);
            let was_checked = options.check_deliveries;
            options.check_deliveries = verdict != Verdict::Allowed;
            let leaves = is_member && matches!(verdict, Verdict::Beyond | Verdict::Denied);
            if leaves {
                out.effects.push(Effect::Unsubscribe { token: self.take_token(), full: full.clone() });
            // A checked group member may have left its group at an earlier reload.
            } else if was_checked != options.check_deliveries || (was_checked && is_member) {
                self.renew(full, *options, out);
            }
            if !was_checked && (leaves || verdict == Verdict::Denied) {
                out.event(self.event_of(EventKind::SubRevoked, "permission revoked").on(full));
            }
        }
        self.subscriptions = Some(table);
    }

    /// Before detaching, rejoins the groups that were left for lack of permission, so that the stored session keeps
    /// them. The next connection rechecks them.
    pub(super) fn rejoin_groups(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let Some(table) = self.subscriptions.take() else { return };
        for Subscription { full, options, .. } in table.iter().filter(|one| one.options.check_deliveries) {
            if parse_accepted(full).group.is_some() && self.subscribe_verdict(cx, full, options.qos) != Verdict::Partly
            {
                self.renew(full, *options, out);
            }
        }
        self.subscriptions = Some(table);
    }

    fn renew(&mut self, full: &str, options: SubOptions, out: &mut Outbox<'_>) {
        out.effects.push(Effect::Subscribe { token: self.take_token(), full: full.into(), options, replaces: true });
    }
}

//! An operator's commands.

use super::*;
use bifro_core::admin::{SessionKey, SessionOp, SessionOutcome};

impl Driven {
    /// The effects of an operation on the session "c", and then its outcome.
    pub(super) fn operate(&mut self, op: SessionOp) -> Vec<String> {
        let TenantCtx { idx, name, settings, quota } = &self.tenant;
        let tenant =
            Arc::new(TenantCtx { idx: *idx, name: name.clone(), settings: settings.clone(), quota: quota.clone() });
        let (key, mut outcome) = (SessionKey { tenant, client_id: "c".into(), user: None }, SessionOutcome::Elsewhere);
        let mut lines = self.run(|this, effects| outcome = this.table.administer(this.now, TO, &key, op, effects));
        lines.push(match outcome {
            SessionOutcome::Queue(slice) => {
                slice.items.iter().map(|queued| String::from_utf8_lossy(queued.message.payload())).collect()
            }
            other => format!("{other:?}"),
        });
        lines
    }
}

fn append(place: usize, payloads: &[&str]) -> SessionOp {
    let queued = |payload: &&str| {
        let (message, qos) = (message(payload, QoS::AtLeastOnce), QoS::AtLeastOnce);
        InboxMessage {
            seq: None,
            message,
            qos,
            retain: false,
            subscription_ids: Default::default(),
            check_delivery: false,
        }
    };
    SessionOp::Append(place, payloads.iter().map(queued).collect())
}

#[test]
fn a_restored_queue_has_each_message_once_and_no_gap_however_often_it_is_sent() {
    let mut driven = Driven::new();
    assert_eq!(driven.operate(append(0, &["a"])), ["Missing"]);
    assert_eq!(driven.operate(SessionOp::Create(client("c"), Some(at(9)))), ["Changed(1)"]);
    assert_eq!(driven.operate(append(0, &["a", "b"])), ["Changed(2)"]);
    assert_eq!(driven.operate(append(1, &["b", "c"])), ["Changed(1)"]);
    assert_eq!(driven.operate(append(4, &["e"])), ["Connected"]);
    assert_eq!(driven.operate(SessionOp::Peek(InboxSeq(0), 9)), ["abc"]);
    driven.timeout(9);
    driven.assert_nothing_used();
}

#[test]
fn messages_in_flight_outlast_a_clearing_and_the_end_tells_the_connection() {
    let mut driven = Driven::new();
    driven.attach(4, &client("c"), false);
    driven.subscribe("a/b", QOS1);
    driven.insert(&message("sent", QoS::AtLeastOnce));
    assert_eq!(driven.operate(SessionOp::Clear(InboxSeq(u64::MAX))), ["Cleared(0, None)"]);
    assert_eq!(driven.operate(SessionOp::Unsubscribe("a/b".into())), ["Connected"]);
    assert_eq!(driven.operate(SessionOp::End), ["lost 4", "remove route a/b", "event mqtt_session_stop", "Changed(1)"]);
    driven.assert_nothing_used();
}

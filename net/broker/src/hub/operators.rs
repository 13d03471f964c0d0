//! The publishes of operators that wait for their answer.

use crate::clients::Clients;
use bifro_core::admin::Reply;
use bifro_core::ids::{ReqId, TenantIdx};
use bifro_mqtt::session::Published;
use hashbrown::HashMap;

struct Open {
    tenant: TenantIdx,
    bytes: u64,
    reply: Reply<Published>,
}

#[derive(Default)]
pub(crate) struct OperatorPublishes(HashMap<ReqId, Open>);

impl OperatorPublishes {
    pub(crate) fn begin(&mut self, req: ReqId, tenant: TenantIdx, bytes: u64, reply: Reply<Published>) {
        self.0.insert(req, Open { tenant, bytes, reply });
    }

    pub(crate) fn answer(&mut self, clients: &mut Clients, req: ReqId, outcome: Published) {
        let Some(Open { tenant, bytes, reply }) = self.0.remove(&req) else { return };
        if matches!(outcome, Published::Done { .. }) {
            let traffic = clients.outboxes.traffic.of(tenant);
            traffic.messages_received.add(1);
            traffic.bytes_received.add(bytes);
        }
        reply.send(outcome);
    }
}

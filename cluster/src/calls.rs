//! Requests between the admin threads of two nodes: one stream each, with an answer of any size up to a limit.
//!
//! They have a connection of their own, so that a backup does not share a congestion window with the probes of the
//! failure detector. The bytes mean nothing here.

use crate::frame::{self, Kind};
use crate::hello::{Relation, Standing};
use crate::links::Links;
use bifro_core::ids::NodeId;
use bifro_swim::Announcement;
use quinn::{Connection, SendStream, VarInt};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Bytes of the largest request or answer: twice the largest payload in a cluster, which travels as base64.
pub const CALL_BYTES_MAX: usize = 32 << 20;
/// Calls that one node may have open at another. Further ones wait.
pub(crate) const CALLS_MAX: u32 = 256;
/// The time to connect and authenticate.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes a request and the sender for its answer. It runs on the underlay's thread, and must not block.
pub type CallHandler = Box<dyn Fn(Vec<u8>, oneshot::Sender<Vec<u8>>) + Send + Sync>;

/// Both ends of the calls of a node.
#[derive(Default)]
pub(crate) struct Calls {
    handler: OnceLock<CallHandler>,
    /// The connection to each node, and the nonce of the process at its other end.
    connections: Mutex<HashMap<NodeId, (u64, Connection)>>,
}

impl Calls {
    pub(crate) fn serve_with(&self, handler: CallHandler) {
        let outcome = self.handler.set(handler);
        assert!(outcome.is_ok(), "a node joins once");
    }

    /// Answers a request, unless it was meant for a node that had this address before.
    pub(crate) async fn serve(&self, me: NodeId, payload: &[u8], mut send: SendStream) {
        let request = payload.strip_prefix(&me.0.to_le_bytes());
        let (Some(handler), Some(request)) = (self.handler.get(), request) else { return };
        let (answer, answered) = oneshot::channel();
        handler(request.to_vec(), answer);
        if let Ok(answer) = answered.await {
            // The caller may have given up.
            let _ = send.write_all(&frame::wrap(Kind::CallAnswer, &answer)).await;
        }
    }

    fn connections(&self) -> MutexGuard<'_, HashMap<NodeId, (u64, Connection)>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Links {
    /// Sends a request to a node, once, and waits for the answer.
    pub(crate) async fn call(&self, to: &Announcement, request: &[u8], within: Duration) -> Option<Vec<u8>> {
        let call = async {
            let connection = self.connection_for_calls(to).await?;
            let frame = frame::wrap(Kind::Call, &[&to.id.0.to_le_bytes(), request].concat());
            let answer = exchange(&connection, &frame, CALL_BYTES_MAX).await.ok()?;
            frame::unwrap(Kind::CallAnswer, &answer).map(<[u8]>::to_vec)
        };
        let answer = timeout(within, call).await;
        if answer.is_err() {
            // After a cut, QUIC's back-off could keep this connection silent for many seconds more.
            self.calls().connections().remove(&to.id);
        }
        answer.ok().flatten()
    }

    async fn connection_for_calls(&self, to: &Announcement) -> Option<Connection> {
        let known = self.calls().connections().get(&to.id).cloned();
        if let Some((_, open)) = known.filter(|(nonce, open)| *nonce == to.nonce && open.close_reason().is_none()) {
            return Some(open);
        }
        let connecting = self.connect(to.address, self.greeting(Standing::Asks));
        let (connection, hello) = timeout(CONNECT_TIMEOUT, connecting).await.ok()?.ok()?;
        if self.standing().relation(hello.standing) != Relation::Members {
            connection.close(VarInt::from_u32(0), b"no member");
            return None;
        }
        let mut connections = self.calls().connections();
        connections.retain(|_, (_, open)| open.close_reason().is_none());
        connections.insert(to.id, (to.nonce, connection.clone()));
        Some(connection)
    }
}

/// Sends `frame` on a stream of its own, and reads an answer of at most `bytes_max`.
pub(crate) async fn exchange(connection: &Connection, frame: &[u8], bytes_max: usize) -> Result<Vec<u8>, String> {
    let (mut send, mut receive) = connection.open_bi().await.map_err(|error| error.to_string())?;
    send.write_all(frame).await.map_err(|error| error.to_string())?;
    send.finish().map_err(|error| error.to_string())?;
    receive.read_to_end(bytes_max).await.map_err(|error| error.to_string())
}

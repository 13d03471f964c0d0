//! Genesis requests and calls. Each has a stream of its own, on a connection that carries no membership messages.

use super::{Links, NoLink};
use crate::calls::{CALL_BYTES_MAX, CALLS_MAX, exchange};
use crate::frame::{self, Kind};
use crate::hello::Standing;
use bifro_genesis::{Answer, Question, Reply, wire};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The connect timeout for a genesis request. A retry opens a new connection.
const QUESTION_DIAL: Duration = Duration::from_secs(1);
/// The timeout for its reply. The peer may have to write to a slow disk first.
const QUESTION: Duration = Duration::from_secs(10);
/// Largest genesis request or reply, in bytes.
const QUESTION_BYTES: usize = bifro_genesis::limits::MESSAGE_BYTES + frame::HEADER_BYTES;

/// A genesis request from another node.
pub(crate) struct Asked {
    pub(crate) question: Question,
    pub(crate) answer: oneshot::Sender<Reply>,
}

impl Links {
    /// Sends a genesis request over a new connection, because an existing one might lead to a dead process.
    ///
    /// # Errors
    /// Why there is no reply.
    pub(crate) async fn ask(&self, address: SocketAddr, question: &Question) -> Result<Reply, String> {
        let made = timeout(QUESTION_DIAL, self.connect(address, self.greeting(Standing::Asks))).await;
        let made = made.map_or_else(|_| Err("no answer".to_owned()), |made| made.map_err(NoLink::into_text));
        let (connection, _) = made.inspect_err(|_| self.0.metrics.connects_failed.add(1))?;
        let frame = frame::wrap(Kind::Question, &wire::encode_question(question));
        let reply = timeout(QUESTION, exchange(&connection, &frame, QUESTION_BYTES)).await;
        let reply = reply.unwrap_or_else(|_| Err("no answer".to_owned()));
        connection.close(VarInt::from_u32(0), b"answered");
        let reply = frame::unwrap(Kind::Reply, &reply?).and_then(wire::decode_reply);
        reply.ok_or_else(|| "its answer cannot be read: check that the versions of the nodes are compatible".to_owned())
    }

    pub(super) async fn ask_caller(self, address: SocketAddr) {
        if let Ok(Reply { answer: Answer::Decided(genesis), .. }) = self.ask(address, &Question::Ask).await {
            // The first is enough.
            let _ = self.0.ports.callers.try_send(genesis);
        }
    }

    /// Serves the genesis requests and calls on a connection.
    pub(super) async fn answer(&self, connection: Connection) {
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(CALLS_MAX));
        while let Ok((send, receive)) = connection.accept_bi().await {
            tokio::spawn(self.clone().answer_one(send, receive));
        }
    }

    async fn answer_one(self, mut send: SendStream, mut receive: RecvStream) {
        let mut header = [0; frame::HEADER_BYTES];
        let Ok(()) = receive.read_exact(&mut header).await else { return };
        let bytes_max = if frame::is_of(Kind::Call, &header) { CALL_BYTES_MAX } else { QUESTION_BYTES };
        let Ok(payload) = receive.read_to_end(bytes_max).await else { return };
        let frame = [header.as_slice(), &payload].concat();
        if let Some(call) = frame::unwrap(Kind::Call, &frame) {
            return self.0.calls.serve(self.0.me, call, send).await;
        }
        let Some(question) = frame::unwrap(Kind::Question, &frame).and_then(wire::decode_question) else {
            return self.0.metrics.messages_malformed.add(1);
        };
        let (answer, answered) = oneshot::channel();
        let _ = self.0.ports.questions.send(Asked { question, answer }).await;
        let reply = answered.await.unwrap_or(Reply { from: self.0.me, answer: Answer::NoVote });
        // The asker may have given up.
        let _ = send.write_all(&frame::wrap(Kind::Reply, &wire::encode_reply(&reply))).await;
    }
}

//! `bifroctl request`.

use super::messages::{Content, print_payload};
use super::{Done, Shell, seconds};
use crate::error::CtlError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::messages::NewRequest;
use bifro_api_types::messages::route::SendRequest;
use bifro_api_types::request::Body;
use bifro_core::timing::api::{REPLY_TIMEOUT, REPLY_TIMEOUT_MAX};
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    #[command(flatten)]
    content: Content,
    /// With 1 or 2, a command that was in flight is sent again when its device returns, even after the timeout.
    #[arg(long, short, default_value_t = 0)]
    qos: u8,
    /// How long to wait, up to 60 s. The command expires then.
    #[arg(long, value_parser = seconds, default_value_t = REPLY_TIMEOUT.as_secs())]
    timeout: u64,
    /// The topic of the reply, or a filter. `${id}` stands for the id of the request, also in the topic and the
    /// payload. Default: `replies/${id}`.
    #[arg(long)]
    reply_topic: Option<String>,
    /// The field of a JSON reply that has the id, such as `id` or `results[0].id`.
    #[arg(long)]
    id_field: Option<String>,
    /// Your own id. Default: a random number.
    #[arg(long)]
    id: Option<String>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long)]
    tenant: Option<String>,
}

impl RequestArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        if !(1..=REPLY_TIMEOUT_MAX.as_secs()).contains(&self.timeout) {
            return Err(CtlError::Usage(format!("--timeout: give 1 to {} seconds", REPLY_TIMEOUT_MAX.as_secs())));
        }
        let payload = String::from_utf8(self.content.payload(shell)?);
        let request = NewRequest {
            tenant: self.tenant.clone(),
            topic: self.content.topic.clone(),
            payload_base64: payload.as_ref().err().map(|binary| STANDARD.encode(binary.as_bytes())),
            payload: payload.ok(),
            payload_json: None,
            qos: self.qos,
            properties: self.content.properties(),
            timeout_s: Some(self.timeout as u32),
            reply_topic: self.reply_topic.clone(),
            id_field: self.id_field.clone(),
            id: self.id.clone(),
        };
        shell.endpoint.wait_longer(Duration::from_secs(self.timeout));
        let answer = shell.call(SendRequest, Body(request))?;
        print_payload(shell, &answer, &answer.reply)
    }
}

//! The audit log: one line of JSON for each write to this node's endpoint, in the data directory and in the log.

use axum::http::{Method, StatusCode, Uri};
use bifro_api_types::keys::Principal;
use bifro_api_types::{PREFIX, Problem};
use bifro_events::clock;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// At this size the file becomes `audit.log.1`, in place of the one before.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// A larger body is recorded by its size.
const BODY_BYTES_MAX: usize = 64 << 10;
/// How long a response waits for a stalled disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where the lines go.
#[derive(Debug)]
pub(super) struct Audit {
    /// None on a node without a disk. With the lock, thousands of requests that end at once need one thread.
    file: Option<Arc<Mutex<PathBuf>>>,
}

impl Audit {
    pub(super) fn new(directory: Option<&Path>) -> Self {
        Self { file: directory.map(|directory| Arc::new(Mutex::new(directory.join("audit.log")))) }
    }

    pub(super) async fn record(
        &self,
        who: &Principal,
        peer: SocketAddr,
        (method, uri, body): (&Method, &Uri, &[u8]),
        status: StatusCode,
        problem: Option<&Problem>,
    ) {
        let is_about_users = uri.path().strip_prefix(PREFIX).is_some_and(|path| path.starts_with("/user"));
        // A caller may have put a password anywhere, so only known fields are kept.
        let (request, body) = if is_about_users && ![Method::GET, Method::DELETE].contains(method) {
            (format!("{method} {}", uri.path()), summary_of_users(body))
        } else if uri.path().strip_prefix(PREFIX).is_some_and(|path| path.starts_with("/connector")) {
            let config = serde_json::from_slice(body).ok();
            (format!("{method} {uri}"), config.map(|config| json!(bifro_config::secrets::hide(&config))))
        } else {
            (format!("{method} {uri}"), summary(body))
        };
        let status = status.as_u16();
        let (key, key_id, problem) = (&who.name, who.id.as_deref(), problem.map(|problem| &*problem.detail));
        // As strings, which the log escapes.
        let text = body.as_ref().map(Value::to_string);
        tracing::info!(target: "bifro::audit", key, key_id, %peer, request, body = text, status, problem);
        let Some(file) = self.file.clone() else { return };
        let line = json!({
            "at": clock::now(), "key": key, "key_id": key_id, "key_tenant": who.tenant, "peer": peer,
            "request": request, "body": body, "status": status, "problem": problem,
        });
        let writing = tokio::spawn(async move {
            let file = file.lock_owned().await;
            let write = move || {
                if let Err(error) = append(&file, &(bifro_events::logging::printable(&line.to_string()) + "\n")) {
                    tracing::error!(file = %file.display(), %error, "a line of the audit log is only in this log");
                }
            };
            tokio::task::spawn_blocking(write).await
        });
        // The write goes on.
        let _ = tokio::time::timeout(WRITE_TIMEOUT, writing).await;
    }
}

fn append(path: &Path, line: &str) -> io::Result<()> {
    if std::fs::metadata(path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        std::fs::rename(path, path.with_extension("log.1"))?;
    }
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)?.write_all(line.as_bytes())
}

/// The body without payloads, which belong to the users.
fn summary(body: &[u8]) -> Option<Value> {
    let parsed = (body.len() <= BODY_BYTES_MAX).then(|| serde_json::from_slice::<Value>(body).ok()).flatten();
    let Some(mut value) = parsed else { return (!body.is_empty()).then(|| json!({ "bytes": body.len() })) };
    redact(&mut value);
    Some(value)
}

/// The harmless fields of a body that changes users. Of an import, only the number of users is kept.
fn summary_of_users(body: &[u8]) -> Option<Value> {
    const KEPT: [&str; 9] = [
        "tenant",
        "user",
        "roles",
        "disabled",
        "generate_secret",
        "generate_secrets",
        "keep_old_s",
        "dry_run",
        "listener",
    ];
    let field = |(name, value): (String, &RawValue)| match &*name {
        "users" => Some((name, serde_json::from_slice::<Vec<IgnoredAny>>(value.get().as_bytes()).ok()?.len().into())),
        "csv" => Some((name, json!({ "bytes": value.get().len() }))),
        kept if KEPT.contains(&kept) => Some((name, summary(value.get().as_bytes())?)),
        _ => None,
    };
    Some(serde_json::from_slice::<BTreeMap<String, &RawValue>>(body).ok()?.into_iter().filter_map(field).collect())
}

fn redact(value: &mut Value) {
    const CONTENT: [&str; 6] =
        ["payload", "payload_base64", "payload_json", "correlation_data_base64", "user_properties", "entries"];
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !CONTENT.contains(&name.as_str()));
            fields.values_mut().for_each(redact);
        }
        Value::Array(items) => items.iter_mut().for_each(redact),
        _ => {}
    }
}

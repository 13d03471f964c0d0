//! Describes a request for the list of what operators have done.

use axum::http::{Method, Uri};
use bifro_api_types::PREFIX;
use bifro_api_types::keys::Principal;
use bifro_api_types::status::What;
use bifro_events::logging::shown;
use serde_json::{Map, Value};

/// Routes whose use is traffic, not a change.
const ROUTINE: [&str; 9] = [
    "/connector/test",
    "/login",
    "/publish",
    "/publish/batch",
    "/request",
    "/subscriptions",
    "/backup",
    "/backup/verified",
    "/restore",
];
/// The fields that name what a request is about, the most telling first.
const SUBJECTS: [&str; 10] =
    ["name", "client_id", "value", "topic", "filter", "range", "node", "user", "tenant", "plan"];
/// A larger body is not searched for its subject.
const BODY_BYTES_MAX: usize = 64 << 10;

/// What a request that has succeeded has changed, if anything.
pub(in crate::api) fn change_of(who: &Principal, method: &Method, uri: &Uri, body: &[u8]) -> Option<What> {
    let path = uri.path().strip_prefix(PREFIX).unwrap_or(uri.path());
    let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let body = Some(body).filter(|body| body.len() <= BODY_BYTES_MAX).unwrap_or_default();
    let mut fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    fields.extend(query.map(|(name, value)| (name.into_owned(), value.into())));
    let dry_run = fields.get("dry_run").and_then(Value::as_str).unwrap_or("true");
    let is_dry_run = matches!(path, "/retained" | "/delayed") && !dry_run.eq_ignore_ascii_case("false")
        || fields.get("dry_run") == Some(&true.into());
    // Only admins may know of keys.
    if ROUTINE.contains(&path) || method.is_safe() || is_dry_run || path == "/keys" {
        return None;
    }
    let subject = SUBJECTS.iter().find_map(|name| fields.get(*name)?.as_str()).map(|text| shown(text).to_owned());
    let (by, key_tenant, request) = (who.name.clone(), who.tenant.clone(), format!("{method} {}", shown(path)));
    Some(What::Request { by, key_tenant, request, subject })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_api_types::keys::Role;

    #[test]
    fn a_write_is_named_by_its_subject_and_a_dry_run_is_no_change() {
        let who = Principal { id: None, name: "ops".to_owned(), role: Role::Admin, tenant: None };
        let subject = |method, target: &str, body: &str| {
            let uri = format!("{PREFIX}{target}").parse().expect("a target");
            change_of(&who, &method, &uri, body.as_bytes()).map(|what| match what {
                What::Request { subject, .. } => subject.unwrap_or_default(),
                other => panic!("{other:?}"),
            })
        };
        assert_eq!(subject(Method::POST, "/bans", r#"{"tenant":"acme","value":"one"}"#).as_deref(), Some("one"));
        assert_eq!(subject(Method::DELETE, "/session?client_id=a%20b", "").as_deref(), Some("a b"));
        assert_eq!(subject(Method::DELETE, "/retained?filter=%23", ""), None);
    }
}

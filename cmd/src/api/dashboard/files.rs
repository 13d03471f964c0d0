//! Serves the files of the page, which are part of the program. They hold no data, so they need no key.

use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bifro_control::Control;
use bifro_control::keys::hash;
use std::sync::LazyLock;

/// The page may load and call its own origin, and nothing else. Trusted Types make the browser refuse to turn any
/// string into markup or code.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

const INDEX: &str = include_str!("../../../dashboard/index.html");

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../../../dashboard/", $name)))),*] };
}

/// Name and text of all that is below `/dashboard/`.
const FILES: &[(&str, &str)] = files![
    "api.js",
    "app.js",
    "findings.js",
    "format.js",
    "hooks.js",
    "icon.svg",
    "pages/bans.js",
    "pages/client.js",
    "pages/clients.js",
    "pages/cluster.js",
    "pages/delayed.js",
    "pages/lifecycle.js",
    "pages/overview.js",
    "pages/plans.js",
    "pages/queues.js",
    "pages/ranges.js",
    "pages/refusals.js",
    "pages/request.js",
    "pages/retained.js",
    "pages/rules.js",
    "pages/sign-in.js",
    "pages/tail.js",
    "pages/tenant.js",
    "pages/tenants.js",
    "pages/topics.js",
    "pages/usage.js",
    "pages/users.js",
    "parts/basics.js",
    "parts/changes.js",
    "parts/chart.js",
    "parts/dialog.js",
    "parts/feed.js",
    "parts/list.js",
    "parts/message.js",
    "parts/table.js",
    "parts/timeline.js",
    "preact.js",
    "route.js",
    "status.js",
    "style.css",
    "text.js",
    "vendor/hooks.js",
    "vendor/htm.js",
    "vendor/preact.js",
    "vendor/uplot.css",
    "vendor/uplot.js",
];

/// The entity tag of all files.
static TAG: LazyLock<String> =
    LazyLock::new(|| format!("\"{}\"", hash(&FILES.iter().map(|(_, text)| *text).collect::<String>())));

/// Empties the lines of our own scripts that are only a comment or a type. Errors still name the right line.
fn without_comments(name: &str, text: &str) -> String {
    let is_own_script = name.ends_with(".js") && !name.starts_with("vendor/");
    let is_comment =
        |line: &str| line.starts_with("// ") || line.starts_with("/**") && line.find("*/") == Some(line.len() - 2);
    text.split_inclusive('\n').map(|line| if is_own_script && is_comment(line.trim()) { "\n" } else { line }).collect()
}

fn with_headers(content_type: &'static str, response: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, response).into_response()
}

/// The page, if the request asks for HTML.
pub(crate) fn page(control: &Control, headers: &HeaderMap) -> Option<Response> {
    let accepted = headers.get(header::ACCEPT)?.to_str().ok()?;
    // The marks spare the page requests that are bound to fail.
    let (has_keys, has_oidc) = (control.api_keys.has_keys(), control.api_keys.oidc.is_some());
    let marks = format!("data-has-keys=\"{has_keys}\" data-has-oidc=\"{has_oidc}\"");
    let page = || INDEX.replace("data-has-keys=\"\"", &marks);
    accepted.contains("text/html").then(|| with_headers("text/html; charset=utf-8", page()))
}

/// One of [`FILES`].
pub(crate) async fn file(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let content_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let is_cached = headers.get(header::IF_NONE_MATCH).is_some_and(|tag| tag == TAG.as_str());
    let (status, body) = if is_cached {
        (StatusCode::NOT_MODIFIED, String::new())
    } else {
        (StatusCode::OK, without_comments(&name, text))
    };
    with_headers(content_type, (status, [(header::ETAG, TAG.as_str())], body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_stays_below_251_kb() {
        let bytes = INDEX.len() + FILES.iter().map(|(name, text)| without_comments(name, text).len()).sum::<usize>();
        assert!(bytes < 251_000, "{bytes} bytes");
    }

    #[test]
    fn only_whole_lines_of_comment_are_left_out() {
        let (comments, code) = ("// why\n  /** @type {A} */\n", "/** @type {A} */ (a).b(); /* c */\n");
        assert_eq!(without_comments("a.js", &[comments, code].concat()), ["\n\n", code].concat());
        assert_eq!(without_comments("vendor/a.js", comments), comments);
    }

    /// A module that is found only through an import costs another round trip.
    #[test]
    fn the_index_names_exactly_the_files_that_are_served() {
        let mut named: Vec<_> = INDEX.split('"').filter_map(|text| text.strip_prefix("dashboard/")).collect();
        named.sort_unstable();
        assert_eq!(named, FILES.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    }
}

//! `required_claims`: conditions on any claim of a verified token.
//!
//! Strings, numbers and booleans are compared as text. Environment variables and placeholders yield nothing else, and
//! identity providers disagree on whether `true` has quotes.

use super::claims::{elements, find};
use super::keys::Claims;
use crate::auth::config::{JwtConfig, TokenField};
use crate::auth::error::LoadError;
use bifro_core::plugin::AuthRequest;
use serde_json::Value;
use std::borrow::Cow;

/// Claims that are lists of words in one string: `scope` (RFC 8693 section 4.2), and Entra's name for it.
const WORD_LISTS: [&str; 2] = ["scope", "scp"];

const CLIENT_ID: [&str; 2] = ["%c", "${clientid}"];
const USERNAME: [&str; 2] = ["%u", "${username}"];

/// Checks that every condition asks for something, and that some token could meet it.
///
/// # Errors
/// [`LoadError::Setting`], naming the claim.
pub(super) fn check_config(config: &JwtConfig) -> Result<(), LoadError> {
    for (claim, wanted) in &config.required_claims {
        let problem = match elements(wanted) {
            [] => Some("is an empty list, which requires nothing; name a value or remove the key"),
            values => values.iter().find_map(|value| mistake(value, config.token)),
        };
        if let Some(problem) = problem {
            return Err(LoadError::setting(config.key(&format!("required_claims.{claim}")), problem));
        }
    }
    Ok(())
}

/// What is wrong with one configured value, if anything.
fn mistake(value: &Value, token: TokenField) -> Option<&'static str> {
    let pattern = match value {
        Value::String(pattern) => pattern,
        Value::Bool(_) => return None,
        Value::Number(number) if number.is_i64() => return None,
        Value::Object(_) => return Some("is a table; put the name of a nested claim in quotes: \"a.b\" = \"value\""),
        _ => return Some("must be a string, a whole number, true or false, or a list of those"),
    };
    let unknown = CLIENT_ID.iter().chain(&USERNAME).fold(pattern.clone(), |rest, known| rest.replace(known, "_"));
    if pattern.trim().is_empty() {
        Some("is empty; name a value or remove the key")
    } else if unknown.contains("${") || unknown.contains("%t") {
        Some("has an unknown placeholder; use %c, %u, ${clientid} or ${username}")
    } else if token == TokenField::Username && USERNAME.iter().any(|name| pattern.contains(name)) {
        Some("asks for the user name, which is the token itself; remove it or set token = \"password\"")
    } else {
        None
    }
}

/// Checks the claims of a token that the client of `request` has sent.
///
/// # Errors
/// Names the first claim that fails. It quotes the configuration only: any claim may be confidential, and a client may
/// have sent its token as the user name, too.
pub(super) fn check_claims(config: &JwtConfig, request: &AuthRequest, claims: &Claims) -> Result<(), String> {
    for (claim, wanted) in &config.required_claims {
        let failure = |what: String| format!("its claim {claim:?} {what} ({})", config.key("required_claims"));
        let found = find(claims, claim).ok().flatten().ok_or_else(|| failure("is missing".to_owned()))?;
        let has_words = WORD_LISTS.contains(&claim.as_str());
        for patterns in elements(wanted).iter().filter_map(text) {
            // Splitting comes before expanding, so a client id with a space in it cannot stand for two words.
            for pattern in parts(&patterns, has_words) {
                let Some(value) = expand(pattern, request) else {
                    return Err(failure(format!("is compared with {pattern:?}, but the client sent no user name")));
                };
                if !contains(found, &value, has_words) {
                    return Err(failure(format!("neither is nor contains {pattern:?}")));
                }
            }
        }
    }
    Ok(())
}

fn contains(claim: &Value, wanted: &str, has_words: bool) -> bool {
    let has_words = has_words && claim.is_string();
    elements(claim).iter().filter_map(text).any(|found| parts(&found, has_words).any(|part| part == wanted))
}

/// The words of `text`, or all of it as one part.
fn parts(text: &str, has_words: bool) -> impl Iterator<Item = &str> {
    text.split(move |c: char| has_words && c == ' ').filter(|part| !part.is_empty())
}

fn text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(Cow::Borrowed(text)),
        Value::Bool(_) | Value::Number(_) => Some(Cow::Owned(value.to_string())),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// `pattern` with the client's names in it; `None` if it needs a user name and there is none. It takes one pass, so a
/// name that looks like a placeholder stays as it is.
fn expand(pattern: &str, request: &AuthRequest) -> Option<String> {
    let (mut expanded, mut rest) = (String::new(), pattern);
    while let Some(next) = rest.chars().next() {
        let after = move |names: [&str; 2]| names.into_iter().find_map(|name| rest.strip_prefix(name));
        if let Some(further) = after(CLIENT_ID) {
            expanded.push_str(&request.client_id);
            rest = further;
        } else if let Some(further) = after(USERNAME) {
            expanded.push_str(request.username.as_deref().filter(|name| !name.is_empty())?);
            rest = further;
        } else {
            expanded.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    Some(expanded)
}

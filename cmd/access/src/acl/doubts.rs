//! Finds rules that are valid but probably mistaken. A mistaken `deny` leaves access open, so they are refused.
//! Any name or topic is legal, so the line [`LITERAL`] before a rule says that its text is meant. Stored rules are not
//! checked.

use super::index::{Names, has_placeholder};
use super::pattern::is_placeholder;
use crate::auth::notes::placeholders;

/// It is a comment, so that release 0.5 can read the same rules.
pub const LITERAL: &str = "# literal";

/// Whether a line is [`LITERAL`].
pub fn is_literal_mark(line: &str) -> bool {
    line.trim() == LITERAL
}

/// Why a rule with these names (tenant, user, client) and this pattern may never apply.
pub(super) fn doubt(names: Names<'_>, pattern: &str) -> Option<&'static str> {
    let [tenant, user, _] = names;
    let names = || names.into_iter().flatten();
    let texts = || names().chain([pattern]);
    let is_invisible = |sign| matches!(sign, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    Some(if ["user=", "client=", "tenant=", "peer="].iter().any(|name| pattern.starts_with(name)) {
        "its last word is read as the topic filter; end it with `#` for all topics"
    } else if !placeholders(pattern).all(is_placeholder) {
        "an unknown `${…}` is taken literally; there are %c, %u, %t, ${claim.NAME} and ${cert_common_name}"
    } else if names().any(|name| name.contains('*') || name.ends_with(['#', '+']) || has_placeholder(name)) {
        "names are compared exactly, without wildcards or placeholders; write a rule for each, or use a role"
    } else if pattern.split('/').any(|level| level == "*") {
        "`*` is taken literally; the wildcards are + and #"
    } else if pattern.starts_with("eq ") {
        "`eq` counts as part of the topic; write it before the quotes"
    } else if pattern.starts_with("$share/") || pattern.starts_with("$oshare/") {
        "rules apply to the filter after the name of the shared group; replace the prefix with `group=NAME`"
    } else if texts().any(|text| text.starts_with(['\'', '‘', '“', '„', '”'])) {
        "these quotes count as part of the word; write straight double quotes"
    } else if texts().any(|text| text.contains(is_invisible)) {
        "it has an invisible character; type it again"
    } else if names().any(|name| name.contains(',') && !name.contains('=')) {
        "a comma counts as part of the name; write a rule for each"
    } else if tenant.is_none() && user.is_some_and(|user| user.matches('/').count() == 1) {
        "the login acme/alice matches `tenant=acme user=alice`"
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_named_and_ordinary_rules_are_not() {
        for (user, pattern, expected) in [
            (None, "user=al", "last word"),
            (None, "s/${user}/#", "%u"),
            (Some("guest*"), "#", "exactly"),
            (Some("%c"), "#", "exactly"),
            (None, "s/*", "wildcards"),
            (None, "$share/#", "prefix"),
            (Some("'al'"), "#", "quotes"),
            (None, "“a”", "quotes"),
            (Some("al\u{200b}"), "#", "invisible"),
            (Some("al,bo"), "#", "comma"),
            (Some("acme/al"), "#", "tenant=acme"),
        ] {
            assert!(doubt([None, user, None], pattern).is_some_and(|said| said.contains(expected)), "{expected}");
        }
        for user in ["", "o'neill", "CN=al,O=acme", "spiffe://acme/al"] {
            assert_eq!(doubt([Some("acme"), Some(user), Some("a/b")], "$SYS/%u/a,b/#"), None, "{user}");
        }
    }
}

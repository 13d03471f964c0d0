//! The placeholders for a client's names, in the settings of a tenant and in access rules.

use alloc::string::String;
use bifro_core::client::ClientInfo;

/// Whether `name` may replace a placeholder. Clients choose their names, so a name must never act as a wildcard, add
/// or empty a level, or lead to the `$` topics.
pub fn is_plain(name: &str, begins_topic: bool) -> bool {
    !(name.is_empty() || name.contains(['+', '#', '/', '\0']) || begins_topic && name.starts_with('$'))
}

/// `template` with the names of `client`. `None` if a name that it needs is not [plain](is_plain).
pub fn fill(template: &str, client: &ClientInfo) -> Option<String> {
    fill_with(template, [&client.client_id, &client.user, &client.tenant])
}

/// What `template` gives for some client, to check its syntax. `None` if it has an unknown placeholder.
pub fn sample(template: &str) -> Option<String> {
    fill_with(template, ["c", "u", "t"]).filter(|filled| !filled.contains("${"))
}

/// If `text` begins with a placeholder: the name that it stands for, and the text after it.
pub fn split_name<'a>(text: &'a str, [id, user, tenant]: [&'a str; 3]) -> Option<(&'a str, &'a str)> {
    let names =
        [("%c", id), ("%u", user), ("%t", tenant), ("${clientid}", id), ("${username}", user), ("${tenant}", tenant)];
    names.into_iter().find_map(|(placeholder, name)| Some((name, text.strip_prefix(placeholder)?)))
}

fn fill_with(template: &str, names: [&str; 3]) -> Option<String> {
    let (mut filled, mut rest) = (String::new(), template.chars());
    loop {
        if let Some((name, after)) = split_name(rest.as_str(), names) {
            filled.push_str(is_plain(name, is_at_topic(&filled)).then_some(name)?);
            rest = after.chars();
        } else if let Some(next) = rest.next() {
            filled.push(next);
        } else {
            return Some(filled);
        }
    }
}

/// Whether the topic begins behind `before`, which may be the prefix of a shared subscription.
fn is_at_topic(before: &str) -> bool {
    let group = before.strip_prefix("$share/").or_else(|| before.strip_prefix("$oshare/"));
    group.and_then(|group| group.split_once('/')).map_or(before, |(_, topic)| topic).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_filled_in_once_and_other_text_stays() {
        let filled = fill_with("%t/${username}-%c/5%/ü/${clientid}/#", ["%u", "$ann", "acme"]);
        assert_eq!(filled.as_deref(), Some("acme/$ann-%u/5%/ü/%u/#"));
        assert_eq!(sample("a/${host}"), None);
    }

    #[test]
    fn a_name_never_changes_what_a_filter_means() {
        for id in ["", "+", "#", "a/b", "a+"] {
            assert_eq!(fill_with("to/%c", [id, "u", "t"]), None, "{id}");
            assert_eq!(fill_with("to/%u", [id, "u", "t"]).as_deref(), Some("to/u"));
        }
        for template in ["%c/#", "$share/g/%c/#", "$oshare/%u/%c/#"] {
            assert_eq!(fill_with(template, ["$SYS", "u", "t"]), None, "{template}");
        }
    }
}

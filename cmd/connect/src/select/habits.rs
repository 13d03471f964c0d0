//! What to write in a condition instead of the habits of JavaScript, SQL, JSONPath and Jinja.

/// Parts of a condition, in lower case, with their remedies. The first that occurs counts.
const REMEDIES: [(&[&str], &str); 16] = [
    (&["${", "{{"], "write a path without braces, as in json.temperature > 30"),
    (&["?."], "write . for ?., because a missing key only makes the condition false"),
    (&["??", "default(", "coalesce("], "write a default as (has(json.a) ? json.a : 100)"),
    (&["=>", "[*]", ".some(", ".any("], "to test each element, set each = \"json.list\", and write item.a > 1"),
    (&[" is not null"], "write json.a != null"),
    (&[" is null"], "write !has(json.a) || json.a == null"),
    (&[" not in "], "write json.a != null && !(json.a in [1, 2])"),
    (&[" in ("], "a list has square brackets, as in json.a in [1, 2]"),
    (&[" between "], "write json.a >= 1 && json.a <= 2"),
    (&[" like ", "=~", "match", "substr", "regex"], "test a text with startsWith, endsWith or contains"),
    (&["includes(", "indexof("], "write \"a\" in json.list for an array, and json.text.contains(\"a\") for a text"),
    (&["split("], "level[1] is the first level of the topic"),
    (&["lower", "upper"], "list the spellings, as in json.a in [\"on\", \"ON\"]"),
    (&["abs("], "write json.a > 5 || json.a < -5"),
    (&["typeof"], "write type(json.a) == double for a number; others are string, bool, list and map"),
    (&[" & ", ">>"], "test the bit with the value 4 as int(json.a) / 4 % 2 == 1"),
];

const FILTERS: &str =
    "a condition has no filters such as `| float`: a text that is compared with a number counts as one";

pub(super) fn remedy(condition: &str) -> Option<&'static str> {
    let condition = condition.to_lowercase();
    let known = REMEDIES.iter().find(|(parts, _)| parts.iter().any(|part| condition.contains(part)));
    known.map(|(_, remedy)| *remedy).or_else(|| condition.replace("||", "").contains('|').then_some(FILTERS))
}

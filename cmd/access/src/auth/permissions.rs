//! Lists of permissions as tokens and web services write them, EMQX's among them:
//! ```json
//! [{"permission": "allow", "action": "publish", "topic": "devices/${clientid}/#"}]
//! ```
//! `qos` and `retain` restrict an `allow`. A `deny` with them applies to all messages of its topics, so that no token
//! gains a right by an upgrade. An unknown field invalidates the list.

use super::grant::{close_rules, push_rule};
use super::terms::{Matching, Terms};
use bifro_core::plugin::{Action, Effect, Rule};
use serde::Deserialize;

/// One permission.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Permission {
    permission: Effect,
    action: PermissionAction,
    topic: String,
    qos: Option<Vec<u8>>,
    retain: Option<bool>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PermissionAction {
    Publish,
    Subscribe,
    All,
}

/// The rules of a list; what it does not allow is denied.
///
/// # Errors
/// Describes the first invalid permission.
pub(super) fn rules(list: &[Permission]) -> Result<Vec<Rule>, String> {
    let mut rules = Vec::new();
    for (index, permission) in list.iter().enumerate() {
        permission.add_to(&mut rules).map_err(|problem| format!("{problem} (acl[{index}])"))?;
    }
    close_rules(&mut rules);
    Ok(rules)
}

impl Permission {
    fn add_to(&self, rules: &mut Vec<Rule>) -> Result<(), &'static str> {
        let qos = self.qos.as_ref().map(|levels| Vec::from_iter(levels.iter().map(u8::to_string)).join(","));
        let terms = match self.permission {
            Effect::Allow => Terms { qos: qos_term(qos.as_deref())?, retain: self.retain, ..Terms::default() },
            Effect::Deny => Terms::default(),
        };
        let action = match self.action {
            PermissionAction::Publish => Some(Action::Publish),
            PermissionAction::Subscribe => Some(Action::Subscribe),
            PermissionAction::All => None,
        };
        add(rules, self.permission, action, terms, &self.topic)
    }
}

/// Checks a list such as `0,1`. A list of all levels is no restriction.
pub(super) fn qos_term(list: Option<&str>) -> Result<Option<&str>, &'static str> {
    const LEVELS: [&str; 3] = ["0", "1", "2"];
    if list.is_some_and(|list| list.split(',').any(|level| !LEVELS.contains(&level.trim()))) {
        return Err("qos must be 0, 1, 2, or a list of these");
    }
    Ok(list.filter(|list| !LEVELS.iter().all(|level| list.contains(level))))
}

/// Adds the rule for a topic as EMQX writes it.
///
/// # Errors
/// What is wrong with the topic.
pub(super) fn add(
    rules: &mut Vec<Rule>,
    effect: Effect,
    action: Option<Action>,
    terms: Terms<'_>,
    topic: &str,
) -> Result<(), &'static str> {
    let Some(filter) = topic.strip_prefix("eq ") else { return push_rule(rules, effect, action, terms, topic) };
    // Nobody can publish to a filter with wildcards.
    let action = match action {
        _ if !filter.contains(['+', '#']) => action,
        Some(Action::Publish) => return Ok(()),
        _ => Some(Action::Subscribe),
    };
    push_rule(rules, effect, action, Terms { matching: Matching::Exact, ..terms }, filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Result<Vec<(Effect, Option<Action>, String)>, String> {
        let list: Vec<Permission> = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let mut rules = rules(&list)?;
        assert_eq!(
            rules.pop().map(|rule| (rule.effect, rule.action, rule.pattern)),
            Some((Effect::Deny, None, "#".into()))
        );
        let permissions = crate::auth::notes::permissions(&rules);
        Ok(permissions.map(|(rule, terms)| (rule.effect, rule.action, format!("{terms}{}", rule.pattern))).collect())
    }

    #[test]
    fn lists_written_for_emqx_are_understood() {
        let rules = read(
            r#"[{"permission": "allow", "action": "publish", "topic": "t/${clientid}"},
                {"permission": "allow", "action": "subscribe", "topic": "eq t/1/#", "qos": [0, 1, 2]},
                {"permission": "allow", "action": "all", "topic": "eq t/2/+"},
                {"permission": "allow", "action": "publish", "topic": "eq t/3/#"},
                {"permission": "deny", "action": "publish", "topic": "t/4", "retain": true},
                {"permission": "deny", "action": "all", "topic": "${username}/5", "qos": [1]}]"#,
        );
        let rule = |effect, action, pattern: &str| (effect, action, pattern.to_owned());
        let expected = [
            rule(Effect::Allow, Some(Action::Publish), "t/%c"),
            rule(Effect::Allow, Some(Action::Subscribe), "eq t/1/#"),
            rule(Effect::Allow, Some(Action::Subscribe), "eq t/2/+"),
            rule(Effect::Deny, Some(Action::Publish), "t/4"),
            rule(Effect::Deny, None, "%u/5"),
        ];
        assert_eq!(rules.expect("understood"), expected);
    }

    #[test]
    fn a_permission_that_would_grant_more_than_it_says_voids_the_list() {
        for (permission, expected) in [
            (r#""permission": "allow", "action": "subscribe", "topic": "t", "qos": [10]"#, "qos must be"),
            (r#""permission": "allow", "action": "all", "topic": "t", "ipaddr": "10.0.0.1""#, "unknown field `ipaddr`"),
            (r#""permission": "deny", "action": "all", "topic": "${zone}/t""#, "placeholder"),
            (r#""permission": "allow", "action": "all", "topic": "a/#/b""#, "not a valid topic filter"),
        ] {
            let problem = read(&format!("[{{{permission}}}]")).expect_err("void");
            assert!(problem.contains(expected), "{problem}");
        }
    }
}

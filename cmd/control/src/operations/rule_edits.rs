//! Adds rules to a list, or removes some, on the [writer](at_writer) of the tenant. So no edit undoes another.

use super::Answer;
use super::delayed_publishers::after_new_rules;
use super::rules::key_of;
use crate::Control;
use crate::accounts::{Writing, at_writer};
use crate::api_keys::Permissions;
use crate::calls::Call;
use crate::cells::Phase;
use bifro_access::accounts::check_rules;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::rules::{NewRules, RulesChanged};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

calls! { EditRules = "edit_rules" }

pub async fn add_rules(control: Arc<Control>, who: Principal, rules: NewRules) -> Answer<RulesChanged> {
    edit(&control, who, rules, Edit::Add).await
}

pub async fn remove_rules(control: Arc<Control>, who: Principal, rules: NewRules) -> Answer<RulesChanged> {
    edit(&control, who, rules, Edit::Remove).await
}

async fn edit(control: &Arc<Control>, who: Principal, rules: NewRules, edit: Edit) -> Answer<RulesChanged> {
    let tenant = who.tenant(rules.tenant.clone())?;
    if rules.rules.is_empty() {
        return Err(Problem::invalid("rules", "give at least one rule"));
    }
    let mut changed = at_writer(control, &tenant, EditRules { who, tenant: tenant.clone(), rules, edit }).await?;
    changed.warnings.extend(after_new_rules(control, &tenant).await);
    Ok(changed)
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Edit {
    Add,
    Remove,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct EditRules {
    who: Principal,
    tenant: String,
    rules: NewRules,
    edit: Edit,
}

impl Call for EditRules {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    const IS_SERVED_EARLY: bool = true;
    type Answer = Option<RulesChanged>;

    async fn run(self, control: &Arc<Control>) -> Answer<Self::Answer> {
        if control.state().readiness.phase() != Phase::Ready {
            return Ok(None);
        }
        let Self { who, tenant, rules: given, edit } = self;
        let key = key_of(&who, &tenant, given.scope, given.name.as_deref())?;
        let writing = Writing::begin(control, &tenant).await?;
        let list = writing.snapshot.entry(&key.text()).and_then(|entry| entry.value()).unwrap_or_default();
        let (list, warnings) = match edit {
            Edit::Add => {
                let warnings = check_rules(&given)?.warnings(&tenant);
                let rules = added(list, &given.rules);
                check_rules(&NewRules { rules: rules.clone(), ..given.clone() })?;
                (Some(rules), warnings)
            }
            Edit::Remove => (removed(list, &given.rules)?, Vec::new()),
        };
        let entry = writing.snapshot.stamp(key, &list, clock::now());
        let unanswered = writing.commit(vec![entry]).await?;
        Ok(Some(RulesChanged { count: given.rules.len(), warnings, unanswered }))
    }
}

/// The words of a line, so that spaces make no difference.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn is_deny(line: &str) -> bool {
    line.trim_start().trim_start_matches('"').starts_with("deny")
}

fn is_rule(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

/// The first matching rule decides. So a new `deny` comes first, and a new `allow` overrides no earlier `deny`.
fn added(mut list: Vec<String>, new: &[String]) -> Vec<String> {
    let known: HashSet<_> = new.iter().map(|line| words(line)).collect();
    list.retain(|line| !known.contains(&words(line)));
    let place = if new.iter().any(|line| is_deny(line)) {
        0
    } else {
        let last_rule = list.iter().rposition(|line| is_rule(line));
        last_rule.filter(|&at| words(&list[at]) == ["deny", "all", "#"]).unwrap_or(list.len())
    };
    list.splice(place..place, new.iter().cloned());
    list
}

/// `None` deletes the list. A client without any list may do everything, so removing an `allow` must never do that.
fn removed(mut list: Vec<String>, old: &[String]) -> Result<Option<Vec<String>>, Problem> {
    let present: HashSet<_> = list.iter().map(|line| words(line)).collect();
    if let Some(missing) = old.iter().find(|line| !present.contains(&words(line))) {
        let detail = format!("the list has no rule {missing:?}, so nothing was removed: `bifroctl rules` shows it");
        return Err(Problem::not_found(detail).at("rules"));
    }
    let unwanted: HashSet<_> = old.iter().map(|line| words(line)).collect();
    list.retain(|line| !unwanted.contains(&words(line)));
    let is_needless = list.is_empty() && old.iter().all(|line| is_deny(line));
    Ok((!is_needless).then_some(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.split_terminator(';').map(str::to_owned).collect()
    }

    #[test]
    fn a_new_rule_takes_effect_and_weakens_no_deny() {
        for (list, new, expected) in [
            ("", "allow all a", "allow all a"),
            ("deny all a;allow all #", "deny all b", "deny all b;deny all a;allow all #"),
            ("deny all a/b", "allow all a/#", "deny all a/b;allow all a/#"),
            ("allow all a;deny all #;# end", "allow all b", "allow all a;allow all b;deny all #;# end"),
            ("allow all #", "allow all a/b;deny all a/#", "allow all a/b;deny all a/#;allow all #"),
            ("allow all #;deny  all a", "deny all a", "deny all a;allow all #"),
        ] {
            assert_eq!(added(lines(list), &lines(new)), lines(expected), "{list} + {new}");
        }
    }

    #[test]
    fn only_the_removal_of_a_deny_can_open_anything() {
        let left = |list, old| removed(lines(list), &lines(old)).map_err(|problem| problem.status);
        assert_eq!(left("deny all a;deny all b", "deny all  a"), Ok(Some(lines("deny all b"))));
        assert_eq!(left("deny all a", "deny all a"), Ok(None));
        assert_eq!(left("allow all a", "allow all a"), Ok(Some(Vec::new())));
        assert_eq!(left("deny all a", "deny all a;deny all b"), Err(404));
    }
}

//! Adds rules to a list, or removes some, on the [writer](at_writer) of the tenant. So no edit undoes another.

use super::rules::{is_unknown, key_of, no_such_tenant};
use crate::Answer;
use crate::calls::Call;
use crate::cells::Phase;
use crate::keys::Permissions;
use crate::messages::delayed::publishers::after_new_rules;
use crate::records::RecordStore;
use crate::records::accounts::{Writing, at_writer};
use bifro_access::accounts::check_rules;
use bifro_access::acl::is_literal_mark;
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::rules::{NewRules, RuleScope, RulesChanged};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// So many added rules are compared with the whole list. That takes time on the admin thread.
const COMPARED_MAX: usize = 100;

calls! { RecordStore: EditRules = "edit_rules" }

pub async fn add_rules(store: Arc<RecordStore>, who: Principal, rules: NewRules) -> Answer<RulesChanged> {
    edit(&store, who, rules, Edit::Add).await
}

pub async fn remove_rules(store: Arc<RecordStore>, who: Principal, rules: NewRules) -> Answer<RulesChanged> {
    edit(&store, who, rules, Edit::Remove).await
}

async fn edit(store: &RecordStore, who: Principal, rules: NewRules, edit: Edit) -> Answer<RulesChanged> {
    let tenant = who.tenant(rules.tenant.clone())?;
    if rules.rules.is_empty() {
        return Err(Problem::invalid("rules", "give at least one rule"));
    }
    if matches!(edit, Edit::Add) && is_unknown(store, &who, &tenant).await {
        return Err(no_such_tenant(&tenant));
    }
    let mut changed = at_writer(&store.peers, &tenant, EditRules { who, tenant: tenant.clone(), rules, edit }).await?;
    changed.warnings.extend(after_new_rules(&store.peers, &tenant).await);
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

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        if store.local.state.readiness.phase() != Phase::Ready {
            return Ok(None);
        }
        let Self { who, tenant, rules: given, edit } = self;
        let key = key_of(&who, &tenant, given.scope, given.name.as_deref())?;
        let writing = Writing::begin(store, &tenant).await?;
        let list: Option<Vec<String>> = writing.snapshot.get(&key.text()).and_then(|entry| entry.value());
        let list = match edit {
            Edit::Add => {
                check_rules(&given)?.check_meaning(&tenant)?;
                let is_closed = list.is_some()
                    || writing.snapshot.summary(&tenant).shared_lists > 0
                    || store.local.state.events.acl().has_file();
                if !is_closed && given.scope != RuleScope::Platform {
                    check_first(&given.rules)?;
                }
                let rules = added(list.unwrap_or_default(), &given.rules);
                check_whole(&given, rules.clone())?;
                Some(rules)
            }
            Edit::Remove => removed(list.unwrap_or_default(), &given.rules)?,
        };
        let entry = writing.snapshot.stamp(key, &list, clock::now());
        let unanswered = writing.commit(vec![entry]).await?;
        Ok(Some(RulesChanged { count: given.rules.len(), warnings: Vec::new(), unanswered }))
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

/// The first list denies all that it does not allow. Somebody who adds one `deny` does not mean that.
fn check_first(new: &[String]) -> Answer<()> {
    let is_meant = |line: &String| is_rule(line) && (!is_deny(line) || words(line) == ["deny", "all", "#"]);
    if new.iter().any(is_meant) {
        return Ok(());
    }
    let detail = "as the first rules, these would deny all other topics too. To deny only what they name, use \
                  --platform, or add 'allow all #' after them. To deny everything, add 'deny all #'";
    Err(Problem::conflict(detail).at("rules"))
}

/// Checks the list `whole`, to which the rules of `given` were added.
fn check_whole(given: &NewRules, whole: Vec<String>) -> Answer<()> {
    let whole = check_rules(&NewRules { rules: whole, ..given.clone() })?;
    for allow in given.rules.iter().filter(|line| !is_deny(line)).take(COMPARED_MAX) {
        if let Some(deny) = whole.deny_covering(allow) {
            let remedy = "remove that rule first, or put both in order with `bifroctl rules set`";
            let detail = format!("{allow:?} would have no effect, because {deny:?} comes before it: {remedy}");
            return Err(Problem::conflict(detail).at("rules"));
        }
    }
    Ok(())
}

/// Takes these lines out of a list. A mark goes with its rule.
fn without(list: Vec<String>, lines: &[String]) -> Vec<String> {
    let unwanted: HashSet<_> = lines.iter().filter(|line| !is_literal_mark(line)).map(|line| words(line)).collect();
    let mut kept: Vec<String> = Vec::new();
    for line in list {
        if unwanted.contains(&words(&line)) {
            kept.pop_if(|before| is_literal_mark(before));
        } else {
            kept.push(line);
        }
    }
    kept
}

/// The first matching rule decides. So a new `deny` comes first, and a new `allow` overrides no earlier `deny`.
fn added(list: Vec<String>, new: &[String]) -> Vec<String> {
    let mut list = without(list, new);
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
fn removed(list: Vec<String>, old: &[String]) -> Answer<Option<Vec<String>>> {
    let present: HashSet<_> = list.iter().map(|line| words(line)).collect();
    if let Some(missing) = old.iter().find(|line| !present.contains(&words(line))) {
        let detail = format!("the list has no rule {missing:?}, so nothing was removed: `bifroctl rules` shows it");
        return Err(Problem::not_found(detail).at("rules"));
    }
    let list = without(list, old);
    let is_needless = list.is_empty() && old.iter().all(|line| is_deny(line) || is_literal_mark(line));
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
            ("# literal;deny all *", "# literal;deny all a/*", "# literal;deny all a/*;# literal;deny all *"),
        ] {
            assert_eq!(added(lines(list), &lines(new)), lines(expected), "{list} + {new}");
        }
    }

    #[test]
    fn only_the_removal_of_a_deny_can_open_anything() {
        let left = |list, old| removed(lines(list), &lines(old)).map_err(|problem| problem.status);
        assert_eq!(left("deny all a;deny all b", "deny all  a"), Ok(Some(lines("deny all b"))));
        assert_eq!(left("deny all a", "deny all a"), Ok(None));
        assert_eq!(left("# literal;deny all *", "deny all *"), Ok(None));
        assert_eq!(left("allow all a", "allow all a"), Ok(Some(Vec::new())));
        assert_eq!(left("deny all a", "deny all a;deny all b"), Err(404));
    }
}

//! Checks lists of rules, and finds those that belong to a client.

use super::{Accounts, Record, sheet};
use crate::acl::{ClientRules, RuleList, RuleSource};
use bifro_api_types::Problem;
use bifro_api_types::rules::{NewRules, RuleScope};
use bifro_core::client::ClientInfo;

/// Bytes of one list of rules.
const LIST_BYTES_MAX: usize = 256 << 10;

/// Checks a list and its name.
///
/// # Errors
/// What is wrong with it.
pub fn check_rules(NewRules { scope, name, rules, .. }: &NewRules) -> Result<RuleList, Problem> {
    match (scope, name) {
        (RuleScope::Platform | RuleScope::Tenant, None) => {}
        (RuleScope::User, Some(name)) => sheet::check_name(name).map_err(|problem| problem.at("name"))?,
        (RuleScope::Role, Some(name)) => {
            sheet::check_role(name).map_err(|problem| Problem::invalid("name", problem))?
        }
        _ => return Err(Problem::invalid("name", "the scopes user and role need a name, and the others have none")),
    }
    if rules.iter().map(|line| line.len() + 1).sum::<usize>() > LIST_BYTES_MAX {
        let detail = format!("a list has at most {} KiB: use `%c`, `%u` and roles", LIST_BYTES_MAX >> 10);
        return Err(Problem::invalid("rules", detail));
    }
    RuleList::parse(String::new(), rules.clone())
        .map_err(|(line, problem)| Problem::invalid("rules", format!("line {line}: {problem}")))
}

/// Parses the rules of an entry. Rules that this release cannot read deny everything.
pub(super) fn list_of(entry: &Record, scope: RuleScope, name: &str) -> RuleList {
    let owner = match scope {
        RuleScope::Platform => "the platform's rules".to_owned(),
        RuleScope::User => format!("the rules of the user {name:?}"),
        RuleScope::Role => format!("the rules of the role {name:?}"),
        RuleScope::Tenant => "the tenant's rules".to_owned(),
    };
    let parsed = entry.value().and_then(|lines| RuleList::parse(owner.clone(), lines).ok());
    parsed.unwrap_or_else(|| {
        let owner = owner + ", which this release cannot read";
        RuleList::parse(owner, vec!["deny all #".to_owned()]).expect("that is a rule")
    })
}

impl RuleSource for Accounts {
    fn has_user(&self, client: &ClientInfo) -> bool {
        self.snapshot.load().user(&client.tenant, &client.user).is_some()
    }

    fn rules_of(&self, client: &ClientInfo) -> Option<ClientRules> {
        let (snapshot, tenant) = (self.snapshot.load(), &*client.tenant);
        let summary = Some(snapshot.summary(tenant)).filter(|summary| summary.lists > 0)?;
        let roles =
            (summary.shared_lists > 0).then(|| snapshot.user(tenant, &client.user)).flatten().map(|user| user.roles);
        let of_roles = roles.iter().flatten().map(|role| (RuleScope::Role, &**role));
        let scopes = [(RuleScope::User, &*client.user)].into_iter().chain(of_roles).chain([(RuleScope::Tenant, "")]);
        let own: Vec<_> = scopes.filter_map(|(scope, name)| snapshot.list(tenant, scope, name)).collect();
        let is_closed = !own.is_empty() || summary.shared_lists > 0;
        Some(ClientRules { platform: snapshot.list(tenant, RuleScope::Platform, ""), own, is_closed })
    }
}

//! `bifroctl rules` and `bifroctl access`.

use super::text::Column;
use super::{Done, Shell, flag};
use crate::error::CtlError;
use bifro_access::accounts::check_rules;
use bifro_access::auth::source;
use bifro_api_types::keys::route::Whoami;
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::rules::{AccessQuery, NewRules, RuleScope, Rules, RulesQuery, route};
use bifro_api_types::tenants::TenantQuery;
use bifro_events::logging::printable;
use bifro_transport::files;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// Bytes of a file of rules.
const FILE_BYTES_MAX: usize = 256 << 20;

const RULES: &[Column<Rules>] =
    &[("SCOPE", |row| json!(row.scope)), ("NAME", |row| json!(row.name)), ("RULES", |row| json!(row.rules.join("; ")))];

#[derive(Debug, Args)]
pub(crate) struct RulesArgs {
    #[command(subcommand)]
    command: Option<RulesCommand>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long, global = true)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct Whose {
    /// The rules of this user. Default: those of the whole tenant.
    #[arg(long)]
    user: Option<String>,
    /// The rules of this role.
    #[arg(long)]
    role: Option<String>,
    /// The platform's rules for the tenant. They come first, and the tenant's keys cannot change them.
    #[arg(long)]
    platform: bool,
}

#[derive(Debug, Args)]
struct Edit {
    #[command(flatten)]
    whose: Whose,
    /// The rules, each in quotes, such as 'deny publish user=meter-7 #'.
    #[arg(required = true)]
    rules: Vec<String>,
}

impl Edit {
    fn request(&self, tenant: Option<String>) -> Body<NewRules> {
        let (scope, name) = self.whose.scope_and_name();
        Body(NewRules { tenant, scope, name, rules: self.rules.clone() })
    }
}

#[derive(Debug, Subcommand)]
enum RulesCommand {
    /// List all rules of the tenant. This is the default.
    List,
    /// Replace one whole list of rules. The first rule that applies decides. `add` keeps the earlier rules.
    Set {
        #[command(flatten)]
        whose: Whose,
        /// The rules, each in quotes, such as 'allow publish devices/%u/#'.
        #[arg(required_unless_present = "file")]
        rules: Vec<String>,
        /// Read the rules from this file.
        #[arg(long, conflicts_with = "rules")]
        file: Option<PathBuf>,
    },
    /// Add rules to a list. With a `deny` among them they come first, and otherwise last.
    Add(Edit),
    /// Remove rules from a list, and keep the others.
    Remove(Edit),
    /// Delete one list of rules.
    Delete(Whose),
    /// Set all lists in a file, as `bifroctl rules --json` prints them. Other lists stay. --tenant overrides the
    /// tenant in the file.
    Import {
        /// The file.
        file: PathBuf,
    },
}

impl Whose {
    fn scope_and_name(&self) -> (RuleScope, Option<String>) {
        match (&self.user, &self.role) {
            (Some(user), _) => (RuleScope::User, Some(user.clone())),
            (_, Some(role)) => (RuleScope::Role, Some(role.clone())),
            _ => (if self.platform { RuleScope::Platform } else { RuleScope::Tenant }, None),
        }
    }
}

impl RulesArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let tenant = self.tenant.clone();
        let (changed, what) = match &self.command {
            None | Some(RulesCommand::List) => {
                return shell.list(route::ListRules, TenantQuery { tenant }, None, RULES);
            }
            Some(RulesCommand::Import { file }) => return import(shell, tenant.as_deref(), file),
            Some(RulesCommand::Set { whose, rules, file }) => {
                let (scope, name) = whose.scope_and_name();
                let text = file.as_ref().map(|file| files::read_text(file, FILE_BYTES_MAX)).transpose()?;
                let rules = text.map_or_else(|| rules.clone(), |text| text.lines().map(str::to_owned).collect());
                (shell.call(route::SetRules, Body(NewRules { tenant, scope, name, rules }))?, "rules set")
            }
            Some(RulesCommand::Add(edit)) => (shell.call(route::AddRules, edit.request(tenant))?, "rules added"),
            Some(RulesCommand::Remove(edit)) => {
                (shell.call(route::RemoveRules, edit.request(tenant))?, "rules removed")
            }
            Some(RulesCommand::Delete(whose)) => {
                let (scope, name) = whose.scope_and_name();
                (shell.call(route::DeleteRules, Query(RulesQuery { tenant, scope, name }))?, "lists deleted")
            }
        };
        changed.warnings.iter().for_each(|warning| shell.note(&printable(warning)));
        shell.report(&changed, &format!("{what}: {}", changed.count))
    }
}

fn import(shell: &mut Shell<'_, '_>, tenant: Option<&str>, file: &Path) -> Done {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct List {
        tenant: Option<String>,
        scope: RuleScope,
        name: Option<String>,
        rules: Vec<String>,
        #[serde(rename = "changed_at")]
        _changed_at: Option<IgnoredAny>,
    }
    let (own, mut lists, mut lines) = (shell.call(Whoami, Query(Nothing {}))?.tenant, Vec::new(), HashMap::new());
    for (number, line) in source::read_lines(file, FILE_BYTES_MAX)? {
        let here = |text: &str| printable(&format!("{}:{number}: {text}", file.display()));
        let refuse = |problem: String| CtlError::Usage(here(&problem) + "; nothing was imported");
        let List { tenant: named, scope, name, rules, .. } =
            serde_json::from_str(&line).map_err(|error| refuse(error.to_string()))?;
        let list = NewRules { tenant: tenant.map(str::to_owned).or(named).or(own.clone()), scope, name, rules };
        let owner = list.tenant.as_deref().unwrap_or(bifro_core::tenant::DEFAULT_TENANT);
        check_rules(&list)
            .and_then(|parsed| parsed.check_meaning(owner))
            .map_err(|problem| refuse(format!("{}: {}", problem.field.unwrap_or_default(), problem.detail)))?;
        if own.is_some() && list.tenant != own {
            return Err(refuse("this list is for another tenant than the key: name yours with --tenant".to_owned()));
        } else if let Some(first) = lines.insert((list.tenant.clone(), scope as u8, list.name.clone()), number) {
            return Err(refuse(format!("this list is in line {first} too: join them")));
        } else if own.is_some() && scope == RuleScope::Platform {
            shell.note(&here("skipped, because only a key for the whole cluster can set the platform's rules"));
        } else {
            lists.push(list);
        }
    }
    let count = lists.len();
    lists.into_iter().try_for_each(|list| shell.persist(route::SetRules, &Body(list)).map(drop))?;
    shell.report(&json!({ "count": count }), &format!("lists set: {count}"))
}

#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    #[command(subcommand)]
    command: AccessCommand,
}

#[derive(Debug, Subcommand)]
enum AccessCommand {
    /// Say whether a client may do something, and which rule decides. Exit code 4 if it may not.
    Check {
        /// What the client wants to do.
        #[arg(value_parser = ["publish", "subscribe"])]
        action: String,
        /// A topic, or a filter to subscribe to.
        topic: String,
        /// The tenant. Default: the key's, or `default`.
        #[arg(long)]
        tenant: Option<String>,
        /// The user, without its tenant. Default: an anonymous client.
        #[arg(long)]
        user: Option<String>,
        /// The client id. Default: the user.
        #[arg(long)]
        client: Option<String>,
        /// The IP address of the client.
        #[arg(long)]
        address: Option<String>,
    },
}

impl AccessArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let AccessCommand::Check { action, topic, tenant, user, client, address } = &self.command;
        let [tenant, user, client_id, address] = [tenant, user, client, address].map(Clone::clone);
        let query =
            AccessQuery { tenant, user, client_id, address, action: flag("action", action)?, topic: topic.clone() };
        let decision = shell.call(route::CheckAccess, Query(query))?;
        let verdict = match decision.allowed {
            true if decision.partly => "allowed in part",
            true => "allowed",
            false => "denied",
        };
        let doubt =
            decision.unknown.as_deref().map_or_default(|why| format!("\nunknown after a login: {}", printable(why)));
        shell.report(&decision, &format!("{verdict}: {}{doubt}", printable(&decision.decided_by)))?;
        let denied = CtlError::Problem { status: 403, detail: format!("the client may not {action}") };
        decision.allowed.ok_or(denied)
    }
}

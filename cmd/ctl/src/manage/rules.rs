//! `bifroctl rules` and `bifroctl access`.

use super::text::Column;
use super::{Done, Shell, flag};
use crate::error::CtlError;
use bifro_api_types::request::{Body, Query};
use bifro_api_types::rules::{AccessQuery, NewRules, RuleScope, Rules, RulesQuery, route};
use bifro_api_types::tenants::TenantQuery;
use bifro_node::accounts::check_rules;
use bifro_node::auth::source;
use bifro_node::logging::printable;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;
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

#[derive(Debug, Subcommand)]
enum RulesCommand {
    /// List all rules of the tenant. This is the default.
    List,
    /// Replace one list of rules. The first rule that applies decides.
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
    /// Delete one list of rules.
    Delete(Whose),
    /// Set all lists in a file, as `bifroctl rules --json` prints them. Other lists stay.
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
        match &self.command {
            None | Some(RulesCommand::List) => shell.list(route::ListRules, TenantQuery { tenant }, None, RULES),
            Some(RulesCommand::Set { whose, rules, file }) => {
                let (scope, name) = whose.scope_and_name();
                let text = file.as_ref().map(|file| source::read_text(file, FILE_BYTES_MAX)).transpose()?;
                let rules = text.map_or_else(|| rules.clone(), |text| text.lines().map(str::to_owned).collect());
                shell.change(route::SetRules, Body(NewRules { tenant, scope, name, rules }), "rules set")
            }
            Some(RulesCommand::Delete(whose)) => {
                let (scope, name) = whose.scope_and_name();
                shell.change(route::DeleteRules, Query(RulesQuery { tenant, scope, name }), "lists deleted")
            }
            Some(RulesCommand::Import { file }) => import(shell, tenant.as_deref(), file),
        }
    }
}

fn import(shell: &mut Shell<'_, '_>, tenant: Option<&str>, file: &Path) -> Done {
    #[derive(Deserialize)]
    struct List {
        scope: RuleScope,
        name: Option<String>,
        rules: Vec<String>,
    }
    let mut lists = Vec::new();
    for (number, line) in source::read_lines(file, FILE_BYTES_MAX)? {
        let refuse = |problem| {
            CtlError::Usage(printable(&format!("{}:{number}: {problem}; nothing was imported", file.display())))
        };
        let List { scope, name, rules } = serde_json::from_str(&line).map_err(|error| refuse(error.to_string()))?;
        let list = NewRules { tenant: tenant.map(str::to_owned), scope, name, rules };
        check_rules(&list)
            .map_err(|problem| refuse(format!("{}: {}", problem.field.unwrap_or_default(), problem.detail)))?;
        lists.push(list);
    }
    // Only a key for the whole cluster may set that list, so it comes before any change.
    lists.sort_by_key(|list| list.scope != RuleScope::Platform);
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
        shell.report(&decision, &format!("{verdict}: {}", printable(&decision.decided_by)))?;
        let denied = CtlError::Problem { status: 403, detail: format!("the client may not {action}") };
        decision.allowed.then_some(()).ok_or(denied)
    }
}

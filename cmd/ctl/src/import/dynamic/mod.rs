//! Translates mosquitto's dynamic security plugin into files for `bifroctl users import` and `bifroctl rules import`.
//!
//! A user gets its own roles and then those of its groups, in the order in which mosquitto checks them. The tenant's
//! list has the rules for anonymous clients and the default access.

mod file;
mod rules;

use self::file::{Client, Document, Group, Link, Source};
use self::rules::{Placeholders, RoleAcls, Rules};
use super::acl::quote;
use super::report::{Location, Report};
use bifro_access::accounts::{check_rules, sheet};
use bifro_access::auth::LoadError;
use bifro_api_types::rules::{NewRules, RuleScope};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

/// Bytes of a role's name. The node allows 128, which leaves room for a number that makes the name unique.
const ROLE_BYTES_MAX: usize = 112;

const HEADER: [&str; 4] = ["user", "password_hash", "roles", "disabled"];

const IMPORTED: &str = "dynamic security is imported into users.csv and rules.jsonl; here a client is refused if it \
                        may not publish its will, and subscribeLiteral also allows narrower filters; check clients \
                        that have these";
const PARTIAL: &str = "a subscription is accepted if some of its topics are readable, and gets only those; to refuse \
                       it, set partial_subscription_enabled = false";
const UNSUBSCRIBE: &str = "defaultACLAccess forbids unsubscribing, but here every client may unsubscribe; check that \
                           no client relies on the ban";
const DEFAULTS: &str = "defaultACLAccess is imported without `$` topics other than $SYS; add rules to the tenant's \
                        list for those that clients need";
const BOUND: &str = "with another client id they can connect, but can neither publish nor subscribe. Their rules are \
                     copied from their roles; change them with `bifroctl rules set --user`";

/// The plugin as a listener uses it.
#[derive(Clone, Debug)]
pub(super) struct Plugin {
    /// The line that names the file.
    pub(super) at: Location,
    pub(super) file: PathBuf,
}

/// What takes the place of the plugin.
pub(super) struct Accounts {
    /// The text of users.csv.
    pub(super) users: String,
    /// The text of rules.jsonl.
    pub(super) rules: String,
    /// Whether a user who is not in the file may do anything.
    pub(super) allows_by_default: bool,
    /// Whether some user is bound to a client id.
    pub(super) binds_client_ids: bool,
    /// Whether mosquitto may accept a filter of which only some topics are delivered.
    pub(super) partial_subscriptions: bool,
}

pub(super) fn translate(plugin: &Plugin, user_is_client_id: bool, report: &mut Report) -> Result<Accounts, LoadError> {
    let source = Source::read(&plugin.file)?;
    let document = source.parse()?;
    let mut out = Translation::new(&source, &document, user_is_client_id, report)?;
    let mut groups = HashMap::<_, Vec<_>>::new();
    for group in &document.groups {
        group.clients.iter().for_each(|member| groups.entry(&member.name).or_default().push((member, group)));
    }
    let mut users = sheet::row(&HEADER);
    for client in &document.clients {
        users.extend(out.user(client, groups.remove(&client.username.text).unwrap_or_default()));
    }
    let allows_by_default = out.tenant(&plugin.at);
    let defaults = document.defaults;
    let partial_subscriptions = !defaults.receive || out.roles.values().any(|role| role.acls.limits_receiving());
    let Translation { lists, bound, .. } = out;
    let notes = [
        (true, IMPORTED),
        (partial_subscriptions, PARTIAL),
        (!defaults.unsubscribe, UNSUBSCRIBE),
        (allows_by_default, DEFAULTS),
    ];
    notes.iter().filter(|(applies, _)| *applies).for_each(|(_, note)| report.note(&plugin.at, *note));
    if let Some(first) = bound.first() {
        report.note(first, format!("users with a clientid ({}, the first is here): {BOUND}", bound.len()));
    }
    let binds_client_ids = !bound.is_empty();
    Ok(Accounts { users, rules: lists, allows_by_default, binds_client_ids, partial_subscriptions })
}

/// A role of the file.
struct Role {
    /// Its name on the node.
    name: String,
    acls: RoleAcls,
    /// The rules of a user who has only this role.
    rules: Rules,
}

struct Translation<'t> {
    source: &'t Source,
    document: &'t Document,
    user_is_client_id: bool,
    report: &'t mut Report,
    roles: BTreeMap<&'t str, Role>,
    /// The names of all roles on the node.
    names: HashSet<String>,
    /// The cell `roles` for each sequence of mosquitto's roles.
    cells: HashMap<Vec<&'t str>, String>,
    /// The users that are bound to a client id.
    bound: Vec<Location>,
    /// The lines of rules.jsonl.
    lists: String,
}

impl<'t> Translation<'t> {
    fn new(
        source: &'t Source,
        document: &'t Document,
        user_is_client_id: bool,
        report: &'t mut Report,
    ) -> Result<Self, LoadError> {
        let placeholders = match document.has_placeholders() {
            false => Placeholders::Literal,
            true if user_is_client_id => Placeholders::BothForUser,
            true => Placeholders::Replaced,
        };
        let (roles, names, cells, bound, lists) = Default::default();
        let mut out = Self { source, document, user_is_client_id, report, roles, names, cells, bound, lists };
        for role in &document.roles {
            let (at, acls) = (source.at(&role.rolename), RoleAcls::read(role, source, placeholders, out.report)?);
            let rules = Rules::of_roles(&[&acls], document.defaults, out.report);
            let name = out.add_role(&role.rolename.text, &rules, &at);
            if name != role.rolename.text {
                out.report.note(&at, format!("role renamed to {name:?}: its name is not valid here, or is taken"));
            }
            out.roles.insert(&role.rolename.text, Role { name, acls, rules });
        }
        Ok(out)
    }

    /// Writes the list of a role, and returns the name that the role gets.
    fn add_role(&mut self, wanted: &str, rules: &Rules, at: &Location) -> String {
        let mut stem = wanted.replace(sheet::is_forbidden_in_role, "_");
        stem.truncate(stem.floor_char_boundary(ROLE_BYTES_MAX));
        let (mut name, mut number) = (stem.clone(), 1);
        while name.is_empty() || !self.names.insert(name.clone()) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        self.add_list(RuleScope::Role, Some(&name), rules.render(""), at);
        name
    }

    fn add_list(&mut self, scope: RuleScope, name: Option<&str>, rules: Vec<String>, at: &Location) {
        let mut list = NewRules { tenant: None, scope, name: name.map(str::to_owned), rules };
        if let Err(problem) = check_rules(&list) {
            let advice = "shorten or correct the ACLs and import again";
            self.report.note(at, format!("rules replaced with `deny all #`: {}; {advice}", problem.detail));
            list.rules = vec!["deny all #".to_owned()];
        }
        if !list.rules.is_empty() {
            let [scope, name, rules] = [json!(scope), json!(name), json!(list.rules)];
            self.lists += &format!("{{\"scope\":{scope},\"name\":{name},\"rules\":{rules}}}\n");
        }
    }

    /// The roles in these lists, in the order in which mosquitto checks them. It ignores those that do not exist.
    fn sequence(&self, lists: impl Iterator<Item = &'t Vec<Link>>) -> Vec<&'t str> {
        let (mut sequence, mut seen) = (Vec::new(), HashSet::new());
        for list in lists {
            let mut links: Vec<_> = list.iter().filter(|link| seen.insert(&link.name)).collect();
            bifro_core::sort::by_key(&mut links, |link| (Reverse(link.priority()), &link.name));
            sequence.extend(links.iter().map(|link| &*link.name).filter(|name| self.roles.contains_key(name)));
        }
        sequence
    }

    fn rules_of(&mut self, sequence: &[&str]) -> Rules {
        let acls: Vec<_> = sequence.iter().map(|name| &self.roles[name].acls).collect();
        Rules::of_roles(&acls, self.document.defaults, self.report)
    }

    /// All rules for the clients that meet `condition`, and a deny for the clients that meet `closing`.
    fn closed_rules(&mut self, sequence: &[&str], condition: &str, closing: &str, at: &Location) -> Vec<String> {
        let lists = [&self.rules_of(sequence), &Rules::of_defaults(self.document.defaults, at)];
        let mut lines = Rules::chain(&lists, self.report).render(condition);
        lines.extend(super::acl::marked(format!("deny all {closing}#")));
        lines
    }

    /// The user's row in the table, unless the user is left out.
    fn user(&mut self, client: &'t Client, mut groups: Vec<(&'t Link, &'t Group)>) -> Option<String> {
        let (name, at) = (&client.username.text, self.source.at(&client.username));
        let checked = sheet::check_name(name).map_err(|problem| problem.detail);
        if let Err(problem) = checked.and_then(|()| try_table(&["user"], &[name])) {
            self.report.note(&at, format!("user {name:?} left out: {problem}; add it under another name"));
            return None;
        }
        if name.contains('/') {
            self.report.note(&at, format!("user {name:?} has a '/': set `tenant = \"default\"` on its listener"));
        }
        let hash = hash_of(client).unwrap_or_else(|problem| {
            let advice = "set one with `bifroctl users password` if the user needs it";
            self.report.note(&at, format!("user {name:?} gets no password: {problem}; {advice}"));
            // The table needs a hash. Nobody can find a password whose SHA-512 is zero.
            format!("$6${}${}", "A".repeat(16), "A".repeat(86))
        });
        bifro_core::sort::by_key(&mut groups, |(member, group)| (Reverse(member.priority()), &group.groupname.text));
        let sequence = self.sequence([&client.roles].into_iter().chain(groups.iter().map(|(_, group)| &group.roles)));
        let (mut disabled, mut roles) = (client.disabled, String::new());
        match &client.clientid {
            Some(id) if !self.user_is_client_id => {
                // No condition says "another client id", so the user's own list must have all its rules.
                let rules = self.closed_rules(&sequence, &format!("client={} ", quote(&id.text)), "", &at);
                self.add_list(RuleScope::User, Some(name), rules, &at);
                self.bound.push(self.source.at(id));
            }
            id => {
                // mosquitto compares the id after it has replaced it with the user name.
                disabled |= id.as_ref().is_some_and(|id| id.text != *name);
                roles = self.cell(sequence, &at);
            }
        }
        Some(sheet::row(&[name.as_str(), &hash, &roles, if disabled { "yes" } else { "no" }]))
    }

    /// The roles of a user on the node: the same as in mosquitto if their lists give the same rules, or a new role.
    fn cell(&mut self, sequence: Vec<&'t str>, at: &Location) -> String {
        if let Some(cell) = self.cells.get(&sequence) {
            return cell.clone();
        }
        let rules = self.rules_of(&sequence);
        // Only for the note if a ban hides a default for `$` topics.
        Rules::chain(&[&rules, &Rules::of_defaults(self.document.defaults, at)], self.report);
        let (names, lists): (Vec<_>, Vec<_>) =
            sequence.iter().map(|name| &self.roles[name]).map(|role| (role.name.as_str(), &role.rules)).unzip();
        let mut cell = names.join(" ");
        let is_same = Rules::chain(&lists, &mut Report::default()).render("") == rules.render("");
        if !is_same || try_table(&["user", "roles"], &["name", &cell]).is_err() {
            let cause = if is_same { "are too many" } else { "limit each other's subscriptions" };
            cell = self.add_role(&names.join("+"), &rules, at);
            let outcome = format!("so users with these roles get the new role {cell:?} instead");
            self.report.note(at, format!("the roles of this user {cause}, {outcome}; make later changes there too"));
        }
        self.cells.insert(sequence, cell.clone());
        cell
    }

    /// Writes the tenant's list. Returns whether it allows anything to users without roles.
    fn tenant(&mut self, at: &Location) -> bool {
        let Document { groups, anonymous_group, defaults, .. } = self.document;
        let mut lines = Vec::new();
        if let Some(group) = groups.iter().find(|group| Some(&group.groupname.text) == anonymous_group.as_ref()) {
            let (sequence, anonymous) = (self.sequence([&group.roles].into_iter()), "user=\"\" ");
            lines = self.closed_rules(&sequence, anonymous, anonymous, at);
        }
        let defaults = Rules::of_defaults(*defaults, at).render("");
        let allows = !defaults.is_empty();
        self.add_list(RuleScope::Tenant, None, [lines, defaults].concat(), at);
        allows
    }
}

fn hash_of(client: &Client) -> Result<String, String> {
    let hash = client.hash().filter(|hash| ["$6$", "$7$", "$argon2id$"].iter().any(|start| hash.starts_with(start)));
    let hash = hash.ok_or("it has no hash that mosquitto accepts")?;
    try_table(&["user", "password_hash"], &["name", &hash]).map(|()| hash)
}

/// Checks a row in the same way as `bifroctl users import`.
fn try_table(header: &[&str], row: &[&str]) -> Result<(), String> {
    let table = sheet::row(header) + &sheet::row(row);
    sheet::read(table.into_bytes(), sheet::Options::default()).map(drop).map_err(|error| error.problem)
}

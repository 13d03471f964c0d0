//! The lists of rules that the management API keeps. They have the language of the rule file.

use super::file::RuleFile;
use bifro_core::client::ClientInfo;
use std::fmt;
use std::sync::Arc;

/// The rules of a user, a role or a tenant.
#[derive(Debug)]
pub struct RuleList {
    pub(super) rules: RuleFile,
    /// Whose they are, for messages.
    owner: String,
    lines: Vec<String>,
}

impl RuleList {
    /// Fails with the number of the first line that is no rule, and the reason.
    pub(crate) fn parse(owner: String, lines: Vec<String>) -> Result<Self, (usize, String)> {
        let mut rules = RuleFile::default();
        for (number, line) in (1..).zip(lines.iter().map(|line| line.trim())) {
            if line.contains('\n') {
                return Err((number, "it has a line break: give each rule as a string of its own".to_owned()));
            } else if !line.is_empty() && !line.starts_with('#') {
                rules.add(number, line).map_err(|problem| (number, problem))?;
            }
        }
        Ok(Self { rules, owner, lines })
    }

    pub fn len(&self) -> usize {
        self.rules.len()
    }

    /// Names the rules that are valid, but probably mistaken.
    pub fn warnings(&self, tenant: &str) -> Vec<String> {
        let why = "this rule may never apply: it is for another tenant";
        let others = self.rules.strangers(|named| named == tenant).map(|(line, _)| (line, why.to_owned()));
        self.rules.warnings().chain(others).map(|(line, why)| format!("line {line}: {why}")).collect()
    }

    pub(super) fn describe(&self, place: u32) -> String {
        let number = self.rules.line_of(place);
        format!("{}, line {number}: {}", self.owner, self.lines[number - 1].trim())
    }
}

/// The lists that concern one client.
#[derive(Debug, Default)]
pub struct ClientRules {
    pub(crate) platform: Option<Arc<RuleList>>,
    /// Those that the tenant can change, in the order in which they are checked.
    pub(crate) own: Vec<Arc<RuleList>>,
    /// What no rule allows is denied.
    pub(crate) is_closed: bool,
}

/// Where the lists are. It answers from memory.
pub trait RuleSource: Send + Sync + fmt::Debug {
    /// `None` if the client's tenant has no lists.
    fn rules_of(&self, client: &ClientInfo) -> Option<ClientRules>;

    /// Whether the management API keeps the client's user.
    fn has_user(&self, client: &ClientInfo) -> bool;
}

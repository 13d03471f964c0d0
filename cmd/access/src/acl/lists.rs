//! The lists of rules that the management API keeps. They have the language of the rule file.

use super::file::RuleFile;
use bifro_api_types::Problem;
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

    /// Refuses rules that are valid, but probably mistaken.
    pub fn check_meaning(&self, tenant: &str) -> Result<(), Problem> {
        let mistake = self.rules.mistake(&self.lines, Some(tenant));
        mistake.map_or(Ok(()), |(line, why)| Err(Problem::invalid("rules", format!("line {line}: {why}"))))
    }

    /// An earlier `deny` that leaves `allow`, a line of this list, nothing to allow.
    pub fn deny_covering(&self, allow: &str) -> Option<&str> {
        let line = self.rules.deny_covering(self.lines.iter().position(|line| line == allow)? + 1)?;
        Some(self.lines[line - 1].trim())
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

//! `bifroctl range`: ranges with their leaders and replicas, through the admin endpoint of any node.

use super::Console;
use super::cluster::{self, check_answered, print, ranges};
use super::endpoint::{Admin, View};
use super::error::CtlError;
use super::node::parse_node_id;
use bifro_api_types::ranges::{Leaderless, Leadership, RangePage, RangesPage, Recovery, route};
use bifro_api_types::request::Body;
use bifro_core::ids::{RangeId, RangeKind};
use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub(crate) enum RangeCommand {
    /// Show all ranges with leader, voters and health.
    List {
        /// Only ranges with a replica on this node.
        #[arg(long)]
        node: Option<String>,
        /// Only ranges of this kind.
        #[arg(long, value_enum)]
        kind: Option<Kind>,
        #[command(flatten)]
        from: View,
    },
    /// Show one range with its replicas.
    Show {
        /// As `bifroctl range list` names it: inbox:7.
        range: String,
        #[command(flatten)]
        from: View,
    },
    /// Transfer the leadership of a range to another voter. It stays there until a node joins or leaves.
    Lead {
        /// As `bifroctl range list` names it: inbox:7.
        range: String,
        /// Id of the node, as `bifroctl cluster` shows it.
        #[arg(long)]
        node: String,
        #[command(flatten)]
        admin: Admin,
    },
    /// Recover a range that has permanently lost a majority of its replicas, from the newest remaining one. First
    /// remove the lost nodes with `bifroctl node remove --lost`.
    Recover {
        /// As `bifroctl range list` names it: inbox:7.
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        range: Option<String>,
        /// All ranges that have lost their majority.
        #[arg(long)]
        all: bool,
        /// Accept the loss of acknowledged data that only the lost replicas had.
        #[arg(long, required = true)]
        accept_loss: bool,
        #[command(flatten)]
        admin: Admin,
    },
}

/// What a range stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Persistent sessions.
    Inbox,
    /// Retained messages.
    Retain,
}

impl RangeCommand {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match self {
            Self::List { node, kind, from } => {
                let node = node.as_deref().map(parse_node_id).transpose()?;
                let mut page = ranges(&from.admin)?;
                page.ranges.retain(|range| {
                    let is_of_kind = kind.is_none_or(|kind| range.kind == kind.name());
                    is_of_kind && node.as_ref().is_none_or(|node| range.replicas.iter().any(|one| one.node == *node))
                });
                show(console, from, &page, table)
            }
            Self::Show { range, from } => {
                let name = parse_range(range)?;
                let mut page = ranges(&from.admin)?;
                page.ranges.retain(|range| range.range == name);
                if page.ranges.is_empty() {
                    let silent = if page.silent.is_empty() { "" } else { " that answers" };
                    return Err(CtlError::NotFound(format!("no node{silent} has a replica of {name}")));
                }
                show(console, from, &page, details)
            }
            Self::Lead { range, node, admin } => {
                let leadership = Leadership { range: parse_range(range)?, node: parse_node_id(node)? };
                print(console, &admin.command(route::LeadRange, &Body(leadership))?)
            }
            Self::Recover { range, accept_loss, admin, .. } => {
                let range = range.as_deref().map_or(Ok("all".to_owned()), parse_range)?;
                let recovery = Recovery { range, accept_loss: *accept_loss };
                print(console, &admin.command(route::RecoverRange, &Body(recovery))?)
            }
        }
    }
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Inbox => RangeKind::Inbox.name(),
            Self::Retain => RangeKind::Retain.name(),
        }
    }
}

fn show(
    console: &mut Console<'_>,
    view: &View,
    page: &RangesPage,
    text: fn(&RangesPage) -> String,
) -> Result<(), CtlError> {
    let shown = if view.json {
        serde_json::to_string(page).expect("strings and numbers are JSON") + "\n"
    } else {
        let silent: String = page.silent.iter().map(|node| format!("{node} does not answer\n")).collect();
        text(page) + &silent
    };
    print(console, &shown)?;
    check_answered(&cluster::page(&view.admin)?, &page.silent)
}

/// Validates a range name and returns its canonical form.
fn parse_range(range: &str) -> Result<String, CtlError> {
    let wrong = |_| CtlError::Usage(format!("{range:?} is not a range: `bifroctl range list` shows them"));
    range.parse().map(|range: RangeId| range.to_string()).map_err(wrong)
}

fn table(page: &RangesPage) -> String {
    let mut text = line(["RANGE", "LEADER", "TERM", "COMMITTED", "SESSIONS", "MESSAGES", "VOTERS"], "HEALTH");
    for range in &page.ranges {
        let (leader, voters) = (range.leader.as_deref().unwrap_or("-"), voters(range));
        let [term, committed, sessions, messages] =
            [Some(range.term), Some(range.committed), range.sessions, range.messages].map(count);
        text += &line([&range.range, leader, &term, &committed, &sessions, &messages, &voters], &range.health);
    }
    text + &page.leaderless.as_ref().map_or_default(outage)
}

/// Sums up the ranges without a leader, of the whole cluster.
fn outage(Leaderless { ranges, for_s, sessions }: &Leaderless) -> String {
    let sessions = sessions.map_or_else(|| "an unknown number of".to_owned(), |count| format!("about {count}"));
    format!("without a leader for up to {for_s} s, with {sessions} sessions: {}\n", ranges.join(", "))
}

fn count(of: Option<u64>) -> String {
    of.map_or_else(|| "-".to_owned(), |count| count.to_string())
}

/// The voters, then the learners marked with `+`.
fn voters(range: &RangePage) -> String {
    let learners: String = range.learners.iter().map(|node| format!(",+{node}")).collect();
    range.voters.join(",") + &learners
}

fn line([range, leader, term, committed, sessions, messages, voters]: [&str; 7], health: &str) -> String {
    format!("{range:<12} {leader:<22} {term:>6} {committed:>10} {sessions:>8} {messages:>9}  {voters:<65} {health}\n")
}

fn details(page: &RangesPage) -> String {
    let mut text = String::new();
    for range in &page.ranges {
        text += &format!(
            "range      {}\nleader     {}\nterm       {}\ncommitted  {}\nvoters     {}\n",
            range.range,
            range.leader.as_deref().unwrap_or("nobody"),
            range.term,
            range.committed,
            range.voters.join(" ")
        );
        for (what, nodes) in [("leaving", &range.outgoing), ("learners", &range.learners)] {
            if !nodes.is_empty() {
                text += &format!("{what:<10} {}\n", nodes.join(" "));
            }
        }
        if let (Some(messages), Some(bytes)) = (range.messages, range.bytes) {
            let sessions = range.sessions.map_or_else(String::new, |sessions| format!("{sessions} sessions, "));
            text += &format!("holds      {sessions}{messages} messages of {bytes} bytes\n");
        }
        text += &format!("health     {}\n\n", range.health);
        text += &replica_line(["REPLICA", "ROLE", "TERM", "LAST", "COMMITTED", "APPLIED", "LOG", "BEHIND"]);
        for one in &range.replicas {
            text += &replica_line([
                &one.node,
                &one.role,
                &one.term.to_string(),
                &format!("{}.{}", one.last.0, one.last.1),
                &one.committed.to_string(),
                &one.applied.to_string(),
                &one.log_entries.to_string(),
                &if one.refilling { "refill".to_owned() } else { count(one.behind) },
            ]);
        }
    }
    text
}

fn replica_line([node, role, term, last, committed, applied, log, behind]: [&str; 8]) -> String {
    format!("{node:<22} {role:<8} {term:>6} {last:>14} {committed:>10} {applied:>10} {log:>8} {behind:>8}\n")
}

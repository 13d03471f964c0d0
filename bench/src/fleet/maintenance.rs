//! The verdict of `--maintenance`: clients of nodes in service must notice nothing.

use super::ledger::{Group, Noticed};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

/// What these clients have noticed.
#[derive(Debug, Default, Serialize)]
pub(super) struct Maintenance {
    /// Otherwise it is only shown.
    #[serde(skip)]
    pub(super) is_judged: bool,
    pub(super) wait_max_s: f64,
    pub(super) disconnects: u64,
    /// Each event, with the packets that were due from its start until the next event.
    pub(super) events: Vec<(String, BTreeMap<Group, Noticed>)>,
    /// The whole run.
    pub(super) groups: BTreeMap<Group, Noticed>,
}

impl Maintenance {
    pub(super) fn is_good(&self) -> bool {
        !self.is_judged
            || self.disconnects == 0 && self.groups.values().all(|noticed| noticed.checked > 0 && self.allows(noticed))
    }

    fn allows(&self, noticed: &Noticed) -> bool {
        let Noticed { lost, duplicates, reordered, refused, longest_wait_s, .. } = *noticed;
        lost + duplicates + reordered + refused == 0 && longest_wait_s <= self.wait_max_s
    }
}

impl Display for Maintenance {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nclients of nodes in service; ! marks a fault, or a wait above {} s", self.wait_max_s)?;
        write!(f, "longest wait, s   ")?;
        self.events.iter().try_for_each(|(event, _)| write!(f, "{event:>9} "))?;
        for group in self.groups.keys() {
            write!(f, "\n{:<18}", group.name())?;
            for (event, groups) in &self.events {
                let (width, mark) = (event.len().max(9), if self.allows(&groups[group]) { ' ' } else { '!' });
                write!(f, "{:>width$.2}{mark}", groups[group].longest_wait_s)?;
            }
        }
        let names = ["checked", "lost", "duplicates", "reordered", "refused", "longest, s", "at, s"];
        writeln!(f, "\n\n{:<18}{}", "packets", names.map(|name| format!("{name:>12}")).concat())?;
        for (group, it) in &self.groups {
            let counts =
                [it.checked, it.lost, it.duplicates, it.reordered, it.refused].map(|count| format!("{count:>12}"));
            writeln!(f, "{:<18}{}{:>12.2}{:>12.1}", group.name(), counts.concat(), it.longest_wait_s, it.longest_at_s)?;
        }
        writeln!(f, "disconnects: {}", self.disconnects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_a_client_notices_fails_the_run() {
        let is_good = |noticed, disconnects| {
            Maintenance {
                is_judged: true,
                wait_max_s: 0.5,
                disconnects,
                events: Vec::new(),
                groups: [(Group::Qos0, noticed)].into(),
            }
            .is_good()
        };
        let good = Noticed { checked: 9, longest_wait_s: 0.5, ..Noticed::default() };
        assert!(is_good(good, 0) && !is_good(good, 1));
        for bad in [
            Noticed { checked: 0, ..good },
            Noticed { lost: 1, ..good },
            Noticed { duplicates: 1, ..good },
            Noticed { reordered: 1, ..good },
            Noticed { refused: 1, ..good },
            Noticed { longest_wait_s: 0.51, ..good },
        ] {
            assert!(!is_good(bad, 0), "{bad:?}");
        }
    }
}

//! The [`FeatureLevel`] of each member. Levels are kept in [records](crate::records).
//!
//! | record | text | meaning |
//! |---|---|---|
//! | of a node | `… level=8` | Its level. It falls when the node goes back to the previous release. |
//! | `absent/ID` | `level=6` | The node is down, and may return with this level. This outlasts the member table. |
//! | `upgrade` | `level=8` | All members have reached this level, so the previous release is refused. |

use crate::member::{Announcement, Member, Status};
use crate::message::Report;
use crate::records::{Key, Record};
use crate::swim::{Peer, Swim};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::version::{FeatureLevel, Levels};
use litemap::LiteMap;

const ABSENT: &str = "absent/";
const UPGRADE: &str = "upgrade";
const LEVEL: &str = "level=";

fn text_of(level: FeatureLevel) -> String {
    format!("{LEVEL}{}", level.0)
}

fn level_in(text: &str) -> FeatureLevel {
    let number = text.split(' ').find_map(|field| field.strip_prefix(LEVEL)?.parse().ok());
    number.map_or(FeatureLevel::UNKNOWN, FeatureLevel)
}

/// Reads a record `absent/ID`.
fn absence(key: &Key, text: &str) -> Option<(NodeId, FeatureLevel)> {
    let Key::Shared(key) = key else { return None };
    let id = key.strip_prefix(ABSENT).filter(|_| !text.is_empty())?.parse().ok()?;
    Some((NodeId(id), level_in(text)))
}

fn absence_key(id: NodeId) -> Key {
    Key::Shared(format!("{ABSENT}{}", id.0))
}

impl Announcement {
    /// Whether a node with this status runs, or may come back with its data. Then its release matters.
    pub const fn remains(&self, status: Status) -> bool {
        match status {
            Status::Alive | Status::Suspect => true,
            Status::Left if self.duties.is_draining => false,
            Status::Dead | Status::Left => !self.duties.roles.has(Roles::VOLATILE),
            Status::Removed => false,
        }
    }
}

/// The levels in a snapshot of the membership.
pub fn levels(me: NodeId, members: &[Member], unseen: &[Peer], records: &[Record]) -> Levels {
    let texts: LiteMap<_, _> = records.iter().map(|record| (&record.key, &*record.text)).collect();
    let level_at = |key| level_in(texts.get(&key).unwrap_or(&""));
    let mut levels: LiteMap<_, _> = texts.iter().filter_map(|(key, text)| absence(key, text)).collect();
    let known = members.iter().map(|member| member.announcement.id).chain(unseen.iter().map(|peer| peer.id));
    levels.extend(known.chain([me]).map(|id| (id, level_at(Key::Node(id)))));
    for gone in members.iter().filter(|member| !member.announcement.remains(member.status)) {
        levels.remove(&gone.announcement.id);
    }
    Levels::new(levels, level_at(Key::Shared(UPGRADE.into())) >= FeatureLevel::NEWEST)
}

impl Swim {
    /// Writes this node's record. Membership does not interpret `place`, and leaves it out if it is too long.
    pub fn describe(&mut self, place: &str, level: FeatureLevel) {
        let (key, level) = (Key::Node(self.me.id), text_of(level));
        if !self.put_record(key.clone(), format!("{level} {place}")) {
            self.put_record(key, level);
        }
    }

    /// Records for all nodes that every member has the newest level. Returns false if there is no room for that.
    pub fn finish_upgrade(&mut self) -> bool {
        self.is_upgrade_finished() || self.put_record(Key::Shared(UPGRADE.into()), text_of(FeatureLevel::NEWEST))
    }

    /// Whether any node has [finished the upgrade](Self::finish_upgrade).
    pub fn is_upgrade_finished(&self) -> bool {
        level_in(self.records.text(&Key::Shared(UPGRADE.into()))) >= FeatureLevel::NEWEST
    }

    /// A cluster that this release has founded needs no operator to finish an upgrade. All founders must be known,
    /// because a new node also sees only new levels until it meets the others.
    pub fn finish_founding(&mut self, founders: &[NodeId]) {
        if self.is_upgrade_finished() || founders.is_empty() {
            return;
        }
        if founders.iter().all(|id| *id == self.me.id || self.members.contains_key(id))
            && self.levels().behind().next().is_none()
        {
            self.finish_upgrade();
        }
    }

    pub(crate) fn levels(&self) -> Levels {
        let (members, unseen) = (Vec::from_iter(self.members().cloned()), Vec::from_iter(self.unseen().copied()));
        levels(self.me.id, &members, &unseen, &self.records())
    }

    fn level_of(&self, id: NodeId) -> FeatureLevel {
        level_in(self.records.text(&Key::Node(id)))
    }

    /// The nodes in a peer's table that went down before this process could meet them, and may return.
    pub(crate) fn unmet_absentees(&self, reports: &[Report]) -> Vec<NodeId> {
        let absent = reports.iter().filter(|row| !row.status.is_present() && row.announcement.remains(row.status));
        absent.map(|row| row.announcement.id).filter(|&id| id != self.me.id && self.member(id).is_none()).collect()
    }

    /// Records the level of a node that is down and may return, unless that level holds nothing back.
    pub(crate) fn note_absence(&mut self, id: NodeId) {
        let level = self.level_of(id);
        if level < FeatureLevel::NEWEST && self.level_of(self.me.id) > FeatureLevel::UNKNOWN {
            self.put_record(absence_key(id), text_of(level));
        }
    }

    /// Deletes the records of absent nodes that have since risen, or are gone for good.
    pub(crate) fn forget_absences(&mut self) {
        let is_gone = |id| self.member(id).is_some_and(|member| !member.announcement.remains(member.status));
        let noted = self.records.texts().filter_map(|(key, text)| absence(key, text));
        for (id, _) in Vec::from_iter(noted.filter(|&(id, level)| self.level_of(id) > level || is_gone(id))) {
            self.put_record(absence_key(id), String::new());
        }
    }
}

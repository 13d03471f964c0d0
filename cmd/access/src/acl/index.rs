//! Finds candidate rules for a topic without scanning all of them: first by client, then by topic.
//!
//! Rules for the same tenant, user and client form a *group*; a client belongs to at most eight. A large group has a
//! tree over the levels of its patterns. The tree treats a placeholder as its widest expansion ([`super::pattern`]):
//! `+` in an allow, `#` in a deny. Its wildcards also match topics that start with `$`. So a lookup returns a superset
//! of the applicable rules, and the caller checks each one.

use bifro_core::client::ClientInfo;
use bifro_core::plugin::{Effect, Rule};
use hashbrown::HashMap;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Groups up to this size are scanned linearly; larger ones have a tree.
const WALKED_MAX: usize = if cfg!(test) { 3 } else { 32 };

/// Maximum rules and tree nodes visited in a search for an overlap. After that an overlap is assumed. Each delivery is
/// then checked individually, with the same result.
const OVERLAP_STEPS_MAX: usize = 1_024;

/// The root of a tree.
const ROOT: u32 = 0;

/// Rule indexes in ascending order.
pub(super) type Found = SmallVec<u32, 64>;

/// The tenant, user and client id that a rule applies to. `None` matches any.
pub(super) type Names<'a> = [Option<&'a str>; 3];

/// The key of a group: a mask of the names that are set, followed by those names.
type Key = SmallVec<u8, 128>;

fn key(kind: u8, names: Names<'_>) -> Key {
    let mut key = Key::from([kind]);
    for (_, name) in names.iter().enumerate().filter(|(which, _)| kind & (1 << which) != 0) {
        key.extend_from_slice_copy(name.unwrap_or_default().as_bytes());
        key.push(0);
    }
    key
}

/// An index over the rules of one file.
#[derive(Debug, Default)]
pub(super) struct RuleIndex {
    groups: HashMap<Box<[u8]>, Group>,
    /// Which combinations of names there are, a bit for each.
    kinds: u8,
}

#[derive(Debug, Default)]
struct Group {
    rules: Vec<u32>,
    tree: Option<Tree>,
}

impl RuleIndex {
    /// Appends a rule. `rule_at` returns earlier rules by index.
    pub(super) fn add<'r>(&mut self, place: u32, names: Names<'_>, rule: &'r Rule, rule_at: impl Fn(u32) -> &'r Rule) {
        let kind = (0..3).filter(|&which| names[which].is_some()).map(|which| 1 << which).sum::<u8>();
        self.kinds |= 1 << kind;
        let group = self.groups.entry(Box::from(&*key(kind, names))).or_default();
        if group.rules.len() == WALKED_MAX {
            let tree = group.tree.insert(Tree::new());
            group.rules.iter().for_each(|&earlier| tree.add(earlier, rule_at(earlier)));
        }
        group.rules.push(place);
        if let Some(tree) = &mut group.tree {
            tree.add(place, rule);
        }
    }

    fn groups_of(&self, client: &ClientInfo) -> impl Iterator<Item = &Group> {
        let names = [Some(&*client.tenant), Some(&*client.user), Some(&*client.client_id)];
        let kinds = (0..8).filter(|kind| self.kinds & (1 << kind) != 0);
        kinds.filter_map(move |kind| self.groups.get(&*key(kind, names)))
    }

    /// The rules that may cover the topic or filter as a whole.
    pub(super) fn covering(&self, client: &ClientInfo, topic: &str) -> Found {
        let mut found = Found::new();
        for group in self.groups_of(client) {
            match &group.tree {
                Some(tree) => tree.covering(topic, &mut found),
                None => found.extend_from_slice_copy(&group.rules),
            }
        }
        found.sort_unstable();
        found
    }

    /// Whether `overlaps` accepts a rule before `end` that has this effect and may overlap the filter.
    pub(super) fn has_overlapping(
        &self,
        client: &ClientInfo,
        filter: &str,
        end: u32,
        effect: Effect,
        mut overlaps: impl FnMut(u32) -> bool,
    ) -> bool {
        let mut steps = OVERLAP_STEPS_MAX;
        self.groups_of(client).any(|group| match &group.tree {
            Some(tree) => tree.has_overlapping(filter, (end, effect), &mut steps, &mut overlaps),
            None => group.rules.iter().take_while(|&&place| place < end).any(|&place| overlaps(place)),
        })
    }
}

/// Rules by the levels of their patterns.
#[derive(Debug)]
struct Tree {
    nodes: Vec<Node>,
}

/// Patterns with a common prefix.
#[derive(Debug)]
struct Node {
    /// Children by a level's text.
    literals: BTreeMap<Box<str>, u32>,
    /// The child by `+`.
    plus: Option<u32>,
    /// Rules whose pattern ends here, and those that continue with `#`.
    exact: Vec<u32>,
    multi: Vec<u32>,
    /// The first rule here or below, by effect.
    first: [u32; 2],
}

impl Node {
    const fn new() -> Self {
        Self { literals: BTreeMap::new(), plus: None, exact: Vec::new(), multi: Vec::new(), first: [u32::MAX; 2] }
    }

    /// The children whose patterns can match this level of a topic.
    fn matching(&self, level: &str) -> impl Iterator<Item = u32> {
        self.literals.get(level).copied().into_iter().chain(self.plus)
    }

    fn children(&self) -> impl Iterator<Item = u32> {
        self.literals.values().copied().chain(self.plus)
    }
}

pub(super) fn has_placeholder(level: &str) -> bool {
    ["%c", "%u", "%t", "${"].iter().any(|placeholder| level.contains(placeholder))
}

/// The first level, and what follows it, if anything does.
fn split_level(levels: &str) -> (&str, Option<&str>) {
    levels.split_once('/').map_or((levels, None), |(level, rest)| (level, Some(rest)))
}

impl Tree {
    fn new() -> Self {
        Self { nodes: vec![Node::new()] }
    }

    /// Adds a rule whose index is greater than all others in the tree.
    fn add(&mut self, place: u32, rule: &Rule) {
        let (mut at, mut rest) = (ROOT, Some(&*rule.pattern));
        loop {
            let node = &mut self.nodes[at as usize];
            let first = &mut node.first[rule.effect as usize];
            *first = place.min(*first);
            let Some(levels) = rest else { return node.exact.push(place) };
            let (level, after) = split_level(levels);
            // The name of a claim can be a URL, with slashes.
            let is_cut = level.rsplit_once("${").is_some_and(|(_, name)| !name.contains('}'));
            if level == "#" || is_cut || (rule.effect == Effect::Deny && has_placeholder(level)) {
                return node.multi.push(place);
            }
            at = self.child(at, level);
            rest = after;
        }
    }

    fn child(&mut self, at: u32, level: &str) -> u32 {
        let new = u32::try_from(self.nodes.len()).expect("a file has fewer than 2^32 levels");
        let node = &mut self.nodes[at as usize];
        let child = if level == "+" || has_placeholder(level) {
            *node.plus.get_or_insert(new)
        } else {
            *node.literals.entry(level.into()).or_insert(new)
        };
        if child == new {
            self.nodes.push(Node::new());
        }
        child
    }

    /// Only a wildcard covers a filter's wildcard, so a filter can be looked up like a topic name.
    fn covering(&self, topic: &str, found: &mut Found) {
        let (mut here, mut below) = (SmallVec::<u32, 16>::from([ROOT]), SmallVec::<u32, 16>::new());
        let mut rest = Some(topic);
        while let Some(levels) = rest {
            let (level, after) = split_level(levels);
            for &at in &here {
                let node = &self.nodes[at as usize];
                found.extend_from_slice_copy(&node.multi);
                below.extend(node.matching(level));
            }
            std::mem::swap(&mut here, &mut below);
            below.clear();
            rest = after;
        }
        for &at in &here {
            found.extend_from_slice_copy(&self.nodes[at as usize].exact);
            found.extend_from_slice_copy(&self.nodes[at as usize].multi); // `a/#` covers `a`
        }
    }

    /// See [`RuleIndex::has_overlapping`].
    fn has_overlapping(
        &self,
        filter: &str,
        (end, effect): (u32, Effect),
        steps: &mut usize,
        overlaps: &mut impl FnMut(u32) -> bool,
    ) -> bool {
        let mut ahead = vec![(ROOT, Some(filter))];
        while let Some((at, rest)) = ahead.pop() {
            let node = &self.nodes[at as usize];
            if node.first[effect as usize] >= end {
                continue;
            }
            let is_rest_any = rest == Some("#");
            let exact = if rest.is_none() || is_rest_any { &*node.exact } else { &[] };
            for &place in node.multi.iter().chain(exact).filter(|&&place| place < end) {
                if *steps == 0 || overlaps(place) {
                    return true;
                }
                *steps -= 1;
            }
            let Some(levels) = rest else { continue };
            let (level, after) = if is_rest_any { ("+", rest) } else { split_level(levels) };
            if level == "+" {
                ahead.extend(node.children().map(|child| (child, after)));
            } else {
                ahead.extend(node.matching(level).map(|child| (child, after)));
            }
            if *steps == 0 {
                return true;
            }
            *steps -= 1;
        }
        false
    }
}

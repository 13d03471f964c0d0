//! How to find the topics that match a filter in a set of topics sorted by bytes, without looking at all of them.
//!
//! [`step`] examines one topic. It reports a match, or that no match can follow, or a target to seek to. The target is
//! larger than the topic, and not larger than any later match. So a walk visits each topic at most once, and skips a
//! subtree that cannot match with one search.
//!
//! Correctness: suppose that the first levels of the topic match, and call them the *stem*. All topics under one stem
//! are adjacent in byte order. Later matches under this stem start with the stem and the filter's next literal levels.
//! If the walk is already past that string, they can only be under another stem, and stems differ only where the filter
//! has `+`. So the next candidate comes after all topics that share the stem up to the last `+`. These start with that
//! prefix and `/`, so the target is the prefix and `0`, the byte after `/`. One exception: `a` and `a/b` are not
//! adjacent, because `a!` and `a!/b` sort between them. That does not matter for a literal level, but if the topic ends
//! in a level matched by `+`, the walk must not skip them.

use super::{HASH, PLUS, split_level, starts_with_wildcard};
use alloc::string::String;

/// The result of [`step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It matches.
    Match,
    /// No match. All later matches are at or after the target.
    Seek,
    /// No match, and none can follow.
    End,
}

/// The smallest string a match of `filter` can be.
pub(super) fn first_candidate(filter: &str, target: &mut String) {
    target.clear();
    push_literals(target, filter);
}

/// Examines `topic`; after [`Outcome::Seek`], `target` is larger than `topic`.
pub(super) fn step(filter: &str, topic: &str, target: &mut String) -> Outcome {
    if topic.starts_with('$') && starts_with_wildcard(filter) {
        target.clear();
        target.push('%'); // the byte after $: skips the hidden topics [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
        return Outcome::Seek;
    }
    let (mut start, mut rest, mut plus_end) = (0, filter, None);
    loop {
        let (wanted, after) = split_level(rest);
        if wanted == HASH && after.is_none() {
            return Outcome::Match;
        }
        let end = topic[start..].find('/').map_or(topic.len(), |at| start + at);
        if wanted == PLUS {
            plus_end = Some(end);
        } else if *wanted != topic[start..end] {
            return seek_under_stem(rest, topic, start, plus_end, target);
        }
        match (after, end == topic.len()) {
            (None, true) | (Some(HASH), true) => return Outcome::Match,
            (None, false) => return seek_behind(topic, plus_end, target),
            (Some(after), true) => {
                target.clear();
                target.push_str(topic);
                if plus_end == Some(end) {
                    target.push('\0'); // `a!/…` sorts between `a` and `a/…`, and `+` matches it too
                } else {
                    target.push('/');
                    push_literals(target, after);
                }
                return Outcome::Seek;
            }
            (Some(after), false) => (rest, start) = (after, end + 1),
        }
    }
}

/// The level of `topic` at `start` is not the literal that `rest` begins with.
fn seek_under_stem(rest: &str, topic: &str, start: usize, plus_end: Option<usize>, target: &mut String) -> Outcome {
    target.clear();
    target.push_str(&topic[..start]);
    let parent_matches = push_literals(target, rest);
    if target.as_str() > topic {
        return Outcome::Seek;
    }
    if parent_matches {
        // `a/#` matches `a` and `a/…`, but `a!` sorts between them.
        target.push('/');
        if target.as_str() > topic {
            return Outcome::Seek;
        }
    }
    seek_behind(topic, plus_end, target)
}

/// Skips the rest of the subtree under the last level matched by `+`.
fn seek_behind(topic: &str, plus_end: Option<usize>, target: &mut String) -> Outcome {
    let Some(end) = plus_end else { return Outcome::End };
    target.clear();
    target.push_str(&topic[..end]);
    target.push('0');
    Outcome::Seek
}

/// Appends the levels up to the first wildcard, with the separator before a `+`; true if it stopped at `/#`.
fn push_literals(target: &mut String, filter: &str) -> bool {
    let mut rest = filter;
    loop {
        let (level, after) = split_level(rest);
        if level == PLUS || (level == HASH && after.is_none()) {
            return false;
        }
        target.push_str(level);
        match after {
            None => return false,
            Some(HASH) => return true,
            Some(after) => {
                target.push('/');
                rest = after;
            }
        }
    }
}

//! mosquitto has one right to subscribe and another to receive. Here one rule gives both, for their common topics.

/// The topics that two patterns have in common.
#[derive(Debug, PartialEq, Eq)]
pub struct Intersection {
    pub pattern: String,
    /// They have these topics in common only for some values of `%c` or `%u`.
    pub depends_on_names: bool,
}

impl Intersection {
    /// Here a leading wildcard matches `$` topics too.
    pub fn of(first: &str, second: &str) -> Option<Self> {
        let (mut first, mut second, mut levels) = (first.split('/'), second.split('/'), Vec::new());
        let mut depends_on_names = false;
        loop {
            match (first.next(), second.next()) {
                (None, None) => break,
                (Some("#"), level) => {
                    levels.extend(level.into_iter().chain(second));
                    break;
                }
                (level, Some("#")) => {
                    levels.extend(level.into_iter().chain(first));
                    break;
                }
                (Some("+"), Some(level)) | (Some(level), Some("+")) => levels.push(level),
                (Some(level), Some(same)) if level == same => levels.push(level),
                (Some(level @ ("%c" | "%u")), Some(_)) | (Some(level), Some("%c" | "%u")) => {
                    depends_on_names = true;
                    levels.push(level);
                }
                _ => return None,
            }
        }
        Some(Self { pattern: levels.join("/"), depends_on_names }).filter(|common| !common.pattern.is_empty())
    }
}

/// The group and the filter of a pattern that mosquitto compares with `$share/GROUP/FILTER`.
pub fn split_shared(pattern: &str) -> Option<(&str, &str)> {
    match pattern.strip_prefix("$share/")? {
        "#" => Some(("+", "#")),
        rest => rest
            .split_once('/')
            .filter(|(group, filter)| !group.is_empty() && !filter.is_empty() && super::terms::is_group(group)),
    }
}

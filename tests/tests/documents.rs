//! Checks README and the pages under docs/: links resolve, commands and flags exist, and configurations are valid.

use crate::sources::{Source, files, root};
use bifro_tests::process::{binaries, fresh_dir};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::process::Command;

/// Lines of README at most: it gets somebody running, and the pages hold the rest.
const README_LINES_MAX: usize = 120;

/// Programs whose command lines are checked.
const PROGRAMS: [&str; 2] = ["bifroctl", "bifro-uring"];

/// README and all pages.
fn documents() -> Vec<Source> {
    let ours = |source: &Source| source.path.starts_with("docs/") || !source.path.contains('/');
    files(&["md"]).into_iter().filter(ours).collect()
}

#[track_caller]
fn assert_none(findings: &[String], rule: &str) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

/// A code block: its language, and its lines.
type Block<'t> = (&'t str, Vec<&'t str>);

/// Lines of prose, and code blocks.
pub(crate) fn parts(text: &str) -> (Vec<&str>, Vec<Block<'_>>) {
    let (mut prose, mut blocks) = (Vec::new(), Vec::new());
    let mut open: Option<Block<'_>> = None;
    for line in text.lines() {
        match (line.strip_prefix("```"), &mut open) {
            (Some(language), None) => open = Some((language, Vec::new())),
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (None, Some((_, lines))) => lines.push(line),
            (None, None) => prose.push(line),
        }
    }
    (prose, blocks)
}

/// Texts, each with its replacement.
pub(crate) type Changes<'a> = &'a [(&'a str, &'a str)];

/// The first code block in this language after a heading of `page`, with the changes that a test needs.
pub(crate) fn example(page: &str, heading: &str, language: &str, changes: Changes<'_>) -> String {
    let (_, section) = page.split_once(&format!("# {heading}\n")).expect(heading);
    let (_, lines) = parts(section).1.into_iter().find(|it| it.0 == language).expect(language);
    changes.iter().fold(lines.join("\n") + "\n", |text, (old, new)| {
        assert!(text.contains(old), "{old} is not in {text}");
        text.replace(old, new)
    })
}

/// What a heading is linked by.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The path without `.` and `..`.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(plain.pop()),
            Component::CurDir => {}
            other => plain.push(other),
        }
    }
    plain
}

/// Links of `page` to files that are not there, or to headings that the linked document has not.
fn dead_links(page: &Source, documents: &[Source]) -> Vec<String> {
    let (prose, _) = parts(&page.text);
    let targets = prose.iter().flat_map(|line| line.split("](").skip(1).filter_map(|rest| rest.split(')').next()));
    let is_dead = |target: &&str| {
        let (file, heading) = target.split_once('#').unwrap_or((target, ""));
        let here = Path::new(&page.path);
        let path = if file.is_empty() { here.to_owned() } else { plain(&here.with_file_name(file)) };
        let has_heading = |document: &Source| {
            let (prose, _) = parts(&document.text);
            prose.iter().any(|line| line.starts_with('#') && anchor(line) == heading)
        };
        let document = documents.iter().find(|document| Path::new(&document.path) == path);
        !root().join(&path).exists() || !(heading.is_empty() || document.is_some_and(has_heading))
    };
    let relative = targets.filter(|target| !target.contains("://"));
    relative.filter(is_dead).map(|target| format!("{}: {target}", page.path)).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let documents = documents();
    let dead: Vec<String> = documents.iter().flat_map(|page| dead_links(page, &documents)).collect();
    assert_none(&dead, "links that lead nowhere");
    let page = |text: &str| Source { path: "docs/security.md".to_owned(), text: text.to_owned() };
    let wrong = page("# A b\n[1](#a-b) [2](#c) [3](../README.md) [4](README.md) [5](https://example.com/README.md)");
    assert_eq!(dead_links(&wrong, &[page(&wrong.text)]), ["docs/security.md: #c", "docs/security.md: README.md"]);
}

/// Programs with their arguments, as the lines of a shell have them.
fn commands(lines: &[&str]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for line in lines {
        let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
        for c in line.chars().chain(['\n']) {
            match (c, quote) {
                (_, Some(open)) if c == open => quote = None,
                (_, Some(_)) => word.push(c),
                ('\'' | '"', None) => quote = Some(c),
                (' ' | '|' | '&' | ';' | '\n', None) => {
                    words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                    if c != ' ' {
                        found.push(std::mem::take(&mut words));
                    }
                }
                ('#', None) if word.is_empty() => break,
                _ => word.push(c),
            }
        }
        found.push(words);
    }
    let program = |words: &Vec<String>| Some(words.first()?.rsplit('/').next()?.to_owned());
    let named = found.into_iter().filter_map(|words| Some((program(&words)?, words)));
    let ours = named.filter(|(program, _)| PROGRAMS.contains(&program.as_str()));
    ours.map(|(program, words)| [program].into_iter().chain(words.into_iter().skip(1)).collect()).collect()
}

/// What `--help` of a program or subcommand lists.
struct Help {
    subcommands: BTreeSet<String>,
    flags: BTreeSet<String>,
}

/// Asks each program and subcommand once.
#[derive(Default)]
struct Manual(BTreeMap<Vec<String>, Help>);

impl Manual {
    fn help(&mut self, path: &[String]) -> &Help {
        self.0.entry(path.to_vec()).or_insert_with(|| {
            let output = Command::new(binaries().join(&path[0])).args(&path[1..]).arg("--help").output();
            let text = String::from_utf8(output.expect("the program runs").stdout).expect("help is UTF-8");
            let listed = text.lines().skip_while(|line| *line != "Commands:").skip(1);
            let subcommands =
                listed.take_while(|line| !line.is_empty()).filter_map(|line| line.split_whitespace().next());
            let options = text.lines().filter(|line| line.trim_start().starts_with('-'));
            let flags = options.flat_map(|line| line.split([' ', ',']).filter(|word| word.starts_with('-')));
            Help {
                subcommands: subcommands.map(str::to_owned).collect(),
                flags: flags.map(|flag| flag.trim_end_matches("...").to_owned()).collect(),
            }
        })
    }

    /// The first word that the program does not know.
    fn unknown(&mut self, command: &[String]) -> Option<String> {
        let mut path = vec![command[0].clone()];
        for word in &command[1..] {
            let help = self.help(&path);
            if word.starts_with('-') && word != "-" {
                let flag = word.split('=').next().unwrap_or_default();
                if !help.flags.contains(flag) {
                    return Some(word.clone());
                }
            } else if !help.subcommands.is_empty() {
                if !help.subcommands.contains(word) {
                    return Some(word.clone());
                }
                path.push(word.clone());
            }
        }
        None
    }
}

#[test]
fn every_command_and_flag_exists() {
    let mut manual = Manual::default();
    let (mut count, mut wrong) = (0, Vec::new());
    for page in documents() {
        for command in parts(&page.text).1.iter().flat_map(|(_, lines)| commands(lines)) {
            count += 1;
            let unknown = manual.unknown(&command);
            wrong.extend(unknown.map(|word| format!("{}: {}: {word}", page.path, command.join(" "))));
        }
    }
    assert_none(&wrong, "command lines that the programs do not take");
    assert!(count > 20, "only {count} command lines were found");
    let lines = ["x/bifroctl node drop n1 | cat", "bifroctl sub -t 'a #' --loud & bifro-uring --volatile # --not"];
    let unknown: Vec<_> = commands(&lines).iter().map(|command| manual.unknown(command)).collect();
    assert_eq!(unknown, [Some("drop".to_owned()), Some("--loud".to_owned()), None]);
}

/// What the broker says of a configuration that it does not take. Files named in it need not be there.
fn refusal(configuration: &str) -> Option<String> {
    let dir = fresh_dir("documents");
    std::fs::write(dir.join("node.toml"), configuration).expect("the directory is writable");
    let mut broker = Command::new(binaries().join("bifro-uring"));
    let output = broker.arg("--config").arg(dir.join("node.toml")).arg("--print-config").output();
    let output = output.expect("the program runs");
    std::fs::remove_dir_all(&dir).expect("the directory is ours");
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn every_configuration_is_taken() {
    let mut wrong = Vec::new();
    for page in documents() {
        let (_, blocks) = parts(&page.text);
        let configurations = blocks.iter().filter(|(language, _)| *language == "toml");
        let refusals = configurations.filter_map(|(_, lines)| refusal(&lines.join("\n")));
        wrong.extend(refusals.map(|reason| format!("{}: {reason}", page.path)));
    }
    assert_none(&wrong, "configurations that a node does not take");
    assert!(refusal("[node]\ncolour = 1").is_some_and(|reason| reason.contains("colour")));
}

#[test]
fn the_list_of_metrics_is_what_a_node_shows() {
    let node = bifro_tests::cluster::cluster(1).remove(0);
    let mut page = String::new();
    bifro_tests::until("the last metric is known", || {
        page = bifro_tests::http::get(node.address("admin"), "/metrics").body;
        page.contains("# HELP bifro_sessions_unled")
    });
    let described = |kind| page.lines().filter_map(move |line| line.strip_prefix(kind)?.split_once(' '));
    let types = BTreeMap::from_iter(described("# TYPE bifro_"));
    let row =
        |(name, help): (&str, &str)| format!("| `bifro_{name}` | {} | {} |\n", types[name], help.trim_end_matches('.'));
    let rows = String::from_iter(BTreeMap::from_iter(described("# HELP bifro_")).into_iter().map(row));
    let path = root().join("docs/metrics.md");
    let before = std::fs::read_to_string(&path).expect("there is one");
    let listed = [&before[..before.find("| `bifro_").expect("it has a table")], &rows].concat();
    if std::env::var_os("UPDATE_METRICS").is_some() {
        return std::fs::write(path, listed).expect("the checkout is writable");
    }
    assert!(listed == before, "docs/metrics.md is out of date: run this test with UPDATE_METRICS=1");
}

#[test]
fn readme_is_short() {
    let readme = std::fs::read_to_string(root().join("README.md")).expect("there is one");
    let lines = readme.lines().count();
    assert!(lines <= README_LINES_MAX, "README.md has {lines} lines, at most {README_LINES_MAX}: docs/ has room");
}

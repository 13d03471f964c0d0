//! Style rules that the compiler does not check. Remaining violations are ratcheted: the numbers below may only fall,
//! and a test that finds one too high asks for it to be lowered.

mod sources;

use sources::{Source, files, is_test_file, root, test_lines_begin};
use std::collections::BTreeMap;

/// Lines of a file at most.
const FILE_LINES_MAX: usize = 700;

/// `max_width` of rustfmt.toml.
const COLUMNS_MAX: usize = 120;

/// Lines of a function at most.
const FUNCTION_LINES_MAX: usize = 100;

/// What functions should stay under; how many are above it is a ratchet.
const FUNCTION_LINES_TARGET: usize = 70;

/// Functions above the target.
const LONG_FUNCTIONS: usize = 0;

/// What files should stay under; how many are above it is a ratchet.
const FILE_LINES_TARGET: usize = 600;

/// Files above the target.
const LONG_FILES: usize = 0;

/// Each crate with the workspace crates it may depend on, without `bifro-`. The product depends on neither tests nor
/// bench.
const MAY_DEPEND_ON: &[(&str, &str)] = &[
    ("core", ""),
    ("core/mqtt", "core"),
    ("net/transport", "core mqtt"),
    ("net/process", "core mqtt transport"),
    ("net/broker", "core mqtt process services transport"),
    ("cluster/swim", "core"),
    ("cluster/health", "core swim"),
    ("cluster/genesis", "core"),
    ("cluster", "core genesis health swim transport"),
    ("store/raft", "core"),
    ("store/range", "core mqtt"),
    ("store", "core genesis raft"),
    ("store/services", "core genesis mqtt raft range store"),
    (
        "cmd",
        "access api-types broker cluster config control core events genesis health machine mqtt services store swim transport",
    ),
    ("cmd/api-types", "core mqtt"),
    ("cmd/config", "access api-types connect core events mqtt transport"),
    ("cmd/connect", "api-types core decode mqtt"),
    (
        "cmd/control",
        "access api-types broker cluster config connect core events health mqtt protocols store swim transport",
    ),
    ("cmd/ctl", "access api-types config connect core decode events machine mqtt store transport"),
    ("cmd/decode", ""),
    ("cmd/events", "access api-types core decode mqtt process transport"),
    ("cmd/machine", "config core store transport"),
    ("cmd/manuals", ""),
    ("cmd/protocols", "api-types core"),
    ("cmd/access", "api-types connect core mqtt process protocols transport"),
    ("bench", "core manuals mqtt"),
    ("bench/limit", "core mqtt transport"),
    ("bench/tools", "core genesis mqtt raft store tests transport"),
    ("tests", "core mqtt"),
    ("tests/sim", "api-types broker core genesis health mqtt protocols raft services store swim transport"),
    ("tests/torture", "core raft range services store"),
    (".", "config core ctl events machine manuals node"),
];

/// Crates with their modules, the lowest first. Each may use only those before it.
const MODULES: &[(&str, &str)] = &[
    ("cmd/access/src/", "turns auth disk journal acl store directory accounts revocations"),
    (
        "cmd/control/src/",
        "cells policies local calls records keys queues messages clients tenants rights history streams webhooks files \
         cluster backup control",
    ),
    ("cmd/events/src/", "beat clock logging selection message reports"),
    ("cmd/src/", "cli signals api admin node"),
    ("store/src/host/", "cells change config entry error frame replica write read peers node shard unused tests mod"),
];

/// Crates below the sans-IO line.
const PURE: [&str; 8] = [
    "core",
    "core/mqtt",
    "cluster/swim",
    "cluster/health",
    "cluster/genesis",
    "store/raft",
    "store/range",
    "cmd/protocols",
];

/// Reports every finding at once.
#[track_caller]
fn assert_none(findings: &[String], rule: &str) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

#[track_caller]
fn assert_ratchet(findings: &[String], held: usize, rule: &str) {
    let found = findings.len();
    assert!(found <= held, "{rule}: {found}, but at most {held} are tolerated:\n  {}", findings.join("\n  "));
    assert!(found == held, "{rule}: only {found} are left, lower the ratchet from {held}");
}

fn rust_files() -> Vec<Source> {
    files(&["rs"])
}

/// `path:line: text` for every line that `is_bad`, from line `from` of each file up to line `to`.
fn lines_where(source: &Source, range: std::ops::Range<usize>, is_bad: impl Fn(&str) -> bool) -> Vec<String> {
    let numbered = source.text.lines().enumerate().take(range.end).skip(range.start);
    numbered
        .filter(|(_, line)| is_bad(line.split("//").next().unwrap_or_default()))
        .map(|(number, line)| format!("{}:{}: {}", source.path, number + 1, line.trim()))
        .collect()
}

fn product_lines_where(is_bad: impl Fn(&str) -> bool) -> Vec<String> {
    rust_files().iter().flat_map(|source| lines_where(source, 0..test_lines_begin(source), &is_bad)).collect()
}

fn all_lines_where(is_bad: impl Fn(&str) -> bool) -> Vec<String> {
    rust_files().iter().flat_map(|source| lines_where(source, 0..usize::MAX, &is_bad)).collect()
}

#[test]
fn every_file_says_what_it_is_for() {
    let silent = rust_files().into_iter().filter(|source| !source.text.starts_with("//! ")).map(|source| source.path);
    assert_none(&silent.collect::<Vec<_>>(), "files must open with a //! line");
}

#[test]
fn files_stay_small() {
    let sizes: Vec<(String, usize)> =
        rust_files().into_iter().map(|source| (source.path, source.text.lines().count())).collect();
    let above = |max: usize| -> Vec<String> {
        sizes.iter().filter(|(_, lines)| *lines > max).map(|(path, lines)| format!("{path}: {lines} lines")).collect()
    };
    assert_none(&above(FILE_LINES_MAX), "files must be split");
    assert_ratchet(&above(FILE_LINES_TARGET), LONG_FILES, "files above the target");
}

/// rustfmt wraps only code.
#[test]
fn comments_fit_the_line() {
    let mut found = Vec::new();
    for source in rust_files() {
        let is_long = |line: &str| line.trim_start().starts_with("//") && line.chars().count() > COLUMNS_MAX;
        let long = source.text.lines().zip(1..).filter(|(line, _)| is_long(line));
        found.extend(long.map(|(_, number)| format!("{}:{number}", source.path)));
    }
    assert_none(&found, "comments must be wrapped");
}

/// Name and length of every function, by the layout rustfmt gives them.
fn functions(source: &Source) -> Vec<(String, usize)> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut found = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let Some(name) = function_name(line) else { continue };
        let indent = line.len() - line.trim_start().len();
        let close = format!("{:indent$}}}", "");
        let declared_only = |line: &&str| line.ends_with(';') && line.len() - line.trim_start().len() == indent;
        let length =
            lines[start..].iter().position(|line| *line == close || declared_only(line)).map_or(1, |end| end + 1);
        let one_line = line.ends_with('}') || line.ends_with(';');
        found.push((name.to_owned(), if one_line { 1 } else { length }));
    }
    found
}

/// The name, if the line begins a function.
fn function_name(line: &str) -> Option<&str> {
    let (before, after) = line.split_once("fn ")?;
    let modifiers = before.split_whitespace().all(|word| {
        ["const", "async", "unsafe", "extern", "\"C\"", "default"].contains(&word)
            || word.starts_with("pub")
            || word.ends_with(')')
    });
    let name = after.split(['(', '<']).next()?;
    (modifiers && !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_')).then_some(name)
}

#[test]
fn functions_stay_short() {
    let sources = rust_files();
    let above = |max: usize| -> Vec<String> {
        let long = |source: &Source| -> Vec<String> {
            let functions = functions(source).into_iter().filter(|(_, lines)| *lines > max);
            functions.map(|(name, lines)| format!("{}: {name}: {lines} lines", source.path)).collect()
        };
        sources.iter().flat_map(long).collect()
    };
    assert_none(&above(FUNCTION_LINES_MAX), "functions must be split");
    assert_ratchet(&above(FUNCTION_LINES_TARGET), LONG_FUNCTIONS, "functions above the target");
}

#[test]
fn function_lengths_are_measured_from_signature_to_closing_brace() {
    let text = "fn one() {}\nimpl A {\n    pub(crate) const fn two(\n        a: u8,\n    ) -> u8 {\n        if a {\n        }\n    }\n\n    fn three();\n}\n";
    let source = Source { path: "x.rs".to_owned(), text: text.to_owned() };
    let expected = [("one".to_owned(), 1), ("two".to_owned(), 6), ("three".to_owned(), 1)];
    assert_eq!(functions(&source), expected);
}

#[test]
fn names_say_what_things_are() {
    let vague = rust_files().into_iter().map(|source| source.path).filter(|path| {
        path.split(['/', '.']).any(|part| ["utils", "util", "common", "helpers", "helper", "misc"].contains(&part))
    });
    assert_none(&vague.collect::<Vec<_>>(), "files must be named for what they hold");
    let vague_type = |line: &str| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
        let Some(name) = words.find(|word| ["struct", "enum", "trait"].contains(word)).and_then(|_| words.next())
        else {
            return false;
        };
        name.contains("Manager") || name.ends_with("Impl") || name.ends_with("Helper")
    };
    assert_none(&all_lines_where(vague_type), "types must be named for what they do");
    // `get` and `get_mut` are what the standard library calls a look-up. A trait of Protobuf dictates the others.
    let is_given = |name: &str| ["get_mut", "get_cached_size", "get_unknown_fields"].contains(&name);
    let getter = |line: &str| function_name(line).is_some_and(|name| name.starts_with("get_") && !is_given(name));
    assert_none(&all_lines_where(getter), "getters are named for what they return");
}

#[test]
fn nothing_is_left_undone_or_skipped() {
    // Put together here, so that this file does not find itself.
    let undone = [["todo", "!("].concat(), ["unimplemented", "!("].concat(), ["dbg", "!("].concat()];
    assert_none(&all_lines_where(|line| undone.iter().any(|word| line.contains(word))), "unfinished code");
    let skipped = ["#[", "ignore"].concat();
    assert_none(&all_lines_where(|line| line.trim_start().starts_with(&skipped)), "tests must run");
}

/// CI has all programs, so it would not notice a test that fails without one.
#[test]
fn tests_look_for_a_program_before_they_run_it() {
    const EVERYWHERE: [&str; 10] = ["cargo", "cc", "chmod", "cp", "df", "env", "sh", "stdbuf", "timeout", "truncate"];
    let mut found = Vec::new();
    for Source { path, text } in rust_files().iter().filter(|source| source.path.starts_with("tests/")) {
        let between = |open, close| text.split(open).skip(1).filter_map(move |rest| rest.split(close).next());
        let mut known = Vec::from_iter(between("has(&[", ']').flat_map(|list| list.split('"')).chain(EVERYWHERE));
        if text.contains("may_mount()") {
            known.extend(["mount", "umount"]);
        }
        let run = ["Command::new(\"", "under(&[\""].into_iter().flat_map(|call| between(call, '"'));
        found.extend(run.filter(|program| !known.contains(program)).map(|program| format!("{path}: {program}")));
    }
    assert_none(&found, "ask `foreign::has` first");
}

#[test]
fn only_programs_print() {
    // To standard error a dying process may write its reason.
    let prints = |line: &str| {
        let words = line.split(|c: char| !c.is_alphanumeric() && !['_', '!'].contains(&c));
        words.into_iter().any(|word| ["println!", "print!"].contains(&word))
    };
    let libraries =
        rust_files().into_iter().filter(|source| !source.path.contains("/src/bin/") && !is_test_file(&source.path));
    let found: Vec<String> =
        libraries.flat_map(|source| lines_where(&source, 0..test_lines_begin(&source), prints)).collect();
    assert_none(&found, "libraries log by tracing or return what there is to say");
}

#[test]
fn failures_are_typed_or_proven_impossible() {
    let unproven = product_lines_where(|line| line.contains(".unwrap()") || line.contains(".expect(\"\")"));
    assert_none(&unproven, "write .expect(\"why it cannot fail\") or return an error");
}

#[test]
fn allowed_lints_have_a_reason() {
    let mut found = Vec::new();
    for source in rust_files() {
        let lines: Vec<&str> = source.text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            let attribute = line.trim_start();
            if !attribute.starts_with("#[allow(") && !attribute.starts_with("#![allow(") {
                continue;
            }
            let end = lines[number..].iter().position(|line| line.trim_end().ends_with(']')).unwrap_or(0);
            let said = lines[number..=number + end].iter().any(|line| line.contains("reason"));
            let above = number.checked_sub(1).is_some_and(|above| lines[above].trim_start().starts_with("// "));
            if !said && !above {
                found.push(format!("{}:{}", source.path, number + 1));
            }
        }
    }
    assert_none(&found, "#[allow] needs a reason, in the attribute or in a comment above");
}

#[test]
fn crates_depend_on_those_below_them() {
    let mut found = Vec::new();
    for (path, allowed) in MAY_DEPEND_ON {
        let manifest = std::fs::read_to_string(root().join(path).join("Cargo.toml")).expect("a crate of the workspace");
        let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let dependencies = manifest.get(section).and_then(toml::Value::as_table).cloned().unwrap_or_default();
            let ours = dependencies.keys().filter_map(|name| name.strip_prefix("bifro-"));
            let wrong = ours.filter(|name| !allowed.split(' ').any(|allowed| allowed == *name));
            found.extend(wrong.map(|name| format!("{path}/Cargo.toml: {section}: bifro-{name}")));
        }
    }
    assert_none(&found, "dependencies point upwards");
}

#[test]
fn every_crate_of_the_workspace_has_its_place() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the workspace has a manifest");
    let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
    let members = manifest["workspace"]["members"].as_array().expect("members are listed");
    let known: BTreeMap<&str, _> = MAY_DEPEND_ON.iter().copied().collect();
    let unknown = members.iter().filter_map(toml::Value::as_str).filter(|member| !known.contains_key(member));
    assert_none(&unknown.map(str::to_owned).collect::<Vec<_>>(), "crates missing from MAY_DEPEND_ON");
}

#[test]
fn the_modules_of_a_node_use_only_those_below_them() {
    let mut found = Vec::new();
    for source in rust_files() {
        let Some((at, modules)) = MODULES.iter().find(|(at, _)| source.path.starts_with(at)) else { continue };
        let parent = at.rsplit("src/").next().unwrap_or_default().replace('/', "::");
        let module = source.path[at.len()..].split(['/', '.']).next().unwrap_or_default();
        let mut from_it = modules.split(' ').skip_while(|known| *known != module);
        if from_it.next().is_none() {
            assert_eq!(module, "lib", "add the module to MODULES");
            continue;
        }
        // A group would hide its modules from this search.
        let above: Vec<_> = from_it.chain(["{"]).map(|name| format!("crate::{parent}{name}")).collect();
        found.extend(lines_where(&source, 0..test_lines_begin(&source), |line| {
            above.iter().any(|path| line.contains(path))
        }));
    }
    assert_none(&found, "imports point upwards");
}

#[test]
fn the_control_plane_serves_no_http() {
    let manifest = std::fs::read_to_string(root().join("cmd/control/Cargo.toml")).expect("a crate of the workspace");
    let servers = manifest.lines().filter(|line| ["axum", "http", "hyper"].iter().any(|name| line.starts_with(name)));
    assert_none(&servers.map(str::to_owned).collect::<Vec<_>>(), "requests and responses belong in cmd/src/api");
}

/// The table on the crate's page is the rule. A re-export, or `super` up to the root, would hide an import.
#[test]
fn the_modules_of_the_broker_use_only_those_below_them() {
    let page = std::fs::read_to_string(root().join("net/broker/src/lib.rs")).expect("a library");
    let modules: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("//! | `")?.split('`').next()).collect();
    let mut found = Vec::new();
    for source in rust_files().iter().filter(|source| !is_test_file(&source.path)) {
        let Some(path) = source.path.strip_prefix("net/broker/src/").filter(|path| *path != "lib.rs") else { continue };
        let at = modules.iter().position(|module| path.split(['/', '.']).next() == Some(module));
        let below = &modules[at.unwrap_or_else(|| panic!("the table in lib.rs lacks the module of {path}"))..];
        let to_root = "super::".repeat(path.trim_end_matches("/mod.rs").split('/').count());
        found.extend(lines_where(source, 0..test_lines_begin(source), |line| {
            let mut used = line.split("crate::").skip(1).filter_map(|rest| rest.split([':', ';']).next());
            used.any(|name| !below.contains(&name)) || line.contains(&to_root)
        }));
    }
    assert_none(&found, "name a module at or below this one, as crate::MODULE");
}

#[test]
fn protocol_machines_do_no_io() {
    let mut found = Vec::new();
    for path in PURE {
        let lib = std::fs::read_to_string(root().join(path).join("src/lib.rs")).expect("a library");
        if !lib.lines().any(|line| line == "#![no_std]") {
            found.push(format!("{path}/src/lib.rs is not #![no_std]"));
        }
    }
    let pure = |source: &Source| PURE.iter().any(|path| source.path.starts_with(&format!("{path}/src/")));
    for source in rust_files().iter().filter(|source| pure(source)) {
        found.extend(lines_where(source, 0..usize::MAX, |line| line.split_whitespace().any(|word| word == "unsafe")));
    }
    assert_none(&found, "crates below the sans-IO line are no_std and safe");
}

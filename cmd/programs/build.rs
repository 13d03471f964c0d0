//! Gives the programs the text that `--version` prints: the version, and the commit if there is one.

use std::io::{self, Write};
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn main() -> io::Result<()> {
    let mut out = io::stdout();
    // An archive of the sources has no commit, even if it is unpacked inside another repository.
    let is_checkout = std::path::Path::new(".git").exists();
    let commit = git(&["rev-parse", "--short=8", "HEAD"]).filter(|_| is_checkout);
    let commit = commit.map_or_default(|commit| format!(" ({commit})"));
    writeln!(out, "cargo::rustc-env=BIFRO_VERSION={}{commit}", env!("CARGO_PKG_VERSION"))?;
    // Every commit and checkout appends to this log.
    let watched = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|_| is_checkout);
    writeln!(out, "cargo::rerun-if-changed={}", watched.as_deref().unwrap_or("Cargo.toml"))
}

//! Finds the external programs that tests need.
//!
//! A test may rely on `cargo`, `cc`, `sh` and coreutils. It asks here for anything else, and ends if that is missing.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Whether a test that needs an external program can run. A missing program skips the test with a notice. If `CI` is
/// set, it fails the test instead, unless `BIFRO_SKIP_FOREIGN=1`.
///
/// # Panics
/// If it is missing in CI.
pub fn is_here(what: &str, found: bool) -> bool {
    if found {
        return true;
    }
    let set = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);
    assert!(!set("CI", "true") || set("BIFRO_SKIP_FOREIGN", "1"), "{what} is not installed; see CONTRIBUTING.md");
    crate::skip(&format!("{what} is not installed; see CONTRIBUTING.md"));
    false
}

/// Finds a program on the `PATH`, or else in `other_dirs`. A missing one is handled as in [`is_here`].
pub fn find(program: &str, other_dirs: impl IntoIterator<Item = PathBuf>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).chain(other_dirs).map(|dir| dir.join(program)).find(|it| it.is_file());
    is_here(program, found.is_some()).then_some(found)?
}

/// Whether [`find`] finds all these programs on the `PATH`.
pub fn has(programs: &[&str]) -> bool {
    programs.iter().all(|program| find(program, []).is_some())
}

/// As [`find`], for a server. Debian installs servers outside the `PATH` of ordinary users.
pub fn find_server(program: &str) -> Option<PathBuf> {
    find(program, ["/usr/sbin".into()])
}

/// Whether `unshare` works with these flags. Even root may lack the right, in a container. If not, prints a notice.
pub fn may_unshare(flags: &[&str]) -> bool {
    let Some(unshare) = find("unshare", []) else { return false };
    let works = Command::new(unshare).args(flags).arg("true").output().is_ok_and(|output| output.status.success());
    if !works {
        crate::skip(&format!("this user may not run `unshare {}`", flags.join(" ")));
    }
    works
}

/// Whether this process may mount file systems. If not, prints a notice.
pub fn may_mount() -> bool {
    has(&["mount", "umount"]) && may_unshare(&["--mount"])
}

/// Where a script of the project keeps the program that it has fetched.
pub fn cached(name: &str) -> PathBuf {
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache");
    std::env::var_os("XDG_CACHE_HOME").map_or_else(home, PathBuf::from).join("bifro-uring").join(name)
}

/// The top of the checkout.
///
/// # Panics
/// Never: the package is inside a checkout.
pub fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package lies in the checkout")
}

/// A Python that can import paho: the checkout's own, or the system's. A missing one is handled as in [`is_here`].
pub fn python_with_paho() -> Option<PathBuf> {
    let candidates = [checkout().join(".venv/bin/python"), PathBuf::from("python3")];
    let python = candidates.into_iter().find(|python| {
        let mut command = Command::new(python);
        command.args(["-c", "import paho.mqtt.client as c; c.CallbackAPIVersion.VERSION2"]);
        command.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
    });
    is_here("paho-mqtt 2 for Python", python.is_some()).then_some(python).flatten()
}

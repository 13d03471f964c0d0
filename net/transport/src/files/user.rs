//! Looks up users in `/etc/passwd`, for error messages and for expanding `~`.

use std::path::PathBuf;

/// The effective user id of this process.
pub(super) fn effective() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// The user's name and number; the number alone if this machine does not list the name.
pub(super) fn name(uid: u32) -> String {
    match find(|_, id| id == uid) {
        Some((name, _)) => format!("{name} (uid {uid})"),
        None => format!("uid {uid}"),
    }
}

/// The home directory of this process's user. A service may have no `$HOME`.
pub(super) fn own_home() -> Option<PathBuf> {
    let from_env = std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
    from_env.or_else(|| find(|_, id| id == effective()).map(|(_, home)| home))
}

/// The home directory of the named user.
pub(super) fn home_of(user: &str) -> Option<PathBuf> {
    find(|name, _| name == user).map(|(_, home)| home)
}

/// Name and home directory of the first matching user.
fn find(matches: impl Fn(&str, u32) -> bool) -> Option<(String, PathBuf)> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    users.lines().find_map(|line| {
        let [name, _, uid, _, _, home, ..] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        matches(name, uid.parse().ok()?).then(|| (name.to_owned(), PathBuf::from(home)))
    })
}

//! Reads a mosquitto password file. The broker verifies mosquitto's hashes, so they are copied unchanged.

use super::report::{Report, read_lines};
use bifro_access::auth::LoadError;
use bifro_access::auth::hash::PasswordHash;
use bifro_access::auth::name::check_user;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

/// Hashes by user name.
pub(super) type Passwords = BTreeMap<String, String>;

/// The users who can log in to both brokers. Every other line is reported.
pub(super) fn read(path: &Path, report: &mut Report) -> Result<Passwords, LoadError> {
    let (mut passwords, mut seen) = (Passwords::new(), HashMap::new());
    for (at, line) in read_lines(path)? {
        let mut fields = line.split(':').map(str::trim_ascii);
        let (Some(user), Some(hash)) = (fields.next(), fields.next()) else {
            report.note(&at, "line left out: it is not `user:hash`; add the user with `bifroctl passwd add`");
            continue;
        };
        let checked = match seen.insert(user.to_owned(), at.line) {
            // Which of the two mosquitto uses depends on its hash table.
            Some(first) => Err(format!("also on line {first}; set the password with `bifroctl passwd add`")),
            None => check(user, hash),
        };
        if let Err(problem) = checked {
            passwords.remove(user);
            report.note(&at, format!("user {user:?} left out: {problem}"));
        } else {
            passwords.insert(user.to_owned(), hash.to_owned());
        }
    }
    Ok(passwords)
}

fn check(user: &str, hash: &str) -> Result<(), String> {
    check_user(user)?;
    if user.contains('/') {
        return Err("here `/` separates tenant and user; rename the user".to_owned());
    }
    if user.starts_with(char::is_whitespace) {
        return Err("the name starts with a blank; rename the user".to_owned());
    }
    if !["$6$", "$7$", "$argon2id$"].iter().any(|prefix| hash.starts_with(prefix)) {
        return Err("not a hash that mosquitto accepts; set the password with `bifroctl passwd add`".to_owned());
    }
    PasswordHash::parse(hash).map(drop)
}

//! `bifroctl users import`: checks the whole file against the cluster, and only then sends it in parts.
//!
//! Hashes and secrets are made here. So a part can be repeated after a failure, and no secret is lost with an answer.

use super::pages::grouped;
use super::{Done, Shell};
use crate::error::CtlError;
use crate::progress::Progress;
use bifro_access::accounts::hashing;
use bifro_access::accounts::sheet::{self, SUPERUSER_ROLE};
use bifro_access::auth::hash::HashScheme;
use bifro_access::auth::{LoadError, generate_secret};
use bifro_api_types::request::Body;
use bifro_api_types::rules::RuleScope;
use bifro_api_types::rules::route::ListRules;
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::users::{IMPORT_USERS_MAX, UserImport, UserRow, UsersImported, route};
use bifro_events::logging::printable;
use bifro_transport::files;
use clap::Args;
use serde_json::json;
use std::collections::{BTreeMap, HashSet};
use std::fs::OpenOptions;
use std::io::Write;
use std::num::NonZero;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Bytes of the file.
const FILE_BYTES_MAX: usize = 1 << 30;
/// Passwords that a thread hashes between two lines of progress.
const HASHED_AT_ONCE: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A table with a header. Its columns are user, password, password_hash, roles, disabled and note. Only user is
    /// required. Or a user file of EMQX, in CSV or JSON; each of its namespaces becomes a tenant.
    file: PathBuf,
    /// The algorithm of hashes that do not name their own. Default: sha256:prefix.
    ///
    /// For EMQX: plain, md5, sha, sha256 or sha512, each with :prefix, :suffix or :disable for the salt; or
    /// pbkdf2:DIGEST:ITERATIONS. For mosquitto-go-auth with salts in UTF-8: pbkdf2:utf-8.
    #[arg(long, value_name = "ALGORITHM")]
    hash: Option<HashScheme>,
    /// Generate a secret for each new user that has no password, and write the secrets to this new CSV file.
    #[arg(long, value_name = "FILE")]
    generate_secrets: Option<PathBuf>,
    /// Only check and count.
    #[arg(long)]
    dry_run: bool,
}

/// Prints a command only if it changes nothing for other users, and replaces no rules.
fn advise_on_superusers(shell: &mut Shell<'_, '_>, tenant: Option<String>) -> Done {
    let (query, scopes) = (TenantQuery { tenant }, [RuleScope::Role, RuleScope::Tenant]);
    let mut lists = shell.select(ListRules, query.clone(), usize::MAX, |list| scopes.contains(&list.scope))?;
    if lists.iter().any(|list| list.name.as_deref() == Some(SUPERUSER_ROLE)) {
        return Ok(());
    }
    let advice = match lists.pop().map(|list| list.tenant) {
        Some(tenant) => format!(
            "run `bifroctl rules set --url={} --tenant={} --role {SUPERUSER_ROLE} 'allow subscribe $queue/#' \
             'allow all dollar #'`",
            quoted(shell.endpoint.server()),
            quoted(&tenant)
        ),
        None => "set the rules of the other users first, as docs/from-emqx.md shows. Once a role has rules, they are \
                 denied what no rule allows"
            .to_owned(),
    };
    let whose = query.tenant.map_or_default(|tenant| format!(" of {tenant:?}"));
    shell.note(&format!("superusers{whose} get the role {SUPERUSER_ROLE}, which has no rules yet: {advice}"));
    Ok(())
}

/// As one word of a shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

impl ImportArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Done {
        let file = self.file.display();
        let options = sheet::Options { scheme: self.hash, tenant };
        let mut sheet = sheet::read(files::read_bytes(&self.file, FILE_BYTES_MAX)?, options).map_err(|error| {
            CtlError::Usage(printable(&format!("{file}:{}: {}; nothing was imported", error.line, error.problem)))
        })?;
        if self.generate_secrets.is_some() && sheet.users.len() > 1 {
            return Err(CtlError::Usage(format!("{file}: --generate-secrets needs one file for each namespace")));
        }
        let (mut added, mut changed, mut need_secrets) = (0, 0, HashSet::new());
        for (tenant, rows) in &mut sheet.users {
            let checked = self.check(shell, tenant.clone(), rows)?;
            (added, changed) = (added + checked.added, changed + checked.changed);
            need_secrets.extend(checked.secrets.into_iter().map(|new| new.user));
        }
        sheet.notice().iter().for_each(|notice| shell.note(notice));
        for (tenant, _) in sheet.users.iter().filter(|(_, rows)| rows.iter().any(|it| it.is_superuser == Some(true))) {
            advise_on_superusers(shell, tenant.clone())?;
        }
        let summary = json!({ "added": added, "changed": changed, "dry_run": self.dry_run });
        if self.dry_run {
            return shell
                .report(&summary, &format!("nothing was changed; users to add: {added}, to change: {changed}"));
        }
        if let Some(path) = &self.generate_secrets {
            generate(sheet.users.values_mut().flatten().filter(|row| need_secrets.contains(&row.user)), path)?;
        }
        for (tenant, rows) in sheet.users {
            send(shell, &UserImport { tenant, ..UserImport::default() }, &rows).inspect_err(|_| {
                let first = self.generate_secrets.as_ref().map(|path| format!("import {}, and then ", path.display()));
                shell.note(&format!("the import is incomplete: {}run it again", first.unwrap_or_default()));
            })?;
        }
        shell.report(&summary, &format!("users added: {added}, changed: {changed}"))
    }

    /// Hashes the passwords of one tenant, and asks what an import would do.
    fn check(
        &self,
        shell: &mut Shell<'_, '_>,
        tenant: Option<String>,
        rows: &mut [UserRow],
    ) -> Result<UsersImported, CtlError> {
        let (file, generate_secrets) = (self.file.display(), self.generate_secrets.is_some());
        let asked = UserImport { tenant, dry_run: true, generate_secrets, ..UserImport::default() };
        let in_file = |error| match error {
            CtlError::Problem { status, detail } => {
                let detail = detail.strip_prefix("line ").map_or(detail.clone(), |rest| format!("{file}:{rest}"));
                CtlError::Problem { status, detail: detail + "; nothing was imported" }
            }
            other => other,
        };
        // A wrong address or key is reported before the slow work.
        let notice = shell.call(route::ImportUsers, Body(asked.clone()))?.notice;
        let name = |row: &UserRow| UserRow { user: row.user.clone(), line: row.line, ..UserRow::default() };
        let names = Vec::from_iter(rows.iter().filter(|row| hashing::needs_salt(row)).map(name));
        let salts =
            send(shell, &UserImport { generate_secrets: true, ..asked.clone() }, &names).map_err(in_file)?.salts;
        hash_all(rows, &salts, &mut Progress::new(shell.console.notes))?;
        let checked @ UsersImported { added, room, .. } = send(shell, &asked, rows).map_err(in_file)?;
        checked.notice.clone().or(notice).iter().for_each(|notice| shell.note(&printable(notice)));
        if let Some(room) = room.filter(|&room| added > room) {
            let problem = format!("{file} has {added} new users, and the tenant's users_max allows {room} more");
            return Err(CtlError::Usage(problem + "; nothing was imported"));
        }
        Ok(checked)
    }
}

/// Replaces passwords with their hashes, on all cores.
fn hash_all(
    rows: &mut [UserRow],
    salts: &BTreeMap<String, String>,
    progress: &mut Progress<'_>,
) -> Result<(), LoadError> {
    let salt_of = |row: &UserRow| salts.get(&row.user).map(String::as_str);
    let mut plain: Vec<_> = rows.iter_mut().filter(|row| hashing::is_due(row, salt_of(row))).collect();
    let (count, at_once) = (plain.len(), std::thread::available_parallelism().map_or(1, NonZero::get) * HASHED_AT_ONCE);
    let hash = |row: &mut &mut UserRow| {
        let salt = salt_of(row);
        hashing::hash(row, salt)
    };
    for (done, rows) in (0..).step_by(at_once).zip(plain.chunks_mut(at_once)) {
        progress.update(|| format!("passwords hashed: {done} of {count}"));
        std::thread::scope(|scope| {
            let threads =
                rows.chunks_mut(HASHED_AT_ONCE).map(|rows| scope.spawn(|| rows.iter_mut().try_for_each(hash)));
            Vec::from_iter(threads).into_iter().try_for_each(|thread| thread.join().expect("hashing does not panic"))
        })?;
    }
    Ok(())
}

/// Gives these users secrets, which are on the disk before any of them is in force.
fn generate<'a>(rows: impl Iterator<Item = &'a mut UserRow>, path: &Path) -> Done {
    let mut table = sheet::row(&["user", "password"]);
    for row in rows {
        let (secret, hash) = generate_secret()?;
        table += &sheet::row(&[&row.user, &secret]);
        row.password_hash = Some(hash);
    }
    if path.exists() {
        let problem = format!("{}: exists already, and nothing was imported: name a new file", path.display());
        return Err(CtlError::Usage(problem));
    }
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(table.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(CtlError::file(path, "write it"))
}

/// Sends the rows in parts. Returns the sum of the answers.
fn send(shell: &mut Shell<'_, '_>, asked: &UserImport, rows: &[UserRow]) -> Result<UsersImported, CtlError> {
    let mut sum = UsersImported::default();
    for part in rows.chunks(IMPORT_USERS_MAX).flat_map(grouped) {
        let users = part.into_iter().cloned().collect();
        let answer = shell.persist(route::ImportUsers, &Body(UserImport { users, ..asked.clone() }))?;
        (sum.added, sum.changed, sum.room) = (sum.added + answer.added, sum.changed + answer.changed, answer.room);
        sum.secrets.extend(answer.secrets);
        sum.salts.extend(answer.salts);
        // All notices begin alike, so this keeps one that also speaks of the rows.
        sum.notice = sum.notice.max(answer.notice);
    }
    Ok(sum)
}

//! `bifroctl backup`, `restore` and `verify`.

use super::archive::{self, Contents, Writer};
use super::pages::split;
use super::{Done, Shell};
use crate::Console;
use crate::endpoint::Endpoint;
use crate::error::CtlError;
use crate::progress::Progress;
use bifro_api_types::backup::{BackupQuery, route};
use bifro_api_types::keys::route::Whoami;
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::tenants::route::Overview;
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// How long a page is tried again, which outlasts the restart of a node; and the pause between two attempts.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Sends a request until it succeeds, or fails for good.
fn persist(progress: &mut Progress<'_>, send: impl Fn() -> Result<String, CtlError>) -> Result<String, CtlError> {
    let began = Instant::now();
    loop {
        match send() {
            Err(error) if error.is_temporary() && began.elapsed() < PATIENCE => {
                progress.update(|| format!("waiting: {error}"))
            }
            outcome => return outcome,
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write; `-` for standard output. It holds payloads, and the hashes of API keys.
    file: PathBuf,
    /// Replace an existing file, once the new backup is complete.
    #[arg(long)]
    force: bool,
}

impl BackupArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        // A wrong address or key is reported at once. The pages are complete or fail, whatever this answer lacks.
        shell.endpoint.send(Whoami, &Query(Nothing {}))?;
        let (Self { file, force }, Console { output, notes, .. }) = (self, &mut *shell.console);
        let mut progress = Progress::new(*notes);
        if file.as_os_str() == "-" {
            let contents = copy(shell.endpoint, &mut progress, output, &CtlError::Output)?;
            progress.note(&format!("saved: {contents}"));
            return Ok(());
        }
        if file.exists() && !(*force && file.is_file()) {
            return Err(CtlError::Usage(format!(
                "{}: exists already; --force replaces a regular file",
                file.display()
            )));
        }
        let partial = file.with_added_extension(format!("partial-{}", std::process::id()));
        let unwritable = |error| CtlError::file(file, "write it")(error);
        remove_at_signal(partial.clone()).map_err(unwritable)?;
        let mut written =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial).map_err(unwritable)?;
        let saved = copy(shell.endpoint, &mut progress, &mut written, &unwritable).and_then(|contents| {
            let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            let durable = written
                .sync_all()
                .and_then(|()| fs::rename(&partial, file))
                .and_then(|()| File::open(directory)?.sync_all());
            durable.map(|()| contents).map_err(unwritable)
        });
        let contents = saved.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        shell.report(&contents, &format!("saved: {contents}"))
    }
}

/// Removes a file if a signal ends the program.
fn remove_at_signal(path: PathBuf) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            _ = fs::remove_file(path);
            _ = emulate_default_handler(signal);
        }
    });
    Ok(())
}

fn copy(
    endpoint: &Endpoint,
    progress: &mut Progress<'_>,
    to: &mut dyn Write,
    unwritable: &dyn Fn(io::Error) -> CtlError,
) -> Result<Contents, CtlError> {
    #[derive(Deserialize)]
    // The entries are kept as they are, so that fields of a newer node are saved too.
    struct Page<'a> {
        format: u32,
        #[serde(borrow)]
        entries: &'a RawValue,
        next_cursor: Option<String>,
    }
    let mut contents = Contents::default();
    contents.began_at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let (mut writer, mut cursor) = (Writer::begin(to, &contents.began_at).map_err(unwritable)?, None);
    loop {
        let query = Query(BackupQuery { cursor });
        let answer = persist(progress, || endpoint.send(route::ReadBackup, &query))?;
        let unreadable = |error| {
            endpoint.fault(format!("its backup is not understood ({error}): is this bifroctl older than the node?"))
        };
        let Page { format, entries, next_cursor } = serde_json::from_str(&answer).map_err(unreadable)?;
        if entries.get() != "[]" {
            let page = format!("{{\"format\":{format},\"entries\":{entries}}}");
            contents.count(&page).map_err(unreadable)?;
            writer.page(&page).map_err(unwritable)?;
        }
        progress.update(|| format!("so far: {contents}"));
        cursor = next_cursor;
        if cursor.is_none() {
            return writer.end(&contents).map(|()| contents).map_err(unwritable);
        }
    }
}

fn read(file: &Path, take: impl FnMut(&str, &Contents) -> Done) -> Result<Contents, CtlError> {
    let opened = File::open(file).map_err(CtlError::file(file, "read it"))?;
    archive::read(&file.display().to_string(), BufReader::new(opened), take)
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup. It is checked before anything is restored.
    file: PathBuf,
    /// Restore into a cluster that has data. What the backup has replaces what has the same name.
    #[arg(long)]
    force: bool,
}

impl RestoreArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        if self.file.exists() && !self.file.is_file() {
            return Err(CtlError::Usage(format!(
                "{}: is read twice, so it must be a regular file",
                self.file.display()
            )));
        }
        let whole = read(&self.file, |_, _| Ok(()))?;
        let figures = shell.call(Overview, Query(TenantQuery { tenant: None }))?.figures;
        if !self.force && (figures.sessions != 0 || figures.retained != 0) {
            return Err(CtlError::Usage(format!(
                "the cluster has {} sessions and {} retained messages, and nothing was restored; --force replaces those that the backup has too",
                figures.sessions, figures.retained
            )));
        }
        shell.unanswered.clear();
        let mut progress = Progress::new(shell.console.notes);
        progress.note(&format!("restoring the backup of {}: {whole}", super::printable(&whole.began_at)));
        let restored = read(&self.file, |page, before| {
            progress.update(|| format!("so far: {before}"));
            let unreadable = |error| {
                CtlError::Usage(format!("a page of the backup is not understood ({error}): use a newer bifroctl"))
            };
            for part in split(serde_json::from_str(page).map_err(unreadable)?).into_iter().map(Body) {
                persist(&mut progress, || shell.endpoint.send(route::Restore, &part))?;
            }
            Ok(())
        });
        let contents = restored.inspect_err(|_| {
            progress.note("the restore is incomplete: remove the cause, and run it again with --force")
        })?;
        if contents.keys > 0 {
            progress.note("the API keys of the backup are in force now");
        }
        shell.report(&contents, &format!("restored: {contents}"))
    }
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The backup.
    file: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl VerifyArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Done {
        let contents = read(&self.file, |_, _| Ok(()))?;
        let text = if self.json {
            json!(contents).to_string()
        } else {
            format!("whole, begun {}: {contents}", contents.began_at)
        };
        writeln!(console.output, "{}", super::printable(&text)).map_err(CtlError::output)
    }
}

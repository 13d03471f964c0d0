//! `bifroctl backup`, `restore` and `verify`.

use super::archive::{self, Contents, Writer};
use super::blobs::{BlobIndex, SavedBlobs};
use super::pages::split;
use super::{Done, Shell, persist, series};
use crate::Console;
use crate::endpoint::{Endpoint, View};
use crate::error::CtlError;
use crate::progress::Progress;
use bifro_api_types::backup::{
    BAN_RECORDS, BLOBS_FORMAT, BackupEntry, BackupQuery, RULE_RECORDS, RestoreScope, RestoredPage, VerifiedBackup,
    route,
};
use bifro_api_types::connectors::route::ListConnectors;
use bifro_api_types::delayed::DelayedQuery;
use bifro_api_types::delayed::route::ListDelayed;
use bifro_api_types::keys::route::Whoami;
use bifro_api_types::queues::QueuesQuery;
use bifro_api_types::queues::route::ListQueues;
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::tenants::route::{Overview, ShowTenant};
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::num::NonZeroUsize;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file to write; `-` for standard output. It holds payloads, and the hashes of passwords and API keys.
    file: PathBuf,
    /// Replace an existing file, once the new backup is complete. A backup of another cluster is never replaced.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterBackupArgs {
    #[command(flatten)]
    to: BackupArgs,
    /// FILE is a directory: add a backup to it, verify that, record it in the cluster, and keep only the cluster's
    /// newest N.
    #[arg(long, value_name = "N", conflicts_with = "force")]
    keep: Option<NonZeroUsize>,
}

impl ClusterBackupArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let (Some(keep), directory) = (self.keep, &self.to.file) else { return self.to.save(shell, None).map(drop) };
        if directory.as_os_str() == "-" {
            return Err(CtlError::Usage("--keep needs a directory, and cannot write to standard output".to_owned()));
        }
        let new = BackupArgs { file: series::next(directory)?, force: false };
        series::remove_abandoned(directory)?;
        let contents = new.save(shell, None)?;
        shell.note(&format!("verified {}", new.file.display()));
        for note in series::prune(directory, &new.file, keep.get(), |file| Stored::of(file).verify().map(drop))? {
            shell.note(&note);
        }
        record(shell.endpoint, &mut Progress::new(shell.console.notes), &contents)
    }
}

/// Tells the cluster of a good backup.
fn record(endpoint: &Endpoint, progress: &mut Progress<'_>, contents: &Contents) -> Done {
    if contents.tenant.is_some() {
        return Err(CtlError::Usage("this is the export of one tenant, and is not recorded as a backup".to_owned()));
    }
    let backup = Body(VerifiedBackup { began_at: super::flag("record", &contents.began_at)? });
    persist(progress, &|| endpoint.send(route::RecordBackup, &backup)).map(drop)
}

impl BackupArgs {
    /// Saves one tenant, or all. A backup that may lack messages is kept, but the command fails.
    pub(super) fn save(&self, shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Result<Contents, CtlError> {
        let contents = self.write(shell, tenant)?;
        if let Some(lacks) = &contents.lacks {
            return Err(shell.endpoint.fault(format!("the backup is saved, but it may lack {lacks}")));
        }
        Ok(contents)
    }

    fn write(&self, shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Result<Contents, CtlError> {
        // A wrong address or key is reported at once. The pages are complete or fail, whatever this answer lacks.
        shell.endpoint.send(Whoami, &Query(Nothing {}))?;
        let first = FirstPage::read(shell, tenant)?;
        let (Self { file, force }, Console { output, notes, .. }) = (self, &mut *shell.console);
        let mut progress = Progress::new(*notes);
        if file.as_os_str() == "-" {
            let contents = copy(shell.endpoint, &first, tenant, &mut progress, output, &CtlError::Output)?;
            progress.note(&format!("saved: {contents}"));
            return Ok(contents);
        }
        if file.exists() && !(*force && file.is_file()) {
            return Err(CtlError::Usage(format!(
                "{}: exists already; --force replaces a regular file, and --keep adds to a directory",
                file.display()
            )));
        }
        if archive::cluster_of(file).is_some_and(|cluster| first.cluster != Some(cluster)) {
            return Err(CtlError::Usage(format!(
                "{}: this is a backup of another cluster, or of this one before it lost its data: remove the file if \
                 you no longer need it",
                file.display()
            )));
        }
        let partial = file.with_added_extension(format!("partial-{}", std::process::id()));
        let unwritable = |error| CtlError::file(file, "write it")(error);
        remove_at_signal(partial.clone()).map_err(unwritable)?;
        let mut written =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial).map_err(unwritable)?;
        let saved =
            copy(shell.endpoint, &first, tenant, &mut progress, &mut written, &unwritable).and_then(|contents| {
                written.sync_all().map_err(unwritable)?;
                Stored::of(&partial).verify()?;
                let durable =
                    fs::rename(&partial, file).and_then(|()| File::open(file.with_file_name("."))?.sync_all());
                durable.map(|()| contents).map_err(unwritable)
            });
        let contents = saved.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        shell.report(&contents, &format!("saved: {contents}")).map(|()| contents)
    }
}

/// The first page, and what it says about the whole backup.
#[derive(Deserialize)]
struct FirstPage {
    format: u32,
    cluster: Option<String>,
    /// Taken before the page was asked for.
    #[serde(skip)]
    began_at: String,
    #[serde(skip)]
    answer: String,
}

impl FirstPage {
    fn read(shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Result<Self, CtlError> {
        let began_at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let answer = read_page(shell.endpoint, &mut Progress::new(shell.console.notes), tenant, None)?;
        let page: Self = shell.endpoint.parse(&answer)?;
        Ok(Self { began_at, answer, ..page })
    }
}

fn read_page(
    endpoint: &Endpoint,
    progress: &mut Progress<'_>,
    tenant: Option<&str>,
    cursor: Option<String>,
) -> Result<String, CtlError> {
    let query = Query(BackupQuery { cursor, tenant: tenant.map(str::to_owned), blobs: Some(true) });
    persist(progress, &|| endpoint.send(route::ReadBackup, &query))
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
    first: &FirstPage,
    tenant: Option<&str>,
    progress: &mut Progress<'_>,
    to: &mut dyn Write,
    unwritable: &dyn Fn(io::Error) -> CtlError,
) -> Result<Contents, CtlError> {
    #[derive(Deserialize)]
    // The entries are kept as they are, so that fields of a newer node are saved too.
    struct Page<'a> {
        cluster: Option<String>,
        format: u32,
        #[serde(borrow)]
        entries: &'a RawValue,
        lacks: Option<String>,
        next_cursor: Option<String>,
    }
    let mut contents = Contents::default();
    contents.began_at.clone_from(&first.began_at);
    contents.tenant = tenant.map(str::to_owned);
    contents.cluster.clone_from(&first.cluster);
    let mut writer = Writer::begin(to, &contents, first.format).map_err(unwritable)?;
    let (mut saved, mut answer) = (SavedBlobs::default(), first.answer.clone());
    loop {
        let unreadable = |error| {
            endpoint.fault(format!("its backup is not understood ({error}): is this bifroctl older than the node?"))
        };
        let Page { cluster, format, entries, lacks, next_cursor } =
            serde_json::from_str(&answer).map_err(unreadable)?;
        if cluster.is_some() && first.cluster.is_some() && cluster != first.cluster {
            return Err(endpoint.fault("it has become another cluster during the backup".to_owned()));
        }
        if lacks.is_some() {
            contents.lacks = lacks;
        }
        let mut write = |page: &str| {
            contents.count(page).map_err(unreadable)?;
            writer.page(page).map_err(unwritable)
        };
        if format == BLOBS_FORMAT {
            let mut page = RestoredPage { format, entries: serde_json::from_str(entries.get()).map_err(unreadable)? };
            while !page.entries.is_empty() {
                let part = saved.take(endpoint, progress, &mut page)?;
                write(&serde_json::to_string(&part).expect("entries are JSON"))?;
            }
        } else if entries.get() != "[]" {
            write(&format!("{{\"format\":{format},\"entries\":{entries}}}"))?;
        }
        progress.update(|| format!("so far: {contents}"));
        if next_cursor.is_none() {
            return writer.end(&contents).map(|()| contents).map_err(unwritable);
        }
        answer = read_page(endpoint, progress, tenant, next_cursor)?;
    }
}

const STANDARD_INPUT: &str = "standard input";

/// A backup that can be read more than once.
struct Stored {
    /// For messages.
    name: String,
    file: PathBuf,
    /// The copy of what has come through a pipe. It has no name on the disk, so it ends with this process.
    _copy: Option<File>,
}

impl Stored {
    fn of(file: &Path) -> Self {
        Self { name: file.display().to_string(), file: file.to_owned(), _copy: None }
    }

    fn find(file: &Path, input: &mut dyn Read) -> Result<Self, CtlError> {
        if file.as_os_str() == "-" {
            Self::copy(STANDARD_INPUT.to_owned(), input)
        } else if file.is_dir() {
            Ok(Self::of(&series::newest_of_only_cluster(file)?))
        } else if file.is_file() {
            Ok(Self::of(file))
        } else {
            Self::copy(file.display().to_string(), &mut File::open(file).map_err(CtlError::file(file, "read it"))?)
        }
    }

    fn copy(name: String, from: &mut dyn Read) -> Result<Self, CtlError> {
        let copy = tempfile::tempfile().and_then(|mut copy| io::copy(from, &mut copy).map(|_| copy));
        let copy = copy.map_err(|error| {
            let directory = std::env::temp_dir();
            CtlError::Usage(format!(
                "{name}: cannot be copied to {} ({error}), and nothing was restored: set TMPDIR to a directory with \
                 room for the backup",
                directory.display()
            ))
        })?;
        Ok(Self { name, file: format!("/proc/self/fd/{}", copy.as_raw_fd()).into(), _copy: Some(copy) })
    }

    fn read(&self, take: &mut dyn FnMut(&str, u64, &Contents) -> Done) -> Result<Contents, CtlError> {
        let opened = File::open(&self.file).map_err(CtlError::file(&self.file, "read it"))?;
        archive::read(&self.name, &mut BufReader::new(opened), take)
    }

    fn verify(&self) -> Result<Contents, CtlError> {
        self.read(&mut |_, _, _| Ok(()))
    }
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup, `-` for standard input, or a directory for its newest. It is checked before anything is restored.
    file: PathBuf,
    /// Restore into a cluster, or a tenant, that has data. What the backup has replaces what has the same name.
    #[arg(long)]
    force: bool,
}

impl RestoreArgs {
    pub(super) fn restore(&self, shell: &mut Shell<'_, '_>, needs_one_tenant: bool) -> Done {
        let stored = Stored::find(&self.file, shell.console.input)?;
        let whole = stored.verify()?;
        if needs_one_tenant && whole.tenant.is_none() {
            return Err(CtlError::Usage(
                stored.name + ": this is the backup of a whole cluster: use `bifroctl restore`",
            ));
        }
        // A wrong address or key is reported at once.
        shell.endpoint.send(Whoami, &Query(Nothing {}))?;
        if !self.force {
            check_empty(shell, whole.tenant.as_deref())?;
        }
        shell.unanswered.clear();
        let mut progress = Progress::new(shell.console.notes);
        progress.note(&format!("restoring the backup of {}: {whole}", super::printable(&whole.began_at)));
        let scope = Body(RestoreScope { tenant: whole.tenant.clone() });
        let pauses = match persist(&mut progress, &|| shell.endpoint.send(route::BeginRestore, &scope)) {
            Err(CtlError::Problem { status: 404, .. }) => {
                progress.note("the node runs an older release, which does not pause connectors");
                false
            }
            outcome => outcome.map(|_| true)?,
        };
        let passes = [
            (Pass::Restrictions, whole.has_restrictions()),
            (Pass::Data, true),
            (Pass::Late, whole.has_late_entries()),
        ];
        let restored = passes.into_iter().filter(|(_, is_needed)| *is_needed).try_for_each(|(pass, _)| {
            if let Some(tenant) = whole.tenant.as_deref().filter(|_| pass == Pass::Data) {
                super::tenants::create_if_deleted(shell.endpoint, tenant)?;
            }
            Self::send(&stored, shell.endpoint, &mut progress, pass)
        });
        let contents = restored.map(|()| whole).inspect_err(|_| {
            progress.note("the restore is incomplete: remove the cause, and run it again with --force")
        })?;
        if contents.keys > 0 {
            progress.note("the API keys of the backup are in force now");
        }
        if pauses {
            note_paused(shell, contents.tenant.as_deref());
        }
        if let Some(tenant) = &contents.tenant {
            super::plans::warn_if_missing(shell, tenant)?;
        }
        shell.report(&contents, &format!("restored: {contents}"))
    }

    fn send(stored: &Stored, endpoint: &Endpoint, progress: &mut Progress<'_>, pass: Pass) -> Done {
        let unreadable =
            |error| CtlError::Usage(format!("a page of the backup is not understood ({error}): use a newer bifroctl"));
        let mut blobs = BlobIndex::new(&stored.file);
        let sent = stored.read(&mut |page, offset, before| {
            let mut page: RestoredPage = serde_json::from_str(page).map_err(unreadable)?;
            page.entries.retain(|entry| Pass::of(entry) == pass);
            blobs.add(offset, &page);
            for part in split(page) {
                progress.update(|| format!("so far: {before}"));
                blobs.restore(endpoint, progress, part)?;
            }
            Ok(())
        });
        sent.map(drop)
    }
}

/// A restore reads the backup once for each of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Rules and bans come first, so that an import that stops leaves no data without them.
    Restrictions,
    Data,
    /// See [`BackupEntry::is_late`].
    Late,
}

impl Pass {
    fn of(entry: &BackupEntry) -> Self {
        match entry {
            BackupEntry::Record { key, .. } if key.starts_with(RULE_RECORDS) || key.starts_with(BAN_RECORDS) => {
                Self::Restrictions
            }
            entry if entry.is_late() => Self::Late,
            _ => Self::Data,
        }
    }
}

/// Says how to resume connectors, unless there are surely none. The restored keys may forbid the question.
fn note_paused(shell: &mut Shell<'_, '_>, tenant: Option<&str>) {
    let query = QueuesQuery { tenant: tenant.map(str::to_owned) };
    if !shell.select(ListConnectors, query, 1, |it| it.awaits_resume).is_ok_and(|paused| paused.is_empty()) {
        let scope = tenant.map_or_default(|tenant| format!(" --tenant {tenant:?}"));
        shell.note(&super::printable(&format!(
            "connectors are paused, because their targets may be those of production. Check them with `bifroctl \
             connector list`, and then run `bifroctl connector resume --all{scope}`"
        )));
    }
}

fn first_filled_queue(shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Result<Option<String>, CtlError> {
    let query = QueuesQuery { tenant: tenant.map(str::to_owned) };
    let filled = shell.select(ListQueues, query, 1, |it| it.messages + it.dead_letters > 0)?;
    Ok(filled.into_iter().next().map(|queue| queue.name))
}

pub(super) fn has_delayed(shell: &mut Shell<'_, '_>, tenant: &str) -> Result<bool, CtlError> {
    let query = DelayedQuery { tenant: Some(tenant.to_owned()), filter: None, user: None };
    Ok(!shell.select(ListDelayed, query, 1, |_| true)?.is_empty())
}

/// Refuses a cluster, or a tenant, that has data.
fn check_empty(shell: &mut Shell<'_, '_>, tenant: Option<&str>) -> Done {
    let query = Query(TenantQuery { tenant: tenant.map(str::to_owned) });
    let (whose, figures, users) = match tenant {
        Some(tenant) => {
            shell.call(ShowTenant, query).map(|of| (format!("the tenant {tenant:?}"), of.figures, of.users))?
        }
        None => ("the cluster".to_owned(), shell.call(Overview, query)?.figures, 0),
    };
    let has = match (figures.sessions, figures.retained, users) {
        (0, 0, 0) => match first_filled_queue(shell, tenant)? {
            Some(name) => format!("messages in the queue {name:?}, which a restore would add to"),
            None if figures.queued_bytes > 0 && tenant.map_or(Ok(true), |tenant| has_delayed(shell, tenant))? => {
                "delayed messages, or messages that a queue keeps for a replay".to_owned()
            }
            None => return Ok(()),
        },
        (0, 0, users) => format!("{users} users"),
        (sessions, retained, _) => format!("{sessions} sessions and {retained} retained messages"),
    };
    Err(CtlError::Usage(format!(
        "{whose} has {has}, and nothing was restored; --force replaces those that the backup has too"
    )))
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The backup, `-` for standard input, or a directory for its newest.
    file: PathBuf,
    /// If it is whole, record it in the cluster as the last good backup.
    #[arg(long)]
    record: bool,
    #[command(flatten)]
    view: View,
}

impl VerifyArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Done {
        let contents = match &self.file {
            file if file.as_os_str() == "-" => {
                archive::read(STANDARD_INPUT, &mut BufReader::new(&mut *console.input), &mut |_, _, _| Ok(()))?
            }
            directory if directory.is_dir() => Stored::of(&series::newest(directory)?).verify()?,
            file => Stored::of(file).verify()?,
        };
        if self.record {
            record(&self.view.admin.open()?, &mut Progress::new(console.notes), &contents)?;
        }
        let for_people = format!("whole, begun {}: {contents}", contents.began_at);
        let text = if self.view.json { json!(contents).to_string() } else { for_people };
        writeln!(console.output, "{}", super::printable(&text)).map_err(CtlError::output)
    }
}

//! The life of a directory, seen from outside: one process after the other, each judged by how it ends.

use crate::disk::{self, Fault, Faults, Target};
use crate::harm::{Harm, stored_files};
use crate::plan::{Life, Options, pick};
use crate::step::{REFUSED, WRONG};
use bifro_core::rng::Prng;
use bifro_store::fatal;
use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

/// A process that runs longer is killed, and counts as a violation.
const STEP_MAX: Duration = Duration::from_secs(120);
/// The limit for a scenario, which bounds its own waits and takes longer on a busy machine.
const SCENARIO_MAX: Duration = Duration::from_secs(600);

/// What happened in some lives.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Directories.
    pub lives: u64,
    /// Processes.
    pub starts: u64,
    /// Those that ended in order.
    pub orderly: u64,
    /// Those that were killed.
    pub kills: u64,
    /// Those that lost their power.
    pub power_cuts: u64,
    /// Those with a full or broken disk.
    pub troubles: u64,
    /// Files that were damaged between two processes.
    pub damaged: u64,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lives, starts, orderly, kills, power_cuts, troubles, damaged } = self;
        write!(
            f,
            "{lives} directories, {starts} starts; ends: {orderly} orderly, {kills} killed, \
             {power_cuts} power cuts, {troubles} with a full or broken disk; {damaged} files damaged"
        )
    }
}

/// A failed check.
#[derive(Debug)]
pub struct Violation {
    /// The seed of the life.
    pub seed: u64,
    /// The command-line options.
    pub options: Options,
    /// Which of its processes.
    pub step: u64,
    /// How the one before it ended.
    pub before: Option<Fault>,
    /// The fault planned for this process.
    pub planned: Fault,
    /// The process's error output.
    pub output: String,
    /// The directory, as it was left.
    pub dir: PathBuf,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, options, step, before, planned, output, dir } = self;
        let options = options.arguments().join(" ");
        let dir = dir.display();
        writeln!(f, "VIOLATION seed {seed}, start {step}, after {before:?}, with {planned:?}: {output}")?;
        writeln!(f, "  again:              bifro-torture --seed {seed} {options} --lives 1")?;
        write!(
            f,
            "  its directory only: bifro-torture step --seed {seed} {options} --number {step} --quiet --dir {dir}"
        )
    }
}

/// Waits for the child to exit, and kills it at the timeout.
fn wait(child: &mut Child, timeout: Duration) -> std::io::Result<Option<ExitStatus>> {
    let begun = Instant::now();
    while begun.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// Whether this exit is allowed under the fault.
fn is_right(Faults { fault, target, .. }: Faults, status: ExitStatus, output: &str) -> bool {
    match (fault, status.code()) {
        (_, Some(0 | disk::EXIT_CODE)) => true,
        // fjall itself reports only that it is poisoned.
        (Fault::Broken(_), Some(fatal::EXIT_CODE)) if target == Target::Worker => output.contains("Input/output error"),
        (Fault::Flaky(libc::EIO), Some(fatal::EXIT_CODE)) => true,
        (Fault::Broken(_), Some(fatal::EXIT_CODE | REFUSED)) => true,
        // It may meet the full disk before it has started.
        (Fault::Full(..), Some(REFUSED)) => true,
        // fjall takes no more writes after one has failed. The log goes on.
        (Fault::Full(..), Some(fatal::EXIT_CODE)) => output.contains("key-value base"),
        _ => false,
    }
}

/// Harms one file. Each kind of file is as likely as the others, however many there are of it.
fn damage(data: &Path, rng: &mut Prng) {
    let (files, kind) = (stored_files(data), pick(rng, &[".raftlog", ".rewrite", ".jnl", "/tables/", ""]));
    let files = Vec::from_iter(files.iter().map(PathBuf::as_path).filter(|file| file.to_string_lossy().contains(kind)));
    pick(rng, &[Harm::Delete, Harm::Cut, Harm::Flip]).apply(pick(rng, &files), rng.below(1_001) as usize);
}

/// Runs all processes of a seed in the empty `dir`, or as many as start before `until`. `program` is this executable.
///
/// # Errors
/// The first violation.
///
/// # Panics
/// If processes cannot be started, or files not written.
pub fn live(
    program: &Path,
    dir: &Path,
    (seed, options): (u64, Options),
    until: Instant,
    tally: &mut Tally,
) -> Result<(), Box<Violation>> {
    let life = Life::new(seed, options);
    tally.lives += 1;
    let timeout = if life.scenario.is_some() { SCENARIO_MAX } else { STEP_MAX };
    let mut before = None;
    for number in 0..life.steps {
        if Instant::now() >= until {
            break;
        }
        let output = dir.join("output");
        let mut command = Command::new(program);
        command.arg("step").arg("--dir").arg(dir);
        command.args(["--seed", &seed.to_string(), "--number", &number.to_string()]);
        command.args(options.arguments());
        let mut child =
            command.stderr(File::create(&output).expect("a file for what it says")).spawn().expect("a process");
        let status = wait(&mut child, timeout).expect("a child can be waited for");
        let faults = life.step(number).faults;
        let fault = faults.fault;
        tally.starts += 1;
        match (fault, status.and_then(|status| status.code())) {
            (_, Some(0)) => tally.orderly += 1,
            (Fault::Kill, _) => tally.kills += 1,
            (Fault::PowerCut, _) => tally.power_cuts += 1,
            _ => {}
        }
        tally.troubles += u64::from(matches!(fault, Fault::Full(..) | Fault::Broken(_) | Fault::Flaky(_)));
        let output = String::from_utf8_lossy(&std::fs::read(&output).unwrap_or_default()).trim().to_owned();
        if !status.is_some_and(|status| is_right(faults, status, &output)) {
            let how = match status {
                None => "it does not end".to_owned(),
                Some(status) if status.code() == Some(WRONG) => "wrong".to_owned(),
                Some(status) if status.code() == Some(REFUSED) => "the storage does not open".to_owned(),
                Some(status) => format!("it ended with {status}"),
            };
            let (output, dir) = (format!("{how}: {output}"), dir.to_owned());
            return Err(Box::new(Violation { seed, options, step: number, before, planned: fault, output, dir }));
        }
        before = Some(fault);
        // One damage at a time, and not in the moment for which the manifest of the log may be behind.
        if life.damage && output.contains("started in") && matches!(fault, Fault::None | Fault::Kill) {
            damage(&dir.join("data/0"), &mut Prng::new(seed).derive(4).derive(number));
            tally.damaged += 1;
        }
    }
    Ok(())
}

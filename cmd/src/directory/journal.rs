//! The file of the records: lines of JSON. The first has the format; each further one has the records of one write.
//!
//! A write is synced before it is answered, so only the last line can be torn, and nobody was told of it.

use super::Record;
use crate::auth::LoadError;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Its name in the data directory.
const FILE: &str = "admin.jsonl";
/// The format that this release reads and writes.
const FORMAT: u32 = 1;
/// Outdated records that the file may have, beyond one for each current one.
const OUTDATED_MAX: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
}

/// What to write.
pub(super) enum Change {
    Append(Vec<Record>),
    Replace(Vec<Record>),
}

/// The file.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    /// Records in the file. None if its end may be torn, or it lacks some.
    written: Option<usize>,
}

impl Journal {
    /// Reads the records, oldest first.
    pub(super) fn open(directory: &Path) -> Result<(Self, Vec<Record>), LoadError> {
        let path = directory.join(FILE);
        let refuse = |problem: String| LoadError::setting("node.data_dir", format!("{}{problem}", path.display()));
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            // What is wrong with the directory is explained when the storage is opened.
            Err(_) if !path.is_file() => return Ok((Self { path, written: None }, Vec::new())),
            Err(error) => return Err(refuse(format!(" cannot be read: {error}"))),
        };
        let damaged = |line: usize, error: serde_json::Error| {
            refuse(format!(
                ":{line} is damaged ({error}): restore the file, or remove it. The node then takes keys, bans and \
                 settings of tenants from the other nodes; if it is alone, they are lost"
            ))
        };
        let mut lines = (1..).zip(bytes.trim_ascii_end().split(|&byte| byte == b'\n')).peekable();
        let header = lines.next().map_or(&[][..], |(_, line)| line);
        let Header { format } = serde_json::from_slice(header).map_err(|error| damaged(1, error))?;
        if format > FORMAT {
            return Err(refuse(format!(" has format {format}, and this release knows {FORMAT}: start a newer one")));
        }
        let mut records = Vec::new();
        while let Some((number, line)) = lines.next() {
            match serde_json::from_slice::<Vec<Record>>(line) {
                Ok(written) => records.extend(written),
                Err(_) if lines.peek().is_none() && (!bytes.ends_with(b"\n") || line.contains(&0)) => tracing::warn!(
                    "{}:{number} is incomplete, and is ignored. This is normal after a power cut. Otherwise, check \
                     the most recent key, ban or setting",
                    path.display()
                ),
                Err(error) => return Err(damaged(number, error)),
            }
        }
        Ok((Self { path, written: None }, records))
    }

    /// Whether the next write must have all of the `current` records.
    pub(super) fn needs_all(&self, current: usize) -> bool {
        self.written.is_none_or(|written| written > 2 * current + OUTDATED_MAX)
    }

    /// Blocks until the change is durable.
    pub(super) fn write(&mut self, change: &Change) -> io::Result<()> {
        let before = self.written.take();
        self.written = Some(match change {
            Change::Append(records) => {
                let mut file = OpenOptions::new().append(true).open(&self.path)?;
                file.write_all(&line(records))?;
                file.sync_data()?;
                before.unwrap_or(0) + records.len()
            }
            Change::Replace(records) => {
                self.replace(records)?;
                records.len()
            }
        });
        Ok(())
    }

    fn replace(&self, records: &[Record]) -> io::Result<()> {
        let beside = self.path.with_extension("jsonl.new");
        let mut file =
            BufWriter::new(OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&beside)?);
        file.write_all(&line(&Header { format: FORMAT }))?;
        records.iter().try_for_each(|record| file.write_all(&line(&[record])))?;
        file.into_inner()?.sync_all()?;
        std::fs::rename(&beside, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}

fn line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("records are JSON");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: &str = "{\"format\":1}\n[{\"key\":\"a\",\"version\":[5,7],\"value\":{\"n\":1},\"forget_at\":null}]\n\
        [{\"key\":\"b\",\"version\":[6,7],\"value\":null,\"forget_at\":\"1970-01-01T00:00:09.000Z\"}]\n";

    fn open(text: &str) -> Result<Vec<String>, String> {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join(FILE), text).expect("it can be written");
        let (_, records) = Journal::open(directory.path()).map_err(|error| error.to_string())?;
        Ok(records.into_iter().map(|record| record.key).collect())
    }

    #[test]
    fn format_1_is_written_as_it_is_read() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join(FILE), RECORDED).expect("it can be written");
        let (mut journal, mut records) = Journal::open(directory.path()).expect("format 1");
        assert!(journal.needs_all(2), "its end may be torn");
        let last = records.split_off(1);
        journal.write(&Change::Replace(records)).expect("it can be written");
        assert!(!journal.needs_all(2));
        journal.write(&Change::Append(last)).expect("it can be written");
        assert_eq!(std::fs::read_to_string(directory.path().join(FILE)).expect("it is there"), RECORDED);
    }

    #[test]
    fn only_a_torn_last_line_is_forgiven() {
        assert_eq!(open(&RECORDED[..RECORDED.len() - 9]), Ok(vec!["a".to_owned()]));
        assert_eq!(open(&RECORDED.replace("\"b\"", "\0\0\0")), Ok(vec!["a".to_owned()]), "a page was not written");
        for (text, expected) in [
            (RECORDED.replace("\"a\"", "a"), "admin.jsonl:2 is damaged"),
            (RECORDED.replace("\"b\"", "b"), "admin.jsonl:3 is damaged"),
            (RECORDED.replace("\"format\":1", "\"format\":2"), "start a newer one"),
            (String::new(), "admin.jsonl:1 is damaged"),
        ] {
            assert!(open(&text).is_err_and(|problem| problem.contains(expected)), "{expected}");
        }
    }
}

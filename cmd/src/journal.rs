//! A file of records: lines of JSON. The first has the format; each further one has the records of one write.
//!
//! A write is synced before it is answered, so only the last line can be torn, and nobody was told of it.

use crate::auth::LoadError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The format that this release reads and writes.
const FORMAT: u32 = 1;
/// Outdated records that the file may have, beyond one for each current one.
const OUTDATED_MAX: usize = 1_000;

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
}

/// The file. Writes block until they are durable.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    /// Records in the file. None if its end may be torn, or it lacks some.
    written: Option<usize>,
}

impl Journal {
    /// Passes the records to `take`, oldest first. `if_removed` says what the node does without the file.
    pub(crate) fn open<T: DeserializeOwned>(
        path: PathBuf,
        if_removed: &str,
        mut take: impl FnMut(T),
    ) -> Result<Self, LoadError> {
        let refuse = |problem: String| LoadError::setting("node.data_dir", format!("{}{problem}", path.display()));
        let unreadable = |error| refuse(format!(" cannot be read: {error}"));
        let damaged = |line: usize, error: serde_json::Error| {
            refuse(format!(":{line} is damaged ({error}): restore the file, or remove it. The node then {if_removed}"))
        };
        // What is wrong with the directory is explained when the storage is opened.
        if !path.is_file() {
            return Ok(Self { path, written: None });
        }
        let (mut file, mut line) = (BufReader::new(File::open(&path).map_err(unreadable)?), Vec::new());
        file.read_until(b'\n', &mut line).map_err(unreadable)?;
        let Header { format } = serde_json::from_slice(&line).map_err(|error| damaged(1, error))?;
        if format > FORMAT {
            return Err(refuse(format!(" has format {format}, and this release knows {FORMAT}: start a newer one")));
        }
        let (mut count, mut is_whole) = (0, line.ends_with(b"\n"));
        for number in 2.. {
            line.clear();
            if file.read_until(b'\n', &mut line).map_err(unreadable)? == 0 {
                break;
            }
            is_whole = line.ends_with(b"\n") && !line.contains(&0);
            match serde_json::from_slice::<Vec<T>>(&line) {
                Ok(records) => count += records.into_iter().map(&mut take).count(),
                Err(_) if line.trim_ascii().is_empty() => {}
                Err(_) if !is_whole && file.fill_buf().map_err(unreadable)?.is_empty() => tracing::warn!(
                    "{}:{number} is incomplete, and is ignored. This is normal after a power cut. Otherwise, check \
                     the most recent change",
                    path.display()
                ),
                Err(error) => return Err(damaged(number, error)),
            }
        }
        Ok(Self { path, written: is_whole.then_some(count) })
    }

    /// Whether the next write must [replace](Self::replace) the file with all of the `current` records.
    pub(crate) fn needs_all(&self, current: usize) -> bool {
        self.written.is_none_or(|written| written > 2 * current + OUTDATED_MAX)
    }

    pub(crate) fn append(&mut self, records: &[impl Serialize]) -> io::Result<()> {
        if !records.is_empty() {
            let before = self.written.take();
            let mut file = OpenOptions::new().append(true).open(&self.path)?;
            file.write_all(&line(&records))?;
            file.sync_data()?;
            self.written = before.map(|before| before + records.len());
        }
        Ok(())
    }

    pub(crate) fn replace(&mut self, records: impl IntoIterator<Item = impl Serialize>) -> io::Result<()> {
        self.written = None;
        let (beside, mut count) = (self.path.with_extension("jsonl.new"), 0);
        let mut file =
            BufWriter::new(OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&beside)?);
        file.write_all(&line(&Header { format: FORMAT }))?;
        records.into_iter().inspect(|_| count += 1).try_for_each(|record| file.write_all(&line(&[record])))?;
        file.into_inner()?.sync_all()?;
        std::fs::rename(&beside, &self.path)?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()?;
        self.written = Some(count);
        Ok(())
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
    use crate::directory::Record;

    const RECORDED: &str = "{\"format\":1}\n[{\"key\":\"a\",\"version\":[5,7],\"value\":{\"n\":1},\"forget_at\":null}]\n\
        [{\"key\":\"b\",\"version\":[6,7],\"value\":null,\"forget_at\":\"1970-01-01T00:00:09.000Z\"}]\n";

    fn open_in(directory: &Path, text: &str) -> Result<(Journal, Vec<Record>), String> {
        let (path, mut records) = (directory.join("admin.jsonl"), Vec::new());
        std::fs::write(&path, text).expect("it can be written");
        Ok((Journal::open(path, "", |record| records.push(record)).map_err(|error| error.to_string())?, records))
    }

    /// The keys, and whether the file must be replaced.
    fn open(text: &str) -> Result<(Vec<String>, bool), String> {
        let (journal, records) = open_in(tempfile::tempdir().expect("a directory").path(), text)?;
        Ok((records.into_iter().map(|record| record.key).collect(), journal.needs_all(2)))
    }

    #[test]
    fn format_1_is_written_as_it_is_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut journal, records) = open_in(directory.path(), RECORDED).expect("format 1");
        assert!(!journal.needs_all(2));
        journal.replace(&records[..1]).and_then(|()| journal.append(&records[1..])).expect("it can be written");
        assert_eq!(std::fs::read_to_string(&journal.path).expect("it is there"), RECORDED);
    }

    #[test]
    fn only_a_torn_last_line_is_forgiven_and_nothing_is_appended_to_it() {
        let torn = Ok((vec!["a".to_owned()], true));
        assert_eq!(open(&RECORDED[..RECORDED.len() - 9]), torn);
        assert_eq!(open(&RECORDED.replace("\"b\"", "\0\0\0")), torn, "a page was not written");
        assert_eq!(open(RECORDED.trim_end()), Ok((vec!["a".to_owned(), "b".to_owned()], true)));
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

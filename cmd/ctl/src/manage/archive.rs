//! The file of a backup: lines of JSON. A header, the pages as the API gave them, and an end.
//!
//! Each line has the SHA-256 of the checksum before it and its own `data`. So a change, a missing line and a cut all
//! show.

use crate::error::CtlError;
use bifro_api_types::backup::{BAN_RECORDS, KEY_RECORDS, LATE_FORMAT, RULE_RECORDS, USAGE_RECORDS, USER_RECORDS};
use bifro_core::ids::hex;
use ring::digest::{Context, SHA256};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// The formats of the file. The entries have their own number.
const FORMAT_IN_ORDER: u32 = 1;
/// A restore must put some entries off, which release 0.5 would not do.
const FORMAT: u32 = 2;
/// Bytes of a line at most: a page with the largest message.
const LINE_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    BifroUringBackup,
    Page,
    End,
}

#[derive(Serialize, Deserialize)]
struct Line<'a> {
    kind: Kind,
    #[serde(borrow)]
    data: &'a RawValue,
    sha256: &'a str,
}

#[derive(Deserialize)]
struct Header {
    format: u32,
    began_at: String,
    tenant: Option<String>,
    cluster: Option<String>,
}

fn chain(before: &str, data: &RawValue) -> String {
    let mut digest = Context::new(&SHA256);
    digest.update(before.as_bytes());
    digest.update(data.get().as_bytes());
    hex(digest.finish().as_ref())
}

/// What a backup holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Contents {
    pub(super) began_at: String,
    /// The only tenant in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tenant: Option<String>,
    /// Which cluster it is of. Releases before 0.6 do not say that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cluster: Option<String>,
    /// What it may lack. Only known while it is written.
    #[serde(skip)]
    pub(super) lacks: Option<String>,
    sessions: usize,
    subscriptions: usize,
    queued: usize,
    retained: usize,
    delayed: usize,
    connections: usize,
    settings: usize,
    bans: usize,
    pub(super) keys: usize,
    users: usize,
    rule_lists: usize,
    usage_figures: usize,
}

impl Contents {
    pub(super) const fn has_restrictions(&self) -> bool {
        self.rule_lists + self.bans > 0
    }

    pub(super) const fn has_late_entries(&self) -> bool {
        self.delayed + self.connections + self.keys > 0
    }

    /// The last line of the file. As in release 0.2, all records but bans and keys count as settings there.
    fn summary(&self) -> serde_json::Value {
        let Self { began_at, sessions, subscriptions, queued, retained, bans, keys, .. } = self;
        json!({
            "began_at": began_at, "sessions": sessions, "subscriptions": subscriptions, "queued": queued, "retained": retained,
            "settings": self.settings + self.users + self.rule_lists + self.usage_figures, "bans": bans, "keys": keys,
        })
    }

    /// Adds the entries of a page.
    pub(super) fn count(&mut self, page: &str) -> serde_json::Result<()> {
        #[derive(Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Counted {
            Session(IgnoredAny),
            Messages { messages: Vec<IgnoredAny> },
            Subscriptions { subscriptions: Vec<IgnoredAny> },
            Ended(IgnoredAny),
            Retained(IgnoredAny),
            Queue { count: usize },
            Delayed(IgnoredAny),
            Connection(IgnoredAny),
            Record { key: String },
        }
        #[derive(Deserialize)]
        struct Page {
            entries: Vec<Counted>,
        }
        for entry in serde_json::from_str::<Page>(page)?.entries {
            match entry {
                Counted::Session(_) => self.sessions += 1,
                Counted::Messages { messages } => self.queued += messages.len(),
                Counted::Subscriptions { subscriptions } => self.subscriptions += subscriptions.len(),
                Counted::Ended(_) => self.sessions = self.sessions.saturating_sub(1),
                Counted::Queue { count } => self.queued += count,
                Counted::Delayed(_) => self.delayed += 1,
                Counted::Connection(_) => self.connections += 1,
                Counted::Retained(_) => self.retained += 1,
                Counted::Record { key } if key.starts_with(KEY_RECORDS) => self.keys += 1,
                Counted::Record { key } if key.starts_with(BAN_RECORDS) => self.bans += 1,
                Counted::Record { key } if key.starts_with(USER_RECORDS) => self.users += 1,
                Counted::Record { key } if key.starts_with(RULE_RECORDS) => self.rule_lists += 1,
                Counted::Record { key } if USAGE_RECORDS.iter().any(|prefix| key.starts_with(prefix)) => {
                    self.usage_figures += 1
                }
                Counted::Record { .. } => self.settings += 1,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sessions, subscriptions, queued, retained, settings, bans, keys, .. } = self;
        write!(f, "{sessions} sessions, {subscriptions} subscriptions, ")?;
        write!(f, "{queued} queued and {retained} retained messages, ")?;
        if self.delayed > 0 {
            write!(f, "{} delayed messages, ", self.delayed)?;
        }
        if self.connections > 0 {
            write!(f, "{} connections, ", self.connections)?;
        }
        write!(f, "{settings} settings, {bans} bans, {keys} keys")?;
        match (self.users, self.rule_lists) {
            (0, 0) => Ok(()),
            (users, lists) => write!(f, ", {users} users, {lists} lists of rules"),
        }
    }
}

/// Writes a backup.
pub(super) struct Writer<W> {
    to: W,
    checksum: String,
}

impl<W: Write> Writer<W> {
    /// `page_format` is that of the first page.
    pub(super) fn begin(
        to: W,
        Contents { began_at, tenant, cluster, .. }: &Contents,
        page_format: u32,
    ) -> io::Result<Self> {
        let mut writer = Self { to, checksum: String::new() };
        let format = if page_format < LATE_FORMAT { FORMAT_IN_ORDER } else { FORMAT };
        let mut header = json!({ "format": format, "began_at": began_at });
        tenant.iter().for_each(|tenant| header["tenant"] = json!(tenant));
        cluster.iter().for_each(|cluster| header["cluster"] = json!(cluster));
        writer.line(Kind::BifroUringBackup, &header.to_string())?;
        Ok(writer)
    }

    pub(super) fn page(&mut self, page: &str) -> io::Result<()> {
        self.line(Kind::Page, page)
    }

    pub(super) fn end(mut self, contents: &Contents) -> io::Result<()> {
        self.line(Kind::End, &contents.summary().to_string())?;
        self.to.flush()
    }

    fn line(&mut self, kind: Kind, data: &str) -> io::Result<()> {
        let data = serde_json::from_str(data)?;
        self.checksum = chain(&self.checksum, data);
        let mut line = serde_json::to_vec(&Line { kind, data, sha256: &self.checksum })?;
        line.push(b'\n');
        self.to.write_all(&line)
    }
}

/// The cluster of a backup. `None` if its first line does not name one, or cannot be read.
pub(super) fn cluster_of(file: &Path) -> Option<String> {
    data_at::<Header>(file, 0).ok()?.cluster
}

/// The data of the line that begins at `offset`. Only [`read`] checks it.
pub(super) fn data_at<T: DeserializeOwned>(file: &Path, offset: u64) -> io::Result<T> {
    let (mut from, mut line) = (BufReader::new(File::open(file)?), String::new());
    from.seek(SeekFrom::Start(offset))?;
    from.take(LINE_BYTES_MAX).read_line(&mut line)?;
    Ok(serde_json::from_str(serde_json::from_str::<Line<'_>>(&line)?.data.get())?)
}

/// Checks a backup, and passes each page to `take`, with the offset of its line and what has come before it.
pub(super) fn read(
    name: &str,
    from: &mut dyn BufRead,
    take: &mut dyn FnMut(&str, u64, &Contents) -> Result<(), CtlError>,
) -> Result<Contents, CtlError> {
    let (mut checksum, mut contents, mut bytes) = (String::new(), Contents::default(), Vec::new());
    let mut offset = 0;
    for number in 1_u64.. {
        let refuse = |problem: &str| CtlError::Usage(format!("{name}:{number}: {problem}"));
        let damaged = || refuse("the backup is damaged here: use another copy");
        offset += bytes.len() as u64;
        bytes.clear();
        let read = Read::take(&mut *from, LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
        read.map_err(|error| refuse(&format!("cannot be read ({error})")))?;
        let line = str::from_utf8(&bytes).ok().and_then(|text| serde_json::from_str::<Line<'_>>(text).ok());
        let line = line.filter(|line| (line.kind == Kind::BifroUringBackup) == (number == 1));
        let Line { kind, data, sha256 } = line.ok_or_else(|| match number {
            1 if bytes.is_empty() => refuse("the backup is empty: the command that was to write it has failed"),
            1 if [&b"\xef\xbb\xbf"[..], b"\xff\xfe"].iter().any(|mark| bytes.starts_with(mark)) => {
                refuse("an editor or PowerShell has changed its encoding: convert it to UTF-8 without a BOM")
            }
            1 => refuse("this file was not written by `bifroctl backup`; if it is compressed, unpack it first"),
            _ if bytes.ends_with(b"\n") => damaged(),
            _ => refuse("the backup ends too early: it was interrupted, or copied in part"),
        })?;
        if kind == Kind::BifroUringBackup {
            let header: Header = serde_json::from_str(data.get()).map_err(|_| damaged())?;
            if !(FORMAT_IN_ORDER..=FORMAT).contains(&header.format) {
                return Err(refuse(&format!(
                    "it has format {}, and this bifroctl reads up to {FORMAT}: use a newer one",
                    header.format
                )));
            }
            (contents.began_at, contents.tenant, contents.cluster) = (header.began_at, header.tenant, header.cluster);
        }
        checksum = chain(&checksum, data);
        match kind {
            _ if checksum != sha256 => return Err(damaged()),
            Kind::BifroUringBackup => {}
            Kind::Page => {
                take(data.get(), offset, &contents)?;
                let counted = contents.count(data.get());
                counted.map_err(|error| refuse(&format!("a newer release has written this ({error})")))?;
            }
            Kind::End if serde_json::from_str(data.get()).ok() != Some(contents.summary()) => return Err(damaged()),
            Kind::End if from.fill_buf().is_ok_and(|rest| !rest.trim_ascii().is_empty()) => {
                return Err(refuse("the backup ends here, and more follows: were two files joined?"));
            }
            Kind::End => break,
        }
    }
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_and_any_cut_is_found_and_named_by_its_line() {
        let (mut file, mut contents) = (Vec::new(), Contents { began_at: "then".to_owned(), ..Contents::default() });
        let mut writer = Writer::begin(&mut file, &contents, LATE_FORMAT).expect("memory");
        for page in [r#"{"entries":[{"session":{}}]}"#, r#"{"entries":[{"record":{"key":"ban/x"}}]}"#] {
            writer.page(page).expect("memory");
            contents.count(page).expect("a page");
        }
        writer.end(&contents).expect("memory");
        let file = String::from_utf8(file).expect("text");
        let verify =
            |text: &str| read("f", &mut text.as_bytes(), &mut |_, _, _| Ok(())).map_err(|error| error.to_string());
        assert_eq!(verify(&file.replace('\n', "\r\n")), Ok(contents));
        let lines: Vec<&str> = file.split_inclusive('\n').collect();
        for (text, expected) in [
            (file.replace("ban/x", "ban/y"), "f:3: the backup is damaged"),
            ([lines[0], lines[2], lines[3]].concat(), "f:2: the backup is damaged"),
            (
                lines[..3].concat().replace("page\",\"data\":{\"entries\":[{\"r", "end\",\"data\":{\"entries\":[{\"r"),
                "f:3: the backup is damaged",
            ),
            (lines[..3].concat(), "f:4: the backup ends too early"),
            (file[..file.len() - 9].to_owned(), "f:4: the backup ends too early"),
            (file.repeat(2), "f:4: the backup ends here"),
            (file.replace("\"format\":2", "\"format\":3"), "f:1: it has format 3"),
            (String::new(), "f:1: the backup is empty"),
            ("{}".to_owned(), "f:1: this file was not written"),
        ] {
            assert!(verify(&text).is_err_and(|problem| problem.starts_with(expected)), "{expected}");
        }
    }
}

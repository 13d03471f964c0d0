//! A backup has each large payload once, with the first message that names it.

use super::pages::PART_BYTES_MAX;
use super::{Done, archive, persist};
use crate::endpoint::Endpoint;
use crate::error::CtlError;
use crate::progress::Progress;
use bifro_api_types::Timestamp;
use bifro_api_types::backup::{BackupEntry, BlobQuery, Queued, RestoredPage, SavedBlob, route};
use bifro_api_types::request::{Body, Query};
use std::collections::HashMap;
use std::path::Path;

/// The status with which a node asks for the payloads of a page.
const LACKS_BLOB: u16 = 412;

fn set_payload(Queued { message, .. }: &mut Queued, base64: String) {
    (message.payload, message.payload_base64, message.truncated) = (None, Some(base64), false);
}

/// Takes the beginning of a page. `fill` may give payloads to its messages that only name one, until it is full.
fn take_filled(
    page: &mut RestoredPage,
    mut fill: impl FnMut(&str, &mut Queued) -> Done,
) -> Result<RestoredPage, CtlError> {
    let (mut bytes, mut end, mut rest) = (0, page.entries.len(), None);
    'entries: for (index, entry) in page.entries.iter_mut().enumerate() {
        let BackupEntry::Messages { session, place, messages } = entry else { continue };
        for (at, queued) in messages.iter_mut().enumerate() {
            let Some(name) = queued.blob.clone().filter(|_| queued.message.truncated) else { continue };
            if bytes >= PART_BYTES_MAX {
                let (session, place, messages) = (session.clone(), *place + at, messages.split_off(at));
                (end, rest) = (index + 1, Some(BackupEntry::Messages { session, place, messages }));
                break 'entries;
            }
            fill(&name, queued)?;
            bytes += queued.message.text_bytes();
        }
    }
    Ok(RestoredPage { format: page.format, entries: page.entries.splice(..end, rest).collect() })
}

/// The blobs that a backup has met, and whether the cluster still had them.
#[derive(Debug, Default)]
pub(super) struct SavedBlobs(HashMap<String, bool>);

impl SavedBlobs {
    /// Takes the beginning of a page, with the payloads that the backup lacks so far.
    pub(super) fn take(
        &mut self,
        endpoint: &Endpoint,
        progress: &mut Progress<'_>,
        page: &mut RestoredPage,
    ) -> Result<RestoredPage, CtlError> {
        take_filled(page, |name, queued| {
            if !self.0.contains_key(name) {
                let query = Query(BlobQuery { id: name.to_owned() });
                let answer = persist(progress, &|| endpoint.send(route::ReadBlob, &query))?;
                let SavedBlob { payload_base64 } = endpoint.parse(&answer)?;
                self.0.insert(name.to_owned(), payload_base64.is_some());
                match payload_base64 {
                    Some(base64) => set_payload(queued, base64),
                    None => progress.note(&format!("no node has the payload {name} any more; it is left out")),
                }
            }
            // The message keeps its place in the queue, but is never delivered.
            if !self.0[name] {
                set_payload(queued, String::new());
                (queued.blob, queued.message.payload_bytes, queued.message.expires_at) = (None, 0, Some(Timestamp(0)));
            }
            Ok(())
        })
    }
}

/// Where the file of a backup has the payloads of its blobs.
#[derive(Debug)]
pub(super) struct BlobIndex<'a> {
    file: &'a Path,
    offsets: HashMap<String, u64>,
    /// The payloads of the page that was read last.
    cached: HashMap<String, String>,
}

fn payloads_of(page: &RestoredPage) -> impl Iterator<Item = (&String, &String)> {
    let messages = page.entries.iter().flat_map(BackupEntry::messages);
    messages.filter_map(|queued| queued.blob.as_ref().zip(queued.message.payload_base64.as_ref()))
}

impl<'a> BlobIndex<'a> {
    pub(super) fn new(file: &'a Path) -> Self {
        Self { file, offsets: HashMap::new(), cached: HashMap::new() }
    }

    /// Notes the page whose line begins at `offset`.
    pub(super) fn add(&mut self, offset: u64, page: &RestoredPage) {
        self.offsets.extend(payloads_of(page).map(|(name, _)| (name.clone(), offset)));
    }

    fn payload(&mut self, name: &str) -> Result<String, CtlError> {
        if let Some(&offset) = self.offsets.get(name).filter(|_| !self.cached.contains_key(name)) {
            let page = archive::data_at(self.file, offset).map_err(CtlError::file(self.file, "read it"))?;
            self.cached = payloads_of(&page).map(|(name, base64)| (name.clone(), base64.clone())).collect();
        }
        let lacking =
            || CtlError::Usage(format!("{}: it lacks the payload {name}: use another copy", self.file.display()));
        self.cached.get(name).cloned().ok_or_else(lacking)
    }

    /// Restores a page. A cluster that keeps no blobs, such as one without disks, gets each message with its payload.
    pub(super) fn restore(&mut self, endpoint: &Endpoint, progress: &mut Progress<'_>, page: RestoredPage) -> Done {
        let (mut rest, mut send) = (Body(page), |page: &_| persist(progress, &|| endpoint.send(route::Restore, page)));
        while !rest.0.entries.is_empty() {
            match send(&rest) {
                Err(CtlError::Problem { status: LACKS_BLOB, .. }) => {}
                outcome => return outcome.map(drop),
            }
            let filled = take_filled(&mut rest.0, |name, queued| self.payload(name).map(|it| set_payload(queued, it)))?;
            super::pages::split(filled).into_iter().try_for_each(|part| send(&Body(part)).map(drop))?;
        }
        Ok(())
    }
}

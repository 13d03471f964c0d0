//! Several scans as one read, which saves a trip to a reader for each.

use super::base::{KvBase, Page, Scan, SpaceId};
use super::error::KvError;
use super::merge::merge;
use super::write_buffer::WriteBuffer;

/// The size of the pages so far. The limits of each scan count the earlier ones too.
#[derive(Default)]
struct Size {
    pairs: usize,
    bytes: usize,
}

impl Size {
    /// Returns whether the read ends with this page.
    fn add(&mut self, scan: &Scan, page: &Page) -> bool {
        self.pairs += page.pairs.len();
        self.bytes += page.pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        page.next.is_some() || self.pairs >= scan.limit || self.bytes >= scan.bytes_max
    }
}

/// The base's pages for the first of the scans. Blocks.
pub(super) fn read(base: &dyn KvBase, space: SpaceId, scans: &[Scan]) -> Result<Vec<Page>, KvError> {
    let (mut pages, mut size) = (Vec::new(), Size::default());
    for scan in scans {
        // Unlike a scan, a lookup skips the tables whose filters lack the key.
        let page = if scan.is_one_key() {
            let pairs = base.get(space, &scan.from)?.map(|value| (scan.from.as_slice().into(), value));
            Page { pairs: pairs.into_iter().collect(), next: None }
        } else {
            base.scan(space, scan)?
        };
        let is_last = size.add(scan, &page);
        pages.push(page);
        if is_last {
            break;
        }
    }
    Ok(pages)
}

/// Makes one page of the base's pages and the layers above them.
pub(super) fn join(layers: [Option<&WriteBuffer>; 2], below: impl IntoIterator<Item = Page>, scans: &[Scan]) -> Page {
    let (mut all, mut size, mut rest) = (Page::default(), Size::default(), scans.iter());
    for (page, scan) in below.into_iter().zip(rest.by_ref()) {
        let page = merge(layers, page, scan);
        let is_last = size.add(scan, &page);
        all.pairs.extend(page.pairs);
        all.next = page.next;
        if is_last {
            break;
        }
    }
    all.next = all.next.or_else(|| rest.next().map(|scan| scan.from.clone()));
    all
}

//! One ordered answer from the layers of a space.

use super::base::{Page, Scan};
use super::write_buffer::WriteBuffer;

/// Keys visited for one page, so that many tombstones cannot stall a shard. At the limit the page ends early.
const VISITS_MAX: usize = 8192;

/// Merges a page of the base with the layers above it, nearest first. The page must be the base's answer to `scan`;
/// where it ends before the range does, so does the answer.
pub(super) fn merge(layers: [Option<&WriteBuffer>; 2], base: Page, scan: &Scan) -> Page {
    let to = base.next.as_deref().or(scan.to.as_deref());
    let mut above = layers.map(|layer| layer.into_iter().flat_map(|layer| layer.range(&scan.from, to)).peekable());
    let mut below = base.pairs.into_iter().peekable();
    let (mut page, mut bytes) = (Page { pairs: Vec::with_capacity(below.len()), next: base.next.clone() }, 0);
    for visits in 0_usize.. {
        let [active, frozen] = &mut above;
        let keys = [active.peek().map(|(key, _)| *key), frozen.peek().map(|(key, _)| *key)];
        let next = keys.into_iter().flatten().chain(below.peek().map(|(key, _)| &**key)).min();
        let Some(key) = next else { break };
        if visits >= VISITS_MAX || scan.is_filled_by(&page, bytes) {
            page.next = Some(key.to_vec());
            break;
        }
        let in_active = active.next_if(|(found, _)| *found == key);
        let in_frozen = frozen.next_if(|(found, _)| *found == key);
        let pair = match in_active.or(in_frozen) {
            Some((key, value)) => {
                below.next_if(|(found, _)| **found == *key);
                value.map(|value| (Box::from(key), Box::from(value)))
            }
            None => below.next(),
        };
        if let Some((key, value)) = pair {
            bytes += key.len() + value.len();
            page.pairs.push((key, value));
        }
    }
    page
}

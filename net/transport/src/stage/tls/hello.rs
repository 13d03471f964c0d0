//! A look at the ClientHello, which must be taken before rustls gets its configuration.
//!
//! Nothing is checked here. What is found only selects among cipher suites, groups, record sizes and tenants.

use super::RECORD_PLAIN_BYTES;
use super::records::HANDSHAKE;
use rustls::{CipherSuite, NamedGroup};
use smallvec::SmallVec;

/// Records of a hello that are looked at: 16 KiB in the smallest records that max_fragment_length knows. They are
/// searched again whenever bytes arrive. rustls still reads the rest.
pub(super) const HELLO_RECORDS_MAX: usize = 32;

/// Bytes before the session id: the message's header, the version and the random.
const HEAD_BYTES: usize = 4 + 2 + 32;

// Extensions (RFC 8446, 4.2; RFC 8449).
const SERVER_NAME: u16 = 0;
const MAX_FRAGMENT_LENGTH: u16 = 1;
const SUPPORTED_GROUPS: u16 = 10;
const RECORD_SIZE_LIMIT: u16 = 28;
const KEY_SHARE: u16 = 51;

/// Joins the records of a connection's first message. `None` while more of them are to come.
pub(super) fn join(mut input: &[u8]) -> Option<Vec<u8>> {
    let mut fragments = SmallVec::<&[u8], 4>::new();
    while fragments.len() < HELLO_RECORDS_MAX && !is_complete(&fragments) {
        let (&[kind, major, _, high, low], rest) = input.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if [kind, major] != [HANDSHAKE, 3] || !(1..=RECORD_PLAIN_BYTES).contains(&length) {
            break;
        }
        let (fragment, rest) = rest.split_at_checked(length)?;
        fragments.push(fragment);
        input = rest;
    }
    Some(fragments.concat())
}

/// A message of 64 KiB or more counts as complete, because rustls refuses it at once.
fn is_complete(fragments: &[&[u8]]) -> bool {
    let mut header = fragments.iter().copied().flatten().copied().skip(1);
    let bytes: usize = fragments.iter().map(|fragment| fragment.len()).sum();
    let [Some(top), Some(high), Some(low)] = [(); 3].map(|()| header.next()) else { return false };
    top > 0 || bytes >= 4 + usize::from(u16::from_be_bytes([high, low]))
}

/// The parts of a ClientHello. Those that cannot be read are empty.
#[derive(Debug)]
pub(super) struct Hello<'a> {
    suites: &'a [u8],
    extensions: &'a [u8],
}

impl<'a> Hello<'a> {
    pub(super) fn read(message: &'a [u8]) -> Self {
        let mut rest = message.get(HEAD_BYTES..).unwrap_or_default();
        let _session_id = field::<1>(&mut rest);
        let suites = field::<2>(&mut rest);
        let _compression = field::<1>(&mut rest);
        Self { suites, extensions: field::<2>(&mut rest) }
    }

    /// The host name that the client asks for (RFC 6066, 3).
    pub(super) fn server_name(&self) -> &'a [u8] {
        field::<2>(&mut field::<2>(&mut self.extension(SERVER_NAME)).strip_prefix(&[0]).unwrap_or_default())
    }

    /// The cipher suites, in the client's order.
    pub(super) fn suites(&self) -> impl Iterator<Item = CipherSuite> {
        codes(self.suites).map(CipherSuite::from)
    }

    /// The groups that the client supports.
    pub(super) fn groups(&self) -> impl Iterator<Item = NamedGroup> {
        codes(field::<2>(&mut self.extension(SUPPORTED_GROUPS))).map(NamedGroup::from)
    }

    /// The groups for which the client has sent a key.
    pub(super) fn shared_groups(&self) -> impl Iterator<Item = NamedGroup> {
        entries(field::<2>(&mut self.extension(KEY_SHARE))).map(|(group, _)| group.into())
    }

    /// The most plaintext that the client wants in a record. Values that the specifications forbid are ignored.
    pub(super) fn record_bytes(&self) -> Option<usize> {
        let fragment = match self.extension(MAX_FRAGMENT_LENGTH) {
            &[code @ 1..=4] => Some(256 << code),
            _ => None,
        };
        // In TLS 1.3 this limit includes the byte of the content type (RFC 8449, 4).
        let limit = codes(self.extension(RECORD_SIZE_LIMIT)).next().filter(|&limit| limit >= 64);
        // Neither extension is answered, so the client may rely on either.
        fragment.into_iter().chain(limit.map(|limit| usize::from(limit) - 1)).min()
    }

    fn extension(&self, wanted: u16) -> &'a [u8] {
        entries(self.extensions).find(|&(kind, _)| kind == wanted).map_or(&[], |(_, content)| content)
    }
}

fn codes(list: &[u8]) -> impl Iterator<Item = u16> {
    list.as_chunks().0.iter().map(|&code| u16::from_be_bytes(code))
}

/// A list of codes, each with its content.
fn entries(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || Some((codes(rest.split_off(..2)?).next()?, field::<2>(&mut rest))))
}

/// Takes a field whose length has `N` bytes, or as much of it as is there.
pub(super) fn field<'a, const N: usize>(rest: &mut &'a [u8]) -> &'a [u8] {
    let (length, content) = rest.split_at(N.min(rest.len()));
    let length = length.iter().fold(0, |length, &byte| length << 8 | usize::from(byte));
    let (field, after) = content.split_at(length.min(content.len()));
    *rest = after;
    field
}

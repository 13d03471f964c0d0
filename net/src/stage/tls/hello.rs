//! A look at the ClientHello, which must be taken before rustls gets its configuration.
//!
//! Nothing is checked here, and only the first record is read. What is found only selects an order of cipher suites.

use super::RECORD_PLAIN_BYTES;
use super::records::HANDSHAKE;
use rustls::CipherSuite;

/// Bytes before the session id: the message's header, the version and the random.
const HEAD_BYTES: usize = 4 + 2 + 32;
/// The extension `pre_shared_key` (RFC 8446, 4.2.11).
const PRE_SHARED_KEY: [u8; 2] = [0, 41];

/// The parts of a ClientHello. Those that cannot be read are empty.
#[derive(Debug, Default)]
pub(super) struct Hello<'a> {
    suites: &'a [u8],
    extensions: &'a [u8],
}

impl<'a> Hello<'a> {
    /// Reads a connection's first bytes. `None` while they are the incomplete beginning of a handshake record.
    pub(super) fn read(input: &'a [u8]) -> Option<Self> {
        let (&[kind, major, _, high, low], rest) = input.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([high, low]));
        let mut hello = Self::default();
        if [kind, major] == [HANDSHAKE, 3] && length <= RECORD_PLAIN_BYTES {
            let mut rest = rest.get(..length)?.get(HEAD_BYTES..).unwrap_or_default();
            let _session_id = field::<1>(&mut rest);
            hello.suites = field::<2>(&mut rest);
            let _compression = field::<1>(&mut rest);
            hello.extensions = field::<2>(&mut rest);
        }
        Some(hello)
    }

    /// The cipher suites, in the client's order.
    pub(super) fn suites(&self) -> impl Iterator<Item = CipherSuite> {
        self.suites.as_chunks().0.iter().map(|&code| u16::from_be_bytes(code).into())
    }

    /// The binder of the first ticket, which is as long as the hash of that ticket's session.
    pub(super) fn binder(&self) -> Option<&'a [u8]> {
        let mut rest = self.extensions;
        loop {
            let kind = rest.split_off(..2)?;
            let mut content = field::<2>(&mut rest);
            if kind == PRE_SHARED_KEY {
                let _identities = field::<2>(&mut content);
                return Some(field::<1>(&mut field::<2>(&mut content)));
            }
        }
    }
}

/// Takes a field whose length has `N` bytes, or as much of it as is there.
fn field<'a, const N: usize>(rest: &mut &'a [u8]) -> &'a [u8] {
    let (length, content) = rest.split_at(N.min(rest.len()));
    let length = length.iter().fold(0, |length, &byte| length << 8 | usize::from(byte));
    let (field, after) = content.split_at(length.min(content.len()));
    *rest = after;
    field
}

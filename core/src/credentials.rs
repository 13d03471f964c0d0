//! What a client has logged in with. It is stored with the session, so that any node can tell later whether that login
//! was revoked: see [`Authorizer::revocation`](crate::plugin::Authorizer::revocation).

use crate::ids::keyed_hash;
use alloc::sync::Arc;
use smallvec::SmallVec;

/// A number that leaves one byte of a word for a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct U56([u8; 7]);

/// Tells one password hash or certificate from another. It never admits anybody, so it need not resist forgery.
pub type Fingerprint = U56;

impl U56 {
    /// A hash that is the same on all nodes and in all releases.
    pub fn of(parts: &[&[u8]]) -> Self {
        Self::from_bits(keyed_hash(0, parts))
    }

    /// Drops the highest byte.
    pub const fn from_bits(bits: u64) -> Self {
        let [_, low @ ..] = bits.to_be_bytes();
        Self(low)
    }

    /// The number.
    pub const fn to_bits(self) -> u64 {
        let [a, b, c, d, e, f, g] = self.0;
        u64::from_be_bytes([0, a, b, c, d, e, f, g])
    }

    const fn tagged(self, tag: u64) -> u64 {
        tag << 56 | self.to_bits()
    }
}

/// What has convinced the authentication provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proof {
    /// Nothing whose end the broker could notice.
    #[default]
    None,
    /// A password of a user that the management API keeps.
    User(Fingerprint),
    /// A line of the password file or the SCRAM file.
    File(Fingerprint),
    /// A database, at this date in milliseconds since 1970.
    Database(U56),
    /// Another provider, by a number above zero. Release 0.5 reads it as [`Proof::None`].
    Provider(U56),
}

/// What the verification of a client's certificate has relied on. Needless certificates only add to it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reliance {
    /// The client's certificate and its intermediates, each by issuer and serial number.
    pub certificates: SmallVec<Fingerprint, 2>,
    /// The listener's CAs that have issued one of them, each by name and key.
    pub authorities: SmallVec<Fingerprint, 2>,
    /// The listener's port as configured. Unlike its address, that is usually the same on all nodes. 0 if unknown.
    pub port: u16,
}

/// The parts of a login that can be revoked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// What the provider has accepted.
    pub proof: Proof,
    /// Set if the listener has verified a certificate, whichever provider has accepted the client.
    pub certificate: Option<Arc<Reliance>>,
}

/// The form of [`Credentials`] on disk and between nodes, with at most 58 bits in each word.
pub type Words = SmallVec<u64, 4>;

impl Credentials {
    /// The length of the shortest [`Words`]: the proof, and a certificate or zero.
    pub const WORDS_MIN: usize = 2;

    /// `None` if nothing can be revoked.
    #[inline]
    pub fn to_words(&self) -> Option<Words> {
        let mut words: Words = SmallVec::from([match self.proof {
            Proof::None if self.certificate.is_none() => return None,
            Proof::None => 0,
            Proof::User(hash) => hash.tagged(1),
            Proof::File(line) => line.tagged(2),
            Proof::Database(date) => date.tagged(3),
            Proof::Provider(number) => number.to_bits(),
        }]);
        if let Some(reliance) = &self.certificate {
            words.extend(reliance.certificates.iter().map(|certificate| certificate.tagged(1)));
            words.extend(reliance.authorities.iter().map(|authority| authority.tagged(2)));
            words.extend((reliance.port > 0).then(|| U56::from_bits(reliance.port.into()).tagged(3)));
        }
        words.resize(words.len().max(Self::WORDS_MIN), 0);
        Some(words)
    }

    /// Reads that form. The tags of later releases are ignored.
    pub fn from_words(words: &[u64]) -> Self {
        let mut parts = words.iter().map(|&word| (word >> 56, U56::from_bits(word)));
        let proof = match parts.next() {
            Some((1, hash)) => Proof::User(hash),
            Some((2, line)) => Proof::File(line),
            Some((3, date)) => Proof::Database(date),
            Some((0, number)) if number.to_bits() > 0 => Proof::Provider(number),
            _ => Proof::None,
        };
        let tagged = |wanted| parts.clone().filter(move |&(tag, _)| tag == wanted).map(|(_, part)| part);
        let port = tagged(3).next().map_or(0, |port| port.to_bits() as u16);
        let reliance = Reliance { certificates: tagged(1).collect(), authorities: tagged(2).collect(), port };
        Self { proof, certificate: (reliance != Reliance::default()).then(|| Arc::new(reliance)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_keep_their_stored_form() {
        let (zero, most) = (U56::from_bits(0), U56::from_bits(u64::MAX));
        let chain = |certificates: &[U56], authorities: &[U56], port| {
            Some(Arc::new(Reliance { certificates: certificates.into(), authorities: authorities.into(), port }))
        };
        for (proof, certificate, words) in [
            (Proof::None, chain(&[zero], &[], 0), &[0_u64, 1 << 56][..]),
            (Proof::None, chain(&[zero], &[zero], 8883), &[0, 1 << 56, 2 << 56, (3 << 56) + 8883]),
            (Proof::User(zero), None, &[1 << 56, 0]),
            (Proof::File(most), chain(&[most, zero], &[zero], 0), &[(3 << 56) - 1, (2 << 56) - 1, 1 << 56, 2 << 56]),
            (Proof::Database(most), None, &[(4 << 56) - 1, 0]),
            (Proof::Provider(most), None, &[(1 << 56) - 1, 0]),
        ] {
            let credentials = Credentials { proof, certificate };
            assert_eq!(credentials.to_words().as_deref(), Some(words));
            assert_eq!(Credentials::from_words(words), credentials);
        }
        assert_eq!(Credentials::from_words(&[9 << 56, 0]).to_words(), None);
    }
}

//! What a client has logged in with. It is stored with the session, so that any node can tell later whether that login
//! was revoked: see [`Authorizer::revocation`](crate::plugin::Authorizer::revocation).

use crate::ids::keyed_hash;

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
}

/// The parts of a login that can be revoked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// What the provider has accepted.
    pub proof: Proof,
    /// The issuer and serial number of the client's certificate, whichever provider has accepted the client.
    pub certificate: Option<Fingerprint>,
}

impl Credentials {
    /// The form on disk and between nodes, with at most 58 bits in each word. `None` if nothing can be revoked.
    #[inline]
    pub fn to_words(self) -> Option<[u64; 2]> {
        let proof = match self.proof {
            Proof::None if self.certificate.is_none() => return None,
            Proof::None => 0,
            Proof::User(hash) => hash.tagged(1),
            Proof::File(line) => line.tagged(2),
            Proof::Database(date) => date.tagged(3),
        };
        Some([proof, self.certificate.map_or(0, |certificate| certificate.tagged(1))])
    }

    /// Reads that form. A proof of a later release counts as none.
    pub fn from_words([proof, certificate]: [u64; 2]) -> Self {
        let proof = match (proof >> 56, U56::from_bits(proof)) {
            (1, hash) => Proof::User(hash),
            (2, line) => Proof::File(line),
            (3, date) => Proof::Database(date),
            _ => Proof::None,
        };
        Self { proof, certificate: (certificate != 0).then(|| U56::from_bits(certificate)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_keep_their_stored_form() {
        let (zero, most) = (U56::from_bits(0), U56::from_bits(u64::MAX));
        for (proof, certificate, words) in [
            (Proof::None, Some(zero), [0, 1 << 56]),
            (Proof::User(zero), None, [1 << 56, 0]),
            (Proof::File(most), Some(most), [(3 << 56) - 1, (2 << 56) - 1]),
            (Proof::Database(most), None, [(4 << 56) - 1, 0]),
        ] {
            let credentials = Credentials { proof, certificate };
            assert_eq!((credentials.to_words(), Credentials::from_words(words)), (Some(words), credentials));
        }
        assert_eq!(Credentials::from_words([9 << 56, 0]).to_words(), None);
    }
}

//! The key exchange X25519 by graviola, whose assembly (from s2n-bignum) takes little more than half of ring's time.

use graviola::key_agreement::x25519::{PrivateKey, PublicKey};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// The group, if this CPU has what graviola demands. It would panic on any other.
pub(super) fn group() -> Option<&'static dyn SupportedKxGroup> {
    let is_supported = is_x86_feature_detected!("adx")
        && is_x86_feature_detected!("aes")
        && is_x86_feature_detected!("avx")
        && is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("bmi1")
        && is_x86_feature_detected!("bmi2")
        && is_x86_feature_detected!("pclmulqdq");
    is_supported.then_some(&X25519)
}

#[derive(Debug)]
pub(super) struct X25519;

impl SupportedKxGroup for X25519 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let private = PrivateKey::new_random().map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(Exchange { public: private.public_key().as_bytes(), private }))
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

struct Exchange {
    private: PrivateKey,
    public: [u8; 32],
}

impl ActiveKeyExchange for Exchange {
    /// Refuses a key of small order, whose secret would be zero (RFC 8446, 7.4.2).
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let secret = PublicKey::try_from_slice(peer).and_then(|peer| self.private.diffie_hellman(&peer));
        Ok(secret.map_err(|_| PeerMisbehaved::InvalidKeyShare)?.as_bytes()[..].into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::crypto::ring::kx_group;
    use std::io::Write;

    #[test]
    fn it_agrees_with_ring_and_refuses_the_same_keys() {
        let Some(ours) = group() else {
            // The harness would swallow `eprintln!`.
            return drop(writeln!(std::io::stderr(), "SKIPPED it_agrees_with_ring: graviola needs a newer CPU"));
        };
        let start = || [ours, kx_group::X25519].map(|group| group.start().expect("random bytes"));
        for _ in 0..100 {
            let [one, other] = start();
            let (its, others) = (one.pub_key().to_vec(), other.pub_key().to_vec());
            let secrets = [one.complete(&others), other.complete(&its)].map(|secret| secret.expect("valid keys"));
            assert_eq!(secrets[0].secret_bytes(), secrets[1].secret_bytes());
        }
        let one: [u8; 32] = std::array::from_fn(|at| u8::from(at == 0));
        for invalid in [&[0; 32][..], &one, &[9; 31], &[9; 33], &[]] {
            for exchange in start() {
                assert_eq!(exchange.complete(invalid).err(), Some(PeerMisbehaved::InvalidKeyShare.into()));
            }
        }
    }
}

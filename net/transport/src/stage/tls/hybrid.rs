//! The post-quantum key exchange X25519MLKEM768, for a server. In shares and in the secret, ML-KEM's part comes first.

use graviola::key_agreement::mlkem768::EncapKey;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

/// Needs the same CPU as [`super::x25519::group`].
#[derive(Debug)]
pub(super) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General("only a client starts X25519MLKEM768".into()))
    }

    fn start_and_complete(&self, share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, classical) = share.split_first_chunk().ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let key = EncapKey::from_bytes(key).map_err(|_| PeerMisbehaved::InvalidKeyShare)?;
        let classical = super::x25519::X25519.start_and_complete(classical)?;
        let (secret, ciphertext) = key.encaps().map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext.as_ref()[..], &classical.pub_key].concat(),
            secret: [&secret.as_ref()[..], classical.secret.secret_bytes()].concat().into(),
        })
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

//! The digests in the password hashes of other brokers, under EMQX's names.

use md5::{Digest as _, Md5};
use ring::{digest, pbkdf2};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Digest {
    Md5,
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

impl Digest {
    pub(super) fn named(name: &str) -> Option<Self> {
        let name = if name == "sha1" { "sha" } else { name };
        [Self::Md5, Self::Sha1, Self::Sha256, Self::Sha384, Self::Sha512].into_iter().find(|one| one.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Md5 => "md5",
            Self::Sha1 => "sha",
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
        }
    }

    pub(super) const fn bytes(self) -> usize {
        match self {
            Self::Md5 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    pub(super) fn in_pbkdf2(self) -> Option<pbkdf2::Algorithm> {
        match self {
            Self::Md5 => None,
            Self::Sha1 => Some(pbkdf2::PBKDF2_HMAC_SHA1),
            Self::Sha256 => Some(pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha384 => Some(pbkdf2::PBKDF2_HMAC_SHA384),
            Self::Sha512 => Some(pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    /// Fills `out`, which must have the length [`Self::bytes`].
    pub(super) fn compute(self, parts: &[&[u8]], out: &mut [u8]) {
        let mut context = digest::Context::new(match self {
            Self::Md5 => return out.copy_from_slice(&Md5::digest(parts.concat())),
            Self::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        });
        parts.iter().for_each(|part| context.update(part));
        out.copy_from_slice(context.finish().as_ref());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaltPosition {
    Prefix,
    Suffix,
    Disable,
}

impl SaltPosition {
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Prefix, Self::Suffix, Self::Disable].into_iter().find(|one| one.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Prefix => "prefix",
            Self::Suffix => "suffix",
            Self::Disable => "disable",
        }
    }

    /// The input of the digest.
    pub(super) const fn arrange<'a>(self, salt: &'a [u8], password: &'a [u8]) -> [&'a [u8]; 2] {
        match self {
            Self::Prefix => [salt, password],
            Self::Suffix => [password, salt],
            Self::Disable => [password, &[]],
        }
    }
}

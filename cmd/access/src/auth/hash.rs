//! Password hashes: Argon2id, which this broker writes, and formats imported from other software.
//!
//! ```text
//! $argon2id$v=19$m=19456,t=2,p=1$salt$hash      this broker, mosquitto 2.1
//! $7$iterations$salt$hash                       mosquitto: PBKDF2 with HMAC-SHA-512
//! $6$salt$hash                                  mosquitto 1: SHA-512 of password and salt
//! $2b$cost$salthash                             bcrypt, also as 2a and 2y
//! PBKDF2$sha512$iterations$salt$hash            mosquitto-go-auth
//! $pbkdf2-sha512$i=iterations,l=64$salt$hash    mosquitto-go-auth; an import from EMQX
//! $sha256-prefix$salt$hash                      an import from EMQX: one digest of salt and password
//! *HEX                                          VerneMQ: MySQL's PASSWORD()
//! ```
//!
//! A hash that does not name its algorithm needs a [`HashScheme`].

mod digest;
mod scheme;

pub use self::scheme::{HashScheme, Imported};

use self::digest::{Digest, SaltPosition};
use super::error::LoadError;
use argon2::password_hash::PasswordHasher;
use argon2::password_hash::phc::{self, Output, ParamsString};
use argon2::{Algorithm, Argon2, MIN_SALT_LEN, Params, Version};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use ring::pbkdf2;
use smallvec::SmallVec;
use std::fmt;
use std::num::NonZeroU32;

/// Maximum Argon2 memory in KiB. Each hash thread may allocate this much.
const MEMORY_KIB_MAX: u32 = 256 << 10;

/// Maximum Argon2 passes.
const PASSES_MAX: u32 = 32;

/// Maximum Argon2 lanes.
const LANES_MAX: u32 = 16;

/// Maximum PBKDF2 iterations, which take a few seconds.
const ITERATIONS_MAX: u32 = 5_000_000;

/// Maximum bcrypt cost (the logarithm of its rounds), which takes a few seconds.
const BCRYPT_COST_MAX: u32 = 16;

/// Limits for the hashes that tenants bring, so that checking one delays other tenants by half a second at most.
/// For Argon2 it is the memory in KiB times the passes.
const SHARED_ARGON2_WORK_MAX: u32 = 256 << 10;
const SHARED_ITERATIONS_MAX: u32 = 600_000;
const SHARED_BCRYPT_COST_MAX: u32 = 13;

/// Up to these limits, a check costs a shard less than a TLS handshake. mosquitto 2.0 uses 101 iterations.
const CHEAP_ITERATIONS_MAX: u32 = 128;
const CHEAP_SALT_BYTES_MAX: usize = 1_024;

/// PBKDF2 with fewer iterations is weak.
const STRONG_ITERATIONS_MIN: u32 = 10_000;

/// What bcrypt reads of a password, in bytes.
const BCRYPT_PASSWORD_BYTES: usize = 72;

/// Characters of a bcrypt salt. The hash follows without a separator.
const BCRYPT_SALT_CHARACTERS: usize = 22;

/// Accepts Base64 with padding, as mosquitto writes it, or without.
const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const BCRYPT_BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::BCRYPT, LENIENT);

const ADVICE: &str = "set the password again with `bifroctl passwd add`";
const UNKNOWN: &str = "not a password hash of Argon2id, bcrypt, PBKDF2 or mosquitto";
const DAMAGED: &str = "a damaged password hash";

/// A parsed password hash.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    cost: Cost,
    salt: Box<[u8]>,
    output: Output,
}

/// The algorithm and its parameters, which determine how long a verification takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// Memory, passes and lanes.
    Argon2id(Version, Params),
    /// The digest of the HMAC, and the iterations.
    Pbkdf2(Digest, NonZeroU32),
    /// One digest of password and salt.
    Single(Digest, SaltPosition),
    /// SHA-1 twice, without a salt.
    MySql,
    /// Logarithm of the rounds.
    Bcrypt(u32),
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit salt and hash, since this may be logged.
        f.debug_struct("PasswordHash").field("cost", &self.cost).finish_non_exhaustive()
    }
}

/// A new hash of a password, with the recommended cost.
///
/// # Errors
/// [`LoadError::Random`] if there is no randomness for a salt.
pub fn hash_password(password: &[u8]) -> Result<String, LoadError> {
    let hash: phc::PasswordHash = Argon2::default().hash_password(password).map_err(|_| LoadError::Random)?;
    Ok(hash.to_string())
}

/// As [`hash_password`], but all nodes get the same result. No two hashes may have the same `occasion`.
pub(crate) fn hash_password_for(occasion: &[&[u8]], password: &[u8]) -> Option<String> {
    let mut salt = [0; Digest::Sha256.bytes()];
    Digest::Sha256.compute(occasion, &mut salt);
    hash_with_salt(&BASE64.encode(&salt[..16]), password)
}

/// As [`hash_password`], with a salt from [`salt_of`]. `None` if it is no such salt.
pub(crate) fn hash_with_salt(salt: &str, password: &[u8]) -> Option<String> {
    let hash: phc::PasswordHash =
        Argon2::default().hash_password_with_salt(password, &BASE64.decode(salt).ok()?).ok()?;
    Some(hash.to_string())
}

/// The salt in Base64, if this is a hash such as [`hash_password`] makes.
pub fn salt_of(hash: &str) -> Option<&str> {
    hash.strip_prefix("$argon2id$")?.rsplit('$').nth(1)
}

impl PasswordHash {
    /// Parses a hash from a password file.
    ///
    /// # Errors
    /// A description of the problem. It never quotes `text`, which might be a password.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|problem| format!("{problem}; {ADVICE}"))
    }

    fn read(text: &str) -> Result<Self, String> {
        Self::read_named(text, false).unwrap_or_else(|| Err(UNKNOWN.to_owned()))
    }

    /// `None` if the text names no known algorithm. `is_salt_text` concerns the formats of mosquitto-go-auth.
    fn read_named(text: &str, is_salt_text: bool) -> Option<Result<Self, String>> {
        let go_auth = |salt: &str, output| match is_salt_text {
            true => Some((Vec::from(salt), BASE64.decode(output).ok()?)),
            false => decode(&BASE64, salt, output),
        };
        let fields: SmallVec<&str, 6> = text.split('$').collect();
        let (cost, decoded) = match fields[..] {
            ["", "argon2id", version, params, salt, output] => {
                (argon2id(version, params), decode(&BASE64, salt, output))
            }
            ["", "7", iterations, salt, output] => {
                let decoded =
                    decode(&BASE64, salt, output).filter(|(_, output)| output.len() == Digest::Sha512.bytes());
                (Cost::pbkdf2("sha512", iterations), decoded)
            }
            ["", "6", salt, output] => {
                (Some(Cost::Single(Digest::Sha512, SaltPosition::Suffix)), decode(&BASE64, salt, output))
            }
            ["", "2a" | "2b" | "2y", cost, rest] => {
                let parts = rest.split_at_checked(BCRYPT_SALT_CHARACTERS);
                (cost.parse().ok().map(Cost::Bcrypt), parts.and_then(|(salt, hash)| decode(&BCRYPT_BASE64, salt, hash)))
            }
            ["PBKDF2", digest, iterations, salt, output] => (Cost::pbkdf2(digest, iterations), go_auth(salt, output)),
            ["", name, params, salt, output] => {
                let iterations = params.split(',').find_map(|param| param.strip_prefix("i=")).unwrap_or_default();
                (Cost::pbkdf2(name.strip_prefix("pbkdf2-")?, iterations), go_auth(salt, output))
            }
            ["", name, salt, output] => {
                let (digest, position) = name.split_once('-')?;
                (
                    Some(Cost::Single(Digest::named(digest)?, SaltPosition::named(position)?)),
                    decode(&BASE64, salt, output),
                )
            }
            _ => (Some(Cost::MySql), Some((Vec::new(), hex::decode(text.strip_prefix('*')?).ok()?))),
        };
        Some(match (cost, decoded) {
            (Some(cost), Some((salt, output))) => Self::new(cost, salt, output),
            _ => Err(DAMAGED.to_owned()),
        })
    }

    fn new(cost: Cost, salt: Vec<u8>, mut output: Vec<u8>) -> Result<Self, String> {
        cost.check()?;
        if let Cost::Pbkdf2(digest, _) = cost {
            // Each further block would take all iterations again, and prove no more.
            output.truncate(digest.bytes());
        }
        let output = Output::new(&output).map_err(|_| DAMAGED)?;
        if !cost.fits(salt.len(), output.len()) {
            return Err("a password hash with a part missing".to_owned());
        }
        Ok(Self { cost, salt: salt.into(), output })
    }

    /// As [`Self::parse`], for a hash that comes through the management API.
    pub(crate) fn parse_shared(text: &str) -> Result<Self, String> {
        let hash = Self::read(text).map_err(|problem| problem + "; give the password instead")?;
        let is_too_slow = match &hash.cost {
            Cost::Argon2id(_, params) => params.m_cost() * params.t_cost() > SHARED_ARGON2_WORK_MAX,
            Cost::Pbkdf2(_, iterations) => iterations.get() > SHARED_ITERATIONS_MAX,
            Cost::Bcrypt(cost) => *cost > SHARED_BCRYPT_COST_MAX,
            Cost::Single(..) | Cost::MySql => false,
        };
        if is_too_slow {
            return Err(format!(
                "this hash takes too long to check. The limits are m × t = {SHARED_ARGON2_WORK_MAX} for Argon2id, \
                 {SHARED_ITERATIONS_MAX} iterations for PBKDF2, and cost {SHARED_BCRYPT_COST_MAX} for bcrypt"
            ));
        }
        Ok(hash)
    }

    /// Whether `password` matches. The time this takes depends on the cost.
    pub fn is_of(&self, password: &[u8]) -> bool {
        let mut buffer = [0; Output::MAX_LENGTH];
        let computed = &mut buffer[..self.output.len()];
        // Outputs compare in constant time.
        self.compute(password, computed) && Output::new(computed).is_ok_and(|computed| computed == self.output)
    }

    /// Whether a shard may verify it. Any other hash needs the hash pool.
    pub fn is_cheap(&self) -> bool {
        self.cost.rounds().is_some_and(|rounds| rounds <= CHEAP_ITERATIONS_MAX)
            && self.salt.len() <= CHEAP_SALT_BYTES_MAX
    }

    /// Whether a thief of the hash could try passwords quickly.
    pub fn is_weak(&self) -> bool {
        self.cost.rounds().is_some_and(|rounds| rounds < STRONG_ITERATIONS_MIN)
    }

    /// Whether the salt is too long to be guessed.
    pub(crate) fn has_long_salt(&self) -> bool {
        self.salt.len() >= MIN_SALT_LEN
    }

    /// The algorithm and its parameters.
    pub(crate) const fn cost(&self) -> &Cost {
        &self.cost
    }

    /// The hash output, for use as secret key material.
    pub fn secret(&self) -> &[u8] {
        self.output.as_bytes()
    }

    /// Fills `out`; false if the hash cannot be computed, for lack of memory.
    fn compute(&self, password: &[u8], out: &mut [u8]) -> bool {
        match &self.cost {
            Cost::Argon2id(version, params) => {
                let argon = Argon2::new(Algorithm::Argon2id, *version, params.clone());
                return argon.hash_password_into(password, &self.salt, out).is_ok();
            }
            Cost::Pbkdf2(digest, iterations) => {
                let Some(algorithm) = digest.in_pbkdf2() else { return false };
                pbkdf2::derive(algorithm, *iterations, &self.salt, password, out);
            }
            Cost::Single(digest, position) => digest.compute(&position.arrange(&self.salt, password), out),
            Cost::MySql => {
                let mut inner = [0; Digest::Sha1.bytes()];
                Digest::Sha1.compute(&[password], &mut inner);
                Digest::Sha1.compute(&[&inner], out);
            }
            Cost::Bcrypt(cost) => {
                let Ok(salt) = <[u8; 16]>::try_from(&*self.salt) else { return false };
                // bcrypt includes the terminating NUL if it fits.
                let ended: Vec<u8> = password.iter().copied().chain([0]).take(BCRYPT_PASSWORD_BYTES).collect();
                out.copy_from_slice(&bcrypt::bcrypt(*cost, salt, &ended)[..BCRYPT_BYTES]);
            }
        }
        true
    }
}

/// Bytes of a bcrypt hash that are kept.
const BCRYPT_BYTES: usize = 23;

impl Cost {
    fn pbkdf2(digest: &str, iterations: &str) -> Option<Self> {
        let digest = Digest::named(digest).filter(|digest| digest.in_pbkdf2().is_some())?;
        Some(Self::Pbkdf2(digest, iterations.parse().ok()?))
    }

    /// How often a fast digest runs. `None` for the algorithms that are slow by design.
    const fn rounds(&self) -> Option<u32> {
        match self {
            Self::Single(..) => Some(1),
            Self::MySql => Some(2),
            Self::Pbkdf2(_, iterations) => Some(iterations.get()),
            Self::Argon2id(..) | Self::Bcrypt(_) => None,
        }
    }

    /// Checks that the cost is within the limits, since any client can trigger a verification.
    ///
    /// # Errors
    /// Names the exceeded limit.
    fn check(&self) -> Result<(), String> {
        let bound = match self {
            Self::Argon2id(_, params)
                if params.m_cost() > MEMORY_KIB_MAX || params.t_cost() > PASSES_MAX || params.p_cost() > LANES_MAX =>
            {
                format!("argon2id is taken up to m={MEMORY_KIB_MAX}, t={PASSES_MAX}, p={LANES_MAX}")
            }
            Self::Pbkdf2(_, iterations) if iterations.get() > ITERATIONS_MAX => {
                format!("PBKDF2 is taken up to {ITERATIONS_MAX} iterations")
            }
            Self::Bcrypt(cost) if !(4..=BCRYPT_COST_MAX).contains(cost) => {
                format!("bcrypt is taken with a cost of 4 to {BCRYPT_COST_MAX}")
            }
            _ => return Ok(()),
        };
        Err(format!("a password hash that would take too long to check: {bound}"))
    }

    /// Whether salt and output are as long as they must be.
    const fn fits(&self, salt_bytes: usize, output_bytes: usize) -> bool {
        match self {
            Self::Argon2id(..) => salt_bytes >= MIN_SALT_LEN,
            Self::Pbkdf2(..) => true,
            Self::Single(digest, _) => output_bytes == digest.bytes(),
            Self::MySql => output_bytes == Digest::Sha1.bytes(),
            Self::Bcrypt(_) => salt_bytes == 16 && output_bytes == BCRYPT_BYTES,
        }
    }
}

fn argon2id(version: &str, params: &str) -> Option<Cost> {
    let version: u32 = version.strip_prefix("v=")?.parse().ok()?;
    let params: ParamsString = params.parse().ok()?;
    Some(Cost::Argon2id(Version::try_from(version).ok()?, Params::try_from(&params).ok()?))
}

fn decode(base64: &GeneralPurpose, salt: &str, output: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    Some((base64.decode(salt).ok()?, base64.decode(output).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes of "wonderland", made by mosquitto_passwd 2.0 and crypt(3).
    const HASHES: [&str; 4] = [
        "$7$101$w9VGQxbYzqAzeIzT$Cl5Uid6Jk9u8Dr/28NatCHxvZx+O3la3rHYkZgG6OjwEeivkBcvh3aG7jJ8SBnbiBbrgQCCQmXXCT81IOrMVZA==",
        "$6$MDEyMzQ1Njc4OWFi$5X1J/NGh4bFWFyFTvu4B+80xJ+wxkcNEKZQlB3bm9NvWe28HuYqAS4gFPm8l8Cg2qUyXpd3rik8dXbpuZCPF0g==",
        "$2b$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu",
        "$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu",
    ];

    #[test]
    fn hashes_from_elsewhere_are_those_of_their_passwords() {
        for text in HASHES {
            let hash = PasswordHash::parse(text).unwrap_or_else(|problem| panic!("{text}: {problem}"));
            assert!(hash.is_of(b"wonderland"), "{text}");
            assert!(!hash.is_of(b"Wonderland") && !hash.is_of(b""), "{text}");
        }
    }

    #[test]
    fn new_hashes_are_argon2id_and_verify() {
        let text = hash_password(b"secret").expect("randomness");
        assert!(text.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{text}");
        let hash = PasswordHash::parse(&text).expect("what is written can be read");
        assert!(hash.is_of(b"secret") && !hash.is_of(b"Secret"));
    }

    /// mosquitto 2.1 uses 64-byte salts.
    #[test]
    fn a_salt_may_be_long() {
        let (salt, params) = ([7; 64], Params::new(8, 1, 1, None).expect("valid parameters"));
        let mut output = [0; 64];
        let argon = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        argon.hash_password_into(b"x", &salt, &mut output).expect("valid parameters");
        let text = format!("$argon2id$v=19$m=8,t=1,p=1${}${}", BASE64.encode(salt), BASE64.encode(output));
        let hash = PasswordHash::parse(text.trim_end_matches('=')).expect("a hash");
        assert!(hash.is_of(b"x") && !hash.is_of(b"y"));
    }

    #[test]
    fn what_is_no_hash_is_refused_without_being_repeated() {
        for (text, told) in [
            ("wonderland", "not a password hash"),
            ("$wonder$land", "not a password hash"),
            ("$apr1$wonderla$nd", "not a password hash"),
            ("$argon2i$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$c2FsdHNhbHRzYWx0", "not a password hash"),
            ("$argon2id$v=20$m=8,t=1,p=1$c2FsdHNhbHQ$c2FsdHNhbHRzYWx0", "damaged"),
            ("$argon2id$v=19$m=8,t=1,p=1$c2Fs$c2FsdHNhbHRzYWx0", "a part missing"),
            ("$argon2id$v=19$m=4294967295,t=1,p=1$c2FsdHNhbHQ$c2FsdHNhbHRzYWx0", "up to m=262144, t=32, p=16"),
            ("$7$0$c2FsdA==$c2FsdHNhbHRzYWx0", "damaged"),
            ("$7$101$c2FsdA==$c2FsdHNhbHRzYWx0", "damaged"),
            ("$sha256-prefix$c2FsdA==$c2FsdHNhbHRzYWx0", "a part missing"),
            ("PBKDF2$sha512$1000$c2FsdA==$", "damaged"),
            ("PBKDF2$sha512$2000000000$c2FsdA==$c2FsdHNhbHRzYWx0", "up to 5000000 iterations"),
            ("$pbkdf2-sha512$i=5000001,l=12$c2FsdA$c2FsdHNhbHRzYWx0", "up to 5000000 iterations"),
            ("$2b$17$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu", "a cost of 4 to 16"),
            ("$2b$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZP", "a part missing"),
            ("$2b$04$ä", "damaged"),
        ] {
            let problem = PasswordHash::parse(text).expect_err(text);
            assert!(problem.contains(told) && problem.contains("bifroctl passwd add"), "{text}: {problem}");
            assert!(!problem.contains("wonder") && !problem.contains("c2Fs"), "{problem}");
        }
    }
}

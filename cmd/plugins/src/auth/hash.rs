//! Password hashes: Argon2id, which this broker writes, and formats imported from other software.
//!
//! ```text
//! $argon2id$v=19$m=19456,t=2,p=1$salt$hash      this broker, mosquitto 2.1
//! $7$iterations$salt$hash                       mosquitto: PBKDF2 with HMAC-SHA-512
//! $6$salt$hash                                  mosquitto 1: SHA-512 of password and salt
//! $2b$cost$salthash                             bcrypt, also as 2a and 2y
//! ```
//!
//! Verification of any format must run on the hash pool.

use super::error::LoadError;
use argon2::password_hash::PasswordHasher;
use argon2::password_hash::phc::{self, Output, ParamsString};
use argon2::{Algorithm, Argon2, MIN_SALT_LEN, Params, Version};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use ring::{digest, pbkdf2};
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
    /// Iterations.
    Pbkdf2(NonZeroU32),
    /// One SHA-512.
    Sha512,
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

impl PasswordHash {
    /// Parses a hash from a password file.
    ///
    /// # Errors
    /// A description of the problem. It never quotes `text`, which might be a password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let fields: Vec<&str> = text.split('$').collect();
        let (cost, decoded) = match fields[..] {
            ["", "argon2id", version, params, salt, output] => {
                (argon2id(version, params), decode(&BASE64, salt, output))
            }
            ["", "7", iterations, salt, output] => {
                (iterations.parse().ok().map(Cost::Pbkdf2), decode(&BASE64, salt, output))
            }
            ["", "6", salt, output] => (Some(Cost::Sha512), decode(&BASE64, salt, output)),
            ["", "2a" | "2b" | "2y", cost, rest] => {
                let parts = rest.split_at_checked(BCRYPT_SALT_CHARACTERS);
                (cost.parse().ok().map(Cost::Bcrypt), parts.and_then(|(salt, hash)| decode(&BCRYPT_BASE64, salt, hash)))
            }
            _ => return Err(format!("not a password hash of Argon2id, bcrypt or mosquitto; {ADVICE}")),
        };
        let (Some(cost), Some((salt, output))) = (cost, decoded) else {
            return Err(format!("a damaged password hash; {ADVICE}"));
        };
        cost.check()?;
        if !cost.fits(salt.len(), output.len()) {
            return Err(format!("a password hash with a part missing; {ADVICE}"));
        }
        Ok(Self { cost, salt: salt.into(), output })
    }

    /// As [`Self::parse`], for a hash that comes through the management API.
    pub(crate) fn parse_shared(text: &str) -> Result<Self, String> {
        let hash = Self::parse(text).map_err(|problem| problem.replace(ADVICE, "give the password instead"))?;
        let is_too_slow = match &hash.cost {
            Cost::Argon2id(_, params) => params.m_cost() * params.t_cost() > SHARED_ARGON2_WORK_MAX,
            Cost::Pbkdf2(iterations) => iterations.get() > SHARED_ITERATIONS_MAX,
            Cost::Bcrypt(cost) => *cost > SHARED_BCRYPT_COST_MAX,
            Cost::Sha512 => false,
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
            Cost::Pbkdf2(iterations) => {
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, *iterations, &self.salt, password, out);
            }
            Cost::Sha512 => {
                let hash = digest::digest(&digest::SHA512, &[password, &*self.salt].concat());
                out.copy_from_slice(hash.as_ref());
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
            Self::Pbkdf2(iterations) if iterations.get() > ITERATIONS_MAX => {
                format!("PBKDF2 is taken up to {ITERATIONS_MAX} iterations")
            }
            Self::Bcrypt(cost) if !(4..=BCRYPT_COST_MAX).contains(cost) => {
                format!("bcrypt is taken with a cost of 4 to {BCRYPT_COST_MAX}")
            }
            _ => return Ok(()),
        };
        Err(format!("a password hash that would take too long to check: {bound}; {ADVICE}"))
    }

    /// Whether salt and output are as long as they must be.
    const fn fits(&self, salt_bytes: usize, output_bytes: usize) -> bool {
        match self {
            Self::Argon2id(..) => salt_bytes >= MIN_SALT_LEN,
            Self::Pbkdf2(_) | Self::Sha512 => output_bytes == digest::SHA512_OUTPUT_LEN,
            Self::Bcrypt(_) => salt_bytes == 16 && output_bytes == BCRYPT_BYTES,
        }
    }
}

fn argon2id(version: &str, params: &str) -> Option<Cost> {
    let version: u32 = version.strip_prefix("v=")?.parse().ok()?;
    let params: ParamsString = params.parse().ok()?;
    Some(Cost::Argon2id(Version::try_from(version).ok()?, Params::try_from(&params).ok()?))
}

fn decode(base64: &GeneralPurpose, salt: &str, output: &str) -> Option<(Vec<u8>, Output)> {
    Some((base64.decode(salt).ok()?, Output::new(&base64.decode(output).ok()?).ok()?))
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
            ("$7$101$c2FsdA==$c2FsdHNhbHRzYWx0", "a part missing"),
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

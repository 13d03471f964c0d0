//! How to read a hash whose algorithm is known only from the configuration of another broker.

use super::digest::{Digest, SaltPosition};
use super::{BASE64, Cost, PasswordHash};
use base64::Engine;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

const SYNTAX: &str = "expected plain, md5, sha, sha256 or sha512, each with :prefix, :suffix or :disable; \
                      pbkdf2:DIGEST:ITERATIONS with sha, sha256, sha384 or sha512; pbkdf2:utf-8; bcrypt; or auto";

/// An algorithm such as `sha256:prefix` or `pbkdf2:sha256:4096`. Except with `plain`, a hash may also name its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HashScheme(Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Each hash names its algorithm.
    Named,
    /// The same, but mosquitto-go-auth has used its salts without decoding them.
    NamedWithTextSalt,
    Plain(SaltPosition),
    Single(Digest, SaltPosition),
    Pbkdf2(Digest, NonZeroU32),
}

/// What an import makes of a stored hash.
pub enum Imported<'a> {
    /// [`PasswordHash::parse`] reads it as it is.
    Unchanged,
    /// The same hash, with its algorithm and its salt.
    Hash(String),
    /// It is the password itself.
    Password(&'a str),
}

/// EMQX's default.
impl Default for HashScheme {
    fn default() -> Self {
        Self(Kind::Single(Digest::Sha256, SaltPosition::Prefix))
    }
}

impl HashScheme {
    /// Reads a stored hash. The salt is text, even if it looks like hexadecimal digits.
    ///
    /// # Errors
    /// A description of the problem. It quotes neither hash nor salt.
    pub fn read(self, stored: &str, salt: &str) -> Result<PasswordHash, String> {
        let (cost, salt) = match self.0 {
            Kind::Plain(position) => return of_plain(unsalted(stored, salt, position)?),
            Kind::Named | Kind::NamedWithTextSalt => (None, ""),
            Kind::Single(digest, position @ SaltPosition::Disable) => (Some(Cost::Single(digest, position)), ""),
            Kind::Single(digest, position) => (Some(Cost::Single(digest, position)), salt),
            Kind::Pbkdf2(digest, iterations) => (Some(Cost::Pbkdf2(digest, iterations)), salt),
        };
        PasswordHash::read_named(stored, self.0 == Kind::NamedWithTextSalt).unwrap_or_else(|| {
            match cost.zip(hex::decode(stored).ok()).filter(|(cost, output)| cost.fits(salt.len(), output.len())) {
                Some((cost, output)) => PasswordHash::new(cost, salt.into(), output),
                None => Err(format!("not a password hash of the kind {self}: check the option `hash`")),
            }
        })
    }

    /// Converts a stored hash, so that it can be kept without the scheme.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn import<'a>(self, stored: &'a str, salt: &str) -> Result<Imported<'a>, String> {
        if let Kind::Plain(position) = self.0 {
            return unsalted(stored, salt, position).map(Imported::Password);
        }
        let hash = self.read(stored, salt)?;
        let algorithm = match hash.cost {
            _ if PasswordHash::read(stored).as_ref() == Ok(&hash) => return Ok(Imported::Unchanged),
            Cost::Single(digest, position) => format!("{}-{}", digest.name(), position.name()),
            Cost::Pbkdf2(digest, iterations) => format!("pbkdf2-{}$i={iterations}", digest.name()),
            Cost::Argon2id(..) | Cost::Bcrypt(_) | Cost::MySql => return Ok(Imported::Unchanged),
        };
        Ok(Imported::Hash(format!("${algorithm}${}${}", BASE64.encode(&hash.salt), BASE64.encode(hash.secret()))))
    }
}

/// EMQX adds the salt even to a password that it does not hash.
fn unsalted<'a>(stored: &'a str, salt: &str, position: SaltPosition) -> Result<&'a str, String> {
    let password = match position {
        SaltPosition::Prefix => stored.strip_prefix(salt),
        SaltPosition::Suffix => stored.strip_suffix(salt),
        SaltPosition::Disable => Some(stored),
    };
    match password {
        Some("") => Err("the stored password is empty".to_owned()),
        Some(password) => Ok(password),
        None => Err(format!("the salt is not a {} of the stored password: try plain:disable", position.name())),
    }
}

/// Digests compare in constant time, whatever the length of the passwords. This one stays in memory.
fn of_plain(password: &str) -> Result<PasswordHash, String> {
    let mut output = vec![0; Digest::Sha256.bytes()];
    Digest::Sha256.compute(&[password.as_bytes()], &mut output);
    PasswordHash::new(Cost::Single(Digest::Sha256, SaltPosition::Disable), Vec::new(), output)
}

impl FromStr for HashScheme {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rest) = text.split_once(':').unwrap_or((text, "prefix"));
        let position = SaltPosition::named(rest).ok_or(SYNTAX);
        Ok(Self(match (name, rest.split_once(':')) {
            _ if matches!(text, "auto" | "bcrypt") => Kind::Named,
            _ if text == "pbkdf2:utf-8" => Kind::NamedWithTextSalt,
            ("pbkdf2", Some((digest, iterations))) => {
                let Some(cost @ Cost::Pbkdf2(digest, iterations)) = Cost::pbkdf2(digest, iterations) else {
                    return Err(SYNTAX.to_owned());
                };
                cost.check()?;
                Kind::Pbkdf2(digest, iterations)
            }
            ("plain", _) => Kind::Plain(position?),
            _ => Kind::Single(Digest::named(name).ok_or(SYNTAX)?, position?),
        }))
    }
}

impl fmt::Display for HashScheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Kind::Named => f.write_str("auto"),
            Kind::NamedWithTextSalt => f.write_str("pbkdf2:utf-8"),
            Kind::Plain(position) => write!(f, "plain:{}", position.name()),
            Kind::Single(digest, position) => write!(f, "{}:{}", digest.name(), position.name()),
            Kind::Pbkdf2(digest, iterations) => write!(f, "pbkdf2:{}:{iterations}", digest.name()),
        }
    }
}

impl TryFrom<String> for HashScheme {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HashScheme> for String {
    fn from(scheme: HashScheme) -> Self {
        scheme.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: &str = "00ff";
    /// Hashes of "wonderland", made by Python's hashlib and crypt(3).
    const STORED: &[(&str, &str)] = &[
        ("sha256", "0b13cd97fe54d621155687c8c924a8039836adda21c237d031526d782e9074cd"),
        ("sha256:suffix", "083B27494013690DF24E17D93BD39A4FC2B4B9E835E50444460B8D4AA54E84EE"),
        ("md5:disable", "4cecaff2b30bbe75ce7322109164cfb5"),
        ("sha:prefix", "a3df8872dd15b2c2eaa70800df429c0007524091"),
        (
            "sha512:suffix",
            "33538721f44b50d2b4bf551f3b4d04b7d49d3d31b9f0f96c07a551acb01a6206\
             662ed61e37f40d784f4e8f17ae119ea98daabebbcca6a7a5804f9e9b9b641f73",
        ),
        ("pbkdf2:sha256:4096", "ade238bfeebe66166c1317410f74fca5204f115132d6e03e366de974a25ddac6"),
        ("pbkdf2:sha:10", "4d8cc91586570d15c6e71834b91ebf672b2c6a832ccec4e4bb71c0b140dbbe9f"),
        ("pbkdf2:sha384:10", "1d7155b1d281edba2efde56b03764d3d"),
        ("auto", "PBKDF2$sha512$1000$c2FsdA==$Uk5aY7SgrDKAegxDyWXEN9qtSQJp8Xz7o8w2VVG08z0="),
        ("pbkdf2:utf-8", "PBKDF2$sha256$1000$c2FsdA==$PW7jnGOM6ctYbTmnJtueRGvMPmdUGZQYyFrij5XzUXE="),
        ("sha256", "$pbkdf2-sha512$i=1000,l=32$c2FsdA$Uk5aY7SgrDKAegxDyWXEN9qtSQJp8Xz7o8w2VVG08z0"),
        ("bcrypt", "$2a$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu"),
        ("auto", "*C803B1C9A354848885C1FF2A593FB90507ACAE51"),
        ("plain", "00ffwonderland"),
        ("plain:suffix", "wonderland00ff"),
        ("plain:disable", "wonderland"),
    ];

    #[test]
    fn a_foreign_hash_admits_only_its_password_before_and_after_an_import() {
        for &(name, stored) in STORED {
            let scheme: HashScheme = name.parse().expect(name);
            assert_eq!(scheme.to_string().parse(), Ok(scheme));
            let hash = scheme.read(stored, SALT).expect(stored);
            assert!(hash.is_of(b"wonderland") && !hash.is_of(b"Wonderland") && !hash.is_of(b""), "{stored}");
            match scheme.import(stored, SALT).expect(stored) {
                Imported::Unchanged => assert_eq!(PasswordHash::parse(stored), Ok(hash)),
                Imported::Hash(text) => assert_eq!(PasswordHash::parse(&text), Ok(hash)),
                Imported::Password(password) => assert_eq!(password, "wonderland"),
            }
        }
    }

    #[test]
    fn a_value_that_does_not_fit_is_refused_without_being_repeated() {
        for (scheme, stored, told) in [
            ("sha256", "wonderland", "of the kind sha256:prefix"),
            ("sha256", "", "of the kind sha256:prefix"),
            ("md5", STORED[0].1, "of the kind md5:prefix"),
            ("bcrypt", STORED[0].1, "of the kind auto"),
            ("pbkdf2:sha256:1", "", "damaged"),
            ("plain", "wonderland", "try plain:disable"),
            ("plain", SALT, "is empty"),
            ("pbkdf2:sha256:5000001", "", "too long"),
            ("pbkdf2:md5:1", "", "expected plain"),
            ("sha256:sufix", "", "expected plain"),
        ] {
            let problem = scheme.parse().and_then(|scheme: HashScheme| scheme.read(stored, SALT)).expect_err(scheme);
            assert!(problem.contains(told) && (stored.is_empty() || !problem.contains(stored)), "{problem}");
        }
    }
}

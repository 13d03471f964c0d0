//! Signs requests of webhooks and connectors as Standard Webhooks specifies: HMAC-SHA256 over id, time and body.
//!
//! The file has one secret on each line, and each of them signs, so a service can change its secret without a gap.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

/// A shorter secret could be guessed from a signature.
const SECRET_CHARACTERS_MIN: usize = 16;
/// Each secret costs one hash of every request. A rotation needs two.
const SECRETS_MAX: usize = 4;

/// The keys that sign the requests to one service.
#[derive(Debug)]
pub struct Signer {
    keys: Vec<hmac::Key>,
    has_text: bool,
}

impl Signer {
    /// Reads the secrets.
    ///
    /// # Errors
    /// What is wrong, as the rest of a sentence that begins with the name of the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let secrets: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if secrets.len() > SECRETS_MAX {
            return Err(format!("has {} secrets, but at most {SECRETS_MAX} are possible", secrets.len()));
        }
        let is_valid =
            |secret: &&str| secret.len() >= SECRET_CHARACTERS_MIN && secret.bytes().all(|byte| byte.is_ascii_graphic());
        if secrets.is_empty() || !secrets.iter().all(is_valid) {
            return Err(format!(
                "must hold one word of at least {SECRET_CHARACTERS_MIN} ASCII characters on each line; \
                 `echo whsec_$(openssl rand -base64 32)` makes one"
            ));
        }
        let key =
            |secret: &&str| hmac::Key::new(hmac::HMAC_SHA256, decode(secret).as_deref().unwrap_or(secret.as_bytes()));
        let has_text = secrets.iter().any(|secret| decode(secret).is_none());
        Ok(Self { keys: secrets.iter().map(key).collect(), has_text })
    }

    /// Logs a warning if a secret of `setting` does not have the standard's form.
    pub fn warn_of_text(&self, setting: &str) {
        if self.has_text {
            tracing::warn!(
                "{setting}: a secret is not `whsec_` followed by padded Base64, so its text is the key. Standard \
                 Webhooks libraries refuse its signatures; `echo whsec_$(openssl rand -base64 32)` makes a secret \
                 for them"
            );
        }
    }

    /// The value of the header `webhook-signature`.
    pub fn sign(&self, id: &str, time: &str, body: &[u8]) -> String {
        let content = [id.as_bytes(), time.as_bytes(), body].join(&b'.');
        let sign = |key: &hmac::Key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &content)));
        self.keys.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

/// A secret in another form than the standard's is used as text, because existing services verify it so.
fn decode(secret: &str) -> Option<Vec<u8>> {
    STANDARD.decode(secret.strip_prefix("whsec_")?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "0123456789abcdef";

    fn header(file: &str) -> Result<String, String> {
        Signer::parse(file).map(|signer| signer.sign("id", "7", b"{}"))
    }

    fn signature(key: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
        format!("v1,{}", STANDARD.encode(hmac::sign(&key, b"id.7.{}")))
    }

    #[test]
    fn only_the_standard_form_is_decoded() {
        let standard = format!("whsec_{}", STANDARD.encode(TEXT));
        assert_eq!(header(&standard), Ok(signature(TEXT)));
        for text in [TEXT, standard.trim_end_matches('=')] {
            assert_eq!(header(text), Ok(signature(text)));
        }
    }

    #[test]
    fn every_secret_signs() {
        let file = format!("whsec_{}\r\n\n{TEXT}\n", STANDARD.encode("the next secret"));
        assert_eq!(header(&file), Ok(format!("{} {}", signature("the next secret"), signature(TEXT))));
    }

    #[test]
    fn secrets_are_limited_in_number_and_form() {
        let lines = |count| header(&format!("{TEXT}\n").repeat(count));
        assert!(lines(SECRETS_MAX).is_ok());
        assert_eq!(lines(SECRETS_MAX + 1), Err("has 5 secrets, but at most 4 are possible".to_owned()));
        for file in ["", "0123456789abcdef\nshort", "two words on the same line"] {
            assert!(header(file).is_err_and(|problem| problem.contains("one word")), "{file}");
        }
    }
}

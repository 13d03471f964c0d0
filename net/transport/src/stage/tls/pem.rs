//! Parses certificates, keys and revocation lists in PEM or DER.
//!
//! These files are easily mixed up, and some tools write formats that servers cannot use. So errors say what a file
//! contains instead, and give the command that converts it.

use crate::files::{FileFault, is_der, read_pem};
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::fmt;
use std::path::Path;

/// Largest file read; a longer one is refused. A bundle of all public authorities has a sixteenth of this, and a list
/// of a hundred thousand revoked certificates fits.
pub const PEM_BYTES_MAX: usize = 4 << 20;

/// A file's contents, with its name for error messages.
#[derive(Clone)]
pub struct PemFile {
    /// Path, for messages.
    pub name: String,
    /// Contents.
    pub bytes: Vec<u8>,
}

/// The contents may be a private key.
impl fmt::Debug for PemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemFile").field("name", &self.name).finish_non_exhaustive()
    }
}

/// PEM labels that may appear in the wrong file, each with a description.
const MIXED_UP: [(&str, &str); 7] = [
    ("CERTIFICATE REQUEST-----", "a certificate request, which a CA must sign first"),
    ("TRUSTED CERTIFICATE-----", "one in OpenSSL's own format; convert it with `openssl x509 -in FILE`"),
    ("OPENSSH PRIVATE KEY-----", "a key in OpenSSH's own format; convert it with `ssh-keygen -p -m PEM -f FILE`"),
    ("PRIVATE KEY-----", "a private key: check whether two files are swapped"),
    ("PUBLIC KEY-----", "a public key"),
    ("X509 CRL-----", "a revocation list"),
    ("CERTIFICATE-----", "a certificate: check whether two files are swapped"),
];

impl PemFile {
    /// Reads a file.
    ///
    /// # Errors
    /// When it cannot be read or exceeds [`PEM_BYTES_MAX`].
    pub fn read(path: &Path) -> Result<Self, FileFault> {
        Ok(Self { name: path.display().to_string(), bytes: read_pem(path, PEM_BYTES_MAX)? })
    }

    /// The certificates in file order; at least one.
    ///
    /// # Errors
    /// There is none, or one cannot be decoded.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, FileFault> {
        if is_der(&self.bytes) {
            return match x509_parser::parse_x509_certificate(&self.bytes) {
                Ok(([], _)) => Ok(vec![CertificateDer::from(self.bytes.clone())]),
                _ => Err(self.fault(format!(
                    "is a binary file without a certificate in DER; if it is a PKCS#12 file, `openssl pkcs12 -in {} \
                     -nodes` prints its contents",
                    self.name
                ))),
            };
        }
        self.sections("certificate")
    }

    /// The first private key (PKCS#8, PKCS#1 or SEC1).
    ///
    /// # Errors
    /// There is none, or it is encrypted.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, FileFault> {
        if is_der(&self.bytes) {
            let key = PrivateKeyDer::try_from(self.bytes.clone());
            return key.map_err(|_| self.fault("is a binary file without a private key in DER"));
        }
        let text = String::from_utf8_lossy(&self.bytes);
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(self.fault(format!(
                "is encrypted, and the broker cannot ask for a password; `openssl pkey -in {} -out plain.key` writes \
                 the key without a password",
                self.name
            )));
        }
        self.sections("private key").map(|mut keys| keys.swap_remove(0))
    }

    /// The certificates as authorities to trust.
    ///
    /// # Errors
    /// As [`Self::certificates`], or one of them cannot be a trust anchor.
    pub fn authorities(&self) -> Result<RootCertStore, FileFault> {
        let mut authorities = RootCertStore::empty();
        for certificate in self.certificates()? {
            let added = authorities.add(certificate);
            added.map_err(|error| self.fault(format!("has a certificate that cannot be used as a CA ({error})")))?;
        }
        Ok(authorities)
    }

    /// The revocation lists; at least one.
    ///
    /// # Errors
    /// There is none, or one cannot be decoded.
    pub(super) fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, FileFault> {
        if is_der(&self.bytes) {
            return Ok(vec![CertificateRevocationListDer::from(self.bytes.clone())]);
        }
        self.sections("revocation list")
    }

    /// An error about this file.
    pub(super) fn fault(&self, problem: impl Into<String>) -> FileFault {
        FileFault { path: self.name.clone(), line: None, problem: problem.into() }
    }

    fn sections<T: PemObject>(&self, wanted: &str) -> Result<Vec<T>, FileFault> {
        let found = T::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>();
        let found = found.map_err(|error| self.fault(format!("has no {wanted} in PEM: {}", unreadable(&error))))?;
        // The parser would take the start of a BEGIN line for a comment.
        let last_line = self.bytes.rsplit(|&byte| byte == b'\n').next().unwrap_or_default();
        if !last_line.is_empty() && b"-----BEGIN ".starts_with(last_line) {
            return Err(self.fault("ends within a BEGIN line; check that the whole file was copied"));
        }
        if !found.is_empty() {
            return Ok(found);
        }
        let text = String::from_utf8_lossy(&self.bytes);
        let begins = |label: &str| text.lines().any(|line| line.starts_with("-----BEGIN") && line.contains(label));
        Err(self.fault(match MIXED_UP.iter().find(|(label, _)| begins(label)) {
            Some((_, what)) => format!("has no {wanted}, but {what}").replace("FILE", &self.name),
            None if text.trim().is_empty() => format!("has no {wanted} in PEM: it is empty"),
            None => format!("has no {wanted} in PEM: there is none between BEGIN and END lines"),
        }))
    }
}

/// Formats a PEM error. The library's own message prints lines as lists of bytes.
fn unreadable(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            "its END line is missing; check that the whole file was copied".to_owned()
        }
        pem::Error::IllegalSectionStart { line } => {
            format!("a BEGIN line is damaged: {:?}", String::from_utf8_lossy(line))
        }
        error => error.to_string(),
    }
}

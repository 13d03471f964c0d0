//! Passwords and certificates of a connector. Call these for each new connection, so that changed files take effect.

use crate::decode::Decoder;
use crate::verifier::{self, Verifier};
use crate::{ConfigError, Fault};
use bifro_api_types::connectors::ConnectorConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::io::Read;
use std::sync::Arc;

/// Bytes of a file with secrets or certificates at most.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Stands for a secret.
pub const HIDDEN: &str = "********";

/// A segment of a path with this many bytes may be a token, as in the webhooks of chat services.
const TOKEN_BYTES_MIN: usize = 20;

/// Hides the segments that may be tokens. The first one is the host, or empty.
pub fn hide_in_path(place: &str) -> String {
    let is_token = |at, segment: &str| at > 0 && segment.len() >= TOKEN_BYTES_MIN && !segment.contains("${");
    Vec::from_iter(place.split('/').enumerate().map(|(at, it)| if is_token(at, it) { HIDDEN } else { it })).join("/")
}

pub(crate) fn wrong(key: &str, file: &str, problem: impl std::fmt::Display) -> Fault {
    Fault::Standing(format!("{key}: {file}: {problem}"))
}

/// The content of the file that `key` names.
pub(crate) fn read_bytes(key: &str, file: &str) -> Result<Vec<u8>, Fault> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(file).and_then(|opened| opened.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| wrong(key, file, error))
}

/// The same as text. MySQL ends its certificates with a NUL.
pub(crate) fn read(key: &str, file: &str) -> Result<String, Fault> {
    let mut bytes = read_bytes(key, file)?;
    if bytes.ends_with(b"-\n\0") {
        bytes.pop();
    }
    bifro_core::text::decode(bytes).map_err(|_| wrong(key, file, "it is not text: save it as UTF-8"))
}

/// Reads the files that a connector names.
///
/// # Errors
/// If one cannot be read, or a schema is wrong.
pub fn check_files(config: &ConnectorConfig) -> Result<(), Fault> {
    let ConnectorConfig { password_file, secret_file, ca_file, cert_file, key_file, .. } = config;
    let keys = ["password_file", "secret_file", "ca_file", "cert_file", "key_file"];
    let mut files = keys.into_iter().zip([password_file, secret_file, ca_file, cert_file, key_file]);
    files.try_for_each(|(key, file)| file.as_ref().map_or(Ok(()), |file| read(key, file).map(drop)))?;
    Decoder::new(config).prepare()
}

/// `password`, or the first line of `password_file`.
pub(crate) fn password(config: &ConnectorConfig) -> Result<Option<String>, Fault> {
    match &config.password_file {
        Some(file) => Ok(Some(read("password_file", file)?.lines().next().unwrap_or_default().to_owned())),
        None => Ok(config.password.clone()),
    }
}

pub(crate) fn certificates(key: &str, file: &str) -> Result<Vec<CertificateDer<'static>>, Fault> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(read(key, file)?.as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| wrong(key, file, "it has no certificate in PEM format"))
}

/// Trusts `ca_file` or else the public CAs, and presents `cert_file` if there is one.
pub(crate) fn tls(config: &ConnectorConfig) -> Result<ClientConfig, Fault> {
    tls_with(config, config.accept_any_host_name != Some(true))
}

/// As [`tls`]. If there is neither a `ca_file` nor a name to verify, any certificate is accepted.
pub(crate) fn tls_with(config: &ConnectorConfig, verifies_name: bool) -> Result<ClientConfig, Fault> {
    #[expect(deprecated, reason = "ring has no post-quantum group")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().expect("ring has them");
    let trusted = config.ca_file.as_ref().map(|file| certificates("ca_file", file)).transpose()?;
    // Certificates of the public CAs need no exceptions.
    let builder = if trusted.is_none() && verifies_name {
        builder.with_root_certificates(RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() })
    } else {
        let verifier = Verifier { trusted, verifies_name, algorithms: provider.signature_verification_algorithms };
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
    };
    let (Some(cert_file), Some(key_file)) = (&config.cert_file, &config.key_file) else {
        return Ok(builder.with_no_client_auth());
    };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(&provider, cert_file, key_file)?))))
}

/// rustls would refuse a certificate of version 1, which `openssl x509 -req` makes.
fn identity(provider: &CryptoProvider, cert_file: &str, key_file: &str) -> Result<CertifiedKey, Fault> {
    let key = PrivateKeyDer::from_pem_slice(read("key_file", key_file)?.as_bytes())
        .map_err(|_| wrong("key_file", key_file, "it has no unencrypted private key in PEM format"))?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        wrong("key_file", key_file, "use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")
    })?;
    let chain = certificates("cert_file", cert_file)?;
    let certificate = verifier::parse(&chain[0]).map_err(|error| wrong("cert_file", cert_file, error))?;
    if key.public_key().is_some_and(|own| own.as_ref() != certificate.public_key().raw) {
        return Err(wrong("key_file", key_file, format!("it is not the key of {cert_file}")));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that the keys about credentials fit together.
pub(crate) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    if config.password.is_some() && config.password_file.is_some() {
        return Err(ConfigError::new("password_file", "give password or password_file, not both"));
    }
    if config.accept_any_host_name == Some(true) && config.ca_file.is_none() {
        return Err(ConfigError::new("accept_any_host_name", "anybody could pose as the target: set ca_file too"));
    }
    match (&config.cert_file, &config.key_file) {
        (Some(_), None) => Err(ConfigError::new("cert_file", "a client certificate also needs key_file")),
        (None, Some(_)) => Err(ConfigError::new("key_file", "a key also needs cert_file")),
        _ => Ok(()),
    }
}

//! Sorts a server's certificate chain into TLS order, and checks it for problems that clients would reject.

use super::pem::PemFile;
use super::term::Term;
use crate::files::FileFault;
use rustls::pki_types::CertificateDer;
use rustls::sign::SigningKey;
use std::net::IpAddr;
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

/// A chain in order.
#[derive(Debug)]
pub(super) struct Chain {
    /// The server's own certificate first, each followed by that of its issuer.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// The validity period of the certificate that expires first.
    pub(super) term: Term,
    /// What makes some clients refuse it, and what to do.
    pub(super) warning: Option<String>,
}

/// Sorts the certificates of `file`, beginning with the one for `key`. Unrelated certificates are kept at the end.
///
/// # Errors
/// A certificate cannot be parsed, or none matches the key.
pub(super) fn arrange(file: &PemFile, key_file: &PemFile, key: &dyn SigningKey) -> Result<Chain, FileFault> {
    let ders = file.certificates()?;
    let mut rest = Vec::with_capacity(ders.len());
    for der in &ders {
        let (_, certificate) = x509_parser::parse_x509_certificate(der)
            .map_err(|error| file.fault(format!("has a certificate that cannot be read: {error}")))?;
        rest.push((der, certificate));
    }
    // If the public key is not available, assume the first certificate. A handshake will reveal a mismatch.
    let own =
        key.public_key().map_or(Some(0), |key| rest.iter().position(|(_, one)| one.public_key().raw == key.as_ref()));
    let Some(own) = own else {
        return Err(key_file.fault(format!("is not the key of the certificate in {}", file.name)));
    };
    let mut chain = vec![rest.remove(own)];
    while let Some(next) = chain.last().and_then(|(_, last)| issuer(last, &rest)) {
        chain.push(rest.remove(next));
    }
    chain.append(&mut rest);
    Ok(Chain {
        certificates: chain.iter().map(|(der, _)| (*der).clone()).collect(),
        term: term(file, &chain),
        warning: warning(file, &chain[0].1),
    })
}

/// The index of the issuer of `certificate` in `others`. `None` if it is absent or the certificate is self-signed.
fn issuer(
    certificate: &X509Certificate<'_>,
    others: &[(&CertificateDer<'static>, X509Certificate<'_>)],
) -> Option<usize> {
    let issuer = certificate.issuer().as_raw();
    let position = || others.iter().position(|(_, other)| other.subject().as_raw() == issuer);
    if certificate.subject().as_raw() == issuer { None } else { position() }
}

/// The validity period that ends first. Roots are ignored, because clients use their own copy.
fn term(file: &PemFile, chain: &[(&CertificateDer<'static>, X509Certificate<'_>)]) -> Term {
    let is_shown =
        |index: usize, one: &X509Certificate<'_>| index == 0 || one.subject().as_raw() != one.issuer().as_raw();
    let shown =
        chain.iter().enumerate().filter(|(index, (_, one))| is_shown(*index, one)).map(|(_, (_, one))| one.validity());
    let first = shown.min_by_key(|validity| validity.not_after.timestamp()).unwrap_or_else(|| chain[0].1.validity());
    Term::certificate(&file.name, first.not_before.timestamp(), first.not_after.timestamp())
}

fn warning(file: &PemFile, own: &X509Certificate<'_>) -> Option<String> {
    let is_named = own.subject_alternative_name().is_ok_and(|names| names.is_some());
    let problem = match own.version() {
        X509Version::V1 => "is a certificate of X.509 version 1",
        _ if !is_named => "has no subjectAltName",
        _ => return None,
    };
    let name = own.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
    let is_plain = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._:*".contains(&b));
    let name = if is_plain { name } else { "HOST" };
    let kind = if name.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" };
    Some(format!(
        "{}: {problem}, so many clients reject it, although OpenSSL does not; to make a better certificate, run `echo \
         subjectAltName={kind}:{name} | openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial \
         -days 365 -extfile /dev/stdin -out server.crt`",
        file.name
    ))
}

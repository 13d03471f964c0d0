//! Takes the user from the TLS client certificate, which the listener or a trusted proxy has already verified.

use super::chain::{Answer, Attempt, Call, Provider};
use super::config::{CertificateConfig, CertificateField, TenantField};
use super::error::LoadError;
use super::grounds::Grounds;
use super::name::check_user;
use bifro_core::credentials::Fingerprint;
use bifro_core::plugin::{AuthRequest, ClientCertificate, Grant, Refusal};
use bifro_core::tenant::TenantName;
use bifro_core::tenant::check_name;
use bifro_core::time::Instant;
use bifro_transport::stage::tls::{Authorities, PemFile};
use std::sync::Arc;
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The fields of a certificate that rules and queries can name.
pub(crate) const FIELDS: [&str; 8] = [
    "cert_common_name",
    "cert_subject",
    "cert_dn",
    "cert_organization",
    "cert_organizational_unit",
    "cert_dns",
    "cert_email",
    "cert_uri",
];

/// One of the [`FIELDS`] of the client's certificate. `None` if it is missing or ambiguous. It can be any text.
pub(crate) fn field(request: &AuthRequest, name: &str) -> Option<String> {
    let certificate = match request.certificate.as_ref()? {
        ClientCertificate::Der(der, _) => X509Certificate::from_der(der).ok()?.1,
        ClientCertificate::CommonName(common) => return (name == "cert_common_name").then(|| common.to_string()),
    };
    match name {
        "cert_common_name" => user(&certificate, CertificateField::CommonName).ok(),
        "cert_subject" => Some(certificate.subject().to_string()),
        "cert_dn" => distinguished_name(certificate.subject()),
        "cert_organization" => tenant(&certificate, TenantField::Organization).ok(),
        "cert_organizational_unit" => tenant(&certificate, TenantField::OrganizationalUnit).ok(),
        "cert_dns" => user(&certificate, CertificateField::Dns).ok(),
        "cert_email" => user(&certificate, CertificateField::Email).ok(),
        "cert_uri" => user(&certificate, CertificateField::Uri).ok(),
        _ => None,
    }
}

/// The types of attributes that have a short name in RFC 4514, and those that OpenSSL and EMQX add.
const SHORT_NAMES: [(&str, &str); 14] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.42", "GN"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// As RFC 4514 writes it: the last part first, as in `CN=meter,O=Acme\, Inc.,C=DE`.
fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let attribute = |attribute: &AttributeTypeAndValue<'_>| {
        let (id, value) = (attribute.attr_type().to_id_string(), text(attribute).ok()?);
        let mut text =
            SHORT_NAMES.iter().find(|(known, _)| *known == id).map_or(id.as_str(), |it| it.1).to_owned() + "=";
        for (at, character) in value.char_indices() {
            let is_at_edge = at == 0 && "# ".contains(character) || at + 1 == value.len() && character == ' ';
            text.extend((is_at_edge || "\"+,;<>\\\0".contains(character)).then_some('\\'));
            if character == '\0' { text.push_str("00") } else { text.push(character) }
        }
        Some(text)
    };
    let parts = name.iter().map(|part| Some(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+")));
    let mut parts = parts.collect::<Option<Vec<_>>>()?;
    parts.reverse();
    Some(parts.join(","))
}

/// The provider.
pub(super) struct Certificate {
    config: CertificateConfig,
    /// Tenants, each with the CAs that issue its certificates.
    issuers: Vec<(String, Authorities)>,
}

impl Certificate {
    /// # Errors
    /// `tenant_ca` cannot be used.
    pub(super) fn load(config: &CertificateConfig) -> Result<Self, LoadError> {
        let wrong = |problem: String| LoadError::setting("auth.certificate.tenant_ca", problem);
        if !config.tenant_ca.is_empty() && (config.tenant.is_some() || config.tenant_from.is_some()) {
            return Err(wrong("cannot be combined with tenant or tenant_from".to_owned()));
        }
        let mut issuers = Vec::new();
        for (tenant, path) in &config.tenant_ca {
            check_name(tenant).map_err(wrong)?;
            let authorities = PemFile::read(path).and_then(|file| Authorities::of(&file));
            issuers.push((tenant.clone(), authorities.map_err(|fault| wrong(fault.to_string()))?));
        }
        Ok(Self { config: config.clone(), issuers })
    }

    /// Keeps the settings of `older`, and the CAs of only those tenants that it has.
    pub(super) fn among(mut self, older: &Self) -> Self {
        self.issuers.retain(|(tenant, _)| older.config.tenant_ca.contains_key(tenant));
        Self { config: older.config.clone(), issuers: self.issuers }
    }

    /// One [ground](super::grounds) for each CA in `tenant_ca`.
    pub(super) fn grounds(&self) -> impl Iterator<Item = Fingerprint> {
        self.issuers.iter().flat_map(|(tenant, all)| all.fingerprints().map(move |authority| ground(tenant, authority)))
    }

    fn answer(&self, call: &Call) -> Answer {
        let Some(certificate) = &call.request.certificate else {
            call.explain("the client has no certificate, or a proxy has not verified it and sent its Common Name");
            return if self.config.required { Answer::Refused(Refusal::NotAuthorized) } else { Answer::NotMine };
        };
        if call.request.enhanced.is_some() {
            return Answer::NotMine;
        }
        let grant = match certificate {
            ClientCertificate::Der(der, _) => self.read(der, call.date()),
            // The configuration's rules ensure that no other field is needed.
            ClientCertificate::CommonName(name) => grant(self.config.tenant.as_deref(), name, None),
        };
        match grant {
            Ok(grant) => Answer::Granted(Box::new(grant)),
            Err(problem) => call.refuse(Refusal::BadCredentials, format!("the client certificate: {problem}")),
        }
    }

    fn read(&self, der: &[u8], now: Instant) -> Result<Grant, &'static str> {
        let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| "not a certificate")?;
        if !rest.is_empty() {
            return Err("bytes after the certificate");
        }
        let validity = certificate.validity();
        let unix_s = i64::try_from(now.as_unix_secs()).map_err(|_| "the clock is beyond reason")?;
        let not_after = validity.not_after.timestamp();
        if unix_s < validity.not_before.timestamp() || unix_s > not_after {
            return Err("expired, or not valid yet");
        }
        let user = user(&certificate, self.config.user)?;
        let (tenant, authority) = match self.config.tenant_from {
            Some(field) => (Some(tenant(&certificate, field)?), None),
            None if self.config.tenant_ca.is_empty() => (self.config.tenant.clone(), None),
            None => Some(self.tenant_by_issuer(&certificate)?).unzip(),
        };
        let expires_at = u64::try_from(not_after).ok().and_then(|s| s.checked_mul(1_000_000)).map(Instant::from_micros);
        let mut grant = grant(tenant.as_deref(), &user, expires_at)?;
        if let Some((tenant, authority)) = tenant.zip(authority) {
            grant.attributes.push(Arc::new(Grounds(vec![ground(&tenant, authority)])));
        }
        Ok(grant)
    }

    /// The tenant, and its CA that has signed the certificate.
    fn tenant_by_issuer(&self, certificate: &X509Certificate<'_>) -> Result<(String, Fingerprint), &'static str> {
        let mut issuers = self.issuers.iter().filter_map(|(tenant, all)| Some((tenant, all.issuer_of(certificate)?)));
        match (issuers.next(), issuers.next()) {
            (Some((tenant, authority)), None) => Ok((tenant.clone(), authority)),
            (Some(_), Some(_)) => Err("tenant_ca lists its CA for more than one tenant"),
            (None, _) => Err("tenant_ca does not list the CA that has signed it"),
        }
    }
}

fn ground(tenant: &str, authority: Fingerprint) -> Fingerprint {
    Fingerprint::of(&[tenant.as_bytes(), &authority.to_bits().to_be_bytes()])
}

fn grant(tenant: Option<&str>, user: &str, expires_at: Option<Instant>) -> Result<Grant, &'static str> {
    check_user(user).map_err(|_| "its name is not a valid user name")?;
    tenant.map_or(Ok(()), check_name).map_err(|_| "its name is not a valid tenant name")?;
    Ok(Grant { tenant: tenant.map(TenantName::from), user: user.into(), expires_at, ..Grant::default() })
}

impl Provider for Certificate {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        Attempt::Now(self.answer(call))
    }
}

fn user(certificate: &X509Certificate<'_>, field: CertificateField) -> Result<String, &'static str> {
    if field == CertificateField::CommonName {
        let mut names = certificate.subject().iter_common_name();
        return match (names.next(), names.next()) {
            (Some(name), None) => text(name),
            (Some(_), Some(_)) => Err("more than one Common Name"),
            (None, _) => Err("no Common Name"),
        };
    }
    let extension = certificate.subject_alternative_name().map_err(|_| "unreadable subject alternative names")?;
    let names = extension.map_or_default(|extension| extension.value.general_names.as_slice());
    let name = names.iter().find_map(|name| match (field, name) {
        (CertificateField::Dns, GeneralName::DNSName(name))
        | (CertificateField::Email, GeneralName::RFC822Name(name))
        | (CertificateField::Uri, GeneralName::URI(name)) => Some((*name).to_owned()),
        _ => None,
    });
    name.ok_or("no subject alternative name of the kind asked for")
}

fn tenant(certificate: &X509Certificate<'_>, field: TenantField) -> Result<String, &'static str> {
    let subject = certificate.subject();
    let mut names: Box<dyn Iterator<Item = _>> = match field {
        TenantField::Organization => Box::new(subject.iter_organization()),
        TenantField::OrganizationalUnit => Box::new(subject.iter_organizational_unit()),
    };
    match (names.next(), names.next()) {
        (Some(name), None) => text(name),
        (Some(_), Some(_)) => Err("more than one tenant"),
        (None, _) => Err("no tenant"),
    }
}

pub(super) fn text(value: &AttributeTypeAndValue<'_>) -> Result<String, &'static str> {
    let text = match value.attr_value().tag() {
        // OpenSSL reads this type as Latin-1, and its old settings choose it for any name with `_` or `@`.
        Tag::TeletexString => Some(value.as_slice().iter().copied().map(char::from).collect()),
        Tag::BmpString => String::from_utf16be(value.as_slice()).ok(),
        _ => value.as_str().ok().map(str::to_owned),
    };
    text.ok_or("a name that is not text")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    #[test]
    fn a_distinguished_name_has_the_order_and_the_escapes_of_rfc_4514() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CountryName, "DE");
        params.distinguished_name.push(DnType::OrganizationName, "Acme, Inc.");
        params.distinguished_name.push(DnType::CommonName, "#zähler+1 ");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
        assert_eq!(distinguished_name(parsed.subject()).unwrap(), r"CN=\#zähler\+1\ ,O=Acme\, Inc.,C=DE");
    }
}

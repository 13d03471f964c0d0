//! The certificates that the node presents, and when they expire.

use bifro_core::config::{ClientAuth, TlsConfig};
use bifro_transport::links::Certificates;
use bifro_transport::stage::tls::{
    self, CertificateSource, ListenerTls, PemFile, Revocation, Term, TlsCell, TlsConfigError, TlsSource,
};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

/// The validity periods of a set of TLS files.
#[derive(Clone, Debug)]
pub enum Terms {
    /// A listener's files, which a reload replaces.
    Live(Arc<TlsCell>),
    /// The certificate for other nodes.
    Cluster(Certificates),
}

/// The node's certificates by listener name. Empty until they are loaded. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct CertificateCell(Arc<OnceLock<Vec<(String, Terms)>>>);

impl CertificateCell {
    /// Sets the certificates. Only the first call has an effect.
    pub fn show(&self, shown: Vec<(String, Terms)>) {
        let _known = self.0.set(shown);
    }

    /// Warnings for the operator at `now_s`, in seconds since 1970.
    pub fn remarks(&self, now_s: i64) -> Vec<String> {
        self.each()
            .flat_map(|(_, terms)| terms.iter().filter_map(|term| term.remark(now_s)).collect::<Vec<_>>())
            .collect()
    }

    fn each(&self) -> impl Iterator<Item = (&str, Arc<[Term]>)> {
        self.0.get().into_iter().flatten().map(|(name, terms)| {
            let terms = match terms {
                Terms::Live(cell) => cell.terms(),
                Terms::Cluster(certificates) => [certificates.term()].into(),
            };
            (name.as_str(), terms)
        })
    }
}

impl Collector for CertificateCell {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time until the first certificate of a listener ends, in seconds; below 0 once it has";
        let name = "certificate_expires_in_seconds";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (listener, terms) in self.each() {
            if let Some(ends_s) = terms.iter().filter_map(Term::certificate_ends_s).min() {
                ConstGauge::new(ends_s - now_s()).encode(metric.encode_family(&[("listener", listener)])?)?;
            }
        }
        Ok(())
    }
}

/// Reads the certificates of a listener or of the admin endpoint, and warns of problems that make clients fail now or
/// soon.
///
/// # Errors
/// When a file cannot be used; the error names it.
pub fn load_tls(config: &TlsConfig) -> Result<ListenerTls, TlsConfigError> {
    let pair = |certificate: &str, key: &str| {
        Ok::<_, TlsConfigError>(CertificateSource {
            chain: PemFile::read(Path::new(certificate))?,
            key: PemFile::read(Path::new(key))?,
        })
    };
    let mut certificates = vec![pair(&config.certificate, &config.key)?];
    for sni in &config.sni {
        certificates.push(pair(&sni.certificate, &sni.key)?);
    }
    let authorities = config.client_ca.as_ref().map(|path| PemFile::read(Path::new(path))).transpose()?;
    let lists = config.crl.iter().map(|path| PemFile::read(Path::new(path))).collect::<Result<_, _>>()?;
    let revocation = Revocation { lists, is_strict: config.crl_strict };
    let client_auth = match (config.client_auth, authorities) {
        (ClientAuth::Optional, Some(file)) => tls::ClientAuth::Optional(file),
        (ClientAuth::Required, Some(file)) => tls::ClientAuth::Required(file),
        // The configuration's rules refuse client authentication without authorities.
        _ => tls::ClientAuth::Off,
    };
    let TlsConfig { min_version: minimum, no_tickets, record_bytes_max, .. } = *config;
    let tls = tls::load(&TlsSource { certificates, minimum, client_auth, revocation, no_tickets, record_bytes_max })?;
    warn(tls.remarks(now_s()));
    Ok(tls)
}

/// For when [`load_tls`] fails: what `cell` has, with each changed revocation list that is valid, and without the CAs
/// that were removed. `None` if there is no such change.
pub fn load_revocations(config: &TlsConfig, cell: &TlsCell) -> Option<ListenerTls> {
    let mut newest: Option<ListenerTls> = None;
    for file in config.crl.iter().chain(&config.client_ca).filter_map(|path| PemFile::read(Path::new(path)).ok()) {
        let mut source = TlsSource::clone(&newest.as_ref().map_or_else(|| cell.source(), |it| it.source.clone()));
        let (tls::ClientAuth::Optional(ca) | tls::ClientAuth::Required(ca)) = &mut source.client_auth else { break };
        let in_use = source.revocation.lists.iter_mut().chain([ca]).find(|old| old.name == file.name);
        let Some(old) = in_use.filter(|old| old.bytes != file.bytes) else { continue };
        *old = file;
        // The invalid file may be the revocation list of a new CA.
        let known = cell.authorities();
        newest = tls::load(&source).ok().filter(|it| it.authorities().all(|ca| known.contains(&ca))).or(newest);
    }
    newest
}

/// Logs each remark.
pub fn warn(remarks: impl IntoIterator<Item = String>) {
    for remark in remarks {
        tracing::warn!("{remark}");
    }
}

/// The wall clock, in seconds since 1970.
pub fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_transport::stage::tls::{CertificateSource, PemFile, TlsSource, load};
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    /// The first day of 2100.
    const ENDS_S: i64 = 4_102_444_800;

    fn cell() -> Arc<TlsCell> {
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
        params.not_after = rcgen::date_time_ymd(2100, 1, 1);
        let certificate = params.self_signed(&key).expect("a certificate");
        let file = |name: &str, text: String| PemFile { name: name.to_owned(), bytes: text.into() };
        let pair =
            CertificateSource { chain: file("s.pem", certificate.pem()), key: file("s.key", key.serialize_pem()) };
        let source = TlsSource { certificates: vec![pair], ..TlsSource::default() };
        Arc::new(TlsCell::new(load(&source).expect("a configuration")))
    }

    #[test]
    fn the_time_until_a_listeners_certificate_ends_is_a_metric_and_then_a_warning() {
        let shown = CertificateCell::default();
        shown.show(vec![("tls 0.0.0.0:8883".to_owned(), Terms::Live(cell()))]);
        let (mut registry, mut page) = (Registry::default(), String::new());
        registry.register_collector(Box::new(shown.clone()));
        text::encode(&mut page, &registry).expect("text");
        let value = page.lines().find_map(|line| {
            line.strip_prefix("certificate_expires_in_seconds{listener=\"tls 0.0.0.0:8883\"} ")?.parse::<i64>().ok()
        });
        let value = value.unwrap_or_else(|| panic!("{page}"));
        assert!((0..60).contains(&(value - (ENDS_S - now_s()))), "{value}");
        assert_eq!(shown.remarks(now_s()), [""; 0]);
        let [remark] = &shown.remarks(ENDS_S + 1)[..] else { panic!("one certificate") };
        assert!(remark.starts_with("s.pem: the certificate expired on 2100-01-01"), "{remark}");
    }
}

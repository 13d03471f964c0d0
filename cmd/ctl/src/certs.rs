//! `bifroctl certs`: a CA for a cluster, and the certificates of its nodes.
//!
//! The certificates suit `[cluster.tls]`: they are valid for servers and clients, with the DNS name that all nodes
//! share. Each passes a node's checks before anything is written.

use super::Console;
use super::error::CtlError;
use bifro_core::ids::hex;
use bifro_transport::files;
use bifro_transport::links::tls::SERVER_NAME;
use bifro_transport::links::{Certificates, ClusterPem};
use bifro_transport::stage::tls::PemFile;
use clap::{Args, Subcommand};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Largest file read.
const PEM_BYTES_MAX: usize = 1 << 20;
/// Days a CA is valid: ten years.
const CA_DAYS: u32 = 3_650;
/// Days a node's certificate is valid: a year.
const NODE_DAYS: u32 = 365;
/// A hundred years.
const DAYS_MAX: i64 = 36_500;
const DAY: Duration = Duration::from_secs(86_400);
/// Certificates are backdated by this much, for nodes whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(3_600);
/// Longest node name: the limit of a Common Name (RFC 5280, A.1).
const NAME_CHARS_MAX: usize = 64;
/// File permissions.
const KEY_MODE: u32 = 0o600;
const CERTIFICATE_MODE: u32 = 0o644;

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Create a CA: ca.pem, which all nodes need, and ca.key, which no node needs. Anyone with ca.key can add nodes.
    Ca {
        #[command(flatten)]
        destination: Destination,
        /// Days it is valid.
        #[arg(long, default_value_t = CA_DAYS, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
        days: u32,
    },
    /// Make a node's certificate and key, NAME.pem and NAME.key, with the CA of the directory.
    Node {
        #[command(flatten)]
        destination: Destination,
        /// Name of the node: letters, digits, '.', '-' and '_'. Nodes do not check it.
        #[arg(long)]
        name: String,
        /// Days they are valid; not longer than the CA is.
        #[arg(long, default_value_t = NODE_DAYS, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
        days: u32,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Destination {
    /// Directory of the CA; created if needed.
    #[arg(long)]
    dir: PathBuf,
    /// Replace existing files.
    #[arg(long)]
    force: bool,
}

impl CertsCommand {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        match self {
            Self::Ca { destination, days } => make_ca(console, destination, *days),
            Self::Node { destination, name, days } => make_node(console, destination, name, *days),
        }
    }
}

fn make_ca(console: &mut Console<'_>, destination: &Destination, days: u32) -> Result<(), CtlError> {
    let pair = Pair::new(destination, "ca")?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    // Two CAs with one name would be hard to tell apart in a log.
    let digest = digest(&SHA256, key.public_key_raw());
    let mark = hex(&digest.as_ref()[..4]);
    let mut params = params(days, &format!("bifro-uring cluster CA {mark}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key)?;
    pair.write(&certificate.pem(), &key.serialize_pem())?;
    pair.report(console, "keep the second file secret: it can issue certificates for new nodes")
}

fn make_node(console: &mut Console<'_>, destination: &Destination, name: &str, days: u32) -> Result<(), CtlError> {
    check_name(name)?;
    let pair = Pair::new(destination, name)?;
    let ca = read(&destination.dir.join("ca.pem"))?;
    let (issuer, ends) = issuer(&ca, &read(&destination.dir.join("ca.key"))?)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = params(days, name);
    if u64::try_from(params.not_after.unix_timestamp()).is_ok_and(|last| last > ends) {
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(ends);
    }
    let node = SERVER_NAME.try_into()?;
    params.subject_alt_names = vec![SanType::DnsName(node)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, &issuer)?;
    let (certificate, key) = (certificate.pem(), key.serialize_pem());
    let file = |path: &Path, text: &str| PemFile { name: path.display().to_string(), bytes: text.into() };
    let pem = ClusterPem { ca, certificate: file(&pair.certificate, &certificate), key: file(&pair.key, &key) };
    Certificates::new(&pem)?;
    pair.write(&certificate, &key)?;
    pair.report(console, "copy both to the node, and ca.pem with them")
}

/// What certificates of a CA and of a node have in common.
fn params(days: u32, name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    // A clock before 1970 yields an expired certificate, which the check reports.
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(CLOCK_SKEW);
    params.not_after = epoch + now + DAY * days;
    params
}

fn check_name(name: &str) -> Result<(), CtlError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || ['.', '-', '_'].contains(&c);
    let is_usable = name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(plain);
    if !is_usable || name.len() > NAME_CHARS_MAX {
        let problem = format!(
            "{name:?} cannot be the name of files: take 1 to {NAME_CHARS_MAX} letters, digits, '.', '-' and '_', \
             the first a letter or digit"
        );
        return Err(CtlError::Usage(problem));
    }
    if name == "ca" {
        return Err(CtlError::Usage("\"ca\" is the name of the CA's files: take another for the node".to_owned()));
    }
    Ok(())
}

/// The issuer, and the CA's expiry time in seconds since 1970.
fn issuer(ca: &PemFile, key: &PemFile) -> Result<(Issuer<'static, KeyPair>, u64), CtlError> {
    let fault =
        |file: &PemFile, problem: &str| CtlError::CertificateFile { file: file.name.clone(), problem: problem.into() };
    let der = CertificateDer::from_pem_slice(&ca.bytes).map_err(|_| fault(ca, "has no certificate in PEM"))?;
    let (_, certificate) =
        x509_parser::parse_x509_certificate(&der).map_err(|_| fault(ca, "has a certificate that cannot be read"))?;
    let text = std::str::from_utf8(&key.bytes).map_err(|_| fault(key, "has no private key in PEM"))?;
    let pair = KeyPair::from_pem(text).map_err(|_| fault(key, "has no private key in PEM that can be used"))?;
    if pair.subject_public_key_info() != certificate.public_key().raw {
        return Err(fault(key, &format!("is not the key of the certificate in {}", ca.name)));
    }
    let ends = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or_default();
    let issuer =
        Issuer::from_ca_cert_der(&der, pair).map_err(|_| fault(ca, "has a certificate that cannot be used"))?;
    Ok((issuer, ends))
}

fn read(path: &Path) -> Result<PemFile, CtlError> {
    if matches!(fs::metadata(path), Err(error) if error.kind() == ErrorKind::NotFound) {
        let dir = path.parent().unwrap_or(Path::new(".")).display();
        let problem = format!("there is none: `bifroctl certs ca --dir {dir}` makes a CA");
        return Err(CtlError::CertificateFile { file: path.display().to_string(), problem });
    }
    Ok(PemFile { name: path.display().to_string(), bytes: files::read_pem(path, PEM_BYTES_MAX)? })
}

/// The paths of a certificate and its key.
struct Pair<'a> {
    destination: &'a Destination,
    certificate: PathBuf,
    key: PathBuf,
}

impl<'a> Pair<'a> {
    /// Fails if either file exists, unless `--force` is given.
    fn new(destination: &'a Destination, name: &str) -> Result<Self, CtlError> {
        let path = |ending: &str| destination.dir.join(format!("{name}.{ending}"));
        let pair = Self { destination, certificate: path("pem"), key: path("key") };
        // `write` checks this too. Checking early avoids writing one file without the other.
        let taken = [&pair.certificate, &pair.key].into_iter().find(|path| fs::symlink_metadata(path).is_ok());
        if let Some(path) = taken.filter(|_| !destination.force) {
            return Err(CtlError::Exists { path: path.clone() });
        }
        Ok(pair)
    }

    fn write(&self, certificate: &str, key: &str) -> Result<(), CtlError> {
        fs::create_dir_all(&self.destination.dir).map_err(CtlError::file(&self.destination.dir, "make it"))?;
        self.write_one(&self.key, key, KEY_MODE)?;
        self.write_one(&self.certificate, certificate, CERTIFICATE_MODE)
    }

    fn write_one(&self, path: &Path, text: &str, mode: u32) -> Result<(), CtlError> {
        if self.destination.force
            && let Err(error) = fs::remove_file(path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(CtlError::file(path, "replace it")(error));
        }
        let create = |error: std::io::Error| match error.kind() {
            ErrorKind::AlreadyExists => CtlError::Exists { path: path.to_owned() },
            _ => CtlError::file(path, "create it")(error),
        };
        let mut file: File = OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(create)?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.map_err(CtlError::file(path, "write it"))
    }

    fn report(&self, console: &mut Console<'_>, advice: &str) -> Result<(), CtlError> {
        let (certificate, key) = (self.certificate.display(), self.key.display());
        writeln!(console.notes, "made {certificate} and {key}; {advice}").map_err(CtlError::output)
    }
}

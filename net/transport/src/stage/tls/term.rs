//! Validity periods of certificates and revocation lists, and warnings about their expiry.

use super::pem::PemFile;
use crate::files::FileFault;
use rustls::pki_types::CertificateDer;
use x509_parser::time::ASN1Time;

/// How long before expiry to warn. One-year certificates are rarely renewed much earlier.
const WARNED_BEFORE_S: i64 = 21 * 86_400;

const REMEDY: &str = "replace the file, and the node reads it by itself";

/// The validity period of a file's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term {
    file: String,
    is_list: bool,
    begins_s: i64,
    ends_s: i64,
}

impl Term {
    /// The validity of a node's cluster certificate from `file`.
    ///
    /// # Errors
    /// It cannot be read.
    pub(crate) fn of(file: &PemFile, certificate: &CertificateDer<'_>) -> Result<Self, FileFault> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|error| file.fault(format!("has a certificate that cannot be read: {error}")))?;
        let validity = certificate.validity();
        Ok(Self::certificate(&file.name, validity.not_before.timestamp(), validity.not_after.timestamp()))
    }

    /// The validity of a listener's certificate, in seconds since 1970.
    pub(super) fn certificate(file: &str, begins_s: i64, ends_s: i64) -> Self {
        Self { file: file.to_owned(), is_list: false, begins_s, ends_s }
    }

    /// The validity of a revocation list, which ends when its next update is due.
    pub(super) fn revocation_list(file: &str, begins_s: i64, ends_s: i64) -> Self {
        Self { file: file.to_owned(), is_list: true, begins_s, ends_s }
    }

    /// When the certificate expires, in seconds since 1970; `None` for a revocation list.
    pub fn certificate_ends_s(&self) -> Option<i64> {
        (!self.is_list).then_some(self.ends_s)
    }

    /// A warning for the operator at `now_s`, if any. Certificates also get one in advance: three weeks before expiry,
    /// or after three quarters of a shorter lifetime, when automatic renewal should have happened.
    pub fn remark(&self, now_s: i64) -> Option<String> {
        let (file, ends) = (&self.file, date(self.ends_s));
        let left_s = self.ends_s - now_s;
        let warned_s = WARNED_BEFORE_S.min(self.ends_s.saturating_sub(self.begins_s) / 4);
        Some(match (self.is_list, left_s) {
            (true, ..0) => {
                format!("{file}: the revocation list is out of date since {ends}: {REMEDY}")
            }
            (true, _) => return None,
            (false, ..0) => format!("{file}: the certificate expired on {ends}, and clients refuse it: {REMEDY}"),
            (false, _) if now_s < self.begins_s => {
                format!("{file}: the certificate is not valid before {}: check the clock", date(self.begins_s))
            }
            (false, _) if left_s < warned_s => {
                format!("{file}: the certificate expires on {ends}: {REMEDY}")
            }
            _ => return None,
        })
    }
}

/// The day, in UTC.
pub(super) fn date(unix_s: i64) -> String {
    match ASN1Time::from_timestamp(unix_s) {
        Ok(time) => time.to_datetime().date().to_string(),
        Err(_) => "a day beyond all calendars".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    #[test]
    fn an_end_is_told_three_weeks_before_and_of_a_short_life_in_its_last_quarter() {
        let told = |life_days: i64, days_left: i64| {
            Term::certificate("s.pem", 0, life_days * DAY).remark((life_days - days_left) * DAY)
        };
        for (life, silent, warned) in [(365, 21, 20), (90, 21, 20), (8, 2, 1)] {
            assert_eq!(told(life, silent), None, "{life} days");
            let remark = told(life, warned).expect("a warning");
            assert!(remark.starts_with("s.pem: the certificate expires on 197"), "{remark}");
        }
        assert!(told(90, -1).expect("a warning").contains("expired on 1970-04-01"));
        let early = Term::certificate("s.pem", DAY, 90 * DAY).remark(0).expect("a warning");
        assert!(early.contains("not valid before 1970-01-02"), "{early}");
    }

    #[test]
    fn a_revocation_list_is_remarked_on_only_once_it_is_out_of_date() {
        let list = Term::revocation_list("crl.pem", 0, 30 * DAY);
        assert_eq!(list.remark(30 * DAY), None);
        assert!(list.remark(30 * DAY + 1).expect("a warning").contains("out of date since 1970-01-31"));
        assert_eq!(list.certificate_ends_s(), None);
    }
}

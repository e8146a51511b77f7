//! Tells why others will refuse a certificate that the node can use, now or soon.
//!
//! These are warnings. A node that refused to start with an expired certificate would turn a
//! restart into an outage, also for clients that do not verify it.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime::format_rfc3339_seconds;
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::FileError;
use super::pem_file::PemFile;
use super::x509::{Certificate, Usage};
use crate::metrics::set_certificate_expiry;

/// How long before its end a certificate causes a warning.
const NOTICE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// For short-lived certificates, the notice is this part of their lifetime. Tools usually renew
/// them when a third is left.
const NOTICE_DIVISOR: u32 = 5;

/// The dates and faults of the certificates in one file.
pub(super) struct ChainStatus {
    file: PemFile,
    /// With the number of the certificate in the file.
    periods: Vec<(usize, RangeInclusive<SystemTime>)>,
    /// Problems that do not depend on the time.
    pub(super) faults: Vec<String>,
}

impl ChainStatus {
    /// The first certificate of `chain` needs all `usages`.
    pub(super) fn new(file: &PemFile, chain: &[CertificateDer<'_>], usages: &[Usage]) -> Self {
        let (mut periods, mut faults) = (Vec::new(), Vec::new());
        for (number, der) in (1..).zip(chain) {
            let Some(certificate) = Certificate::parse(der) else {
                faults
                    .push(format!("is damaged: certificate {number} is not X.509; copy it again"));
                continue;
            };
            periods.push((number, certificate.validity()));
            let lacking = usages.iter().filter(|usage| number == 1 && !certificate.allows(**usage));
            faults.extend(lacking.map(|Usage { name, .. }| {
                format!("lacks the extended key usage {name}; issue it again with {name}")
            }));
        }
        Self { file: file.clone(), periods, faults }
    }

    /// When the last certificate of the chain becomes valid.
    pub(super) fn start(&self) -> SystemTime {
        self.periods.iter().map(|(_, period)| *period.start()).max().unwrap_or(UNIX_EPOCH)
    }

    /// When the first certificate of the chain expires.
    pub(super) fn expiry(&self) -> Option<SystemTime> {
        self.periods.iter().map(|(_, period)| *period.end()).min()
    }

    pub(super) fn publish_expiry(&self) {
        if let Some(expiry) = self.expiry().and_then(|end| end.duration_since(UNIX_EPOCH).ok()) {
            set_certificate_expiry(self.file.setting, expiry.as_secs().cast_signed());
        }
    }

    pub(super) fn warnings(&self, now: SystemTime) -> Vec<FileError> {
        let dates = self.periods.iter().filter_map(|(number, period)| {
            let problem = date_problem(period, now)?;
            Some(match number {
                1 => problem,
                _ => format!("has an issuer (certificate {number}) that {problem}"),
            })
        });
        dates.chain(self.faults.iter().cloned()).map(|problem| self.file.error(&problem)).collect()
    }
}

fn date_problem(period: &RangeInclusive<SystemTime>, now: SystemTime) -> Option<String> {
    let (start, end) = (*period.start(), *period.end());
    let Ok(left) = end.duration_since(now) else {
        return Some(format!("has expired at {}; renew it", format_rfc3339_seconds(end)));
    };
    if now < start {
        let start = format_rfc3339_seconds(start);
        return Some(format!("is not valid before {start}; check the clock of this machine"));
    }
    let notice = NOTICE.min(end.duration_since(start).unwrap_or_default() / NOTICE_DIVISOR);
    (left < notice).then(|| format!("expires at {}; renew it", format_rfc3339_seconds(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_of_the_expiry_fits_the_lifetime() {
        let day = |day: u64| UNIX_EPOCH + Duration::from_secs(day * 24 * 60 * 60);
        for (end, now, expected) in [
            (91, 0, "is not valid before 1970-01-02T00:00:00Z"),
            (91, 1, ""),
            (91, 77, ""),
            (91, 78, "expires at 1970-04-02T00:00:00Z"),
            (91, 92, "has expired at 1970-04-02T00:00:00Z"),
            (7, 5, ""),
            (7, 6, "expires at 1970-01-08T00:00:00Z"),
        ] {
            let problem = date_problem(&(day(1)..=day(end)), day(now)).unwrap_or_default();
            assert_eq!(problem.split(';').next(), Some(expected), "day {now} of {end}");
        }
    }
}

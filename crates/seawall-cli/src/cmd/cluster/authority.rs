//! The cluster's certificate authority. All keys are ECDSA P-256: rcgen's default, P-384, makes a handshake
//! many times as expensive.

use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use seawall_net::clock::SystemClock;
use seawall_net::tls::Certificate;
use seawall_policy::{Clock, Wall};

use super::directory;
use crate::exit::Failure;

pub(super) const CA_CERTIFICATE: &str = "ca.pem";
const CA_KEY: &str = "ca.key";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_DAYS: u32 = 3650;
/// Certificates start this long ago, so that a host whose clock is behind accepts them.
const BACKDATED: Duration = Duration::from_secs(60 * 60);

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    /// Times since the Unix epoch.
    now: Duration,
    expiry: Duration,
}

impl Authority {
    /// Creates a CA in `dir`, whose certificates are valid for `days`.
    pub(super) fn create(dir: &Path, days: u32) -> Result<Authority, Failure> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Failure::internal)?;
        let (mut params, now) = (ca_params(&key), now());
        set_validity(&mut params, now, now + DAY * CA_DAYS);
        directory::write_public(
            &dir.join(CA_CERTIFICATE),
            params.self_signed(&key).map_err(Failure::internal)?.pem(),
        )?;
        directory::write(&dir.join(CA_KEY), key.serialize_pem())?;
        Authority::open(dir, days)
    }

    pub(super) fn open(dir: &Path, days: u32) -> Result<Authority, Failure> {
        let (certificate_file, key_file) = (dir.join(CA_CERTIFICATE), dir.join(CA_KEY));
        // This also checks that the key belongs to the certificate.
        let loaded =
            Certificate::load(&certificate_file, &key_file).map_err(|e| Failure::Failed(e.to_string()))?;
        let key = KeyPair::from_pem(&directory::read(&key_file)?);
        let key = key.map_err(|error| Failure::cannot_read(&key_file, error))?;
        let now = now();
        let expiry = now + DAY * days;
        if expiry > since_epoch(loaded.not_after()) {
            let end = loaded.not_after();
            return Err(Failure::Failed(format!(
                "the CA expires at {end}, within {days} days; pass fewer --days"
            )));
        }
        let certificate = directory::read(&certificate_file)?;
        Ok(Authority { issuer: Issuer::new(ca_params(&key), key), certificate, now, expiry })
    }

    /// The CA's certificate, in PEM.
    pub(super) fn certificate(&self) -> &str {
        &self.certificate
    }

    /// When the certificates that it issues expire.
    pub(super) fn expiry_date(&self) -> String {
        (date_time_ymd(1970, 1, 1) + self.expiry).date().to_string()
    }

    /// Returns a certificate and its new key as one PEM text, so that a renewal replaces both at once.
    pub(super) fn issue(
        &self,
        common_name: &str,
        names: Vec<String>,
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<String, Failure> {
        let mut params = CertificateParams::new(names).map_err(Failure::internal)?;
        params.distinguished_name = subject(common_name);
        params.is_ca = IsCa::ExplicitNoCa;
        // Python's default TLS context requires it.
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        set_validity(&mut params, self.now, self.expiry);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Failure::internal)?;
        Ok(params.signed_by(&key, &self.issuer).map_err(Failure::internal)?.pem() + &key.serialize_pem())
    }
}

/// The name derives from the key, so it differs between clusters and need not be stored.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let id: String = params.key_identifier(key).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name = subject(&format!("Seawall CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn set_validity(params: &mut CertificateParams, now: Duration, expiry: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    (params.not_before, params.not_after) = (epoch + now.saturating_sub(BACKDATED), epoch + expiry);
}

fn now() -> Duration {
    since_epoch(SystemClock::new().wall())
}

fn since_epoch(time: Wall) -> Duration {
    Duration::from_secs(u64::try_from(time.0 / 1000).unwrap_or(0))
}

//! The cluster's certificate authority. All keys are ECDSA P-256: rcgen's default, P-384, makes a handshake
//! many times as expensive.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use seawall_net::clock::SystemClock;
use seawall_net::tls::Certificate;
use seawall_net::tls::renewal::{BACKDATED, ISSUER_KEY_LABEL, ISSUER_NAME, leaf_params, subject};
use seawall_policy::{Clock, Wall};
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::error::Error;

pub const CA_CERTIFICATE: &str = "ca.pem";
pub const CA_KEY: &str = "ca.key";

pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const CA_DAYS: u32 = 3650;

/// A CA's certificate and key, in PEM.
#[derive(Serialize, Deserialize)]
pub struct Root {
    pub certificate: String,
    pub key: String,
}

impl Root {
    pub fn generate() -> Result<Root, Error> {
        let key = new_key()?;
        let mut params = root_params(&key);
        set_validity(&mut params, now(), now() + DAY * CA_DAYS);
        let certificate = params.self_signed(&key).map_err(Error::internal)?.pem();
        Ok(Root { certificate, key: key.serialize_pem() })
    }
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    /// Times since the Unix epoch.
    now: Duration,
    expiry: Duration,
    own_expiry: Duration,
}

impl Authority {
    /// Creates a CA in `dir`, whose certificates are valid for `lifetime`.
    pub fn create(dir: &Path, lifetime: Duration) -> Result<Authority, Error> {
        let root = Root::generate()?;
        directory::write_public(&dir.join(CA_CERTIFICATE), &root.certificate)?;
        directory::write(&dir.join(CA_KEY), &root.key)?;
        Authority::new(&root, lifetime)
    }

    pub fn open(dir: &Path, lifetime: Duration) -> Result<Authority, Error> {
        let certificate_file = dir.join(CA_CERTIFICATE);
        let key_file = dir.join(CA_KEY);
        // Its errors name the files.
        Certificate::load(&certificate_file, &key_file).map_err(|e| Error::Failed(e.to_string()))?;

        let root =
            Root { certificate: directory::read(&certificate_file)?, key: directory::read(&key_file)? };
        Authority::new(&root, lifetime)
    }

    pub fn new(root: &Root, lifetime: Duration) -> Result<Authority, Error> {
        let loaded = Certificate::from_pem(root.certificate.as_bytes(), root.key.as_bytes());
        let end = loaded.map_err(|error| Error::Failed(error.to_string()))?.not_after();
        let key = KeyPair::from_pem(&root.key).map_err(|e| Error::cannot_read(Path::new(CA_KEY), e))?;

        let now = now();
        if now + lifetime > since_epoch(end) {
            return Err(Error::Failed(format!(
                "the CA expires at {end}, before the certificates would; run `seawall cluster rotate ca`, or pass \
                 fewer --days"
            )));
        }
        Ok(Authority {
            issuer: Issuer::new(root_params(&key), key),
            certificate: root.certificate.clone(),
            now,
            expiry: now + lifetime,
            own_expiry: since_epoch(end),
        })
    }

    /// The CA's certificate, in PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Whether its certificates renew themselves. A CA of release 0.2.0 may not sign issuers.
    pub fn allows_renewal(&self) -> bool {
        let path_length = || {
            let (_, pem) = x509_parser::pem::parse_x509_pem(self.certificate.as_bytes()).ok()?;
            pem.parse_x509().ok()?.basic_constraints().ok()??.value.path_len_constraint
        };
        path_length() != Some(0)
    }

    /// When the certificates that it issues can no longer be used or renewed.
    pub fn expiry_date(&self) -> String {
        let end = if self.allows_renewal() { self.own_expiry } else { self.expiry };
        (date_time_ymd(1970, 1, 1) + end).date().to_string()
    }

    /// Returns a certificate, an issuer that can renew it, and their keys as one PEM text, so that all are replaced
    /// at once.
    pub fn issue(
        &self,
        common_name: &str,
        names: Vec<String>,
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<String, Error> {
        let constraints = only(&names);
        let mut leaf = leaf_params(common_name, names, usages.to_vec()).map_err(Error::internal)?;
        set_validity(&mut leaf, self.now, self.expiry);
        let key = new_key()?;
        if !self.allows_renewal() {
            return Ok(sign(&leaf, &key, &self.issuer)? + &key.serialize_pem());
        }

        let issuer_key = new_key()?;
        let mut issuer = ca_params(ISSUER_NAME, &issuer_key, 0);
        issuer.name_constraints = Some(constraints);
        issuer.extended_key_usages = usages.to_vec();
        issuer.use_authority_key_identifier_extension = true;
        set_validity(&mut issuer, self.now, self.own_expiry);
        let issuer_pem = sign(&issuer, &issuer_key, &self.issuer)?;
        let issuer_key_pem = issuer_key.serialize_pem().replace("PRIVATE KEY", ISSUER_KEY_LABEL);

        let leaf_pem = sign(&leaf, &key, &Issuer::new(issuer, issuer_key))?;
        Ok(leaf_pem + &issuer_pem + &key.serialize_pem() + &issuer_key_pem)
    }
}

/// Allows `names` and no others. A kind of name that the constraints do not mention would be unrestricted.
fn only(names: &[String]) -> NameConstraints {
    let subtree = |name: &String| match name.parse() {
        Ok(IpAddr::V4(ip)) => GeneralSubtree::IpAddress(CidrSubnet::V4(ip.octets(), [0xff; 4])),
        Ok(IpAddr::V6(ip)) => GeneralSubtree::IpAddress(CidrSubnet::V6(ip.octets(), [0xff; 16])),
        Err(_) => GeneralSubtree::DnsName(name.clone()),
    };
    let mut permitted_subtrees: Vec<_> = names.iter().map(subtree).collect();
    let mut excluded_subtrees = Vec::new();

    let addresses = names.iter().filter(|name| name.parse::<IpAddr>().is_ok()).count();
    if addresses == 0 {
        let all = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
        excluded_subtrees.extend(all.map(GeneralSubtree::IpAddress));
    } else if addresses == names.len() {
        // OpenSSL then checks a common name with dots as a DNS name.
        let dotted = names.iter().find(|name| name.parse::<Ipv4Addr>().is_ok());
        permitted_subtrees.push(GeneralSubtree::DnsName(dotted.map_or("invalid", String::as_str).to_owned()));
    }
    NameConstraints { permitted_subtrees, excluded_subtrees }
}

fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Error::internal)
}

fn sign(params: &CertificateParams, key: &KeyPair, issuer: &Issuer<'_, KeyPair>) -> Result<String, Error> {
    params.signed_by(key, issuer).map(|certificate| certificate.pem()).map_err(Error::internal)
}

fn root_params(key: &KeyPair) -> CertificateParams {
    ca_params("Seawall CA", key, 1)
}

/// The name derives from the key, so it differs between clusters and need not be stored.
fn ca_params(title: &str, key: &KeyPair, path_length: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    let id: String = params.key_identifier(key).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name = subject(&format!("{title} {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn set_validity(params: &mut CertificateParams, now: Duration, expiry: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(BACKDATED);
    params.not_after = epoch + expiry;
}

fn now() -> Duration {
    since_epoch(SystemClock::new().wall())
}

fn since_epoch(time: Wall) -> Duration {
    Duration::from_secs(u64::try_from(time.0 / 1000).unwrap_or(0))
}

//! A certificate authority for tests.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use tempfile::TempDir;

/// Makes file names and the authorities' names unique.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// A CA in a temporary directory. Dropping it deletes every file it issued. Its methods panic on failure.
pub struct Authority {
    dir: TempDir,
    ca_file: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The PEM files of an issued certificate.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The certificate.
    pub cert: PathBuf,
    /// Its PKCS#8 private key.
    pub key: PathBuf,
}

impl Authority {
    /// Creates a CA with a new key.
    #[must_use]
    pub fn new() -> Authority {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let mut params = params(&format!("Seawall test CA {}", NEXT_ID.fetch_add(1, Ordering::Relaxed)), &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("generate a key");
        let ca_file = dir.path().join("ca.pem");
        std::fs::write(&ca_file, params.self_signed(&key).expect("sign the CA").pem()).expect("write the CA");
        Authority { dir, ca_file, issuer: Issuer::new(params, key) }
    }

    /// The CA's certificate, in PEM.
    #[must_use]
    pub fn ca_file(&self) -> &Path {
        &self.ca_file
    }

    /// Issues an ECDSA P-256 server and client certificate for DNS names and IP addresses. The first name is
    /// also the common name.
    #[must_use]
    pub fn issue(&self, names: &[&str]) -> Issued {
        self.sign(params(names.first().expect("at least one name"), names))
    }

    /// Like [`Authority::issue`], for a certificate that expired in 2001.
    #[must_use]
    pub fn issue_expired(&self, names: &[&str]) -> Issued {
        let mut params = params(names.first().expect("at least one name"), names);
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        self.sign(params)
    }

    /// Issues a certificate that has a common name and no alternative names.
    #[must_use]
    pub fn issue_common_name(&self, name: &str) -> Issued {
        self.sign(params(name, &[]))
    }

    fn sign(&self, mut params: CertificateParams) -> Issued {
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("generate a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("sign the certificate");
        let stem = self.dir.path().join(NEXT_ID.fetch_add(1, Ordering::Relaxed).to_string());
        let issued = Issued { cert: stem.with_extension("crt"), key: stem.with_extension("key") };
        std::fs::write(&issued.cert, certificate.pem()).expect("write the certificate");
        std::fs::write(&issued.key, key.serialize_pem()).expect("write the key");
        issued
    }
}

impl Default for Authority {
    fn default() -> Authority {
        Authority::new()
    }
}

fn params(common_name: &str, names: &[&str]) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
    let mut params = CertificateParams::new(names).expect("ASCII names");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

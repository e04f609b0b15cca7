//! A certificate authority for the rig's third-party servers.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

use super::RigError;

/// A CA whose key exists only in memory.
pub struct Authority {
    ca_file: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// The PEM files of a server certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

impl Authority {
    /// Creates a CA and writes its certificate to `ca_file`.
    pub fn create(ca_file: &Path) -> Result<Authority, RigError> {
        let mut params = params("Seawall rig CA", &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let pem = params.self_signed(&key)?.pem();
        fs::write(ca_file, pem).map_err(RigError::io(format!("write {}", ca_file.display())))?;
        Ok(Authority { ca_file: ca_file.to_owned(), issuer: Issuer::new(params, key) })
    }

    #[must_use]
    pub fn ca_file(&self) -> &Path {
        &self.ca_file
    }

    /// Writes `server.crt` and `server.key` for these DNS names and IP addresses into `dir`.
    pub fn issue(&self, names: &[&str], dir: &Path) -> Result<Certificate, RigError> {
        let mut params = params(names.first().copied().unwrap_or_default(), names)?;
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let files = Certificate { cert_file: dir.join("server.crt"), key_file: dir.join("server.key") };
        for (path, pem) in [(&files.cert_file, certificate.pem()), (&files.key_file, key.serialize_pem())] {
            // PostgreSQL refuses a key that other users can read.
            let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
            file.and_then(|mut file| file.write_all(pem.as_bytes()))
                .map_err(RigError::io(format!("write {}", path.display())))?;
        }
        Ok(files)
    }
}

fn params(common_name: &str, names: &[&str]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

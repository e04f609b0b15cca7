//! Reads certificates and keys from PEM files. Sections of other kinds are skipped, so one file can hold both.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;

/// A bundle of all public roots takes about 220 KiB.
const FILE_BYTES_MAX: u64 = 8 << 20;

pub(super) fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let fail = |problem: String| TlsError::new(file.display(), problem);
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|opened| opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| fail(format!("cannot read the file: {error}; check its path and permissions")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(fail(format!("the file is larger than {} MiB; check its path", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

/// Returns at least one certificate.
pub(super) fn certificates(pem: &[u8], origin: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(|_| malformed(origin))?;
    if found.is_empty() {
        let problem = "no certificate found; expected PEM with a BEGIN CERTIFICATE line \
                       (convert DER with `openssl x509 -inform der -in FILE`)";
        return Err(TlsError::new(origin, problem));
    }
    Ok(found)
}

pub(super) fn private_key(pem: &[u8], origin: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| {
        let text = String::from_utf8_lossy(pem);
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            TlsError::new(
                origin,
                "the private key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`",
            )
        } else if matches!(error, Error::NoItemsFound) {
            TlsError::new(origin, "no private key found; expected PEM with a BEGIN PRIVATE KEY line")
        } else {
            malformed(origin)
        }
    })
}

pub(super) fn roots(file: &Path) -> Result<RootCertStore, TlsError> {
    let origin = file.display().to_string();
    let mut roots = RootCertStore::empty();
    for (number, certificate) in (1..).zip(certificates(&read(file)?, &origin)?) {
        roots.add(certificate).map_err(|error| {
            TlsError::new(&origin, format!("certificate {number} is not usable as a CA: {error}; remove it"))
        })?;
    }
    Ok(roots)
}

/// Omits the parser's message, which can quote a line of a private key.
fn malformed(origin: &str) -> TlsError {
    TlsError::new(origin, "invalid PEM; check that every section is complete and has its END line")
}

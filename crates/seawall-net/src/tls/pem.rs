//! Reads certificates and keys from PEM files. Sections of other kinds are skipped, so one file can hold both.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::{Any, FromDer};

use super::TlsError;
use super::private_ca::Role;

/// A bundle of all public roots takes about 220 KiB.
const FILE_BYTES_MAX: u64 = 8 << 20;

// The object identifiers of extended key usages, as DER encodes them.
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];

// The tags of the two lists of usages in OpenSSL's trust settings: SEQUENCE and [0].
const TRUSTED_USAGES: u32 = 16;
const REJECTED_USAGES: u32 = 0;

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

/// Like [`certificates`], but includes OpenSSL's `TRUSTED CERTIFICATE` sections, in which trust settings follow the
/// certificate. `keep` gets these settings, which may be empty.
fn with_trusted(
    pem: &[u8],
    origin: &str,
    keep: impl Fn(&[u8]) -> bool,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = String::from_utf8_lossy(pem).replace(" TRUSTED CERTIFICATE-----", " CERTIFICATE-----");
    let mut kept = Vec::new();
    for section in certificates(text.as_bytes(), origin)? {
        let bytes: &[u8] = &section;
        let settings = Any::from_der(bytes).map(|(rest, _)| rest).unwrap_or_default();
        if keep(settings) {
            kept.push(CertificateDer::from(bytes[..bytes.len() - settings.len()].to_vec()));
        }
    }
    Ok(kept)
}

/// A chain to present, of at least one certificate.
pub(super) fn chain(pem: &[u8], origin: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    with_trusted(pem, origin, |_| true)
}

/// The certificates of a CA file whose trust settings, if any, allow `role`.
pub(super) fn authorities(file: &Path, role: Role) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let origin = file.display().to_string();
    let found = with_trusted(&read(file)?, &origin, |settings| allows(settings, role) == Some(true))?;
    if found.is_empty() {
        let problem =
            "the trust settings of every certificate exclude this use; see `openssl x509 -addtrust`";
        return Err(TlsError::new(origin, problem));
    }
    Ok(found)
}

/// `None` if the settings are malformed.
fn allows(settings: &[u8], role: Role) -> Option<bool> {
    let usage = match role {
        Role::Server => SERVER_AUTH,
        Role::Client => CLIENT_AUTH,
    };
    let is_listed =
        |list: &[u8]| Some(elements(list)?.iter().any(|id| id.data == usage || id.data == ANY_USAGE));

    let mut is_allowed = true;
    for sequence in elements(settings)? {
        for field in elements(sequence.data)? {
            match field.tag().0 {
                TRUSTED_USAGES => is_allowed &= is_listed(field.data)?,
                REJECTED_USAGES => is_allowed &= !is_listed(field.data)?,
                _ => {}
            }
        }
    }
    Some(is_allowed)
}

fn elements(mut der: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut all = Vec::new();
    while !der.is_empty() {
        let (rest, element) = Any::from_der(der).ok()?;
        all.push(element);
        der = rest;
    }
    Some(all)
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
    root_store(&certificates(&read(file)?, &file.display().to_string())?, file)
}

pub(super) fn root_store(
    certificates: &[CertificateDer<'_>],
    file: &Path,
) -> Result<RootCertStore, TlsError> {
    let origin = file.display().to_string();
    let mut roots = RootCertStore::empty();
    for (number, certificate) in (1..).zip(certificates) {
        roots.add(certificate.clone()).map_err(|error| {
            TlsError::new(&origin, format!("certificate {number} is not usable as a CA: {error}; remove it"))
        })?;
    }
    Ok(roots)
}

/// Omits the parser's message, which can quote a line of a private key.
fn malformed(origin: &str) -> TlsError {
    TlsError::new(origin, "invalid PEM; check that every section is complete and has its END line")
}

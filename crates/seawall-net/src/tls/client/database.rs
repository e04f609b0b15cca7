//! TLS to database servers, whose certificates are commonly made for OpenSSL clients.
//!
//! The recipes in PostgreSQL's manual produce three things that the Web PKI rules reject: a self-signed certificate
//! that is its own CA, an X.509 version 1 certificate, and a host name in the common name only. They are accepted
//! here under a CA file, never under the system's roots.

use std::sync::Arc;

use ring::digest;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use x509_parser::signature_algorithm::SignatureAlgorithm;

use super::verifier::{NameCheck, Verifier};
use super::{ClientOptions, PROVIDER, TlsError, builder, finish, pem, system_roots};
use crate::tls::private_ca::parse;

/// Like [`client_config`](super::client_config), for a database server. Without `checks_name`, any certificate from a
/// trusted CA is accepted.
///
/// # Errors
/// A file is unreadable or invalid, or the system's roots are needed and there are none.
pub fn database_client_config(options: &ClientOptions, checks_name: bool) -> Result<ClientConfig, TlsError> {
    let (roots, ca_file) = match &options.ca_file {
        _ if options.insecure_skip_verify => (None, Vec::new()),
        Some(file) => {
            let certificates = pem::certificates(&pem::read(file)?, &file.display().to_string())?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates.iter().cloned());
            (Some(Arc::new(roots)), certificates)
        }
        None => (Some(system_roots()?), Vec::new()),
    };
    let names = if checks_name { NameCheck::Database } else { NameCheck::Skip };
    let verifier = Arc::new(Verifier { roots, ca_file, names });
    finish(builder()?.dangerous().with_custom_certificate_verifier(verifier), options)
}

/// Makes this module's provider the process's default, for a client library that takes no configuration.
pub fn install_default_provider() {
    // An error means that there already is one.
    let _ = PROVIDER.as_ref().clone().install_default();
}

/// The cause of a failed handshake and its fix, as seen by the client.
#[must_use]
pub fn handshake_advice(error: &Error) -> &'static str {
    use {AlertDescription as Alert, CertificateError as Certificate};
    match error {
        Error::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
            "its certificate has expired; renew it"
        }
        Error::InvalidCertificate(Certificate::NotValidYet | Certificate::NotValidYetContext { .. }) => {
            "its certificate is not valid yet; check the clocks"
        }
        Error::InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature) => {
            "its certificate is not signed by a trusted CA; configure the file of the CA that issued it"
        }
        Error::InvalidCertificate(
            Certificate::NotValidForName | Certificate::NotValidForNameContext { .. },
        ) => "its certificate is for another host name; connect by a name that the certificate lists",
        Error::InvalidCertificate(_) => "its certificate is not a valid server certificate; reissue it",
        Error::AlertReceived(Alert::CertificateRequired) => "it requires a client certificate; configure one",
        Error::AlertReceived(Alert::CertificateExpired) => "the client certificate has expired; renew it",
        Error::AlertReceived(Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown) => {
            "it rejected the client certificate; use one from a CA that it trusts"
        }
        _ => "the TLS handshake failed; it must offer TLS 1.2 or 1.3",
    }
}

/// The `tls-server-end-point` channel binding of a certificate (RFC 5929): its hash by the function that its signature
/// uses, but at least SHA-256. `None` if the signature names no such function, as with Ed25519.
#[must_use]
pub fn server_end_point(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = parse(certificate).ok()?;
    let oid = match SignatureAlgorithm::try_from(&parsed.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => parsed.signature_algorithm.algorithm.to_id_string(),
    };
    // Each row has the function with RSA, with ECDSA, and alone.
    let algorithm = match oid.as_str() {
        // SHA-1
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.26" => &digest::SHA256,
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" | "2.16.840.1.101.3.4.2.1" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
}

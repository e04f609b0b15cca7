//! TLS to database servers, whose certificates are commonly made for OpenSSL clients.
//!
//! The recipes in PostgreSQL's manual produce three things that the Web PKI rules reject: a self-signed certificate
//! that is its own CA, an X.509 version 1 certificate, and a host name in the common name only. They are accepted
//! here under a CA file, never under the system's roots.

use std::sync::Arc;

use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::x509::X509Version;

use super::{ClientOptions, PROVIDER, TlsError, builder, finish, pem, system_roots};
use crate::tls::renewal::is_host_issuer;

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
    let verifier = Arc::new(Verifier { roots, ca_file, checks_name });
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

#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    roots: Option<Arc<RootCertStore>>,
    /// The certificates of the CA file; empty with the system's roots.
    ca_file: Vec<CertificateDer<'static>>,
    checks_name: bool,
}

impl Verifier {
    /// Checks a certificate that is in the CA file or directly below one of its certificates.
    fn verify_without_chain(&self, leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        let has_signed = |ca: X509Certificate<'_>| {
            let (key, signature) = (&ca.public_key().subject_public_key.data, &leaf.signature_value.data);
            let mut algorithms = PROVIDER.signature_verification_algorithms.all.iter();
            ca.subject().as_raw() == leaf.issuer().as_raw()
                // Nothing here would enforce them.
                && matches!(ca.name_constraints(), Ok(None))
                && algorithms.any(|a| a.verify_signature(key, leaf.tbs_certificate.as_ref(), signature).is_ok())
        };
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if !self.ca_file.iter().filter_map(|ca| parse(ca).ok()).any(has_signed) {
            Err(CertificateError::UnknownIssuer.into())
        } else if now < leaf.validity().not_before.timestamp() {
            Err(CertificateError::NotValidYet.into())
        } else if now > leaf.validity().not_after.timestamp() {
            Err(CertificateError::Expired.into())
        } else {
            Ok(())
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let leaf = parse(der)?;
        let is_own_ca = leaf.is_ca() && leaf.subject().as_raw() == leaf.issuer().as_raw();
        if is_own_ca || leaf.version() == X509Version::V1 {
            self.verify_without_chain(&leaf, now)?;
        } else {
            let (leaf, algorithms) = (der.try_into()?, PROVIDER.signature_verification_algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)?;
        }
        // Name constraints do not cover the common name.
        let is_from_host = intermediates.iter().flat_map(parse).any(|issuer| is_host_issuer(&issuer));
        if self.checks_name && (self.ca_file.is_empty() || is_from_host || !matches_common_name(&leaf, name))
        {
            let leaf = ParsedCertificate::try_from(der).map_err(|_| CertificateError::NotValidForName)?;
            verify_server_name(&leaf, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (leaf, supported) = (parse(der)?, &PROVIDER.signature_verification_algorithms);
        if leaf.version() != X509Version::V1 {
            return verify_tls12_signature(message, der, signed, supported);
        }
        let key = &leaf.public_key().subject_public_key.data;
        let of_scheme = supported.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok())
        {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(der)?.tbs_certificate.subject_pki.raw.into();
        verify_tls13_signature_with_raw_key(
            message,
            &key,
            signed,
            &PROVIDER.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let parsed = x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.1)
}

/// libpq's rule: the common name counts only if no alternative name is of the host's kind, DNS name or IP address.
fn matches_common_name(leaf: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let Ok(alternatives) = leaf.subject_alternative_name() else { return false };
    let is_address = matches!(name, ServerName::IpAddress(_));
    let is_same_kind = |alternative: &GeneralName<'_>| match alternative {
        GeneralName::DNSName(_) => !is_address,
        GeneralName::IPAddress(_) => is_address,
        _ => false,
    };
    if alternatives.iter().flat_map(|extension| &extension.value.general_names).any(is_same_kind) {
        return false;
    }
    let Some(Ok(common)) = leaf.subject().iter_common_name().next().map(|name| name.as_str()) else {
        return false;
    };
    let host = name.to_str();
    match (common.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => !is_address && domain.eq_ignore_ascii_case(parent),
        _ => common.eq_ignore_ascii_case(&host),
    }
}

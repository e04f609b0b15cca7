//! Verifies the certificates of backends and databases: the Web PKI rules, with the exceptions in [`private_ca`] and
//! a host name in the common name. These need a CA file, and never apply under the system's roots.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::tls::ecdsa::ALGORITHMS;
use crate::tls::private_ca::{self, Role, has_name_constraints, parse};
use crate::tls::renewal::is_host_issuer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NameCheck {
    Skip,
    /// The common name counts as it does in libpq.
    Database,
    /// The common name counts only without any alternative name, and without name constraints above it.
    Backend,
}

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate.
    pub(super) roots: Option<Arc<RootCertStore>>,
    /// The certificates of the CA file; empty with the system's roots.
    pub(super) ca_file: Vec<CertificateDer<'static>>,
    pub(super) names: NameCheck,
}

impl Verifier {
    /// Checks only that the server holds the key of the certificate it presents.
    pub(super) fn any_certificate() -> Verifier {
        Verifier { roots: None, ca_file: Vec::new(), names: NameCheck::Skip }
    }

    /// Name constraints do not cover the common name, so it would be a way around them.
    fn trusts_common_name(&self, leaf: &X509Certificate<'_>, intermediates: &[CertificateDer<'_>]) -> bool {
        let Ok(chain) = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>() else { return false };
        if self.ca_file.is_empty() || chain.iter().any(is_host_issuer) {
            return false;
        }
        if self.names == NameCheck::Database {
            return true;
        }

        let mut roots = self.roots.iter().flat_map(|store| &store.roots);
        matches!(leaf.subject_alternative_name(), Ok(None))
            && !chain.iter().any(has_name_constraints)
            && roots.all(|root| root.name_constraints.is_none())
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
        if let Some(leaf) = private_ca::irregular_leaf(der) {
            private_ca::verify(&leaf, &self.ca_file, Role::Server, now)?;
        } else {
            let leaf = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, ALGORITHMS.all)?;
        }

        let has_common_name = parse(der).is_ok_and(|leaf| {
            matches_common_name(&leaf, name) && self.trusts_common_name(&leaf, intermediates)
        });
        if self.names != NameCheck::Skip && !has_common_name {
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
        private_ca::verify_tls12_signature(message, der, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        private_ca::verify_tls13_signature(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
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

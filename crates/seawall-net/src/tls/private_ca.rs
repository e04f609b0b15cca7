//! Verifies the two kinds of leaf that OpenSSL's usual commands write and the Web PKI rules reject: X.509 version 1
//! (`x509 -req`), and a leaf marked as a CA (`req -x509`).
//!
//! No path is built for them. A certificate in the user's CA file must have signed the leaf, which includes a
//! self-signed one in that file. The system's roots and the connections between Seawall's processes never come here.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::sign::public_key_to_spki;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::x509::X509Version;

use super::ecdsa::ALGORITHMS;

/// The side of a connection that a certificate authenticates.
#[derive(Debug, Clone, Copy)]
pub(super) enum Role {
    Server,
    Client,
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// The parsed leaf, if it is one for [`verify`].
pub(super) fn irregular_leaf<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse(der).ok().filter(|leaf| leaf.version() == X509Version::V1 || leaf.is_ca())
}

pub(super) fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

/// Checks the issuer, the validity period and the extensions, but not the name.
pub(super) fn verify(
    leaf: &X509Certificate<'_>,
    ca_file: &[CertificateDer<'_>],
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let has_signed = |ca: X509Certificate<'_>| {
        ca.subject().as_raw() == leaf.issuer().as_raw()
            // Nothing here would enforce them.
            && !has_name_constraints(&ca)
            && is_signed_by(&ca, ALGORITHMS.all, leaf.tbs_certificate.as_ref(), &leaf.signature_value.data)
    };
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);

    if !ca_file.iter().flat_map(parse).any(has_signed) {
        Err(CertificateError::UnknownIssuer)
    } else if now < leaf.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > leaf.validity().not_after.timestamp() {
        Err(CertificateError::Expired)
    } else {
        check_extensions(leaf, role)
    }
}

/// A CA is accepted as a leaf only if it could as well have issued itself one.
fn check_extensions(leaf: &X509Certificate<'_>, role: Role) -> Result<(), CertificateError> {
    let usage = leaf.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let has_role = usage.is_none_or(|usage| match role {
        Role::Server => usage.value.server_auth,
        Role::Client => usage.value.client_auth,
    });
    if !has_role || has_name_constraints(leaf) {
        return Err(CertificateError::InvalidPurpose);
    }

    for extension in leaf.extensions().iter().filter(|extension| extension.critical) {
        match extension.parsed_extension() {
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => {}
            _ => return Err(CertificateError::UnhandledCriticalExtension),
        }
    }
    Ok(())
}

/// Tries those of `algorithms` that are for the signer's type of key.
fn is_signed_by(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let info = signer.public_key();
    let key: &[u8] = &info.subject_public_key.data;
    algorithms
        .iter()
        .filter(|algorithm| public_key_to_spki(&algorithm.public_key_alg_id(), key).as_ref() == info.raw)
        .any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// Like rustls's function of this name, which cannot read version 1.
pub(super) fn verify_tls12_signature(
    message: &[u8],
    der: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(leaf) = irregular_leaf(der) else {
        return rustls::crypto::verify_tls12_signature(message, der, signed, &ALGORITHMS);
    };

    let of_scheme = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    if of_scheme.is_some_and(|(_, algorithms)| is_signed_by(&leaf, algorithms, message, signed.signature())) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Like rustls's function of this name, which cannot read version 1.
pub(super) fn verify_tls13_signature(
    message: &[u8],
    der: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let Ok(leaf) = parse(der) else {
        return rustls::crypto::verify_tls13_signature(message, der, signed, &ALGORITHMS);
    };

    let key = leaf.tbs_certificate.subject_pki.raw.into();
    verify_tls13_signature_with_raw_key(message, &key, signed, &ALGORITHMS)
}

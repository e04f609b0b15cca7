//! TLS to a check's target. It accepts the home-made certificates that Consul accepts.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use seawall_net::probe::Failure;
use seawall_net::tls::{ClientOptions, TlsError, database_client_config, handshake_advice};

use super::outcome::Outcome;

pub(super) fn config(
    ca_file: Option<PathBuf>,
    skip_verify: bool,
    is_http2: bool,
) -> Result<ClientConfig, TlsError> {
    let alpn = if is_http2 { vec![b"h2".to_vec()] } else { Vec::new() };
    let options = ClientOptions { ca_file, identity: None, insecure_skip_verify: skip_verify, alpn };
    // Under a CA file, this also accepts a certificate that is its own CA, and X.509 version 1.
    let mut config = database_client_config(&options, true)?;
    if skip_verify {
        let mut schemes = config.crypto_provider().signature_verification_algorithms.supported_schemes();
        schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        config.dangerous().set_certificate_verifier(Arc::new(Unverified(schemes)));
    }
    // A resumed session would hide a certificate that has expired or was replaced.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// The outcome of a failed handshake, with its cause and the fix.
pub(super) fn failure(error: &io::Error) -> Outcome {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) else {
        return Failure::from_io("tls", error).into();
    };
    Outcome::critical(match cause {
        Error::InvalidCertificate(problem) => {
            let advice = match problem {
                CertificateError::UnknownIssuer => {
                    "its certificate is not signed by a trusted CA; add the CA to registry.checks.ca_file"
                }
                CertificateError::BadSignature => {
                    "its certificate has a wrong signature, or an RSA key of less than 2048 bits; reissue it"
                }
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                    "its certificate is for another host name; set TLSServerName"
                }
                _ => handshake_advice(cause),
            };
            format!("tls: {advice}, or set TLSSkipVerify")
        }
        Error::InvalidMessage(_) => {
            "tls: the response is not TLS; check the port, or turn TLS off".to_owned()
        }
        _ => format!(
            "tls: {cause}; the target must offer TLS 1.3, or 1.2 with ECDHE and AES-GCM or ChaCha20, and must not \
             require a client certificate"
        ),
    })
}

/// Accepts any certificate and any signature. A signature by an unverified key proves nothing, and checking it would
/// fail targets with a key that the TLS library does not support.
#[derive(Debug)]
struct Unverified(Vec<SignatureScheme>);

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

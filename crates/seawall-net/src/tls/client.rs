//! The configuration of outbound TLS connections.

mod database;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WantsClientCert};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme, WantsVerifier,
};

use super::{Certificate, PROVIDER, TlsError, pem};

pub use database::{database_client_config, handshake_advice, install_default_provider, server_end_point};

/// The input of [`client_config`].
#[derive(Default, Clone, PartialEq, Debug)]
pub struct ClientOptions {
    /// A PEM file with the CAs to trust. `None` trusts the system's roots, which are loaded once per process.
    pub ca_file: Option<PathBuf>,
    /// The client's certificate chain and key files.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Accepts any server certificate, and leaves `ca_file` unread.
    pub insecure_skip_verify: bool,
    /// Application protocols, most preferred first.
    pub alpn: Vec<Vec<u8>>,
}

/// Builds a client's configuration. Connections that share it resume each other's sessions.
///
/// # Errors
/// A file is unreadable or invalid, or the system's roots are needed and there are none.
pub fn client_config(options: &ClientOptions) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = builder()?;
    let builder = if options.insecure_skip_verify {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate))
    } else if let Some(file) = &options.ca_file {
        builder.with_root_certificates(pem::roots(file)?)
    } else {
        builder.with_root_certificates(system_roots()?)
    };
    finish(builder, options).map(Arc::new)
}

fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, TlsError> {
    ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new("TLS versions", error))
}

/// Adds the client's certificate and the application protocols.
fn finish(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    options: &ClientOptions,
) -> Result<ClientConfig, TlsError> {
    let mut config = match &options.identity {
        Some((chain, key)) => {
            let identity = Identity(Certificate::load(chain, key)?);
            builder.with_client_cert_resolver(Arc::new(identity))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols.clone_from(&options.alpn);
    Ok(config)
}

/// The client's certificate, in its latest renewal.
#[derive(Debug)]
struct Identity(Certificate);

impl ResolvesClientCert for Identity {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A failure is not cached, so a reload succeeds once the roots are installed.
fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return Ok(roots.clone());
    }
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        let problem =
            format!("none found{cause}; install the ca-certificates package or configure a CA file");
        return Err(TlsError::new("system root certificates", problem));
    }
    Ok(ROOTS.get_or_init(|| Arc::new(roots)).clone())
}

/// Checks only that the server holds the key of the certificate it presents.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

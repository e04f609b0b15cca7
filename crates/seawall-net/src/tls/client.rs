//! The configuration of outbound TLS connections.

mod database;
mod verifier;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::client::{ResolvesClientCert, WantsClientCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, SignatureScheme, WantsVerifier};

use self::verifier::{NameCheck, Verifier};
use super::private_ca::Role;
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
        builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier::any_certificate()))
    } else if let Some(file) = &options.ca_file {
        builder.with_root_certificates(pem::roots(file)?)
    } else {
        builder.with_root_certificates(system_roots()?)
    };
    finish(builder, options).map(Arc::new)
}

/// Like [`client_config`], for a proxy's backend. Under a CA file it also accepts what OpenSSL's usual commands write:
/// X.509 version 1, a leaf marked as a CA, and a host name in the common name only.
///
/// # Errors
/// A file is unreadable or invalid, or the system's roots are needed and there are none.
pub fn backend_config(options: &ClientOptions) -> Result<Arc<ClientConfig>, TlsError> {
    let Some(file) = options.ca_file.as_ref().filter(|_| !options.insecure_skip_verify) else {
        return client_config(options);
    };

    let ca_file = pem::authorities(file, Role::Server)?;
    let roots = Some(Arc::new(pem::root_store(&ca_file, file)?));
    let verifier = Arc::new(Verifier { roots, ca_file, names: NameCheck::Backend });
    finish(builder()?.dangerous().with_custom_certificate_verifier(verifier), options).map(Arc::new)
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

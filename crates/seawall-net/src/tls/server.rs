//! The configuration of a TLS listener.

use std::path::PathBuf;
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};

use super::client_auth::ClientVerifier;
use super::ecdsa::ALGORITHMS;
use super::groups::{self, GroupObserver};
use super::private_ca::Role;
use super::tickets::{Scope, ScopedTickets};
use super::{Certificates, PROVIDER, TicketKeys, TlsError, pem};

/// The input of [`server_config`].
#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// The certificates to serve.
    pub certificates: Arc<Certificates>,
    /// The secrets for session tickets.
    pub tickets: Arc<TicketKeys>,
    /// `None` does not ask for a client certificate.
    pub client_auth: Option<ClientAuth>,
    /// Application protocols, most preferred first.
    pub alpn: Vec<Vec<u8>>,
}

/// Verification of client certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAuth {
    /// A PEM file with the CAs that issue client certificates.
    pub ca_file: PathBuf,
    /// Whether a client without a certificate is refused. An invalid certificate always is.
    pub required: bool,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Version {
    /// TLS 1.2.
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    Tls13,
}

/// Which handshakes a listener accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HandshakePolicy {
    /// `None` accepts all.
    pub versions: Option<Vec<Version>>,
    /// Refuses a client that sends no server name, or one that no certificate covers.
    pub strict_sni: bool,
}

/// Builds a listener's configuration.
///
/// # Errors
/// The client CA file is unreadable or invalid.
pub fn server_config(options: &ServerOptions) -> Result<Arc<ServerConfig>, TlsError> {
    let load = |auth: &ClientAuth| Clients::web_pki(auth, pem::roots(&auth.ca_file)?, PROVIDER.clone());
    build(options, &HandshakePolicy::default(), options.client_auth.as_ref().map(load).transpose()?)
}

/// Like [`server_config`], for a proxy's listener. It also accepts the client certificates that OpenSSL's usual
/// commands write: X.509 version 1, and a leaf marked as a CA.
///
/// # Errors
/// The client CA file is unreadable or invalid, or the policy allows no version.
pub fn frontend_config(
    options: &ServerOptions,
    policy: &HandshakePolicy,
) -> Result<Arc<ServerConfig>, TlsError> {
    build(options, policy, options.client_auth.as_ref().map(Clients::private_ca).transpose()?)
}

/// How clients are verified, and which tickets they may resume.
struct Clients {
    verifier: Arc<dyn ClientCertVerifier>,
    scope: Scope,
}

impl Clients {
    fn web_pki(
        auth: &ClientAuth,
        roots: RootCertStore,
        provider: Arc<CryptoProvider>,
    ) -> Result<Clients, TlsError> {
        let scope = scope(&roots, auth.required);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = if auth.required { verifier } else { verifier.allow_unauthenticated() };
        let verifier = verifier.build().map_err(|error| TlsError::new(auth.ca_file.display(), error))?;
        Ok(Clients { verifier, scope })
    }

    fn private_ca(auth: &ClientAuth) -> Result<Clients, TlsError> {
        let ca_file = pem::authorities(&auth.ca_file, Role::Client)?;
        let roots = pem::root_store(&ca_file, &auth.ca_file)?;
        let mut provider = PROVIDER.as_ref().clone();
        provider.signature_verification_algorithms = *ALGORITHMS;

        let Clients { verifier, scope } = Clients::web_pki(auth, roots, Arc::new(provider))?;
        Ok(Clients { verifier: Arc::new(ClientVerifier { web_pki: verifier, ca_file }), scope })
    }
}

fn build(
    options: &ServerOptions,
    policy: &HandshakePolicy,
    clients: Option<Clients>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let versions: Vec<_> = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)]
        .into_iter()
        .filter(|(version, _)| policy.versions.as_ref().is_none_or(|allowed| allowed.contains(version)))
        .map(|(_, supported)| supported)
        .collect();
    let builder = ServerConfig::builder_with_provider(Arc::new(groups::provider()))
        .with_protocol_versions(&versions)
        .map_err(|error| TlsError::new("TLS versions", error))?;

    let keys = options.tickets.clone();
    let (builder, ticketer): (_, Arc<dyn ProducesTickets>) = match clients {
        None => (builder.with_no_client_auth(), keys),
        Some(Clients { verifier, scope }) => {
            (builder.with_client_cert_verifier(verifier), Arc::new(ScopedTickets { keys, scope }))
        }
    };

    let resolver =
        GroupObserver { certificates: options.certificates.clone(), strict_sni: policy.strict_sni };
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols.clone_from(&options.alpn);
    // OpenSSL clients list AES-256 first.
    config.ignore_client_order = true;
    config.ticketer = ticketer;
    // Every resumption yields a new ticket, so a client always has one.
    config.send_tls13_tickets = 1;
    // A session cache would take a lock in handshakes and work on one node only.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// Hashes the CAs themselves: a file's name differs between nodes and survives a change of its contents.
fn scope(roots: &RootCertStore, required: bool) -> Scope {
    let mut digest = Context::new(&SHA256);
    digest.update(&[u8::from(required)]);
    for root in &roots.roots {
        let constraints = root.name_constraints.as_deref().unwrap_or_default();
        for part in [&root.subject[..], &root.subject_public_key_info[..], constraints] {
            digest.update(&(part.len() as u64).to_be_bytes());
            digest.update(part);
        }
    }
    let mut scope = Scope::default();
    scope.copy_from_slice(digest.finish().as_ref());
    scope
}

//! The configuration of a TLS listener.

use std::path::PathBuf;
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use super::groups::{self, GroupObserver};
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

/// Builds a listener's configuration.
///
/// # Errors
/// The client CA file is unreadable or invalid.
pub fn server_config(options: &ServerOptions) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::new(groups::provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new("TLS versions", error))?;
    let keys = options.tickets.clone();
    let (builder, ticketer): (_, Arc<dyn ProducesTickets>) = match &options.client_auth {
        None => (builder.with_no_client_auth(), keys),
        Some(auth) => {
            let roots = pem::roots(&auth.ca_file)?;
            let scope = scope(&roots, auth.required);
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), PROVIDER.clone());
            let verifier = if auth.required { verifier } else { verifier.allow_unauthenticated() };
            let verifier = verifier.build().map_err(|error| TlsError::new(auth.ca_file.display(), error))?;
            (builder.with_client_cert_verifier(verifier), Arc::new(ScopedTickets { keys, scope }))
        }
    };
    let mut config = builder.with_cert_resolver(Arc::new(GroupObserver(options.certificates.clone())));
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

//! TLS 1.2 and 1.3 configuration for listeners and outbound connections, on rustls with the ring provider.
//!
//! A listener passes [`Certificates`] and [`TicketKeys`] to [`server_config`]; an outbound connection uses
//! [`client_config`]. [`NodeTls`] holds both for calls between Seawall's processes. Functions that take a path block
//! while they read it.

mod certificate;
mod client;
mod client_auth;
mod ecdsa;
mod error;
mod groups;
mod node;
mod pem;
mod private_ca;
// Shared with `seawall cluster`, and no part of the stable API.
#[doc(hidden)]
pub mod renewal;
mod resolver;
mod server;
mod sessions;
mod subject;
mod tickets;
mod validity;
mod verify;

use std::sync::{Arc, LazyLock};

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, NamedGroup};

pub use certificate::Certificate;
pub use client::{ClientOptions, backend_config, client_config};
pub use client::{database_client_config, handshake_advice, install_default_provider, server_end_point};
pub use error::TlsError;
pub use node::{NodeFiles, NodeTls, PEER_NAME};
pub use resolver::{ACME_ALPN, Certificates};
pub use server::{ClientAuth, HandshakePolicy, ServerOptions, Version, frontend_config, server_config};
pub use subject::{escaped_pem, subject};
pub use tickets::TicketKeys;
pub use validity::Validity;
pub use verify::explain;

/// ring's algorithms with AES-128-GCM first: it has fewer rounds than AES-256, and its key schedule uses
/// SHA-256, which CPUs accelerate, instead of SHA-384. X25519 comes first too, because a client sends a key share
/// for its first group only, and ring's P-384 is portable code that takes many times as long.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let preferred = [
        CipherSuite::TLS13_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ];
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds without further tools")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| !preferred.contains(&suite.suite()));
    provider
        .kx_groups
        .sort_by_key(|group| (group.name() != NamedGroup::X25519, group.name() == NamedGroup::secp384r1));
    Arc::new(provider)
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cheapest_key_exchange_is_offered_first() {
        let groups: Vec<_> = PROVIDER.kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
    }
}

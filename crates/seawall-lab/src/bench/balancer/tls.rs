//! The certificate that all sides serve, and a client that performs only full handshakes.
//!
//! The parameters decide the cost of a handshake, so the client offers one choice of each and checks what was
//! negotiated. wrk cannot do this: it resumes sessions when it reconnects.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CipherSuite, ClientConfig, HandshakeKind, NamedGroup, RootCertStore};
use seawall_testkit::tls::{Authority, Issued};
use tokio::io::AsyncWriteExt;
use tokio_rustls::TlsConnector;

use super::{HOST, PATH, client};
use crate::LabError;

pub(super) struct Tls {
    /// ECDSA P-256, without intermediates.
    pub certificate: Issued,
    connector: TlsConnector,
    /// Owns the certificate's files.
    _authority: Authority,
}

impl Tls {
    pub(super) fn new() -> Result<Tls, LabError> {
        let authority = Authority::new();
        let config = client_config(&authority).map_err(LabError::io("configure the TLS client"))?;
        let (certificate, connector) = (authority.issue(&[HOST]), Arc::new(config).into());
        Ok(Tls { certificate, connector, _authority: authority })
    }

    /// Connects, sends one request and closes. The response proves that the server finished the handshake.
    pub(super) async fn handshake_and_get(&self, address: SocketAddr, body: &[u8]) -> io::Result<usize> {
        let name = ServerName::try_from(HOST).map_err(io::Error::other)?;
        let mut stream = self.connector.connect(name, client::connect(address).await?).await?;
        let (_, session) = stream.get_ref();
        let negotiated = (
            session.handshake_kind(),
            session.negotiated_cipher_suite().map(|suite| suite.suite()),
            session.negotiated_key_exchange_group().map(|group| group.name()),
        );
        let suite = CipherSuite::TLS13_AES_128_GCM_SHA256;
        if negotiated != (Some(HandshakeKind::Full), Some(suite), Some(NamedGroup::X25519)) {
            return Err(io::Error::other(format!("the handshake {negotiated:?}")));
        }
        let bytes = client::get(&mut stream, HOST, PATH, body).await?;
        stream.shutdown().await?;
        Ok(bytes)
    }
}

fn client_config(authority: &Authority) -> io::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_file(authority.ca_file()).map_err(io::Error::other)?;
    roots.add(root).map_err(io::Error::other)?;
    #[expect(deprecated, reason = "the baselines have no post-quantum key exchange either")]
    let provider = CryptoProvider {
        cipher_suites: vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256],
        kx_groups: vec![ring::kx_group::X25519],
        ..ring::default_provider()
    };
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

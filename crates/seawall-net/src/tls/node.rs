//! The TLS identity of one Seawall process: it serves with this certificate and presents it to its peers.
//!
//! Peers find each other by IP address, and addresses change. As with Consul's `server.dc1.consul`, every node's
//! certificate therefore carries one shared name, which both sides verify. Another certificate from the same CA,
//! such as a user's, does not make its holder a peer.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, CommonState, ServerConfig};
use seawall_policy::{Clock, Wall};

use super::sessions::PeerSessions;
use super::{
    Certificate, Certificates, ClientAuth, ClientOptions, ServerOptions, TicketKeys, TlsError, client_config,
    server_config,
};

/// The default name that marks a node's certificate. `.internal` is reserved, so no public CA issues it.
pub const PEER_NAME: &str = "peer.seawall.internal";
/// A client uses a ticket once. Without spare ones, concurrent connections and the connection after a timeout would
/// need full handshakes, just when the server is busy.
const TICKETS_PER_HANDSHAKE: usize = 2;

/// Where a node's identity is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFiles {
    /// PEM: the certificate, then its intermediates. It must allow server and client authentication.
    pub cert_file: PathBuf,
    /// PEM: the private key.
    pub key_file: PathBuf,
    /// PEM: the CAs that issue the nodes' certificates.
    pub ca_file: PathBuf,
    /// The DNS name that every node's certificate carries.
    pub peer_name: String,
}

/// A node's server and client configuration, replaceable while it serves.
pub struct NodeTls {
    files: NodeFiles,
    peer_name: ServerName<'static>,
    clock: Arc<dyn Clock>,
    current: ArcSwap<Loaded>,
}

struct Loaded {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// Empty at each load, so that peers are verified against the new CAs.
    sessions: PeerSessions,
    not_after: Wall,
}

impl NodeTls {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unusable, or the certificate is one that peers would refuse: expired, from another CA, or without
    /// the peer name.
    pub fn load(files: NodeFiles, clock: Arc<dyn Clock>) -> Result<Arc<NodeTls>, TlsError> {
        let peer_name = ServerName::try_from(files.peer_name.clone())
            .map_err(|_| TlsError::new(&files.peer_name, "not a valid peer name; use a DNS name"))?;
        let current = ArcSwap::from_pointee(Loaded::read(&files, &peer_name, &clock)?);
        Ok(Arc::new(NodeTls { files, peer_name, clock, current }))
    }

    /// Reads the files again for later handshakes. Open connections are unaffected.
    ///
    /// # Errors
    /// As [`NodeTls::load`]. The previous identity stays in effect.
    pub fn reload(&self) -> Result<(), TlsError> {
        self.current.store(Arc::new(Loaded::read(&self.files, &self.peer_name, &self.clock)?));
        Ok(())
    }

    /// The files that the identity is read from.
    #[must_use]
    pub fn files(&self) -> &NodeFiles {
        &self.files
    }

    /// The name to verify when connecting to a peer.
    #[must_use]
    pub fn peer_name(&self) -> &ServerName<'static> {
        &self.peer_name
    }

    /// The configuration for the next accepted connection. A client certificate is optional.
    #[must_use]
    pub fn server(&self) -> Arc<ServerConfig> {
        self.current.load().server.clone()
    }

    /// The configuration for the next connection to a peer.
    #[must_use]
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current.load().client.clone()
    }

    /// The same with the session cache of the peer at `addr`.
    pub(crate) fn client_for(&self, addr: SocketAddr) -> Arc<ClientConfig> {
        let current = self.current.load();
        current.sessions.config(&current.client, addr, self.clock.now())
    }

    /// When the certificate expires.
    #[must_use]
    pub fn not_after(&self) -> Wall {
        self.current.load().not_after
    }

    /// Whether the other side of a completed handshake presented a node's certificate.
    #[must_use]
    pub fn is_peer(&self, connection: &CommonState) -> bool {
        let leaf = connection.peer_certificates().and_then(<[_]>::first);
        leaf.and_then(|leaf| ParsedCertificate::try_from(leaf).ok())
            .is_some_and(|leaf| rustls::client::verify_server_name(&leaf, &self.peer_name).is_ok())
    }
}

impl Loaded {
    fn read(files: &NodeFiles, name: &ServerName<'_>, clock: &Arc<dyn Clock>) -> Result<Loaded, TlsError> {
        let certificate = Certificate::load(&files.cert_file, &files.key_file)?;
        super::verify::own_certificate(&certificate, files, name, clock.wall())?;
        let not_after = certificate.not_after();
        let certificates = Arc::new(Certificates::default());
        certificates.replace(vec![certificate]);
        let mut server = server_config(&ServerOptions {
            certificates,
            // New keys at each load, so that no session outlives a change of the CAs.
            tickets: TicketKeys::random(clock.clone()),
            client_auth: Some(ClientAuth { ca_file: files.ca_file.clone(), required: false }),
            alpn: Vec::new(),
        })?;
        Arc::make_mut(&mut server).send_tls13_tickets = TICKETS_PER_HANDSHAKE;

        let client = client_config(&ClientOptions {
            ca_file: Some(files.ca_file.clone()),
            identity: Some((files.cert_file.clone(), files.key_file.clone())),
            ..ClientOptions::default()
        })?;
        Ok(Loaded { server, client, sessions: PeerSessions::default(), not_after })
    }
}

impl std::fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("NodeTls").field(&self.files).finish()
    }
}

//! One Apache Cassandra node. A start takes about half a minute, so tests can share a running node.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;

use seawall_rig::hosts::{Cassandra as Node, Certificate};
use tempfile::TempDir;

use super::temp_dir;
use crate::ServerError;
use crate::needs::{CASSANDRA, assert_declared};
use crate::tls::Issued;

/// Names the `IP:PORT` of a disposable node without TLS or passwords. Tests leave their keyspaces on it.
const SHARED_VARIABLE: &str = "SEAWALL_CASSANDRA";

pub const DATACENTER: &str = Node::DATACENTER;
/// The user of a node with TLS.
pub const USER: &str = Node::USER;
pub const PASSWORD: &str = Node::PASSWORD;

/// A running node. Dropping it kills the node, unless that is the shared one.
#[derive(Debug)]
pub struct Cassandra {
    address: SocketAddr,
    // The process must exit before its directory is removed.
    own: Option<(Node, TempDir)>,
}

impl Cassandra {
    /// The node that `SEAWALL_CASSANDRA` names, or else a new one. Use it with a [`unique_keyspace`].
    ///
    /// # Panics
    /// If the variable is not an address, or the node does not start.
    pub async fn shared() -> Cassandra {
        assert_declared(CASSANDRA);
        let Ok(address) = std::env::var(SHARED_VARIABLE) else {
            return Cassandra::start(None).await.expect("start Cassandra");
        };
        Cassandra { address: address.parse().expect("SEAWALL_CASSANDRA is IP:PORT"), own: None }
    }

    /// Starts a node of the caller's own. With a certificate it requires TLS, [`USER`] and [`PASSWORD`].
    pub async fn start(tls: Option<Issued>) -> Result<Cassandra, ServerError> {
        assert_declared(CASSANDRA);
        let dir = temp_dir()?;
        let tls = tls.map(|issued| Certificate { cert_file: issued.cert, key_file: issued.key });

        let started = Node::local(&CASSANDRA.dir(), dir.path(), tls.as_ref()).await;
        let node = started.map_err(std::io::Error::other).map_err(ServerError::io("start Cassandra"))?;
        Ok(Cassandra { address: node.address(), own: Some((node, dir)) })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The process, to kill and restart it. `None` for the shared node.
    pub fn node(&mut self) -> Option<&mut Node> {
        self.own.as_mut().map(|(node, _)| node)
    }
}

/// A keyspace name that no other test uses.
#[must_use]
pub fn unique_keyspace() -> String {
    format!("test_{:016x}", RandomState::new().hash_one(std::process::id()))
}

//! Gossip: each node owns a namespace of keys, and every other node eventually has a copy of it.
//!
//! The protocol is chitchat's (Scuttlebutt): each interval a node compares version digests with three others, and both
//! sides send what the other lacks. [`Gossip`] writes this node's namespace, and [`Reader`] reports what changed in the
//! others. Conflicts between namespaces, and what to do about a silent node, are left to the caller.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion};
use seawall_policy::Clock;
use tokio::net::UdpSocket;

mod datagram;
mod reader;
mod serializer;
mod transport;

pub use reader::{Reader, Update};

use crate::Secret;

/// The largest key and value together. A message holds 64 KiB, including the digest of all nodes, and a value that
/// fits no message would block every later one in its namespace.
pub const ENTRY_BYTES_MAX: usize = 40 << 10;

/// Written last by every [`Gossip::publish`], so a copy whose newest key is this one is complete.
const END_KEY: &str = "$";

pub struct GossipConfig {
    /// Identifies the node across restarts.
    pub id: String,
    /// Grows with every start. A node's newest generation replaces its earlier ones.
    pub generation: u64,
    /// Nodes ignore those of another cluster.
    pub cluster: String,
    /// Where the other nodes reach the socket.
    pub address: SocketAddr,
    pub interval: Duration,
    /// How long a silent node's namespace is kept. It is passed on to other nodes for half as long.
    pub forget_after: Duration,
    pub secret: Option<Secret>,
}

/// A running gossip node. Dropping it stops the node.
pub struct Gossip {
    handle: ChitchatHandle,
}

impl Gossip {
    /// Starts a node that knows no other. See [`Gossip::contact`].
    pub async fn start(config: GossipConfig, socket: UdpSocket, clock: Arc<dyn Clock>) -> io::Result<Gossip> {
        let transport =
            transport::BoundSocket::new(socket, config.cluster.clone(), config.secret, clock).await?;
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(config.id, config.generation, config.address),
            cluster_id: config.cluster,
            gossip_interval: config.interval,
            listen_addr: config.address,
            // chitchat would resolve them only once a minute.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                sampling_window_size: 100,
                max_interval: config.interval * 10,
                initial_interval: config.interval * 2,
                dead_node_grace_period: config.forget_after,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: config.forget_after,
            catchup_callback: None,
            // Only feeds a channel that we do not read. Without it, every change clones every namespace.
            extra_liveness_predicate: Some(Box::new(|_| false)),
            protocol_version: ProtocolVersion::V1,
        };
        let handle = chitchat::spawn_chitchat(config, Vec::new(), &transport).await;
        Ok(Gossip { handle: handle.map_err(io::Error::other)? })
    }

    /// Sets keys of this node's namespace, and deletes those without a value. Other nodes consider the namespace
    /// incomplete until the first call. Each entry must be within [`ENTRY_BYTES_MAX`].
    pub async fn publish(&self, entries: BTreeMap<String, Option<String>>) {
        let chitchat = self.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let own = chitchat.self_node_state();
        for (key, value) in entries {
            match value {
                Some(value) if key.len() + value.len() <= ENTRY_BYTES_MAX => own.set(key, value),
                Some(_) => tracing::error!(key, "entry is too large to gossip"),
                None if own.contains_key(&key) => own.delete(&key),
                None => {}
            }
        }
        own.set(END_KEY, own.max_version());
    }

    /// Exchanges changes with the node at `address` now. This is also how a node joins a cluster.
    pub fn contact(&self, address: SocketAddr) {
        // Fails only once the node has stopped, which `failed` reports.
        drop(self.handle.gossip(address));
    }

    /// Waits until the node stops by itself, and returns why.
    pub async fn failed(&self) -> String {
        self.handle.termination_watcher().await.err().map(|error| error.to_string()).unwrap_or_default()
    }
}

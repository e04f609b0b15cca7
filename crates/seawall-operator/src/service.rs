//! What the operator's parts share.

use std::sync::Arc;

use seawall_net::host::Host;
use tokio::sync::watch;

use crate::collect::Cluster;
use crate::health::monitor::Monitor;
use crate::lease::Lease;
use crate::lifecycle::Lifecycle;
use crate::peers::Peers;
use crate::records::Records;
use crate::tsdb::Tsdb;

/// The services of one incarnation of the operator. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub host: Host,
    pub tsdb: Arc<Tsdb>,
    /// Replaced every second, and at once when an instance's health changes.
    pub cluster: watch::Receiver<Arc<Cluster>>,
    pub health: Arc<Monitor>,
    pub peers: Peers,
    pub lease: Lease,
    pub lifecycle: Lifecycle,
    pub records: Records,
}

//! A registry cluster with one process and data directory per node, and the faults that can be injected into
//! it.

mod disaster;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use seawall_rig::client::Client;
use seawall_rig::fault::disk::Disk;
use seawall_rig::fault::process::free_ports;
use seawall_rig::fault::proxy::Proxy;
use seawall_rig::fault::{Stream, Toxic};
use tokio::time::sleep;

use super::{Member, READY_TIMEOUT, REAP_TIMEOUT, spec};
use crate::scenario::{DrillError, Mechanism, RunContext};

/// How much recent data a disk without fsync loses. A kernel would write back after 5 to 30 s. This must
/// allow for an election and then some writes, because the nodes are paused while their files are copied.
const UNSYNCED_WINDOW: Duration = Duration::from_secs(1);
/// The backup directory, relative to the drill's.
const BACKUPS: &str = "backups";
/// Timeout and interval of status queries.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::scenario) enum Fault {
    /// kill -9; healed by a restart on the same data.
    Kill,
    /// kill -9 of all nodes at once.
    Outage,
    /// SIGSTOP with all connections open; healed by SIGCONT.
    Pause,
    /// Cuts the node off from its clients. The buffered data arrives on healing.
    ClientPartition,
    /// Cuts the connections that other nodes open to it, while its own still reach them.
    InboundPartition,
    DiskFull,
    /// Its disk accepts writes, but every fsync fails.
    FsyncFailure,
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::scenario) struct ClusterOptions {
    /// Take a backup every second.
    pub(in crate::scenario) has_backups: bool,
    /// Give each node a [`Disk`] that can fail.
    pub(in crate::scenario) has_disks: bool,
}

/// The running nodes. Dropping this kills them.
pub(in crate::scenario) struct RegistryCluster {
    nodes: Vec<Node>,
    /// Whether an outage loses the latest writes, as it would without fsync.
    loses_unsynced_writes: bool,
    /// The directory to which the leader writes backups.
    backups: PathBuf,
    has_schedule: bool,
}

struct Node {
    member: Member,
    data: PathBuf,
    clients: Proxy,
    /// The proxy for inbound connections from other nodes.
    peers: Proxy,
    /// The node's id before its disk was lost.
    former_id: Option<String>,
    /// Declared last, so that it is dropped after the process that uses it.
    disk: Option<Disk>,
}

impl RegistryCluster {
    /// Starts the nodes and waits until all are voters.
    pub(in crate::scenario) async fn start(ctx: &RunContext, nodes: usize) -> Result<Self, DrillError> {
        RegistryCluster::start_with(ctx, nodes, ClusterOptions::default()).await
    }

    pub(in crate::scenario) async fn start_with(
        ctx: &RunContext,
        nodes: usize,
        options: ClusterOptions,
    ) -> Result<RegistryCluster, DrillError> {
        RegistryCluster::start_configured(ctx, nodes, options, "").await
    }

    /// `sections` is appended to each node's configuration file.
    pub(in crate::scenario) async fn start_configured(
        ctx: &RunContext,
        nodes: usize,
        options: ClusterOptions,
        sections: &str,
    ) -> Result<RegistryCluster, DrillError> {
        let ports = free_ports(2 * nodes).map_err(DrillError::setup("find free ports"))?;
        let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let (listen, peer) = ports.split_at(nodes);
        let mut proxies = Vec::new();
        for (client, peer) in listen.iter().zip(peer) {
            let start = async |port| {
                Proxy::start(at(port), ctx.seed, ctx.clock.clone())
                    .await
                    .map_err(DrillError::setup("start a proxy"))
            };
            proxies.push((start(*client).await?, start(*peer).await?));
        }
        let peer_addresses: Vec<SocketAddr> = proxies.iter().map(|(_, peers)| peers.address()).collect();
        // A long election timeout. A leader whose connections close is still detected at once, so this only
        // delays the election after all nodes restart.
        let set: &[&str] = match ctx.options.without.contains(&Mechanism::Election) {
            true => &["registry.cluster.election=10s"],
            false => &[],
        };
        let backups = ctx.dir.join(BACKUPS);
        let schedule = match options.has_backups {
            true => format!("\n[registry.backup]\nfolder = {backups:?}\nevery = \"1s\"\n"),
            false => String::new(),
        };
        let mut started = Vec::new();
        for (number, (clients, peers)) in proxies.into_iter().enumerate() {
            let (address, peer_listen, advertised) =
                (at(listen[number]), at(peer[number]), peer_addresses[number]);
            let join: Vec<_> = peer_addresses
                .iter()
                .filter(|other| **other != advertised)
                .map(|other| format!("\"{other}\""))
                .collect();
            let name = format!("registry-{number}");
            let disk = options.has_disks.then(|| Disk::mount(&ctx.dir.join(&name))).transpose();
            let disk = disk.map_err(DrillError::setup("create a disk (needs root and loop devices)"))?;
            let data = if disk.is_some() { format!("{name}/disk/data") } else { format!("{name}-data") };
            let config = format!(
                "[registry]\nlisten = \"{address}\"\n\n[registry.cluster]\nlisten = \"{peer_listen}\"\naddress = \"{advertised}\"\n\
                 name = \"{name}\"\njoin = [{}]\n{schedule}{sections}",
                join.join(", ")
            );
            let spec = spec(ctx, &name, &["registry"], &data, &config, set)?;
            let member = Member::start(address, spec)?;
            started.push(Node { member, data: ctx.dir.join(data), clients, peers, former_id: None, disk });
        }
        let without = |mechanism| ctx.options.without.contains(&mechanism);
        let mut cluster = RegistryCluster {
            nodes: started,
            loses_unsynced_writes: without(Mechanism::Fsync),
            backups,
            has_schedule: !without(Mechanism::Backup),
        };
        cluster.wait_all_voters().await?;
        Ok(cluster)
    }

    async fn wait_all_voters(&mut self) -> Result<(), DrillError> {
        let count = self.nodes.len();
        for node in &mut self.nodes {
            node.member.wait_ready().await?;
            let mut client = Client::new(node.member.address, QUERY_TIMEOUT);
            let waiting = async {
                while get_json(&mut client, "/v1/status/peers")
                    .await
                    .and_then(|it| Some(it.as_array()?.len()))
                    != Some(count)
                {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let waited = tokio::time::timeout(READY_TIMEOUT, waiting).await;
            waited.map_err(|_| {
                DrillError::not_serving(
                    format!("{count} registry nodes did not form a cluster"),
                    READY_TIMEOUT,
                )
            })?;
        }
        Ok(())
    }

    /// The addresses that clients connect to.
    pub(in crate::scenario) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.clients.address()).collect()
    }

    pub(in crate::scenario) fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The leader, according to the first node that knows one.
    pub(in crate::scenario) async fn leader(&self) -> Option<usize> {
        for node in &self.nodes {
            let leader =
                get_json(&mut Client::new(node.member.address, QUERY_TIMEOUT), "/v1/status/leader").await;
            let leader = leader.as_ref().and_then(|leader| leader.as_str()?.parse::<SocketAddr>().ok());
            let found =
                leader.and_then(|leader| self.nodes.iter().position(|it| it.peers.address() == leader));
            if found.is_some() {
                return found;
            }
        }
        None
    }

    pub(in crate::scenario) async fn wait_for_leader(&self, timeout: Duration) {
        let waiting = async {
            while self.leader().await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        };
        // Ignore a timeout: the next step that needs a leader will fail.
        let _ = tokio::time::timeout(timeout, waiting).await;
    }

    /// Injects a fault and returns once it is in effect.
    pub(in crate::scenario) async fn inject(&mut self, fault: Fault, node: usize) -> Result<(), DrillError> {
        let cut = |proxy: &Proxy| {
            [Stream::Up, Stream::Down].iter().for_each(|stream| proxy.set(*stream, Toxic::Cut))
        };
        match fault {
            Fault::Kill => self.nodes[node].kill().await,
            Fault::Outage => self.power_failure().await,
            Fault::Pause => Ok(self.nodes[node].member.process.pause()?),
            Fault::ClientPartition => {
                cut(&self.nodes[node].clients);
                Ok(())
            }
            Fault::InboundPartition => {
                cut(&self.nodes[node].peers);
                Ok(())
            }
            Fault::DiskFull => self.nodes[node].with_disk(Disk::fill),
            Fault::FsyncFailure => self.nodes[node].with_disk(Disk::fail_syncs),
        }
    }

    /// Removes a fault and waits until all nodes are ready.
    pub(in crate::scenario) async fn heal(&mut self, fault: Fault, node: usize) -> Result<(), DrillError> {
        match fault {
            Fault::Kill => self.nodes[node].member.respawn().await?,
            Fault::Outage => {
                for node in &mut self.nodes {
                    node.member.respawn().await?;
                }
            }
            Fault::Pause => self.nodes[node].member.process.resume()?,
            Fault::ClientPartition => self.nodes[node].clients.clear_all(),
            Fault::InboundPartition => self.nodes[node].peers.clear_all(),
            Fault::DiskFull | Fault::FsyncFailure => self.nodes[node].repair_disk().await?,
        }
        for node in &mut self.nodes {
            node.member.wait_ready().await?;
        }
        Ok(())
    }

    /// Simulates a power failure. Without fsync, each disk reverts to a slightly earlier copy, taken while
    /// the process is paused so that no write is in progress.
    async fn power_failure(&mut self) -> Result<(), DrillError> {
        if self.loses_unsynced_writes {
            for node in &mut self.nodes {
                node.member.process.pause()?;
                copy_dir(&node.data, &node.snapshot_dir())
                    .map_err(DrillError::setup("copy a node's data"))?;
            }
            for node in &mut self.nodes {
                node.member.process.resume()?;
            }
            sleep(UNSYNCED_WINDOW).await;
        }
        for node in &mut self.nodes {
            node.member.process.kill()?;
        }
        for node in &mut self.nodes {
            node.member.process.wait_exit(REAP_TIMEOUT).await?;
            if self.loses_unsynced_writes {
                fs::remove_dir_all(&node.data)
                    .and_then(|()| fs::rename(node.snapshot_dir(), &node.data))
                    .map_err(DrillError::setup("revert a node's data"))?;
            }
        }
        Ok(())
    }
}

impl Node {
    async fn kill(&mut self) -> Result<(), DrillError> {
        self.member.process.kill()?;
        self.member.process.wait_exit(REAP_TIMEOUT).await?;
        Ok(())
    }

    /// Repairs the disk and restarts the node, as an operator would; on its own the node retries with growing
    /// backoff.
    async fn repair_disk(&mut self) -> Result<(), DrillError> {
        if self.member.process.check_alive().is_ok() {
            self.kill().await?;
        }
        self.with_disk(Disk::repair)?;
        self.member.respawn().await
    }

    fn with_disk(&self, action: fn(&Disk) -> io::Result<()>) -> Result<(), DrillError> {
        let disk = self.disk.as_ref().expect("disk faults require `ClusterOptions::has_disks`");
        action(disk).map_err(DrillError::setup("break or repair a disk"))
    }

    fn snapshot_dir(&self) -> PathBuf {
        self.data.with_extension("before")
    }
}

async fn get_json(client: &mut Client, path: &str) -> Option<serde_json::Value> {
    let request = Request::get(path).header("host", "registry").body(Full::new(Bytes::new())).ok()?;
    let response = client.send(request, QUERY_TIMEOUT).await.ok()?;
    serde_json::from_slice(response.body()).ok()
}

/// Copies a directory recursively.
fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

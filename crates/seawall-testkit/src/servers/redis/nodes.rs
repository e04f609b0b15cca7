//! Redis topologies for tests: standalone, Sentinel and Cluster. Each node can be killed, paused and
//! restarted on the same port.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_rig::fault::process::{Process, Spec, free_ports};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::super::program::{REDIS, REDIS_CLI};
use super::super::{POLL_INTERVAL, READY_TIMEOUT, free_address, spec, temp_dir, wait_until, write};
use crate::ServerError;
use crate::tls::Issued;

/// The master's name in the Sentinel configuration.
pub const MASTER: &str = "main";
/// How long a node may be unresponsive before Sentinel or Cluster considers it down.
const DOWN_AFTER: Duration = Duration::from_secs(1);

/// One server, or one sentinel.
#[derive(Debug)]
pub struct Node {
    address: SocketAddr,
    spec: Spec,
    /// What `redis-cli` needs besides the port.
    cli_args: Vec<String>,
    // Field order matters: the process must exit before its directory is removed.
    process: Process,
    _dir: TempDir,
}

impl Node {
    /// Starts a server without persistence.
    pub async fn start() -> Result<Node, ServerError> {
        Node::start_with_args("redis", free_address()?, &["--save", "", "--appendonly", "no"]).await
    }

    /// Starts a server, or with the argument `--sentinel` a sentinel, that speaks only TLS, also to other nodes. It
    /// requires a client certificate from `ca_file` unless `config` says otherwise.
    pub async fn start_tls(
        ca_file: &Path,
        issued: &Issued,
        config: &str,
        args: &[&str],
    ) -> Result<Node, ServerError> {
        let address = free_address()?;
        let [ca, cert, key] = [ca_file, &issued.cert, &issued.key].map(|file| file.display().to_string());
        let config = format!(
            "tls-port {}\ntls-ca-cert-file {ca}\ntls-cert-file {cert}\ntls-key-file {key}\n\
             tls-replication yes\ntls-cluster yes\n{config}",
            address.port()
        );
        let mut node =
            Node::start_with_config("redis", address, &config, &[args, &["--port", "0"]].concat()).await?;
        node.cli_args = ["--tls", "--insecure", "--cert", &cert, "--key", &key].map(str::to_owned).into();
        Ok(node)
    }

    async fn start_with_args(name: &str, address: SocketAddr, args: &[&str]) -> Result<Node, ServerError> {
        Node::start_with_config(name, address, "", args).await
    }

    /// Starts a node with a configuration file, which sentinels need because they rewrite it.
    async fn start_with_config(
        name: &str,
        address: SocketAddr,
        config: &str,
        args: &[&str],
    ) -> Result<Node, ServerError> {
        let dir = temp_dir()?;
        let path = dir.path().join("redis.conf");
        let (port, dir_name) = (address.port(), dir.path().display());
        write(&path, &format!("{config}\nbind 127.0.0.1\nport {port}\ndir {dir_name}\n"))?;
        let args = std::iter::once(OsString::from(path)).chain(args.iter().map(OsString::from)).collect();
        let spec = spec(name, (REDIS.find()?, args), dir.path());
        let mut node =
            Node { address, process: Process::start(&spec)?, spec, cli_args: Vec::new(), _dir: dir };
        node.wait_until_listening().await?;
        Ok(node)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The process, for pausing and resuming it.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// When it had already exited.
    pub async fn kill(&mut self) -> Result<(), ServerError> {
        self.process.kill()?;
        self.process.wait_exit(READY_TIMEOUT).await?;
        Ok(())
    }

    /// Restarts a killed node on the same port.
    pub async fn restart(&mut self) -> Result<(), ServerError> {
        self.process = Process::start(&self.spec)?;
        self.wait_until_listening().await
    }

    /// Runs a command with `redis-cli` and returns its output.
    pub async fn cli(&self, args: &[&str]) -> Result<String, ServerError> {
        let port = self.address.port().to_string();
        let own: Vec<&str> = self.cli_args.iter().map(String::as_str).collect();
        cli(&[&["-p", &port], &own[..], args].concat()).await
    }

    /// Repeats a command until its output contains `expected`, or times out.
    pub async fn wait_for_output(&self, args: &[&str], expected: &str) -> Result<(), ServerError> {
        let polling = async {
            while !self.cli(args).await.is_ok_and(|output| output.contains(expected)) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let operation = format!("wait for the output of {args:?} to contain {expected:?}");
        timeout(READY_TIMEOUT, polling).await.map_err(|_| ServerError::timed_out(operation))
    }

    async fn wait_until_listening(&mut self) -> Result<(), ServerError> {
        let is_listening = || async { TcpStream::connect(self.address).await.is_ok() };
        wait_until(&mut self.process, "wait for redis to accept connections", is_listening).await
    }
}

/// A master, a replica, and three sentinels with a quorum of two.
#[derive(Debug)]
pub struct SentinelGroup {
    /// The master, and the replica.
    pub servers: [Node; 2],
    /// The sentinels that monitor them.
    pub sentinels: Vec<Node>,
}

impl SentinelGroup {
    /// Starts them and waits until every sentinel has discovered the replica and the other sentinels.
    pub async fn start() -> Result<SentinelGroup, ServerError> {
        let master = Node::start().await?;
        let port = master.address.port().to_string();
        let follow = ["--save", "", "--appendonly", "no", "--replicaof", "127.0.0.1", &port];
        let replica = Node::start_with_args("redis", free_address()?, &follow).await?;
        replica.wait_for_output(&["info", "replication"], "master_link_status:up").await?;
        let config = format!(
            "sentinel monitor {MASTER} 127.0.0.1 {port} 2\nsentinel down-after-milliseconds {MASTER} {}\n\
             sentinel failover-timeout {MASTER} 5000",
            DOWN_AFTER.as_millis()
        );
        let mut sentinels = Vec::new();
        for _ in 0..3 {
            sentinels
                .push(Node::start_with_config("sentinel", free_address()?, &config, &["--sentinel"]).await?);
        }
        for sentinel in &sentinels {
            sentinel.wait_for_output(&["info", "sentinel"], "slaves=1,sentinels=3").await?;
        }
        Ok(SentinelGroup { servers: [master, replica], sentinels })
    }
}

/// A Redis Cluster of three masters, each with a replica.
#[derive(Debug)]
pub struct Cluster {
    /// All six, masters first.
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Starts them and waits until all slots are assigned and every replica is in sync.
    pub async fn start() -> Result<Cluster, ServerError> {
        let mut nodes = Vec::new();
        for _ in 0..6 {
            nodes.push(Cluster::node().await?);
        }
        let addresses: Vec<String> = nodes.iter().map(|node| node.address.to_string()).collect();
        let mut args = vec!["--cluster", "create"];
        args.extend(addresses.iter().map(String::as_str));
        args.extend(["--cluster-replicas", "1", "--cluster-yes"]);
        cli(&args).await?;
        for node in &nodes {
            node.wait_for_output(&["cluster", "info"], "cluster_state:ok").await?;
        }
        // A replica that has never synced does not fail over.
        for replica in &nodes[3..] {
            replica.wait_for_output(&["info", "replication"], "master_link_status:up").await?;
        }
        Ok(Cluster { nodes })
    }

    /// Adds a master and its replica, and moves a quarter of the slots to them.
    pub async fn grow(&self, pair: &[Node; 2]) -> Result<(), ServerError> {
        let [master, replica] = pair.each_ref().map(|node| node.address.to_string());
        let known = self.nodes[0].address.to_string();
        cli(&["--cluster", "add-node", &master, &known]).await?;
        for node in &self.nodes {
            node.wait_for_output(&["cluster", "nodes"], &master).await?;
        }
        // Another node can join only once all nodes agree on the slot map.
        pair[0].wait_for_output(&["cluster", "info"], "cluster_state:ok").await?;
        let id = pair[0].cli(&["cluster", "myid"]).await?;
        let follow = ["--cluster-slave", "--cluster-master-id", id.trim()];
        cli(&[&["--cluster", "add-node", &replica, &known], &follow[..]].concat()).await?;
        cli(&["--cluster", "rebalance", &known, "--cluster-use-empty-masters"]).await?;
        Ok(())
    }

    /// A node that belongs to no cluster yet.
    pub async fn node() -> Result<Node, ServerError> {
        let ports = free_ports(2).map_err(ServerError::io("find free ports"))?;
        let (bus, down) = (ports[1].to_string(), DOWN_AFTER.as_millis().to_string());
        let cluster_args =
            ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", &down];
        let address = SocketAddr::from(([127, 0, 0, 1], ports[0]));
        let storage_args = ["--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0"];
        Node::start_with_args("redis", address, &[&cluster_args[..], &storage_args].concat()).await
    }
}

async fn cli(args: &[&str]) -> Result<String, ServerError> {
    let mut command = tokio::process::Command::new(REDIS_CLI.find()?);
    let output = command.args(args).output().await.map_err(ServerError::io("run redis-cli"))?;
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        return Ok(text);
    }
    Err(ServerError::Failed { name: "redis-cli".to_owned(), status: output.status, output: text })
}

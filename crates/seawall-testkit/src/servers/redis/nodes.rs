//! Redis in the shapes people run it in: alone, a master that sentinels watch, a cluster. Each node can be killed, halted
//! and started again where it was.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use seawall_drill::fault::process::{Process, Spec, free_ports};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::super::program::{REDIS, REDIS_CLI};
use super::super::{LOOK_EVERY, READY_WITHIN, folder, free_address, write};
use crate::ServerError;

/// What sentinels call the master.
pub const MASTER: &str = "main";
/// After so long without an answer a node counts as down, for sentinels and in a cluster.
const DOWN_AFTER: Duration = Duration::from_secs(1);

/// One server, or one sentinel.
#[derive(Debug)]
pub struct Node {
    address: SocketAddr,
    spec: Spec,
    // Dropped before the folder it writes into.
    process: Process,
    _folder: TempDir,
}

impl Node {
    /// Starts a server with nothing on disk.
    ///
    /// # Errors
    /// When it is not installed, or does not accept connections.
    pub async fn start() -> Result<Node, ServerError> {
        Node::with("redis", free_address()?, &["--save", "", "--appendonly", "no"]).await
    }

    async fn with(name: &str, address: SocketAddr, args: &[&str]) -> Result<Node, ServerError> {
        Node::configured(name, address, "", args).await
    }

    /// With a configuration file, which sentinels rewrite.
    async fn configured(
        name: &str,
        address: SocketAddr,
        config: &str,
        args: &[&str],
    ) -> Result<Node, ServerError> {
        let folder = folder()?;
        let path = folder.path().join("redis.conf");
        write(
            &path,
            &format!("{config}\nbind 127.0.0.1\nport {}\ndir {}\n", address.port(), folder.path().display()),
        )?;
        let args = std::iter::once(OsString::from(path)).chain(args.iter().map(OsString::from)).collect();
        let spec = Spec {
            name: name.to_owned(),
            binary: REDIS.find()?,
            args,
            env: Vec::new(),
            folder: folder.path().to_owned(),
        };
        let mut node = Node { address, process: Process::start(&spec)?, spec, _folder: folder };
        node.accepts().await?;
        Ok(node)
    }

    /// Where it answers clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// To halt it and have it go on.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// kill -9; returns when it is gone.
    ///
    /// # Errors
    /// When it was gone before.
    pub async fn kill(&mut self) -> Result<(), ServerError> {
        self.process.kill()?;
        self.process.ended(READY_WITHIN).await?;
        Ok(())
    }

    /// Starts a killed one where it was.
    ///
    /// # Errors
    /// When it does not accept connections.
    pub async fn restart(&mut self) -> Result<(), ServerError> {
        self.process = Process::start(&self.spec)?;
        self.accepts().await
    }

    /// What `redis-cli` prints for a command.
    ///
    /// # Errors
    /// When it cannot be run, or says that it failed.
    pub async fn cli(&self, args: &[&str]) -> Result<String, ServerError> {
        let port = self.address.port().to_string();
        cli(&[&["-p", &port], args].concat()).await
    }

    /// Asks until the answer contains `words`.
    ///
    /// # Errors
    /// When it never does.
    pub async fn says(&self, args: &[&str], words: &str) -> Result<(), ServerError> {
        let asking = async {
            while !self.cli(args).await.is_ok_and(|answer| answer.contains(words)) {
                sleep(LOOK_EVERY).await;
            }
        };
        timeout(READY_WITHIN, asking).await.map_err(|_| never(&format!("{args:?} to say {words:?}")))
    }

    async fn accepts(&mut self) -> Result<(), ServerError> {
        let connecting = async {
            while TcpStream::connect(self.address).await.is_err() {
                self.process.alive()?;
                sleep(LOOK_EVERY).await;
            }
            Ok(())
        };
        timeout(READY_WITHIN, connecting).await.map_err(|_| never("redis to accept connections"))?
    }
}

/// A master with a replica, and three sentinels of which two decide.
#[derive(Debug)]
pub struct Watched {
    /// The master, and the replica.
    pub servers: [Node; 2],
    /// Who watches them.
    pub sentinels: Vec<Node>,
}

impl Watched {
    /// Starts them; returns when every sentinel knows the replica and the others.
    ///
    /// # Errors
    /// When they are not installed, or do not come to know each other.
    pub async fn start() -> Result<Watched, ServerError> {
        let master = Node::start().await?;
        let port = master.address.port().to_string();
        let follow = ["--save", "", "--appendonly", "no", "--replicaof", "127.0.0.1", &port];
        let replica = Node::with("redis", free_address()?, &follow).await?;
        replica.says(&["info", "replication"], "master_link_status:up").await?;
        let config = format!(
            "sentinel monitor {MASTER} 127.0.0.1 {port} 2\nsentinel down-after-milliseconds {MASTER} {}\n\
             sentinel failover-timeout {MASTER} 5000",
            DOWN_AFTER.as_millis()
        );
        let mut sentinels = Vec::new();
        for _ in 0..3 {
            sentinels.push(Node::configured("sentinel", free_address()?, &config, &["--sentinel"]).await?);
        }
        for sentinel in &sentinels {
            sentinel.says(&["info", "sentinel"], "slaves=1,sentinels=3").await?;
        }
        Ok(Watched { servers: [master, replica], sentinels })
    }
}

/// Three masters that divide the keys, each with a replica.
#[derive(Debug)]
pub struct Cluster {
    /// All six, masters first.
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Starts them; returns when every node says that all keys have a master, and every master has its replica.
    ///
    /// # Errors
    /// When they are not installed, or do not become a cluster.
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
            node.says(&["cluster", "info"], "cluster_state:ok").await?;
        }
        // One that has never had its master's keys does not take its place.
        for replica in &nodes[3..] {
            replica.says(&["info", "replication"], "master_link_status:up").await?;
        }
        Ok(Cluster { nodes })
    }

    /// A pair joins, a master and its replica, and a quarter of all slots move to it with what is in them.
    ///
    /// # Errors
    /// When `redis-cli` says that it did not work.
    pub async fn grow(&self, pair: &[Node; 2]) -> Result<(), ServerError> {
        let [master, replica] = pair.each_ref().map(|node| node.address.to_string());
        let known = self.nodes[0].address.to_string();
        cli(&["--cluster", "add-node", &master, &known]).await?;
        for node in &self.nodes {
            node.says(&["cluster", "nodes"], &master).await?;
        }
        // The next one is let in only where all agree who has which slots.
        pair[0].says(&["cluster", "info"], "cluster_state:ok").await?;
        let id = pair[0].cli(&["cluster", "myid"]).await?;
        let follow = ["--cluster-slave", "--cluster-master-id", id.trim()];
        cli(&[&["--cluster", "add-node", &replica, &known], &follow[..]].concat()).await?;
        cli(&["--cluster", "rebalance", &known, "--cluster-use-empty-masters"]).await?;
        Ok(())
    }

    /// A node that belongs to no cluster yet.
    ///
    /// # Errors
    /// When it is not installed, or does not accept connections.
    pub async fn node() -> Result<Node, ServerError> {
        let ports = free_ports(2).map_err(ServerError::io("find free ports"))?;
        let (bus, down) = (ports[1].to_string(), DOWN_AFTER.as_millis().to_string());
        let own = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-node-timeout", &down];
        let address = SocketAddr::from(([127, 0, 0, 1], ports[0]));
        let kept = ["--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0"];
        Node::with("redis", address, &[&own[..], &kept].concat()).await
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

fn never(what: &str) -> ServerError {
    ServerError::Io { what: format!("wait for {what}"), source: std::io::ErrorKind::TimedOut.into() }
}

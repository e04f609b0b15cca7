//! `seawall registry members|join|leave|kv|lock|snapshot|restore|recover`.
//!
//! An ordinary client of the Consul HTTP API. Only `recover` and `restore --data` work directly on a data
//! directory, for when no registry is running.

mod backup;
pub(super) mod client;
mod datacenters;
mod job;
mod kv;
mod lock;
mod members;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::ConfigSource;
use crate::cmd::http::{self, ApiClient, ServerArgs};
use crate::exit::Failure;
use client::RegistryClient;

/// Longer than the 7 s that the registry itself waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Args)]
#[command(after_help = "Writes to an address that other machines can reach require --token-file.")]
#[command(mut_arg("addr", |addr| addr.alias("registry")))]
pub(crate) struct RegistryArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON, one value per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List the voting nodes and how many failures the cluster tolerates
    Members,
    /// List the other datacenters, nearest first, with the age of what is known about them
    Datacenters {
        /// Count only the instances of this service
        service: Option<String>,
    },
    /// Join a new node to an existing cluster
    ///
    /// A node that already belongs to a cluster stays in it. To move it to another one, stop it, remove
    /// `registry` from its data directory, and start it with registry.cluster.join.
    #[command(after_help = "  seawall registry join 10.0.0.1:8300")]
    Join {
        /// Peer addresses of nodes in the cluster (default port: 8300)
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
    },
    /// Remove a node from the voters, so that it no longer counts towards the quorum
    ///
    /// A leader transfers leadership first. The node becomes a voter again when it is restarted.
    #[command(after_help = "  seawall registry leave 10.0.0.3:8300")]
    Leave {
        /// Node name, address or id (default: the node that receives the request)
        node: Option<String>,
    },
    /// Read and write keys
    #[command(subcommand)]
    Kv(kv::Verb),
    /// Run a command while holding a lock
    ///
    /// Waits until the lock is free. If the lock is lost, the command is terminated. SEAWALL_LOCK_INDEX holds
    /// a fencing token: pass it to the protected resource, which must reject any index lower than one it has
    /// seen, because a paused process cannot know that it lost the lock.
    #[command(
        after_help = "  seawall registry lock jobs/nightly -- ./nightly.sh\n\nExits with the command's exit code, or 1 if the lock was lost."
    )]
    Lock(lock::LockArgs),
    /// Save, verify and inspect snapshots
    #[command(subcommand)]
    Snapshot(backup::Verb),
    /// Replace the current state with a snapshot
    ///
    /// In a running cluster, all nodes switch atomically. With --data, an empty data directory becomes the
    /// first node of a new cluster.
    #[command(
        after_help = "  seawall registry restore monday.snapshot\n  seawall registry restore monday.snapshot --data ./seawall-data"
    )]
    Restore {
        /// Snapshot from `seawall registry snapshot save` or from registry.backup.dir
        file: PathBuf,
        /// Restore into this data directory, which must have no registry data and no running node
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
    /// Restart as a single node after permanently losing the quorum
    ///
    /// Turns the registry in a data directory into a new one-node cluster with all entries of its log. Make
    /// sure that the other nodes are stopped: they could continue on their own and cause a split brain. If
    /// several data directories remain, use that of the node that was last in contact with the others.
    #[command(after_help = "  seawall registry recover --data ./seawall-data")]
    Recover {
        /// Data directory of a stopped node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
}

pub(crate) fn run(args: RegistryArgs) -> Result<ExitCode, Failure> {
    let RegistryArgs { remote, source, json, verb } = args;
    let config = || source.load().map(|config| config.registry);
    match verb {
        Verb::Recover { data } => return backup::recover(&data, &config()?, json),
        Verb::Restore { file, data: Some(data) } => {
            return backup::restore_offline(&file, &data, &config()?, json);
        }
        Verb::Snapshot(backup::Verb::Verify { file }) => return backup::verify(&file, json),
        Verb::Snapshot(backup::Verb::Inspect { file }) => return backup::inspect(&file, json),
        _ => {}
    }
    let server = remote.server(&source, |config| config.registry.listen)?;
    http::block_on(REQUEST_TIMEOUT, async |client| {
        let registry = RegistryClient(ApiClient::new(client, server, remote.token()?, json));
        match verb {
            Verb::Members => members::list(&registry).await,
            Verb::Datacenters { service } => datacenters::list(&registry, service.as_deref()).await,
            Verb::Join { addresses } => members::join(&registry, &addresses).await,
            Verb::Leave { node } => members::leave(&registry, node.as_deref()).await,
            Verb::Kv(verb) => kv::run(&registry, verb).await,
            Verb::Lock(args) => lock::run(&registry, &args).await,
            Verb::Snapshot(backup::Verb::Save { file, stale }) => backup::save(&registry, &file, stale).await,
            Verb::Restore { file, .. } => backup::restore(&registry, &file).await,
            Verb::Recover { .. } | Verb::Snapshot(_) => unreachable!("offline commands are handled above"),
        }
    })
}

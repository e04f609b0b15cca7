//! `seawall registry services|register|deregister|watch|import|members|join|leave|kv|lock|snapshot|restore|recover`.
//!
//! An ordinary client of the Consul HTTP API. Only `recover` and `restore --data` work directly on a data
//! directory, for when no registry is running.

mod backup;
pub(super) mod client;
mod datacenters;
mod import;
mod job;
mod kv;
mod lock;
mod members;
mod preservation;
mod register;
mod services;
mod watch;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::Value;

use crate::cmd::http::{self, ApiClient, ServerArgs};
use crate::config::ConfigSource;
use crate::exit::Failure;
use client::RegistryClient;

/// Longer than the 7 s that the registry itself waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// For the instances of a service, or a tree of keys.
const LIST_BYTES_MAX: usize = 512 << 20;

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
    /// List the services, or the instances of one
    #[command(after_help = "  seawall registry services\n  seawall registry services web --passing --tag v2")]
    Services {
        /// Service name
        name: Option<String>,
        #[command(flatten)]
        selection: services::Selection,
    },
    /// Register a service instance, or replace the one with the same id
    #[command(
        after_help = "  seawall registry register --name web --address 10.0.0.5 --port 80 --http http://10.0.0.5/health\n  seawall registry register web.json"
    )]
    Register(Box<register::RegisterArgs>),
    /// Deregister service instances
    #[command(
        after_help = "  seawall registry deregister web-1\n\nExits 1 at the first id that is not registered."
    )]
    Deregister(register::DeregisterArgs),
    /// Print a service, key or prefix whenever it changes, or run a command
    ///
    /// Starts with the current state, and continues through restarts of the registry until it is interrupted.
    #[command(subcommand)]
    #[command(
        after_help = "  seawall registry watch service web --passing\n  seawall registry watch prefix config/ -- ./reload.sh"
    )]
    Watch(watch::Target),
    /// Copy keys, services, ACLs and prepared queries from a running Consul, or keys from `consul kv export`
    ///
    /// Can be repeated. Prints everything that it skips, with the reason.
    #[command(
        after_help = "  seawall registry import --from http://10.0.0.1:8500 --dry-run\n  seawall registry import --from http://10.0.0.1:8500 --follow\n  seawall registry import kv.json\n\nExits 1 if something differs or was refused."
    )]
    Import(Box<import::ImportArgs>),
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
    /// Show the groups of instances that are kept because many heartbeats stopped together
    #[command(
        after_help = "  seawall registry self-preservation\n  seawall registry self-preservation release"
    )]
    SelfPreservation {
        #[command(subcommand)]
        verb: Option<preservation::Verb>,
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
        let registry = RegistryClient(ApiClient::new(client.clone(), server, remote.token()?, json));
        match verb {
            Verb::Services { name, selection } => services::run(&registry, name.as_deref(), &selection).await,
            Verb::Register(args) => register::register(&registry, &args).await,
            Verb::Deregister(args) => register::deregister(&registry, &args).await,
            Verb::Watch(target) => watch::run(&registry, &target).await,
            Verb::Import(args) => import::run(client, &registry, &args).await,
            Verb::Members => members::list(&registry).await,
            Verb::Datacenters { service } => datacenters::list(&registry, service.as_deref()).await,
            Verb::Join { addresses } => members::join(&registry, &addresses).await,
            Verb::Leave { node } => members::leave(&registry, node.as_deref()).await,
            Verb::SelfPreservation { verb } => preservation::run(&registry, verb).await,
            Verb::Kv(verb) => kv::run(&registry, verb).await,
            Verb::Lock(args) => lock::run(&registry, &args).await,
            Verb::Snapshot(backup::Verb::Save { file, stale }) => backup::save(&registry, &file, stale).await,
            Verb::Restore { file, .. } => backup::restore(&registry, &file).await,
            Verb::Recover { .. } | Verb::Snapshot(_) => unreachable!("offline commands are handled above"),
        }
    })
}

/// Checks a duration, and keeps it as text for the registry.
fn positive_duration(text: &str) -> Result<String, &'static str> {
    let is_valid = seawall_policy::duration::parse(text).is_ok_and(|duration| !duration.is_zero());
    is_valid.then(|| text.to_owned()).ok_or("use a positive duration such as 10s or 1h")
}

/// A JSON list; Consul writes an empty one as `null`.
fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A JSON string; empty if it is absent.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

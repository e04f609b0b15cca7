//! `seawall registry members|join|leave|kv|lock|snapshot|restore|recover`.
//!
//! A client of Consul's HTTP API like any other. Only `recover` and `restore --data` work on a data folder, for when there
//! is no registry to speak to.

mod backup;
mod call;
mod job;
mod kv;
mod lock;
mod members;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::ConfigSource;
use crate::cmd::http::{self, Peer};
use crate::config::Config;
use crate::exit::Failure;
use call::Registry;

/// Patience for one call: the registry itself waits seven seconds for a leader.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Args)]
#[command(after_help = "Through an address that other machines can reach, writes want --token-file.")]
pub(crate) struct RegistryArgs {
    /// The registry to talk to; the configured address when left out
    #[arg(long, value_name = "ADDR", global = true)]
    registry: Option<SocketAddr>,
    #[command(flatten)]
    source: ConfigSource,
    /// A file with one of the server's exposure tokens
    #[arg(long, value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
    /// JSON, one value a line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List the nodes that vote, and how many of them may fail
    Members,
    /// Tell a node that has no cluster yet where there is one
    ///
    /// A node with a cluster stays there. To have it join another one, stop it, remove the folder `registry` in its data
    /// folder, and start it with registry.cluster.join.
    #[command(after_help = "  seawall registry join 10.0.0.1:8300")]
    Join {
        /// Where nodes of the cluster listen to their peers; port 8300 when left out
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
    },
    /// Take a node's vote away, so that the others no longer wait for it
    ///
    /// One that leads hands over first. It votes again when it is started again.
    #[command(after_help = "  seawall registry leave 10.0.0.3:8300")]
    Leave {
        /// Its name, address or id; the node spoken to when left out
        node: Option<String>,
    },
    /// Read and write keys
    #[command(subcommand)]
    Kv(kv::Verb),
    /// Run a command while holding a lock
    ///
    /// Waits until the lock is free. A command that goes on after its lock was lost is ended. It finds the lock's index
    /// in SEAWALL_LOCK_INDEX: hand it to whatever the lock protects, which must refuse a lower one than it has seen, for a
    /// process that was stopped for a minute does not know that it lost anything.
    #[command(
        after_help = "  seawall registry lock jobs/nightly -- ./nightly.sh\n\nExits with the command's own code, \
                            or 1 when the lock was lost."
    )]
    Lock(lock::LockArgs),
    /// Save the whole state to a file, and look into such files
    #[command(subcommand)]
    Snapshot(backup::Verb),
    /// Put a saved state in the place of the present one
    ///
    /// In the running cluster, all nodes change at one moment. With --data, an empty data folder becomes the first node of
    /// a new cluster.
    #[command(
        after_help = "  seawall registry restore monday.snapshot\n  seawall registry restore monday.snapshot --data ./seawall-data"
    )]
    Restore {
        /// A file of `seawall registry snapshot save` or of registry.backup.folder
        file: PathBuf,
        /// A data folder without a registry, on which no node runs
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
    /// Go on with one node after most of the others were lost for good
    ///
    /// Makes the registry in a data folder a new cluster of one that knows all its log says. Make sure that the others do not
    /// run: they could go on by themselves, and there would be two truths. Where several folders are left, take that
    /// of the node that was last in touch with the others.
    #[command(after_help = "  seawall registry recover --data ./seawall-data")]
    Recover {
        /// The data folder, on which no node runs
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
}

pub(crate) fn run(args: RegistryArgs) -> Result<ExitCode, Failure> {
    let RegistryArgs { registry, source, token_file, json, verb } = args;
    let config = || Config::load(source.file.as_deref(), &source.set).map(|config| config.registry);
    match verb {
        Verb::Recover { data } => return backup::recover(&data, &config()?, json),
        Verb::Restore { file, data: Some(data) } => return backup::begin(&file, &data, &config()?, json),
        Verb::Snapshot(backup::Verb::Verify { file }) => return backup::verify(&file, json),
        Verb::Snapshot(backup::Verb::Inspect { file }) => return backup::inspect(&file, json),
        _ => {}
    }
    let addr = match registry {
        Some(addr) => addr,
        None => config()?.listen,
    };
    http::block_on(PATIENCE, async |server| {
        let token = token_file.as_deref().map(http::bearer_in).transpose()?;
        let registry = Registry(Peer::new(server, addr, token, json));
        match verb {
            Verb::Members => members::list(&registry).await,
            Verb::Join { addresses } => members::join(&registry, &addresses).await,
            Verb::Leave { node } => members::leave(&registry, node.as_deref()).await,
            Verb::Kv(verb) => kv::run(&registry, verb).await,
            Verb::Lock(args) => lock::run(&registry, &args).await,
            Verb::Snapshot(backup::Verb::Save { file, stale }) => backup::save(&registry, &file, stale).await,
            Verb::Restore { file, .. } => backup::restore(&registry, &file).await,
            Verb::Recover { .. } | Verb::Snapshot(_) => unreachable!("done above, without a server"),
        }
    })
}

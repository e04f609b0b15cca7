//! `seawall cluster gate`: with two sites, delays Patroni's start until it cannot create a second primary.
//!
//! Each region keeps Patroni's keys in its own registry. A home that was failed over while it was down therefore finds
//! itself still the home, until an operator has fenced it.
//!
//! The gate is the unit's main process, and replaces itself with Patroni. As `ExecStartPre` it would hold up the boot
//! and `systemctl start`. Patroni's `pre_promote` does not run when a host with an empty disk creates a database, and
//! would make every failover within a region depend on the other region.

mod decide;
mod observe;

use std::ffi::OsString;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use seawall_operator::regions::topology::Topology;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use self::decide::Verdict;
use crate::exit::Failure;

pub(super) const DROP_IN: &str = include_str!("gate.conf");

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks in a row. Their 3 s outlast an operator's round that found this region silent, and then promotes the other.
const CONFIRMATIONS: u32 = 4;

#[derive(Args)]
pub(crate) struct GateArgs {
    /// Patroni's configuration, DATABASE.yml, with regions.toml beside it
    config: PathBuf,
    /// A file DATABASE.start in this directory ends the wait, and is deleted
    #[arg(long, value_name = "DIR", default_value = "/run/postgresql")]
    override_dir: PathBuf,
    /// Patroni's command line
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// A global registry has the fence before a region returns, and a follower-only region is never promoted.
pub(super) fn is_needed(topology: &Topology) -> bool {
    !topology.has_global_registry() && topology.regions.iter().all(|region| !region.follower_only)
}

/// Returns only after an error.
pub(super) fn run(args: &GateArgs) -> Result<(), Failure> {
    let (program, arguments) = args.command.split_first().ok_or_else(|| Failure::internal("no command"))?;
    let name =
        args.config.file_name().ok_or_else(|| Failure::cannot_read(&args.config, "it is not a file"))?;
    let override_file = args.override_dir.join(name).with_extension("start");

    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
    runtime.block_on(async {
        // A reload of the unit would end the process, and systemd would not restart it.
        let _hangups = signal(SignalKind::hangup()).map_err(Failure::internal)?;
        wait(&args.config, &override_file).await;

        let error = Command::new(program).args(arguments).exec();
        Err(Failure::Failed(format!("cannot run {}: {error}", Path::new(program).display())))
    })
}

/// Has no time limit, because no length of silence shows that the other region was not promoted.
async fn wait(config: &Path, override_file: &Path) {
    let mut confirmations = 0;
    let mut last_reason = String::new();
    while fs::remove_file(override_file).is_err() {
        match observe::check(config).await.unwrap_or_else(|error| Verdict::Wait(error.to_string())) {
            Verdict::Start => return,
            Verdict::StartIfConfirmed if confirmations + 1 == CONFIRMATIONS => return,
            Verdict::StartIfConfirmed => confirmations += 1,
            Verdict::Wait(reason) => {
                confirmations = 0;
                if reason != last_reason {
                    eprintln!(
                        "waiting to start Patroni: {reason}. If the other region's databases are stopped for good, \
                         run: touch {}",
                        override_file.display()
                    );
                }
                last_reason = reason;
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
    eprintln!("starting Patroni because of {}", override_file.display());
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_override_applies_to_one_start() {
        let dir = tempfile::tempdir().unwrap();
        let unreadable = dir.path().join("us.yml");
        let override_file = dir.path().join("us.start");
        fs::write(&override_file, "").unwrap();

        assert!(wait(&unreadable, &override_file).now_or_never().is_some());
        assert!(wait(&unreadable, &override_file).now_or_never().is_none());
    }
}

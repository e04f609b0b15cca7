//! `seawall registry lock`: runs a command while holding a distributed lock.
//!
//! The registry expires a session no earlier than one TTL after its last renewal. This client treats the lock
//! as lost within one TTL of *sending* the last successful renewal, so the command is signalled before
//! another client can acquire the lock. A network lock can guarantee no more; the lock index serves as a
//! fencing token for the rest.

use std::ffi::OsString;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use seawall_cluster::registry::{KeyPath, KeyValue, RegistryApi, SessionLock, SessionOptions, index_of};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::client::RegistryClient;
use super::job::{Job, ignores_hangup};
use crate::exit::Failure;

/// Time to live of the session.
const TTL: Duration = Duration::from_secs(15);
/// Delay before retrying a failed request. `TTL` bounds the number of attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Wait time of one blocking query on the key.
const WATCH_WAIT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(super) struct LockArgs {
    /// Key to lock; its value is overwritten
    key: String,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) async fn run(registry: &RegistryClient, args: &LockArgs) -> Result<ExitCode, Failure> {
    let options = SessionOptions {
        name: "seawall registry lock".to_owned(),
        ttl: TTL,
        lock_delay: None,
        ignores_node_health: false,
    };
    let lock = SessionLock::create(registry, KeyPath::escaped(&args.key), options).await?;
    let holder = Holder { registry, lock: &lock };

    let index = tokio::select! {
        index = holder.acquire() => index,
        reason = holder.renew() => Err(Failure::Failed(reason.to_owned())),
    };
    let result = match index {
        Ok(index) => holder.hold(index, args).await,
        Err(failure) => Err(failure),
    };

    lock.release(registry).await;
    result
}

struct Holder<'a> {
    registry: &'a RegistryClient,
    lock: &'a SessionLock,
}

impl Holder<'_> {
    /// Runs the command until it exits or the lock is lost.
    async fn hold(&self, index: u64, args: &LockArgs) -> Result<ExitCode, Failure> {
        let (program, arguments) =
            args.command.split_first().ok_or_else(|| Failure::Usage("no command".into()))?;
        let listen = |kind| signal(kind).map_err(Failure::internal);
        let mut sigterm = listen(SignalKind::terminate())?;
        let mut sighup =
            listen(if ignores_hangup() { SignalKind::terminate() } else { SignalKind::hangup() })?;
        // The terminal sends SIGINT to the command too. Keep running, in order to release the lock.
        let mut sigint = listen(SignalKind::interrupt())?;
        let mut command = Command::new(program);
        command.args(arguments).env("SEAWALL_LOCK_INDEX", index.to_string());
        let run_error =
            |e: std::io::Error| Failure::Failed(format!("cannot run {}: {e}", program.to_string_lossy()));
        let mut job =
            Job::spawn(&mut command, "SEAWALL_LOCK_SESSION", self.lock.session()).map_err(run_error)?;
        let lost = async {
            tokio::select! {
                reason = self.renew() => reason,
                () = self.until_lost() => "the lock was lost",
            }
        };
        tokio::pin!(lost);
        loop {
            tokio::select! {
                status = job.wait() => return status.map(exit_code).map_err(run_error),
                reason = &mut lost => {
                    job.terminate().await;
                    return Err(Failure::Failed(format!("{reason}; the command was terminated")));
                }
                _ = sigterm.recv() => return Ok(job.terminate().await.map_or(ExitCode::FAILURE, exit_code)),
                _ = sighup.recv() => return Ok(job.terminate().await.map_or(ExitCode::FAILURE, exit_code)),
                _ = sigint.recv() => {}
            }
        }
    }

    /// Waits for the lock and returns its index, which increases with each new holder.
    async fn acquire(&self) -> Result<u64, Failure> {
        let mut last_index = 0;
        loop {
            if self.lock.try_acquire(self.registry, Bytes::new()).await? {
                let (_, held) = self.watch(0).await?;
                if let Some(entry) = held {
                    return Ok(entry.lock_index);
                }
            }
            // The lock is held or in its lock delay. The end of the delay does not change the key, so the
            // wait must time out.
            last_index = self.watch(last_index).await?.0;
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns once the registry reports that this session no longer holds the lock.
    async fn until_lost(&self) {
        let mut last_index = 0;
        loop {
            match self.watch(last_index).await {
                Ok((_, None)) => return,
                Ok((index, _)) => last_index = index,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits until the key's index exceeds `last_index`, or for `WATCH_WAIT`. Returns the index, and the entry if
    /// this session holds the lock.
    async fn watch(&self, last_index: u64) -> Result<(u64, Option<KeyValue>), Failure> {
        let request = self.lock.key().get().blocking(last_index, WATCH_WAIT);
        let response = self.registry.execute(request).await?;

        let index = index_of(&response).unwrap_or(0);
        let entry = RegistryClient::decode_list::<KeyValue>(response)?.pop();
        Ok((index, entry.filter(|entry| self.lock.holds(entry))))
    }

    /// Renews the session until that fails, and returns the reason.
    async fn renew(&self) -> &'static str {
        let until_renewed = async || loop {
            match self.lock.renew(self.registry).await {
                Ok(is_alive) => return is_alive,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        // A successful renewal, the sleep and a failed renewal each take at most a third of the TTL, so
        // together they never exceed it.
        loop {
            match timeout(TTL / 3, until_renewed()).await {
                Ok(true) => sleep(TTL / 3).await,
                Ok(false) => return "the lock was lost because its session ended",
                Err(_) => return "the lock may be lost: the registry is not responding",
            }
        }
    }
}

/// Converts an exit status as a shell does: 128 plus the signal number if a signal killed the command.
fn exit_code(status: ExitStatus) -> ExitCode {
    use std::os::unix::process::ExitStatusExt;
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

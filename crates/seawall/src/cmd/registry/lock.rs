//! `seawall registry lock`: run a command while holding a lock.
//!
//! The registry ends a session no earlier than its time to live after the last sign of life. Here the lock counts as lost
//! when that time is over without an answer, counted from before the last good question: so the command is told to end
//! before anybody else can have the lock. That is as far as a lock over a network goes; the index does the rest.

use std::ffi::OsString;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::call::{Registry, part, read};
use super::job::{Job, ignores_hangup};
use crate::exit::Failure;

/// Time to live of the session.
const TTL: Duration = Duration::from_secs(15);
/// The pause before a call that failed is made again; `TTL` bounds how often.
const PAUSE: Duration = Duration::from_millis(500);
/// How long one question waits for a change of the key.
const WATCH: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(super) struct LockArgs {
    /// The key whose lock is taken; its value is overwritten
    key: String,
    /// What to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(super) async fn run(registry: &Registry, args: &LockArgs) -> Result<ExitCode, Failure> {
    let asked = json!({ "Name": "seawall registry lock", "TTL": format!("{}s", TTL.as_secs()) });
    let session = registry.put("/v1/session/create", asked.to_string()).await?;
    let session = session["ID"].as_str().unwrap_or_default().to_owned();
    let lock = Lock { registry, path: format!("/v1/kv/{}", part(&args.key)), session };
    let index = tokio::select! {
        index = lock.acquire() => index,
        why = lock.renew() => Err(Failure::Failed(why.to_owned())),
    };
    let done = match index {
        Ok(index) => lock.hold(index, args).await,
        Err(failure) => Err(failure),
    };
    // Given back by name: a lock that is lost with its session rests for a while. What fails here runs out by itself.
    drop(registry.put(&format!("{}?release={}", lock.path, lock.session), "").await);
    drop(registry.put(&format!("/v1/session/destroy/{}", lock.session), "").await);
    done
}

struct Lock<'a> {
    registry: &'a Registry,
    path: String,
    session: String,
}

impl Lock<'_> {
    /// Runs the command until it ends, or the lock is lost.
    async fn hold(&self, index: u64, args: &LockArgs) -> Result<ExitCode, Failure> {
        let (program, arguments) =
            args.command.split_first().ok_or_else(|| Failure::Usage("no command".into()))?;
        let listen = |kind| signal(kind).map_err(|e| Failure::Internal(e.to_string()));
        let mut terminated = listen(SignalKind::terminate())?;
        let mut hung_up =
            listen(if ignores_hangup() { SignalKind::terminate() } else { SignalKind::hangup() })?;
        // A terminal interrupts the command itself; we stay to give the lock back.
        let mut interrupted = listen(SignalKind::interrupt())?;
        let mut command = Command::new(program);
        command.args(arguments).env("SEAWALL_LOCK_INDEX", index.to_string());
        let cannot =
            |e: std::io::Error| Failure::Failed(format!("cannot run {}: {e}", program.to_string_lossy()));
        let mut job = Job::spawn(&mut command, &self.session).map_err(cannot)?;
        let lost = async {
            tokio::select! {
                why = self.renew() => why,
                () = self.until_lost() => "the lock was lost",
            }
        };
        tokio::pin!(lost);
        loop {
            tokio::select! {
                ended = job.wait() => return ended.map(code).map_err(cannot),
                why = &mut lost => {
                    job.end().await;
                    return Err(Failure::Failed(format!("{why}; the command was ended")));
                }
                _ = terminated.recv() => return Ok(job.end().await.map_or(ExitCode::FAILURE, code)),
                _ = hung_up.recv() => return Ok(job.end().await.map_or(ExitCode::FAILURE, code)),
                _ = interrupted.recv() => {}
            }
        }
    }

    /// Waits for the lock; its index, which grows each time it changes hands.
    async fn acquire(&self) -> Result<u64, Failure> {
        let mut known = 0;
        loop {
            if self.registry.put(&format!("{}?acquire={}", self.path, self.session), "").await? == true {
                let (_, entry) = self.look(0).await?;
                if entry["Session"] == *self.session {
                    return Ok(entry["LockIndex"].as_u64().unwrap_or(0));
                }
            }
            // Somebody has it, or it rests after being lost: then nothing changes when it is free.
            known = self.look(known).await?.0;
            sleep(PAUSE).await;
        }
    }

    /// Returns when the key's lock is not ours any more, as far as anybody can be asked.
    async fn until_lost(&self) {
        let mut known = 0;
        loop {
            match self.look(known).await {
                Ok((_, entry)) if entry["Session"] != *self.session => return,
                Ok((index, _)) => known = index,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    /// The key's index and entry, once they are later than `known`, or after a while.
    async fn look(&self, known: u64) -> Result<(u64, Value), Failure> {
        let path = format!("{}?index={known}&wait={}s", self.path, WATCH.as_secs());
        let answer = self.registry.send(Method::GET, &path, Bytes::new()).await?;
        let index =
            answer.headers().get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        let entry = match answer.status() {
            StatusCode::NOT_FOUND => Value::Null,
            _ => read(&answer)?[0].take(),
        };
        Ok((index.unwrap_or(0), entry))
    }

    /// Keeps the session alive; returns why it no longer counts as that.
    async fn renew(&self) -> &'static str {
        let path = format!("/v1/session/renew/{}", self.session);
        let until_renewed = async || loop {
            match self.registry.send(Method::PUT, &path, Bytes::new()).await {
                Ok(answer) if answer.status() == StatusCode::OK => return true,
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND => return false,
                _ => sleep(PAUSE).await,
            }
        };
        // A good answer, a pause, and a vain question take a third each: together never more than the time to live.
        loop {
            match timeout(TTL / 3, until_renewed()).await {
                Ok(true) => sleep(TTL / 3).await,
                Ok(false) => return "the lock was lost with its session",
                Err(_) => return "the lock may be lost: no registry answers",
            }
        }
    }
}

/// As a shell gives it on: 128 and the signal, where one ended the command.
fn code(status: ExitStatus) -> ExitCode {
    use std::os::unix::process::ExitStatusExt;
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

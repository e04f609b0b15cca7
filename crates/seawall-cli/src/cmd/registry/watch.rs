//! `seawall registry watch`: follows a blocking query, and reports each result that differs from the last.

use std::ffi::OsString;
use std::io::{self, Seek, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use http::StatusCode;
use seawall_cluster::registry::{KeyPath, RegistryApi, Request, index_of};
use serde_json::{Value, json};
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::client::{RegistryClient, decode, response_error};
use super::job::{Job, ignores_hangup};
use super::services::{Selection, instance_table};
use super::{LIST_BYTES_MAX, REQUEST_TIMEOUT, list, text};
use crate::cmd::terminal::{self, escape, print_line, table};
use crate::exit::Failure;

/// Wait time of one blocking query. With the request timeout, it bounds how long a silent server goes unnoticed.
const WAIT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause between queries, so that a result that changes constantly does not occupy the server.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
pub(super) enum Target {
    /// Watch the instances of a service
    Service {
        /// Service name
        name: String,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        handler: Handler,
    },
    /// Watch one key
    Key(KeyArgs),
    /// Watch the keys with a prefix
    Prefix(KeyArgs),
}

#[derive(Args)]
pub(super) struct KeyArgs {
    /// Key name or prefix
    key: String,
    /// Datacenter (default: the registry's own)
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
    #[command(flatten)]
    handler: Handler,
}

#[derive(Args)]
pub(super) struct Handler {
    /// Command to run for each result, with the JSON on its standard input
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Target {
    fn request(&self) -> Request {
        let keys = |args: &KeyArgs| KeyPath::escaped(&args.key).get().datacenter(args.dc.as_deref());
        match self {
            Target::Service { name, selection, .. } => Request::get(&selection.path(name)),
            Target::Key(args) => keys(args),
            Target::Prefix(args) => keys(args).recurse(),
        }
    }

    fn command(&self) -> &[OsString] {
        match self {
            Target::Service { handler, .. }
            | Target::Key(KeyArgs { handler, .. })
            | Target::Prefix(KeyArgs { handler, .. }) => &handler.command,
        }
    }

    fn format(&self, result: &Value) -> String {
        let value = |entry: &Value| {
            String::from_utf8_lossy(&STANDARD.decode(text(&entry["Value"])).unwrap_or_default()).into_owned()
        };
        let row = |entry: &Value| [text(&entry["Key"]).to_owned(), value(entry)];
        match self {
            Target::Service { .. } => instance_table(result) + "\n",
            Target::Key(_) if result.is_null() => "(no such key)".to_owned(),
            Target::Key(_) => escape(&value(result)),
            Target::Prefix(_) => table(["key", "value"], list(result).iter().map(row)) + "\n",
        }
    }
}

pub(super) async fn run(registry: &RegistryClient, target: &Target) -> Result<ExitCode, Failure> {
    let registry = registry.with_limits(WAIT + REQUEST_TIMEOUT, LIST_BYTES_MAX);
    let listen = |kind| signal(kind).map_err(Failure::internal);
    let (mut sigint, mut sigterm) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let mut sighup = listen(if ignores_hangup() { SignalKind::terminate() } else { SignalKind::hangup() })?;
    let mut job = None;
    let result = tokio::select! {
        result = follow(&registry, target, &mut job) => result,
        () = stdout_closed() => Ok(()),
        _ = sigint.recv() => Ok(()),
        _ = sigterm.recv() => Ok(()),
        _ = sighup.recv() => Ok(()),
    };
    if let Some(job) = &mut job {
        job.terminate().await;
    }
    result.map(|()| ExitCode::SUCCESS)
}

/// Returns when the reader of a pipe has left, as `head` does, without waiting for the next change.
async fn stdout_closed() {
    // The checked constructor would make the pipe non-blocking. A regular file fails here, and is never closed.
    if let Ok(stdout) = io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked)
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// `job` holds the command while it runs.
async fn follow(registry: &RegistryClient, target: &Target, job: &mut Option<Job>) -> Result<(), Failure> {
    let (mut index, mut last, mut is_failing) = (0, None, false);
    loop {
        let result = match query(registry, target, index).await? {
            Ok((next, result)) => {
                // The index may go backwards after a restore. Index 0 would not block.
                (index, is_failing) = (next.max(1), false);
                result
            }
            // At the start, a wrong address is more likely than an outage.
            Err(failure) if last.is_none() => return Err(failure),
            Err(failure) => {
                if !std::mem::replace(&mut is_failing, true) {
                    eprintln!("seawall: {failure}; retrying");
                }
                // The server may come back with other data at the same index.
                index = 0;
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        if last.as_ref() != Some(&result) {
            if let Some((program, arguments)) = target.command().split_first() {
                let ran = run_command(Command::new(program).args(arguments), &result, index, job).await;
                ran.map_err(|error| {
                    Failure::Failed(format!("cannot run {}: {error}", program.to_string_lossy()))
                })?;
            } else if !print_line(&if registry.0.json {
                terminal::json(&result)
            } else {
                target.format(&result)
            })? {
                return Ok(());
            }
            last = Some(result);
        }
        sleep(QUERY_INTERVAL_MIN).await;
    }
}

/// Returns the index and the result. The inner error may pass; the outer one will not.
async fn query(
    registry: &RegistryClient,
    target: &Target,
    index: u64,
) -> Result<Result<(u64, Value), Failure>, Failure> {
    let response = match registry.execute(target.request().blocking(index, WAIT)).await {
        Ok(response) => response,
        Err(failure) => return Ok(Err(failure)),
    };
    let index = index_of(&response);
    let mut result = match response.status() {
        StatusCode::NOT_FOUND if index.is_some() => json!([]),
        status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            return Ok(Err(response_error(&response)));
        }
        _ => decode(&response)?,
    };
    if matches!(target, Target::Key(_)) {
        result = result.get_mut(0).map(Value::take).unwrap_or_default();
    }
    Ok(Ok((index.unwrap_or(0), result)))
}

async fn run_command(
    command: &mut Command,
    result: &Value,
    index: u64,
    job: &mut Option<Job>,
) -> io::Result<()> {
    // Unlike a pipe, a file does not block when the command ignores its input.
    let mut input = tempfile::tempfile()?;
    input.write_all(format!("{result}\n").as_bytes())?;
    input.rewind()?;
    command.stdin(input).env("CONSUL_INDEX", index.to_string());
    let marker = format!("{}-{index}", std::process::id());
    let status = job.insert(Job::spawn(command, "SEAWALL_WATCH", &marker)?).wait().await;
    *job = None;
    if let Some(status) = Some(status?).filter(|status| !status.success()) {
        eprintln!("seawall: the command failed ({status}); it runs again at the next change");
    }
    Ok(())
}

//! `seawall registry kv get|put|delete|ls`.

use std::io::Read;
use std::process::ExitCode;

use clap::Subcommand;
use http::StatusCode;
use seawall_cluster::registry::{KeyPath, RegistryApi, Request};
use serde_json::{Value, json};

use super::client::{RegistryClient, decode, response_error};
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Print a key's value
    #[command(
        after_help = "Exits 1 if the key does not exist. With --json, prints the whole entry with its value in base64."
    )]
    Get {
        /// Key name
        key: String,
        /// Print the exact bytes, without a trailing newline
        #[arg(long)]
        raw: bool,
    },
    /// Write a key
    #[command(
        after_help = "  seawall registry kv put config/limit 20\n  seawall registry kv put config/limit 30 --cas 17\n\nExits 1 if the --cas check fails."
    )]
    Put {
        /// Key name
        key: String,
        /// Value; `-` reads standard input
        value: String,
        /// Write only if the key's ModifyIndex equals INDEX; 0 means only if the key does not exist
        #[arg(long, value_name = "INDEX")]
        cas: Option<u64>,
    },
    /// Delete a key; succeeds even if the key does not exist
    Delete {
        /// Key name
        key: String,
        /// Delete only if the key's ModifyIndex equals INDEX
        #[arg(long, value_name = "INDEX", conflicts_with = "recurse")]
        cas: Option<u64>,
        /// Delete all keys with this prefix
        #[arg(long)]
        recurse: bool,
    },
    /// List keys
    Ls {
        /// Key prefix; omit it to list all keys
        #[arg(default_value = "")]
        prefix: String,
    },
}

pub(super) async fn run(registry: &RegistryClient, verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Get { key, raw } => get(registry, &key, raw).await?,
        Verb::Put { key, value, cas } => {
            let value = if value == "-" { read_stdin()? } else { value.into_bytes() };
            write(registry, KeyPath::escaped(&key).put(value), cas, "written").await?;
        }
        Verb::Delete { key, cas, recurse } => {
            let request = KeyPath::escaped(&key).delete();
            let request = if recurse { request.recurse() } else { request };
            write(registry, request, cas, "deleted").await?;
        }
        Verb::Ls { prefix } => {
            for key in registry.read::<Value>(KeyPath::escaped(&prefix).get().names()).await? {
                registry.print(&key, || escape(key.as_str().unwrap_or_default()))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn get(registry: &RegistryClient, key: &str, raw: bool) -> Result<(), Failure> {
    let request = KeyPath::escaped(key).get();
    let request = if registry.0.json && !raw { request } else { request.raw() };
    let response = registry.execute(request).await?;

    match response.status() {
        StatusCode::OK if raw => terminal::write_stdout(response.body()).map(drop),
        StatusCode::OK if registry.0.json => registry.print(&decode(&response)?[0], String::new),
        StatusCode::OK => terminal::print_line(&escape(&String::from_utf8_lossy(response.body()))).map(drop),
        StatusCode::NOT_FOUND => Err(Failure::Failed(format!("key {} not found", escape(key)))),
        _ => Err(response_error(&response)),
    }
}

/// Sends a write, and prints `message` if it was applied.
async fn write(
    registry: &RegistryClient,
    mut request: Request,
    cas: Option<u64>,
    message: &str,
) -> Result<(), Failure> {
    if let Some(index) = cas {
        request = request.cas(index);
    }

    if !registry.write(request).await? {
        return Err(Failure::Failed(
            "the key's ModifyIndex does not match --cas; nothing was changed".to_owned(),
        ));
    }
    registry.print(&json!({ "done": true }), || message.to_owned())
}

fn read_stdin() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let result = std::io::stdin().lock().read_to_end(&mut value);
    result.map_err(|e| Failure::Failed(format!("cannot read standard input: {e}")))?;
    Ok(value)
}

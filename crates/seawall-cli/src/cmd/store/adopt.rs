//! `seawall store adopt`: an operator's confirmation that a restored database is the current one.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use seawall_net::host::chain;
use seawall_policy::Clock;
use seawall_store::{Server, adopt};

use crate::cmd::terminal::print_line;
use crate::config::sharded::set_names;
use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct AdoptArgs {
    /// The restored database
    #[arg(value_name = "postgres://USER@HOST:PORT/DATABASE")]
    url: String,
    /// File containing the database password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

pub(super) fn run(args: &AdoptArgs, clock: &Arc<dyn Clock>) -> Result<ExitCode, Failure> {
    let server =
        Server::parse(&args.url, None).map_err(|error| Failure::Usage(format!("invalid URL: {error}")))?;
    let server = server.with_password_file(&args.password_file.clone().unwrap_or_default());
    let shards = adopt(&server, &set_names(), clock).map_err(|error| Failure::Failed(chain(&error)))?;
    if shards.is_empty() {
        return Err(Failure::Failed(format!("{server} has no shards; check the URL")));
    }
    for shard in shards {
        print_line(&format!("{shard} has a new history"))?;
    }
    Ok(ExitCode::SUCCESS)
}

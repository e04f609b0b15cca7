//! `seawall graph obj|assoc|schema|import|export|audit`.
//!
//! An ordinary client of the HTTP API. It fetches the server's schema to convert field values from text to
//! their declared types.

mod assoc;
mod audit;
mod bulk;
mod common;
mod obj;
mod schema;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_graph::id::Id;

use crate::cmd::http::{ApiClient, ServerArgs, block_on};
use crate::config::ConfigSource;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Args)]
#[command(
    after_help = "Fields are NAME=VALUE, with names from the schema; write bytes in base64.\nWrites to an address \
         that other machines can reach require --token-file."
)]
pub(crate) struct GraphArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create, read, update and delete objects
    #[command(subcommand)]
    Obj(obj::Verb),
    /// Add, read, update and delete associations
    #[command(subcommand)]
    Assoc(assoc::Verb),
    /// Show the schema, or check and apply a new one
    #[command(subcommand)]
    Schema(schema::Verb),
    /// Import objects and associations from an export
    ///
    /// Ids are preserved. Safe to repeat after an interruption: existing objects are left unchanged, and
    /// existing associations are overwritten.
    #[command(
        after_help = "  seawall graph import graph.ndjson\n  zcat graph.ndjson.gz | seawall graph import -"
    )]
    Import(bulk::ImportArgs),
    /// Export the whole graph, one JSON object per line
    ///
    /// An output file appears only once it is complete. The last line contains the record counts.
    #[command(
        after_help = "  seawall graph export graph.ndjson\n  seawall graph export | gzip > graph.ndjson.gz"
    )]
    Export {
        /// Output file (default: standard output)
        file: Option<PathBuf>,
    },
    /// Check that caches serve no stale versions of recently changed keys
    ///
    /// Samples keys from the change stream, then queries the follower, leader and store for each key's
    /// version after one and ten seconds. No version may be older than the sampled commit. Read-only.
    #[command(
        after_help = "  seawall graph audit --seconds 60\n\nExits 3 if a key is still stale after ten seconds."
    )]
    Audit(audit::AuditArgs),
}

pub(crate) fn run(args: GraphArgs) -> Result<ExitCode, Failure> {
    let GraphArgs { remote, source, json, verb } = args;
    let server = remote.server(&source, |config| config.graph.listener.listen)?;
    block_on(REQUEST_TIMEOUT, async |http| {
        let graph = ApiClient::new(http, server, remote.token()?, json);
        match verb {
            Verb::Obj(verb) => obj::run(&graph, verb).await,
            Verb::Assoc(verb) => assoc::run(&graph, verb).await,
            Verb::Schema(verb) => schema::run(&graph, verb).await,
            Verb::Import(args) => bulk::import(&graph, &args).await,
            Verb::Export { file } => bulk::export(&graph, file.as_deref()).await,
            Verb::Audit(args) => audit::run(&graph, args).await,
        }
    })
}

fn parse_id(text: &str) -> Result<Id, String> {
    text.parse().map_err(|error| format!("{error}"))
}

fn parse_field(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as name=Ada")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_splits_at_the_first_equals_sign() {
        assert_eq!(parse_field("about=a=b"), Ok(("about".to_owned(), "a=b".to_owned())));
        assert_eq!(parse_field("about="), Ok(("about".to_owned(), String::new())));
        assert!(parse_field("about").is_err());
    }
}

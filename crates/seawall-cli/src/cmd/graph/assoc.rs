//! `seawall graph assoc`: reads and writes associations.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use http::Method;
use seawall_graph::api::http::wire::{Assocs, Count, Deleted, PutAssoc, PutAssocResult, Retype, Retyped};
use seawall_graph::id::Id;

use super::common::{IdArgs, fetch_schema, fields, format_fields};
use super::{parse_field, parse_id};
use crate::cmd::http::{ApiClient, encode_segment};
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Add or overwrite an association; its inverse is added automatically
    #[command(after_help = "  seawall graph assoc add 140737488355341 likes 281474976710677 reaction=heart")]
    Add {
        #[command(flatten)]
        edge: EdgeArgs,
        /// Fields, as NAME=VALUE
        #[arg(value_parser = parse_field, value_name = "FIELD")]
        fields: Vec<(String, String)>,
        /// Sort time, in seconds since 1970 (default: now)
        #[arg(long, value_name = "SECONDS")]
        time: Option<u32>,
        /// Idempotency key; makes retries safe for one day
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
    },
    /// Delete an association and its inverse
    Delete {
        #[command(flatten)]
        edge: EdgeArgs,
    },
    /// Change the type of an association, and of its inverse to match
    #[command(
        after_help = "  seawall graph assoc retype 140737488355341 friend_requested 281474976710677 friend"
    )]
    Retype {
        #[command(flatten)]
        edge: EdgeArgs,
        /// New association type
        to: String,
    },
    /// Get specific associations
    Get {
        #[command(flatten)]
        list: ListArgs,
        /// Destination object ids
        #[arg(required = true, value_parser = parse_id, value_name = "ID2")]
        id2s: Vec<Id>,
        #[command(flatten)]
        times: TimeArgs,
        #[command(flatten)]
        format: IdArgs,
    },
    /// Count the associations in a list
    Count {
        #[command(flatten)]
        list: ListArgs,
    },
    /// List associations by position, newest first
    Range {
        #[command(flatten)]
        list: ListArgs,
        /// Number of associations to skip
        #[arg(long, value_name = "N", default_value_t = 0)]
        pos: u32,
        #[command(flatten)]
        range: RangeArgs,
    },
    /// List associations in a time range, newest first
    #[command(
        after_help = "  seawall graph assoc time-range 140737488355341 authored --low 1766000000 --data"
    )]
    TimeRange {
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        times: TimeArgs,
        #[command(flatten)]
        range: RangeArgs,
    },
}

#[derive(Args)]
pub(super) struct ListArgs {
    /// Source object id
    #[arg(value_parser = parse_id)]
    id1: Id,
    /// Association type
    r#type: String,
}

#[derive(Args)]
pub(super) struct EdgeArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Destination object id
    #[arg(value_parser = parse_id)]
    id2: Id,
}

#[derive(Args)]
pub(super) struct TimeArgs {
    /// Latest time to include
    #[arg(long, value_name = "SECONDS")]
    high: Option<u32>,
    /// Earliest time to include
    #[arg(long, value_name = "SECONDS")]
    low: Option<u32>,
}

#[derive(Args)]
pub(super) struct RangeArgs {
    /// Maximum number of results
    #[arg(long, value_name = "N", default_value_t = 50)]
    limit: u32,
    /// Continue to the end, in pages of --limit
    #[arg(long)]
    all: bool,
    /// Include each association's fields
    #[arg(long)]
    data: bool,
    /// Read from the store, bypassing the caches
    #[arg(long)]
    critical: bool,
    #[command(flatten)]
    format: IdArgs,
}

impl ListArgs {
    fn path(&self) -> String {
        format!("/v1/assocs/{}/{}", self.id1, encode_segment(&self.r#type))
    }
}

impl EdgeArgs {
    fn path(&self) -> String {
        format!("{}/{}", self.list.path(), self.id2)
    }
}

impl TimeArgs {
    /// Returns the query parameters, each prefixed with `&`.
    fn query(&self) -> String {
        let param =
            |name: &str, time: Option<u32>| time.map(|time| format!("&{name}={time}")).unwrap_or_default();
        param("high", self.high) + &param("low", self.low)
    }
}

impl RangeArgs {
    fn query(&self) -> String {
        let consistency = if self.critical { "&consistency=critical" } else { "" };
        format!("limit={}&data={}{consistency}", self.limit, self.data)
    }
}

pub(super) async fn run(graph: &ApiClient, verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Add { edge, fields: field_args, time, key } => {
            let fields = if field_args.is_empty() {
                Default::default()
            } else {
                let schema = fetch_schema(graph).await?;
                fields(schema.assoc(&edge.list.r#type).map_or(&[][..], |kind| &kind.fields), &field_args)?
            };
            let body = PutAssoc { time, fields };
            let put: PutAssocResult =
                graph.call(Method::PUT, &edge.path(), key.as_deref(), Some(&body)).await?;
            graph.print(&put, || (if put.added { "added" } else { "overwritten" }).to_owned())?;
        }
        Verb::Delete { edge } => {
            let response: Deleted = graph.call(Method::DELETE, &edge.path(), None, None::<&()>).await?;
            graph.print(&response, || (if response.deleted { "deleted" } else { "not found" }).to_owned())?;
        }
        Verb::Retype { edge, to } => {
            let path = format!("{}/retype", edge.path());
            let response: Retyped = graph.call(Method::POST, &path, None, Some(&Retype { to })).await?;
            graph.print(&response, || (if response.changed { "changed" } else { "not found" }).to_owned())?;
        }
        Verb::Get { list, id2s, times, format } => {
            let id2s = id2s.iter().map(Id::to_string).collect::<Vec<_>>().join(",");
            let query = times.query();
            let query = query.strip_prefix('&').map(|query| format!("?{query}")).unwrap_or_default();
            print_assocs(graph, &format!("{}/{id2s}{query}", list.path()), &format).await?;
        }
        Verb::Count { list } => {
            let count: Count = graph.get(&format!("{}/count", list.path())).await?;
            graph.print(&count, || count.count.to_string())?;
        }
        Verb::Range { list, pos, range } => {
            let path = format!("{}?{}", list.path(), range.query());
            print_range(graph, &path, &format!("&pos={pos}"), &range).await?;
        }
        Verb::TimeRange { list, mut times, range } => {
            // The server treats the request as a time range only if it has a bound.
            times.low = times.low.or(Some(0));
            let path = format!("{}?{}{}", list.path(), range.query(), times.query());
            print_range(graph, &path, "", &range).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// `start` is added to the query of the first page.
async fn print_range(graph: &ApiClient, path: &str, start: &str, range: &RangeArgs) -> Result<(), Failure> {
    let mut next = print_assocs(graph, &format!("{path}{start}"), &range.format).await?;
    while let Some(after) = next.filter(|_| range.all) {
        next =
            print_assocs(graph, &format!("{path}&after={}", encode_segment(&after)), &range.format).await?;
    }
    Ok(())
}

/// Prints one association per line: `id2  time  fields`. Returns the cursor of the next page.
async fn print_assocs(graph: &ApiClient, path: &str, format: &IdArgs) -> Result<Option<String>, Failure> {
    let response: Assocs = graph.get(&format.apply(path)).await?;
    for assoc in &response.associations {
        let text = || {
            let fields = assoc.fields.as_ref().map(format_fields).unwrap_or_default();
            format!("{}  {}  {fields}", assoc.id2.0, assoc.time).trim_end().to_owned()
        };
        graph.print(assoc, text)?;
    }
    Ok(response.next)
}

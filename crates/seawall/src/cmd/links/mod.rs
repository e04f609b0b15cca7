//! `seawall links shorten|ls|import|export`.

mod import;
mod webhooks;

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use http::{Method, Response};
use seawall_links::api::{CreateLink, Link, ListPage};

use super::backoff::RetryBackoff;
use super::http::{ApiClient, ServerArgs, block_on, decode};
use crate::cli::ConfigSource;
use crate::cmd::http::encode_segment;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Links per list request.
const PAGE_SIZE: usize = 1000;

#[derive(Args)]
pub(crate) struct LinksArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Shorten one URL
    #[command(
        after_help = "  seawall links shorten https://www.rust-lang.org/\n  seawall links shorten https://example.org/spring --alias spring"
    )]
    Shorten {
        /// Destination URL
        url: String,
        /// Custom code to use instead of a generated one
        #[arg(long)]
        alias: Option<String>,
        /// Print the full response as JSON
        #[arg(long)]
        json: bool,
    },
    /// List links
    Ls {
        /// Maximum number of links
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// Print JSON, one object per line
        #[arg(long)]
        json: bool,
    },
    /// Import a list of URLs, or an export from Seawall or another shortener
    ///
    /// Columns are detected by name; codes and creation dates are preserved. An ambiguous file is rejected
    /// before any link is created. Safe to repeat: existing links are left unchanged.
    #[command(
        after_help = "  seawall links import urls.txt --map codes.tsv\n  seawall links import bitly.csv --dry-run\n  seawall links import pairs.tsv --columns code,url"
    )]
    Import(Box<import::ImportArgs>),
    /// Print all links, one JSON object per line
    Export,
    /// Show, retry or discard undelivered webhooks and CDN purges
    Webhooks(webhooks::WebhooksArgs),
}

pub(crate) fn run(args: LinksArgs) -> Result<ExitCode, Failure> {
    let LinksArgs { remote, source, verb } = args;
    let server = remote.server(&source, |config| config.links.listener.listen)?;
    block_on(REQUEST_TIMEOUT, async |http| {
        let links = ApiClient::new(http, server, remote.token()?, false);
        match verb {
            Verb::Shorten { url, alias, json } => {
                shorten(&links, &CreateLink { url, alias, ..CreateLink::default() }, json).await
            }
            Verb::Ls { limit, json } => list(&links, limit, json).await,
            Verb::Import(args) => import::run(&links, &args).await,
            Verb::Export => list(&links, usize::MAX, true).await,
            Verb::Webhooks(args) => webhooks::run(&links, args).await,
        }
    })
}

async fn shorten(links: &ApiClient, request: &CreateLink, json: bool) -> Result<ExitCode, Failure> {
    let link: Link = links.call(Method::POST, "/api/v1/links", None, Some(request)).await?;
    let line = if json { serde_json::to_string(&link).map_err(Failure::internal)? } else { link.short_url };
    println!("{line}");
    Ok(ExitCode::SUCCESS)
}

async fn list(links: &ApiClient, limit: usize, json: bool) -> Result<ExitCode, Failure> {
    let mut out = std::io::stdout();
    let (mut after, mut remaining) = (String::new(), limit);
    while remaining > 0 {
        let path = format!("/api/v1/links?limit={}{after}", remaining.min(PAGE_SIZE));
        let page: ListPage = decode(&send_with_retry(links, Method::GET, &path, None, 0).await?)?;
        if !write_page(&mut out, &page, json)? {
            break;
        }
        remaining = remaining.saturating_sub(page.links.len());
        match page.next {
            Some(next) => after = format!("&after={}", encode_segment(&next)),
            None => break,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Sends an idempotent request, retrying while the server is overloaded. `seed` is for the jitter.
async fn send_with_retry(
    links: &ApiClient,
    method: Method,
    path: &str,
    json: Option<Bytes>,
    seed: u64,
) -> Result<Response<Bytes>, Failure> {
    let mut backoff = RetryBackoff::new(seed);
    loop {
        let body = json.clone().map(|json| ("application/json", json));
        let response = links.send(method.clone(), path, None, body).await?;
        let is_busy = matches!(response.status().as_u16(), 429 | 503 | 504);
        match backoff.next_delay().filter(|_| is_busy) {
            Some(delay) => tokio::time::sleep(delay).await,
            None => return Ok(response),
        }
    }
}

/// Returns false if the pipe is closed, as with `| head`.
fn write_page(out: &mut impl Write, page: &ListPage, json: bool) -> Result<bool, Failure> {
    let mut text = String::new();
    for link in &page.links {
        if json {
            text += &serde_json::to_string(link).map_err(Failure::internal)?;
        } else {
            text += &format!("{:<12} {}", link.code, link.url);
        }
        text.push('\n');
    }
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(Failure::Failed(format!("cannot write the links: {e}"))),
    }
}

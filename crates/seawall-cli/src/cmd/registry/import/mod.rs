//! `seawall registry import`: copies a running Consul, or the keys from `consul kv export`.

mod consul;
mod deletions;
mod export;
mod follow;
mod keys;
mod ledger;
mod records;
mod report;
mod services;
mod tables;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args, ValueEnum};
use http::{Response, StatusCode};
use seawall_cluster::registry::{RegistryApi, Request};
use serde_json::Value;

use super::client::RegistryClient;
use crate::cmd::backoff::RetryBackoff;
use crate::cmd::http::{Address, HttpClient};
use crate::cmd::terminal::escape;
use crate::exit::Failure;
use crate::input::EncodingArg;
use consul::{Consul, Visibility};
use ledger::Ledger;
use records::RecordCache;
use report::Report;

/// For one response, which may hold the names of all keys or all instances of a service.
const RESPONSE_BYTES_MAX: usize = 512 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const DEFAULT_STATE: &str = "seawall-import";

#[derive(Args)]
#[command(group(ArgGroup::new("origin").required(true).args(["from", "file"])))]
pub(super) struct ImportArgs {
    /// Consul's HTTP address, such as http://10.0.0.1:8500
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "help text")]
    from: Option<Address>,
    /// Output of `consul kv export`; `-` reads standard input
    #[arg(conflicts_with_all = ["from_token_file", "from_ca_file", "dc", "only", "follow", "state", "interval"])]
    file: Option<PathBuf>,
    /// File containing Consul's token (default: CONSUL_HTTP_TOKEN_FILE, else CONSUL_HTTP_TOKEN)
    #[arg(long, value_name = "FILE")]
    from_token_file: Option<PathBuf>,
    /// PEM file with the CA of Consul's certificate (default: CONSUL_CACERT)
    #[arg(long, value_name = "FILE")]
    from_ca_file: Option<PathBuf>,
    /// Consul's datacenter to copy (default: that of --from)
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
    /// Copy only the keys with this prefix; the other parts are not affected
    #[arg(long, default_value = "", hide_default_value = true, value_parser = prefix)]
    prefix: String,
    /// Copy only these parts, separated by commas
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Keep the copy current until stopped, including deletions
    #[arg(long, conflicts_with_all = ["dry_run", "overwrite"])]
    follow: bool,
    /// Directory that records the copies, so that later runs update and delete them (default with --follow:
    /// ./seawall-import)
    #[arg(long, value_name = "DIR", conflicts_with = "dry_run")]
    state: Option<PathBuf>,
    /// Pause between the passes of --follow
    #[arg(long, value_name = "DURATION", default_value = "5s", requires = "follow", value_parser = super::positive_duration)]
    interval: String,
    /// Time after which the copied checks turn critical, unless the import is repeated or an agent takes over
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = super::positive_duration)]
    ttl: String,
    /// Replace keys, ACL records, queries and imported instances that differ
    #[arg(long)]
    overwrite: bool,
    /// Report what would happen, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    encoding: EncodingArg,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Keys,
    Services,
    Acls,
    Queries,
}

/// One run of the command.
struct Import<'a> {
    registry: RegistryClient,
    args: &'a ImportArgs,
    report: Report,
    ledger: Ledger,
    cache: RecordCache,
    /// As of the start of the pass.
    visibility: Visibility,
    /// Whether unchanged instances are registered again, which renews the TTL of their checks.
    is_renewal_due: bool,
}

pub(super) async fn run(
    http: HttpClient,
    registry: &RegistryClient,
    args: &ImportArgs,
) -> Result<ExitCode, Failure> {
    let consul = args.from.as_ref().map(|address| Consul::new(http, address, args)).transpose()?;
    let state = args.state.as_deref().or(args.follow.then_some(Path::new(DEFAULT_STATE)));
    let mut import = Import {
        registry: registry.with_limits(RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX),
        args,
        report: Report::new(registry.0.json, args.dry_run),
        ledger: state.map(Ledger::open).transpose()?.unwrap_or_default(),
        cache: RecordCache::new(),
        visibility: Visibility::Partial,
        is_renewal_due: true,
    };

    let result = match (&args.file, &consul) {
        (Some(file), _) => import.keys_from_file(file).await,
        (_, Some(consul)) if args.follow => return import.follow(consul).await,
        (_, Some(consul)) => import.pass(consul).await,
        _ => unreachable!("clap requires one of them"),
    };
    import.report.finish(result, &args.ttl)
}

impl Import<'_> {
    /// Copies each selected part once. While following, a part that fails holds up no other.
    async fn pass(&mut self, consul: &Consul) -> Result<(), Failure> {
        if self.ledger.is_kept() {
            self.check_source(consul).await?;
        }

        let mut result = Ok(());
        for part in [Part::Acls, Part::Keys, Part::Services, Part::Queries] {
            let is_selected = self.args.only.is_empty() || self.args.only.contains(&part);
            if is_selected && (result.is_ok() || self.args.follow) {
                let copied = match part {
                    Part::Acls => self.acls_from_consul(consul).await,
                    Part::Keys => self.keys_from_consul(consul).await,
                    Part::Services => self.services_from_consul(consul).await,
                    Part::Queries => self.queries_from_consul(consul).await,
                };
                result = result.and(copied);
            }
        }
        result.and(self.ledger.compact())
    }
}

/// Drops leading slashes, as `consul kv export` does.
fn prefix(text: &str) -> Result<String, Infallible> {
    Ok(text.trim_start_matches('/').to_owned())
}

/// Repeats a request that the server's rate limit refuses.
async fn send(client: &RegistryClient, request: Request) -> Result<Response<Bytes>, Failure> {
    let mut backoff = RetryBackoff::new(0);
    loop {
        let response = client.execute(request.clone()).await?;
        match (response.status(), backoff.next_delay()) {
            (StatusCode::TOO_MANY_REQUESTS, Some(delay)) => tokio::time::sleep(delay).await,
            _ => return Ok(response),
        }
    }
}

/// A proxy in front of the server may respond with 401 too.
fn has_no_acls(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::UNAUTHORIZED && response.body().starts_with(b"ACL support disabled")
}

/// Whether the server refuses the contents of this request, and may accept others.
fn is_refused(response: &Response<Bytes>) -> bool {
    matches!(
        response.status(),
        StatusCode::BAD_REQUEST | StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE
    )
}

/// The server's reason: a transaction's first error, or the start of the body.
fn refusal(response: &Response<Bytes>) -> String {
    const CHARS_MAX: usize = 200;
    if response.status().is_redirection() {
        return format!("the request was redirected ({})", response.status().as_u16());
    }
    let body = String::from_utf8_lossy(response.body());
    let parsed: Value = serde_json::from_str(&body).unwrap_or_default();
    let reason: String =
        parsed["Errors"][0]["What"].as_str().unwrap_or(body.trim()).chars().take(CHARS_MAX).collect();
    format!("{} ({})", escape(&reason), response.status().as_u16())
}

//! `seawall status`: finds the cluster's instances and queries each one's readiness endpoint.

mod backups;
mod catalog;
mod report;
mod targets;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Method};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use self::backups::Backups;
use self::catalog::Catalog;
use self::report::{Readiness, Report, Row};
use super::http::bearer;
use super::peers::PeerClient;
use super::terminal::print_line;
use crate::cli::ConfigSource;
use crate::config::{self, Config};
use crate::exit::Failure;
use crate::up::System;

/// A system that takes longer to respond is considered unhealthy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Well below the usual limit of 1,024 open files.
const CONCURRENT_REQUESTS_MAX: usize = 128;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Systems to query (default: all but the agent)
    #[arg(value_enum)]
    systems: Vec<System>,
    #[command(flatten)]
    source: ConfigSource,
    /// Query only the addresses in the configuration, without asking the registry for others
    #[arg(long)]
    local: bool,
    /// Wait this long for everything to be healthy, such as 2m
    #[arg(long, value_name = "DURATION", value_parser = seawall_policy::duration::parse)]
    wait: Option<Duration>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &StatusArgs) -> Result<ExitCode, Failure> {
    let mut config = args.source.load()?;
    if args.systems == [System::Agent] && config.agent.plain_http {
        config.tls = Default::default();
    }
    let report = PeerClient::run(&config, REQUEST_TIMEOUT, async |client| {
        let mut deadline = std::pin::pin!(tokio::time::sleep(args.wait.unwrap_or_default()));
        loop {
            let report = query(client, &config, args).await;
            if report.is_healthy() || args.wait.is_none() {
                return report;
            }
            tokio::select! {
                biased;
                () = &mut deadline => return report,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    })?;
    print_line(&if args.json { report.json() } else { report.text() })?;
    Ok(if report.is_healthy() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn query(client: &PeerClient, config: &Config, args: &StatusArgs) -> Report {
    let systems = if args.systems.is_empty() { &System::ALL[..] } else { &args.systems };
    let token = token(config);
    let is_local = args.local || systems == [System::Agent];
    let catalog = if is_local { None } else { Catalog::read(client, config, systems, &token).await };
    let targets = targets::list(client, config, systems, catalog.as_ref()).await;
    let token = token.ok().flatten();
    let rows = stream::iter(targets).map(async |target| {
        // Any service can register an address, and only TLS proves that a peer listens there.
        let token = token.as_ref().filter(|_| config.tls.files().is_some() || target.is_configured);
        let result = match &target.addr {
            Ok(addr) => fetch_readiness(client, *addr, token).await,
            Err(error) => Err(error.clone()),
        };
        let backups = match (&target.addr, &result) {
            (Ok(addr), Ok(Readiness::Detailed(_))) => fetch_backups(client, &target.host, *addr, token).await,
            _ => Vec::new(),
        };
        Row { target, result, backups }
    });
    Report { rows: rows.buffered(CONCURRENT_REQUESTS_MAX).collect().await, catalog }
}

/// The token that the configured process presents, if it has one, or why that is unreadable.
type Token = Result<Option<HeaderValue>, String>;

fn token(config: &Config) -> Token {
    const KEY: &str = "discovery.token_file";
    let own = config::tokens(&config.discovery.token_file).map_err(|error| format!("{KEY}: {error}"))?;
    let secret = own.into_iter().next().or_else(|| config.exposure.tokens().ok()?.clear.into_iter().next());
    secret.map(|secret| bearer(&secret, KEY).map_err(|error| error.to_string())).transpose()
}

async fn fetch_readiness(
    client: &PeerClient,
    addr: SocketAddr,
    token: Option<&HeaderValue>,
) -> Result<Readiness, String> {
    let response = client.call(addr, (Method::GET, "/-/ready"), token, Bytes::new()).await;
    let response = response.map_err(|error| match error.contains("TLS") {
        true => error,
        false => format!("{error}; is `seawall up` running?"),
    })?;
    if String::from_utf8_lossy(response.body()).contains("tls_required") {
        return Err("this port speaks TLS; pass the server's configuration with --config".into());
    }
    serde_json::from_slice(response.body())
        .map_err(|_| "unexpected response; another program is listening on this address".into())
}

async fn fetch_backups(
    client: &PeerClient,
    host: &str,
    addr: SocketAddr,
    token: Option<&HeaderValue>,
) -> Vec<Backups> {
    let Ok(response) = client.call(addr, (Method::GET, "/metrics"), token, Bytes::new()).await else {
        return Vec::new();
    };
    Backups::from_metrics(host, &String::from_utf8_lossy(response.body()), SystemClock::new().wall())
}

//! `seawall status`: finds the cluster's instances and queries each one's readiness endpoint.

mod node_names;
mod report;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Method};
use seawall_net::clock::SystemClock;
use seawall_operator::collect::{Catalog, Layout, Readiness, Target};
use seawall_policy::Clock;

use self::report::{Report, Row};
use super::http::bearer;
use super::peers::{self, PeerClient};
use super::terminal::print_line;
use crate::cli::ConfigSource;
use crate::config::{self, Config};
use crate::exit::Failure;
use crate::up::System;
use seawall_operator::backups::Backups;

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
    let report = peers::run(&config, REQUEST_TIMEOUT, async |client| {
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
    // An operator that is neither named nor configured is shown only if it runs.
    let is_optional =
        |system| system == System::Operator && args.systems.is_empty() && !config.origin.sets_operator;
    let required: Vec<System> = systems.iter().copied().filter(|system| !is_optional(*system)).collect();
    let (layout, token) = (config.layout(systems, &required), token(config));
    let is_local = args.local || systems == [System::Agent];
    let catalog = if is_local { None } else { read_catalog(client, config, &layout, &token).await };
    let targets = layout.targets(client, catalog.as_ref()).await;
    let token = token.ok().flatten();
    let is_missed = |target: &Target| target.is_required || target.system != System::Operator.name();
    let rows = stream::iter(targets).map(async |target| {
        let token = token.as_ref().filter(|_| target.is_trusted && is_missed(&target));
        let result = match &target.addr {
            Ok(addr) => fetch_readiness(client, *addr, token).await,
            Err(error) => Err(error.clone()),
        };
        let metrics = match (&target.addr, &result) {
            (Ok(addr), Ok(Readiness::Detailed(_))) => fetch_metrics(client, *addr, token).await,
            _ => String::new(),
        };
        let backups = Backups::from_metrics(&target.host, &metrics, SystemClock::new().wall());
        let blocked = format!("seawall_{}_files_blocked 1", target.system);
        Row { target, result, backups, is_file_store_blocked: metrics.lines().any(|line| line == blocked) }
    });
    let mut rows: Vec<Row> = rows.buffered(CONCURRENT_REQUESTS_MAX).collect().await;
    let is_running =
        |row: &Row| row.result.as_ref().is_ok_and(|r| r.is_ready() && r.system() == row.target.system);
    rows.retain(|row| is_missed(&row.target) || is_running(row));

    let is_cluster = catalog.as_ref().is_some_and(|catalog| catalog.members.len() > 1);
    let mut advice =
        if is_cluster { node_names::advice(client, &rows, token.as_ref()).await } else { Vec::new() };
    advice.extend(backup_advice(config, &rows));
    Report { rows, catalog, advice }
}

/// No failure, because a provider or `seawall backup schedule` may back the database up, which no metric here shows.
fn backup_advice(config: &Config, rows: &[Row]) -> Option<String> {
    let has = |source| rows.iter().flat_map(|row| &row.backups).any(|backups| backups.source == source);
    let uses_postgres = !config.store.url.is_empty() || !config.links.analytics.database.is_empty();
    let text =
        "backups (postgres): unknown, none of these hosts takes any; see docs/storage/backup-postgresql.md";
    (uses_postgres && has("data") && !has("postgres")).then(|| text.to_owned())
}

/// `None` if no registry responds and the configuration does not describe a cluster: a single system runs without one.
async fn read_catalog(
    client: &PeerClient,
    config: &Config,
    layout: &Layout,
    token: &Token,
) -> Option<Catalog> {
    let catalog = match token {
        Ok(token) => Catalog::read(client, layout, token.as_ref()).await,
        Err(error) => Catalog::failed(error.clone()),
    };
    let is_cluster = layout.registries.len() > 1 || !config.registry.cluster.join.is_empty();
    (is_cluster || catalog.error.is_none()).then_some(catalog)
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
    // Only the errors of the call itself start with the address.
    let is_silent = |error: &str| error.starts_with(&addr.to_string()) && !error.contains("TLS");
    let advise =
        |error: String| if is_silent(&error) { format!("{error}; is `seawall up` running?") } else { error };
    Readiness::fetch(client, addr, token).await.map_err(advise)
}

async fn fetch_metrics(client: &PeerClient, addr: SocketAddr, token: Option<&HeaderValue>) -> String {
    let response = client.call(addr, (Method::GET, "/metrics"), token, Bytes::new()).await;
    response.map(|response| String::from_utf8_lossy(response.body()).into_owned()).unwrap_or_default()
}

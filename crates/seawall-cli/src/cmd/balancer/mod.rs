//! `seawall balancer backends|explain|drain|weight|config|anycast|geodns|kernel-l4|import`.

mod anycast;
mod backends;
mod config;
mod explain;
mod geodns;
mod import;
mod kernel_l4;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use seawall_balancer::api::Routes;

use super::http::{ApiClient, ServerArgs, block_on, decode};
use super::terminal::table;
use crate::config::ConfigSource;
use crate::exit::Failure;

/// Above the admin port's own deadline, so that its error arrives first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Limits on the request that finds out, after a failure, whether the address is an admin API.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
const IDENTIFY_BODY_MAX: usize = 4 * 1024 * 1024;

#[derive(Args)]
#[command(after_help = "--addr is the address of the admin API, balancer.admin.listen.")]
pub(crate) struct BalancerArgs {
    #[command(flatten)]
    remote: ServerArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    source: ConfigSource,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    #[command(flatten)]
    Admin(Verb),
    /// Translate an nginx configuration, and list what could not be carried over
    #[command(after_help = "  seawall balancer import /etc/nginx/nginx.conf > seawall.toml")]
    Import(import::ImportArgs),
}

#[derive(Subcommand)]
enum Verb {
    /// List the backends, and why any of them gets no requests
    Backends,
    /// Show where a request would go, without sending it
    #[command(after_help = "  seawall balancer explain https://example.org/api -X POST -H 'X-Canary: 1'")]
    Explain(explain::ExplainArgs),
    /// Stop sending new requests to a backend, on this balancer only
    #[command(
        after_help = "  seawall balancer drain 10.0.0.5:3000 --wait\n  seawall balancer drain 10.0.0.5:3000 --undo"
    )]
    Drain(backends::DrainArgs),
    /// Override a backend's weight, on this balancer only
    #[command(
        after_help = "  seawall balancer weight 10.0.0.5:3000 5\n  seawall balancer weight 10.0.0.5:3000 --reset"
    )]
    Weight(backends::WeightArgs),
    /// Show and drain the regions that GeoDNS answers with
    #[command(subcommand)]
    Geodns(geodns::Verb),
    /// Show, compare, apply and roll back the running configuration
    #[command(subcommand)]
    Config(config::Verb),
    /// Show, withdraw or restore this node's BGP announcement
    #[command(subcommand)]
    Anycast(anycast::Verb),
    /// List the services that the kernel forwards, and each backend's share
    KernelL4,
}

pub(crate) fn run(args: BalancerArgs) -> Result<ExitCode, Failure> {
    let BalancerArgs { remote, json, source, action } = args;
    let verb = match action {
        Action::Admin(verb) => verb,
        Action::Import(args) => return import::run(&args, json).map(|()| ExitCode::SUCCESS),
    };

    let server = remote.server(&source, |config| config.balancer.admin.listen)?;
    block_on(REQUEST_TIMEOUT, async |http| {
        let admin = ApiClient::new(http, server, remote.token()?, json);
        let result = match verb {
            Verb::Backends => backends::list(&admin).await,
            Verb::Explain(args) => explain::run(&admin, args).await,
            Verb::Drain(args) => backends::drain(&admin, args).await,
            Verb::Weight(args) => backends::weight(&admin, args).await,
            Verb::Anycast(verb) => anycast::run(&admin, verb).await,
            Verb::Geodns(verb) => geodns::run(&admin, verb).await,
            Verb::KernelL4 => kernel_l4::list(&admin).await,
            Verb::Config(verb) => config::run(&admin, verb, &source).await,
        };
        if matches!(result, Err(Failure::Failed(_))) && is_another_server(&admin).await {
            return Err(Failure::Failed(format!(
                "{} is not a balancer's admin API; pass --addr with the address of balancer.admin.listen \
                 (127.0.0.1:8081 by default), not a traffic port",
                admin.server
            )));
        }
        result
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Whether the address responds to `GET /routes` as no admin API does.
async fn is_another_server(admin: &ApiClient) -> bool {
    let admin = admin.with_token(None).with_limits(IDENTIFY_TIMEOUT, IDENTIFY_BODY_MAX);
    let Ok(response) = admin.send(Method::GET, "/routes", None, None).await else { return false };
    match response.status().as_u16() {
        200..300 => decode::<Routes>(&response).is_err(),
        status => matches!(status, 300..400 | 404 | 502),
    }
}

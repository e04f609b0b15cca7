//! `seawall status` and `seawall doctor`: observe the cluster once, and print what the operator's health model finds.

pub(crate) mod doctor;
mod gate;
mod node_names;
mod observe;
mod report;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use self::observe::Observer;
use self::report::Report;
use super::cluster::with_settings;
use super::peers::{self, PeerClient};
use super::terminal::print;
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;
use crate::up::System;

/// A system that takes longer to respond is considered unhealthy.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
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
    let report = args.report(Report::is_healthy)?;
    print(args.json, &report.json(report.is_healthy()), || report.text())?;
    Ok(exit_code(report.is_healthy()))
}

impl StatusArgs {
    fn report(&self, is_good: fn(&Report) -> bool) -> Result<Report, Failure> {
        let mut config = with_settings(self.source.load_for_client()?, &self.source.set);
        if self.systems == [System::Agent] && config.agent.plain_http {
            config.tls = Default::default();
        }
        let observe = async |client: &PeerClient| {
            Observer::new(client, &config, &self.systems, self.local).report().await
        };
        poll(&config, self.wait.unwrap_or_default(), observe, is_good)
    }
}

/// Returns the first result that is good, or the last one within `wait`.
fn poll<T>(
    config: &Config,
    wait: Duration,
    observe: impl AsyncFn(&PeerClient) -> T,
    is_good: fn(&T) -> bool,
) -> Result<T, Failure> {
    peers::run(config, REQUEST_TIMEOUT, async |client| {
        let mut deadline = std::pin::pin!(tokio::time::sleep(wait));
        loop {
            let result = observe(client).await;
            if is_good(&result) {
                return result;
            }
            tokio::select! {
                biased;
                () = &mut deadline => return result,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    })
}

fn exit_code(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

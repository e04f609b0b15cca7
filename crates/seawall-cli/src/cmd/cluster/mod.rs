//! `seawall cluster`: writes and maintains the directory from which a cluster's hosts are installed.
//! [`seawall_deploy`] generates its files.

mod apply;
#[cfg(test)]
mod catch_up_tests;
mod disk_report;
mod gate;
mod init;
mod members;
mod relay;
mod renew;
mod renewer;
pub(crate) mod restore;
mod rotate;
mod switchover;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_deploy::authority;

pub(crate) use self::apply::settings::with_settings;
use crate::config::Config;
use crate::exit::Failure;
use crate::up::System;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Write a directory for each host, with its configuration, certificates from a new CA, and tokens
    #[command(after_help = "  seawall cluster init --out cluster --domain example.org \\\n    \
        --postgres 'postgres://seawall@db.example.org/seawall?sslmode=verify-full&sslrootcert=db-ca.pem' \\\n    \
        sw1.example.org sw2.example.org sw3.example.org\n  \
        seawall cluster init --out cluster --domain example.org --regions regions.toml")]
    Init(Box<init::InitArgs>),
    /// Install, reconfigure or upgrade the hosts over ssh, so that they match the directory
    ///
    /// It restarts one host at a time, and only while the others are healthy. If interrupted, run it again.
    #[command(after_help = "  seawall cluster apply --dir cluster --dry-run")]
    Apply(apply::ApplyArgs),
    /// Write the directory of one more host, and make the running hosts accept its token
    Add(members::AddArgs),
    /// Write the directories of one more region, which gets a copy of every database
    AddRegion(members::AddRegionArgs),
    /// Take a host out of the cluster: it loses its vote, its tokens and its instances, and cannot rejoin
    Remove(members::RemoveArgs),
    /// Remove a host, and add another in the same roles
    Replace(members::ReplaceArgs),
    /// Issue new certificates from the cluster's CA
    Renew(renew::RenewArgs),
    /// On a database host: renew its certificate whenever that is due, and reload Patroni
    RenewDatabase(renewer::RenewerArgs),
    /// Replace secrets on all hosts, without a restart
    ///
    /// Old and new secrets overlap until every host has the new ones. If interrupted, run it again.
    #[command(after_help = "  seawall cluster rotate all --dir cluster")]
    Rotate(rotate::RotateArgs),
    /// The part of `rotate` that runs on a host
    #[command(hide = true)]
    RotateStep,
    /// Restore this host's part of a lost cluster: PostgreSQL, the registry, or both
    ///
    /// Run it as root on every host, with the same options, before you start any. If interrupted, run it again.
    #[command(after_help = "  seawall cluster restore --until 2026-11-20T14:03:07Z")]
    Restore(restore::RestoreArgs),
    /// Pass Patroni's connections to a registry server that is ready; seawall-relay.service runs this
    Relay(relay::RelayArgs),
    /// With two sites: start Patroni once it cannot create a second primary; its unit runs this
    Gate(gate::GateArgs),
}

#[derive(Args)]
struct Existing {
    /// The directory that `seawall cluster init` wrote
    #[arg(long, alias = "out", value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Args)]
struct Validity {
    /// Days that each certificate is valid; Apple's clients refuse more than 825
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=824))]
    days: u32,
    /// The same as a duration, such as 12h; at least 1m
    #[arg(long, value_name = "DURATION", conflicts_with = "days", value_parser = lifetime)]
    lifetime: Option<Duration>,
}

impl Validity {
    fn lifetime(&self) -> Duration {
        self.lifetime.unwrap_or(authority::DAY * self.days)
    }
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(60)..=authority::DAY * 824;
    let parsed = seawall_policy::duration::parse(text).ok();
    parsed
        .filter(|time| allowed.contains(time))
        .ok_or_else(|| "use a duration such as 12h, from 1m to 824 days".to_owned())
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Init(args) => init::run(&args),
        Verb::Apply(args) => apply::run(&args),
        Verb::Add(args) => members::add(&args),
        Verb::AddRegion(args) => members::add_region(&args),
        Verb::Remove(args) => members::remove(&args),
        Verb::Replace(args) => members::replace(&args),
        Verb::Renew(args) => renew::run(&args),
        Verb::Relay(args) => relay::run(&args),
        Verb::Gate(args) => gate::run(&args),
        Verb::RenewDatabase(args) => renewer::run(&args),
        Verb::Rotate(args) => rotate::run(&args),
        Verb::RotateStep => rotate::step::run(),
        Verb::Restore(args) => restore::run(&args),
    }
    .map(|()| ExitCode::SUCCESS)
}

/// The ports on which a host with this configuration serves metrics.
fn metrics_ports(config: &Config) -> Vec<u16> {
    let mut systems = System::ALL.to_vec();
    // A directory from before the operator leaves it on loopback.
    systems.retain(|system| *system != System::Operator || config.origin.sets_operator);
    systems.iter().map(|system| system.ops_addr(config).port()).collect()
}

/// Raft needs a majority, so an even number of voters tolerates no more failures than one voter fewer.
fn warn_if_even(hosts: usize) {
    if hosts.is_multiple_of(2) {
        eprintln!(
            "seawall: warning: {hosts} hosts tolerate no more failures than {} ({}); use an odd number",
            hosts - 1,
            (hosts - 1) / 2
        );
    }
}

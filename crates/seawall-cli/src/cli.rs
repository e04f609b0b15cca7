//! Command-line definition: top-level subcommands, flags and help text.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
#[cfg(feature = "operator")]
use seawall_operator::scaling::DeployKind;

use crate::cmd;
use crate::config::ConfigSource;
use crate::exit::Failure;
use crate::up::{System, Up};

/// Keeps online services up: registry, balancer, link shortener, chat, graph, feed and operator in one binary.
#[derive(Parser)]
#[command(name = "seawall", version, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    #[command(subcommand)]
    noun: Noun,
}

const EXIT_CODES: &str =
    "Exit codes: 0 ok, 1 failed, 2 usage, 3 a target was missed, 70 internal error, 78 bad configuration.";

#[derive(Subcommand)]
enum Noun {
    /// Start all systems, or only the named ones
    ///
    /// Runs until SIGTERM or SIGINT, then deregisters, drains in-flight requests and exits 0. SIGHUP reloads
    /// the configuration and applies the applications, the operator's settings, and the balancer's routes and
    /// policies; most other keys need a restart. SIGUSR2
    /// replaces a process that runs only the balancer with the binary now at its path, without losing a request.
    #[command(
        after_help = "  seawall up\n  seawall up balancer --to localhost:3000\n  seawall up links --set links.listen=127.0.0.1:7011"
    )]
    Up(Up),
    /// Run a command as a balanced, supervised application
    ///
    /// Starts the registry, the balancer and the operator, and shows the application's output until Ctrl-C stops
    /// them all. Exits 1 if no instance starts.
    #[command(
        after_help = "  seawall run shop -n 3 -- node shop.js\n  seawall run stock --health /health -- uvicorn stock:app --port {port}"
    )]
    #[cfg(feature = "operator")]
    Run(Box<crate::up::Run>),
    /// Show the applications and their instances
    #[cfg(feature = "operator")]
    Apps(cmd::apps::AppsArgs),
    /// Replace an application's instances with a new release, or revert if it is worse
    ///
    /// Each host reads the application from its own configuration again. If a deploy is in progress, waits for its
    /// end first. Interrupting the command does not stop a deploy that has begun. Exits 3 if it is reverted.
    #[cfg(feature = "operator")]
    Deploy(cmd::apps::deploy::DeployArgs),
    /// Return an application to its previous release, or cancel the deploy in progress
    #[cfg(feature = "operator")]
    Rollback(cmd::apps::deploy::DeployArgs),
    /// Print the output of an application's instances, from every host
    #[cfg(feature = "operator")]
    Logs(cmd::logs::LogsArgs),
    /// Show the status of each system, on every host of the cluster
    #[command(
        after_help = "Exits 1 if a system does not respond or is neither ready nor a standby, if a registry \
                      cluster has a failed member or no leader, or if data is at risk, as when configured backups are not \
                      being taken."
    )]
    #[cfg(feature = "operator")]
    Status(cmd::status::StatusArgs),
    /// List what is wrong or unknown, each with its remedy
    #[command(after_help = "Exits 1 on any finding that operator.ignore_findings does not list.")]
    #[cfg(feature = "operator")]
    Doctor(cmd::status::doctor::DoctorArgs),
    /// List alerts, or export them and the dashboards for Prometheus and Grafana
    #[cfg(feature = "operator")]
    Alerts(cmd::alerts::AlertsArgs),
    /// Generate the configuration, certificates and tokens for several machines
    #[command(subcommand)]
    #[cfg(feature = "operator")]
    Cluster(cmd::cluster::Verb),
    /// Show the regions, and move service from one to another
    #[command(subcommand)]
    #[cfg(feature = "operator")]
    Region(cmd::region::Verb),
    /// Create, list and revoke API tokens
    Token(cmd::token::TokenArgs),
    /// Check, show or explain the configuration
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Inspect and simulate breaker, retry, shedding and degradation policies
    #[command(subcommand)]
    Policy(cmd::policy::Verb),
    /// Simulate and control autoscaling
    #[command(subcommand)]
    #[cfg(feature = "operator")]
    Scale(cmd::scale::Verb),
    /// Plan the instances, shards, replicas, cache and cost for a workload or for the live cluster
    ///
    /// Without a file or a load, measures the live cluster through the operator, and also lists its single points
    /// of failure. Changes nothing.
    #[command(
        after_help = "  seawall plan\n  seawall plan --system chat --connections 5000000 --safety-factor 1.5 --regions 3\n  seawall plan workload.toml --explain"
    )]
    #[cfg(feature = "operator")]
    Plan(Box<cmd::plan::PlanArgs>),
    /// Read and write keys, hold locks, and manage the cluster and its backups
    Registry(cmd::registry::RegistryArgs),
    /// Inspect backends and routing, drain backends, and change the running configuration
    Balancer(cmd::balancer::BalancerArgs),
    /// Create and manage short links
    #[cfg(feature = "links")]
    Links(cmd::links::LinksArgs),
    /// Send and follow messages, and manage users, guilds and sessions
    #[cfg(feature = "chat")]
    Chat(cmd::chat::ChatArgs),
    /// Read and write objects and associations, and audit cache consistency
    #[cfg(feature = "graph")]
    Graph(cmd::graph::GraphArgs),
    /// Post, follow and read home feeds; manage degradation levels and ranking models
    #[cfg(feature = "feed")]
    Feed(cmd::feed::FeedArgs),
    /// Migrate data to another database, or verify its integrity
    #[command(subcommand)]
    #[cfg(feature = "operator")]
    Store(cmd::store::Verb),
    /// Show which installation a data directory belongs to, and resolve a refusal to start
    Installation(cmd::installation::InstallationArgs),
    /// Take, list, verify and prune backups
    Backup(cmd::backup::BackupArgs),
    /// Restore a backup into an empty directory, up to any archived second
    #[command(
        after_help = "  seawall restore --url /srv/backups --data ./restored --until 2026-11-20T14:03:07Z"
    )]
    Restore(cmd::backup::RestoreArgs),
    /// Repair the storage of uploaded files
    #[command(subcommand)]
    Files(cmd::files::Verb),
    /// Repair chat's history tier on Cassandra or ScyllaDB
    #[command(subcommand)]
    History(cmd::history::Verb),
    /// Inject faults into a test fleet and measure recovery against targets
    #[command(subcommand)]
    #[cfg(feature = "drills")]
    Drill(cmd::drill::Verb),
    /// Send requests at a fixed rate, measuring latency from each scheduled start
    #[command(
        after_help = "  seawall load --rate 500 --for 30s --host links.localhost http://127.0.0.1:8080/abc1234"
    )]
    #[cfg(feature = "drills")]
    Load(cmd::load::LoadArgs),
    /// Print the completion script for a shell
    #[command(after_help = "  seawall completions bash > ~/.local/share/bash-completion/completions/seawall")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write the man pages, one for each command, into a directory
    #[command(after_help = "  seawall man ~/.local/share/man/man1")]
    Man {
        /// Output directory; created if it does not exist
        dir: PathBuf,
    },
}

#[derive(Subcommand)]
enum ConfigVerb {
    /// Validate the configuration and report all problems
    Check {
        /// Systems whose values, addresses and files are checked (default: all)
        #[arg(value_enum)]
        systems: Vec<System>,
        #[command(flatten)]
        source: ConfigSource,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the effective configuration as TOML
    Show {
        #[command(flatten)]
        source: ConfigSource,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a key's description, default and current value
    #[command(after_help = "  seawall config explain links.in_flight_max")]
    Explain {
        /// Key name, including its section
        key: String,
        #[command(flatten)]
        source: ConfigSource,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

impl Cli {
    pub(crate) fn run(self) -> Result<ExitCode, Failure> {
        #[cfg(feature = "operator")]
        if matches!(self.noun, Noun::Cluster(_) | Noun::Store(_)) {
            crate::left_out::require_all()?;
        }

        match self.noun {
            Noun::Up(up) => up.run(),
            #[cfg(feature = "operator")]
            Noun::Run(run) => run.run(),
            #[cfg(feature = "operator")]
            Noun::Apps(args) => cmd::apps::run(&args),
            #[cfg(feature = "operator")]
            Noun::Deploy(args) => cmd::apps::deploy::run(&args, DeployKind::Deploy),
            #[cfg(feature = "operator")]
            Noun::Rollback(args) => cmd::apps::deploy::run(&args, DeployKind::Rollback),
            #[cfg(feature = "operator")]
            Noun::Logs(args) => cmd::logs::run(&args),
            #[cfg(feature = "operator")]
            Noun::Status(args) => cmd::status::run(&args),
            #[cfg(feature = "operator")]
            Noun::Doctor(args) => cmd::status::doctor::run(&args),
            #[cfg(feature = "operator")]
            Noun::Alerts(args) => cmd::alerts::run(args),
            Noun::Token(args) => cmd::token::run(args),
            #[cfg(feature = "operator")]
            Noun::Cluster(verb) => cmd::cluster::run(verb),
            #[cfg(feature = "operator")]
            Noun::Region(verb) => cmd::region::run(verb),
            Noun::Config(ConfigVerb::Check { systems, source, json }) => {
                cmd::config::check(&systems, &source, json)
            }
            Noun::Config(ConfigVerb::Show { source, json }) => cmd::config::show(&source, json),
            Noun::Config(ConfigVerb::Explain { key, source, json }) => {
                cmd::config::explain(&key, &source, json)
            }
            Noun::Policy(verb) => cmd::policy::run(verb),
            #[cfg(feature = "operator")]
            Noun::Scale(verb) => cmd::scale::run(verb),
            #[cfg(feature = "operator")]
            Noun::Plan(args) => cmd::plan::run(&args),
            Noun::Registry(args) => cmd::registry::run(args),
            Noun::Balancer(args) => cmd::balancer::run(args),
            #[cfg(feature = "links")]
            Noun::Links(args) => cmd::links::run(args),
            #[cfg(feature = "chat")]
            Noun::Chat(args) => cmd::chat::run(args),
            #[cfg(feature = "graph")]
            Noun::Graph(args) => cmd::graph::run(args),
            #[cfg(feature = "feed")]
            Noun::Feed(args) => cmd::feed::run(args),
            #[cfg(feature = "operator")]
            Noun::Store(verb) => cmd::store::run(verb),
            Noun::Installation(args) => cmd::installation::run(&args),
            Noun::Backup(args) => cmd::backup::run(args),
            Noun::Restore(args) => cmd::backup::restore(args),
            Noun::Files(verb) => cmd::files::run(verb),
            Noun::History(verb) => cmd::history::run(verb),
            #[cfg(feature = "drills")]
            Noun::Drill(verb) => cmd::drill::run(verb),
            #[cfg(feature = "drills")]
            Noun::Load(args) => cmd::load::run(args),
            Noun::Completions { shell } => cmd::generate::completions(Cli::command(), shell),
            Noun::Man { dir } => cmd::generate::man_pages(Cli::command(), &dir),
        }
    }
}

#[cfg(test)]
mod tests;

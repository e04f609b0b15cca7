//! Failure scenarios, each measured against its recovery targets.
//!
//! A [`Scenario`] starts the built binary, applies load, injects a fault, and compares what clients observe
//! with its targets. It may be repeated, and the **worst** repeat counts. A measure that could not be taken
//! is NOT MEASURED, which is not a pass.
//!
//! Each scenario also has negative controls: a disabled mechanism or an injected bug that must make a named
//! target fail. [`matrix`] runs both, and a control that passes is a failure of the drill.
//!
//! Reading order: [`verdict`] and [`recovery`] evaluate a run and [`report`] prints it. `fleet` starts the
//! processes and holds all knowledge of flags, configuration keys and wire formats. The scenarios are
//! `links_process_kill`, [`kill_moments`], `registry_process_kill`, `registry_histories`,
//! `registry_leader_kill`, `registry_losses`, `links_overload`, `links_redis_loss`, `links_takedown`,
//! [`chat_process_kill`], [`graph_process_kill`], [`feed_process_kill`], `feed_levels`, `autoscale`, [`chaos`] and those in `balancer` and `hosts`.
//! [`app`] drills a user's own application.

pub mod app;
mod autoscale;
mod balancer;
pub mod chaos;
pub mod chat_process_kill;
mod clicks;
mod common;
mod feed_levels;
pub mod feed_process_kill;
mod fleet;
pub mod graph_process_kill;
mod hosts;
pub mod kill_moments;
mod links_overload;
mod links_process_kill;
mod links_redis_loss;
mod links_takedown;
mod listers;
pub mod matrix;
mod plot;
mod progress;
pub mod recovery;
mod registry_gossip;
mod registry_histories;
mod registry_leader_kill;
mod registry_losses;
mod registry_preservation;
mod registry_process_kill;
pub mod report;
mod restore;
mod shard_split;
mod traffic;
mod variants;
pub mod verdict;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::{Clock, Rng};
use seawall_rig::fault::process::ProcessError;
use seawall_rig::hosts::RigError;
use tempfile::TempDir;

pub use report::{Event, Repeat, Report};
pub use verdict::{Measure, Target, Value, Verdict};

/// Default number of repeats; the worst counts. One run shows that a drill works, three give confidence.
const REPEATS: u32 = 3;

/// A failure scenario and its targets.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// The name passed to `seawall drill run`.
    pub name: &'static str,
    /// A one-line description of the failure.
    pub title: &'static str,
    /// A one-line statement of what Seawall guarantees under this failure.
    pub promise: &'static str,
    /// The measures, with or without a bound.
    pub targets: &'static [Target],
    /// The negative controls that must make it fail.
    pub controls: &'static [NegativeControl],
    /// Number of repeats, unless `--quick`.
    repeats: u32,
    run_repeat: fn(RunContext) -> RepeatFuture,
}

type RepeatFuture = Pin<Box<dyn Future<Output = Result<Repeat, DrillError>>>>;

#[derive(Clone)]
struct RunContext {
    options: Options,
    seed: u64,
    dir: PathBuf,
    clock: Arc<dyn Clock>,
}

impl RunContext {
    /// Its directory is `name` under `--keep`, or else the temporary one that is returned.
    fn new(
        options: &Options,
        seed: u64,
        name: &str,
        clock: Arc<dyn Clock>,
    ) -> Result<(RunContext, TempDir), DrillError> {
        let temporary = TempDir::with_prefix("seawall-drill-")
            .map_err(DrillError::setup("create a temporary directory"))?;
        let dir = options.keep.as_ref().map_or_else(|| temporary.path().to_owned(), |keep| keep.join(name));
        Ok((RunContext { options: options.clone(), seed, dir, clock }, temporary))
    }
}

/// A deliberate defect, and the targets that must then fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NegativeControl {
    pub control: Control,
    /// Names of targets, at least one of which must FAIL.
    pub breaks: &'static [&'static str],
}

/// The defect that a negative control introduces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    Without(Mechanism),
    /// Injects a bug through the named failpoint (`seawall up --failpoint NAME`).
    Failpoint(&'static str),
}

/// A mechanism that a drill can disable. Each variant describes the behaviour without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mechanism {
    /// The balancer does not retry on another backend, or a client on another balancer.
    Retry,
    /// The balancer drops its backends as soon as the registry is unreachable, or has no copy of the
    /// registry's configuration on disk.
    Cache,
    /// There is no further datacenter to fall back to.
    Fallback,
    /// Links admits requests regardless of priority while permits last, or reconnects to chat are not paced.
    Shed,
    /// Chat gateways lose their record of sent events in a crash.
    Journal,
    /// The graph does not repair cross-shard writes interrupted by a crash.
    Repair,
    /// The registry's disks lose the latest writes in a crash.
    Fsync,
    /// Gossip nodes exchange changes only every half minute.
    Gossip,
    /// Registry nodes take many seconds to start an election.
    Election,
    /// The registry has one node too few to tolerate the loss, or only one operator contends for the lease.
    Spare,
    /// The operator does not run `registry recover` on the surviving node, or restores without `--until`.
    Recovery,
    /// Only the first backup exists.
    Backup,
    /// The feed never degrades automatically.
    Degradation,
    /// The feed treats a cold cache as a failing one.
    Grace,
    /// Links does not limit concurrent store calls, or the balancer a route's concurrent requests.
    Bulkhead,
    /// The balancer sends every request to the same backend.
    Balancing,
    /// The balancer keeps waiting for a silent backend or client.
    Timeout,
    /// The operator restarts the balancer to change its configuration.
    Reload,
    /// A mistake in the balancer's configuration passes validation.
    Validation,
    /// The operator stops the old balancer before starting the new one, or restarts all hosts at once.
    Handover,
    /// Only BGP's hold timer detects a silent anycast node.
    Bfd,
    /// An anycast node stops without withdrawing its route first.
    Withdrawal,
    /// The kernel L4 nodes have different Maglev tables.
    Maglev,
    /// Clients read the registry with `?stale`, and take the responses for fresh.
    Consistency,
    /// The nodes cannot connect to PostgreSQL for some seconds after its return.
    Reconnect,
    /// PostgreSQL acknowledges commits without waiting for a standby.
    Synchronous,
    /// The home keeps taking writes while another region is beyond the lag bound.
    Hold,
    /// A primary outlives its lease, and a failover is approved while it still runs.
    Fence,
    /// The registry evicts every instance whose TTL expires.
    Preservation,
    /// The operator probes instances only every 20 s, the balancers and GeoDNS probe nothing, or an open breaker
    /// probes the store only after 15 s.
    Probe,
    /// The balancer's readiness depends on the operators, as on any other pool.
    Isolation,
    /// The operator only observes, and adds no process.
    Autoscaling,
    /// A rotation reports success without withdrawing the old secrets.
    Revocation,
    /// The failover of a region waits for approval.
    Failover,
    /// The balancer passes reconnects to chat at a fixed rate, whatever the load.
    Adaptation,
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mechanism::Retry => "retry",
            Mechanism::Cache => "cache",
            Mechanism::Fallback => "fallback",
            Mechanism::Shed => "shed",
            Mechanism::Journal => "journal",
            Mechanism::Repair => "repair",
            Mechanism::Fsync => "fsync",
            Mechanism::Gossip => "gossip",
            Mechanism::Election => "election",
            Mechanism::Spare => "spare",
            Mechanism::Recovery => "recovery",
            Mechanism::Backup => "backup",
            Mechanism::Degradation => "degradation",
            Mechanism::Grace => "grace",
            Mechanism::Bulkhead => "bulkhead",
            Mechanism::Balancing => "balancing",
            Mechanism::Timeout => "timeout",
            Mechanism::Reload => "reload",
            Mechanism::Validation => "validation",
            Mechanism::Handover => "handover",
            Mechanism::Bfd => "bfd",
            Mechanism::Withdrawal => "withdrawal",
            Mechanism::Maglev => "maglev",
            Mechanism::Consistency => "consistency",
            Mechanism::Reconnect => "reconnect",
            Mechanism::Synchronous => "synchronous",
            Mechanism::Adaptation => "adaptation",
            Mechanism::Hold => "hold",
            Mechanism::Fence => "fence",
            Mechanism::Failover => "failover",
            Mechanism::Preservation => "preservation",
            Mechanism::Probe => "probe",
            Mechanism::Isolation => "isolation",
            Mechanism::Revocation => "revocation",
            Mechanism::Autoscaling => "autoscaling",
        })
    }
}

impl FromStr for Mechanism {
    type Err = DrillError;

    fn from_str(name: &str) -> Result<Mechanism, DrillError> {
        match name {
            "retry" => Ok(Mechanism::Retry),
            "cache" => Ok(Mechanism::Cache),
            "fallback" => Ok(Mechanism::Fallback),
            "shed" => Ok(Mechanism::Shed),
            "journal" => Ok(Mechanism::Journal),
            "repair" => Ok(Mechanism::Repair),
            "fsync" => Ok(Mechanism::Fsync),
            "gossip" => Ok(Mechanism::Gossip),
            "election" => Ok(Mechanism::Election),
            "spare" => Ok(Mechanism::Spare),
            "recovery" => Ok(Mechanism::Recovery),
            "backup" => Ok(Mechanism::Backup),
            "degradation" | "ladder" => Ok(Mechanism::Degradation),
            "grace" => Ok(Mechanism::Grace),
            "bulkhead" => Ok(Mechanism::Bulkhead),
            "balancing" => Ok(Mechanism::Balancing),
            "timeout" => Ok(Mechanism::Timeout),
            "reload" => Ok(Mechanism::Reload),
            "validation" => Ok(Mechanism::Validation),
            "handover" => Ok(Mechanism::Handover),
            "bfd" => Ok(Mechanism::Bfd),
            "withdrawal" => Ok(Mechanism::Withdrawal),
            "maglev" => Ok(Mechanism::Maglev),
            "consistency" => Ok(Mechanism::Consistency),
            "reconnect" => Ok(Mechanism::Reconnect),
            "synchronous" => Ok(Mechanism::Synchronous),
            "adaptation" => Ok(Mechanism::Adaptation),
            "hold" => Ok(Mechanism::Hold),
            "fence" => Ok(Mechanism::Fence),
            "failover" => Ok(Mechanism::Failover),
            "preservation" => Ok(Mechanism::Preservation),
            "autoscaling" => Ok(Mechanism::Autoscaling),
            "revocation" => Ok(Mechanism::Revocation),
            "probe" => Ok(Mechanism::Probe),
            "isolation" => Ok(Mechanism::Isolation),
            _ => Err(DrillError::Usage(format!(
                "unknown mechanism {name:?}; expected one of: retry, cache, fallback, shed, journal, repair, \
                     fsync, gossip, election, spare, recovery, backup, degradation, grace, bulkhead, balancing, \
                     probe, isolation, autoscaling, bfd, withdrawal, maglev, hold, fence, failover, revocation, adaptation, \
                     timeout, reload, validation, handover, consistency, reconnect, synchronous, preservation"
            ))),
        }
    }
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Control::Without(mechanism) => write!(f, "--without {mechanism}"),
            Control::Failpoint(name) => write!(f, "--failpoint {name}"),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Options {
    pub binary: PathBuf,
    /// Seed for arrivals, victims and fault timing.
    pub seed: u64,
    /// Use fewer processes, shorter phases and one repeat, fast enough for every change. Targets stay the
    /// same.
    pub quick: bool,
    /// Mechanisms to disable. Each must be a negative control or a variant of the scenario.
    pub without: Vec<Mechanism>,
    /// A failpoint to enable. Must be a negative control of the scenario.
    pub failpoint: Option<String>,
    /// Number of kills, for scenarios with more than one.
    pub kills: Option<u32>,
    /// How long the soak runs.
    pub duration: Option<Duration>,
    /// The binary of an earlier release, which `cluster-lifecycle` installs first.
    pub upgrade_from: Option<PathBuf>,
    /// Directory in which to keep the processes' data and output. By default a temporary one is used and
    /// removed.
    pub keep: Option<PathBuf>,
}

impl Options {
    /// Whether the run is meant to fail.
    fn is_control(&self) -> bool {
        self.failpoint.is_some() || !self.without.is_empty()
    }
}

/// Why a drill could not run. A missed target is not an error but part of the [`Report`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DrillError {
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// A process failed, so nothing could be measured.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The drill could not set up its own files, ports or threads.
    #[error("cannot {operation}")]
    Setup {
        operation: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("cannot write {path}")]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// SIGINT or SIGTERM arrived.
    #[error("the drill was interrupted")]
    Interrupted,
    /// The processes started but did not begin serving.
    #[error("{problem} within {timeout:?}")]
    NotServing {
        /// What did not happen.
        problem: String,
        timeout: Duration,
    },
    /// A command succeeded without having its effect.
    #[error("{0}")]
    Unexpected(String),
    /// The multi-host rig could not be built or changed.
    #[error(transparent)]
    Rig(#[from] RigError),
    /// A drill on several hosts failed with `source`, and kept their logs.
    #[error("the drill could not run (the hosts' logs are in {logs})")]
    WithLogs {
        logs: PathBuf,
        #[source]
        source: Box<DrillError>,
    },
    /// A task of the load generator panicked.
    #[error("the load generator panicked")]
    Load(#[from] tokio::task::JoinError),
}

impl DrillError {
    fn setup(operation: &'static str) -> impl FnOnce(io::Error) -> DrillError {
        move |source| DrillError::Setup { operation, source }
    }

    fn not_serving(problem: impl Into<String>, timeout: Duration) -> DrillError {
        DrillError::NotServing { problem: problem.into(), timeout }
    }

    /// Exit code of `seawall drill`: 2 for a usage error, otherwise 1.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        if matches!(self, DrillError::Usage(_)) { 2 } else { 1 }
    }
}

#[must_use]
pub fn list() -> &'static [Scenario] {
    const {
        &[
            links_process_kill::SCENARIO,
            kill_moments::SCENARIO,
            registry_process_kill::SCENARIO,
            registry_histories::SCENARIO,
            registry_histories::DISKS,
            registry_leader_kill::SCENARIO,
            registry_gossip::SCENARIO,
            registry_losses::NODE,
            registry_losses::MINORITY,
            registry_losses::MAJORITY,
            registry_losses::ALL,
            registry_preservation::SCENARIO,
            links_overload::SCENARIO,
            links_redis_loss::SCENARIO,
            links_takedown::SCENARIO,
            chat_process_kill::SCENARIO,
            graph_process_kill::SCENARIO,
            feed_process_kill::SCENARIO,
            feed_levels::SCENARIO,
            autoscale::SCENARIO,
            shard_split::SQLITE,
            shard_split::POSTGRES,
            restore::after_loss::EMBEDDED,
            restore::after_loss::POSTGRES,
            restore::point_in_time::EMBEDDED,
            restore::point_in_time::POSTGRES,
            balancer::rates::BASELINE,
            balancer::rates::SPIKE,
            balancer::soak::SCENARIO,
            balancer::faults::LOSS,
            balancer::faults::FAULTS,
            balancer::faults::ISOLATION,
            balancer::changes::RELOADS,
            balancer::changes::BAD_CONFIG,
            balancer::changes::UPGRADE,
            balancer::store::SCENARIO,
            hosts::datacenter_loss::SCENARIO,
            hosts::geodns_failover::SCENARIO,
            hosts::zone_loss::SCENARIO,
            hosts::agents::SCENARIO,
            hosts::anycast::SCENARIO,
            hosts::history::SCENARIO,
            hosts::scale::scale_out::SCENARIO,
            hosts::scale::storm::SCENARIO,
            // The rest come last, because from then on a signal no longer ends the process.
            chaos::named::hosts::POWER_LOSS,
            chaos::named::partition::SCENARIO,
            chaos::named::regions::loss::SYNCHRONOUS,
            chaos::named::regions::loss::ASYNCHRONOUS,
            chaos::named::regions::partition::WITH_WITNESS,
            chaos::named::regions::partition::WITHOUT_WITNESS,
            chaos::named::regions::second_failure::SCENARIO,
            chaos::named::regions::disaster::SCENARIO,
            chaos::named::hosts::DATABASE_RESTART,
            chaos::named::database_failover::SCENARIO,
            chaos::named::hosts::ROLLING_RESTART,
            chaos::named::lifecycle::SCENARIO,
            chaos::named::operator_loss::SCENARIO,
            chaos::named::app_loss::SCENARIO,
            chaos::named::host_loss::chat::SCENARIO,
            chaos::named::host_loss::graph::SCENARIO,
            chaos::named::host_loss::feed::SCENARIO,
            chaos::SCENARIO,
        ]
    }
}

/// Looks up a scenario by name.
///
/// # Errors
/// If there is none; the message lists the valid names.
pub fn find(name: &str) -> Result<&'static Scenario, DrillError> {
    list().iter().find(|scenario| scenario.name == name).ok_or_else(|| {
        let names: Vec<&str> = list().iter().map(|scenario| scenario.name).collect();
        DrillError::Usage(format!("unknown drill {name:?}; expected one of: {}", names.join(", ")))
    })
}

impl Scenario {
    /// Runs all repeats in sequence and evaluates them. Blocks; must not be called from async code.
    pub fn run(&self, options: &Options, clock: Arc<dyn Clock>) -> Result<Report, DrillError> {
        self.check(options)?;
        let repeats = if options.quick { 1 } else { self.repeats };
        let mut seeds = Rng::new(options.seed);
        let mut results = Vec::new();
        for number in 1..=repeats {
            // The first repeat uses the seed unchanged, so that passing a failed repeat's seed to `--seed`
            // replays it.
            let seed = if number == 1 { options.seed } else { seeds.next_u64() };
            tracing::info!(scenario = self.name, number, of = repeats, seed, "repeat started");
            results.push(self.run_once(options, seed, number, clock.clone())?);
        }
        Ok(Report::new(self, options, results))
    }

    fn run_once(
        &self,
        options: &Options,
        seed: u64,
        number: u32,
        clock: Arc<dyn Clock>,
    ) -> Result<Repeat, DrillError> {
        let (ctx, _temporary) = RunContext::new(options, seed, &format!("{}-{number}", self.name), clock)?;
        crate::block_on((self.run_repeat)(ctx)).map_err(DrillError::setup("start a runtime"))?
    }

    fn upgrades_a_cluster(&self) -> bool {
        self.name == chaos::named::lifecycle::SCENARIO.name
    }

    /// Rejects controls and options that this scenario does not support.
    fn check(&self, options: &Options) -> Result<(), DrillError> {
        let (soak, longest) = (balancer::soak::SCENARIO.name, balancer::soak::DURATION_MAX);
        if options.duration.is_some_and(|duration| self.name != soak || duration > longest) {
            let longest = seawall_policy::duration::format(longest);
            return Err(DrillError::Usage(format!("--for applies only to {soak}, and is at most {longest}")));
        }
        if options.upgrade_from.is_some() && !self.upgrades_a_cluster() && self.name != chaos::SCENARIO.name {
            let name = chaos::named::lifecycle::SCENARIO.name;
            return Err(DrillError::Usage(format!("--upgrade-from applies only to {name} and chaos")));
        }
        let is_supported = |control: Control| self.controls.iter().any(|c| c.control == control);
        for mechanism in &options.without {
            let is_variant = variants::VARIANTS.contains(&(self.name, *mechanism));
            if !is_supported(Control::Without(*mechanism)) && !is_variant {
                return Err(DrillError::Usage(format!("{} does not depend on {mechanism}", self.name)));
            }
        }
        let failpoints: Vec<&str> = self
            .controls
            .iter()
            .filter_map(|c| match c.control {
                Control::Failpoint(name) => Some(name),
                Control::Without(_) => None,
            })
            .collect();
        match &options.failpoint {
            Some(failpoint) if !failpoints.contains(&failpoint.as_str()) => Err(DrillError::Usage(format!(
                "{} does not detect the fault {failpoint:?}; it detects: {}",
                self.name,
                failpoints.join(", ")
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn options() -> Options {
        Options {
            binary: "/nowhere/seawall".into(),
            seed: 1,
            quick: true,
            without: Vec::new(),
            failpoint: None,
            kills: None,
            duration: None,
            upgrade_from: None,
            keep: None,
        }
    }

    #[test]
    fn scenario_names_are_unique_and_can_be_found() {
        for scenario in list() {
            assert_eq!(find(scenario.name).unwrap().title, scenario.title);
        }
        assert!(find("nonsense").unwrap_err().to_string().contains("links-process-kill"));
    }

    #[test]
    fn every_scenario_has_controls_on_its_bounded_targets() {
        for scenario in list() {
            assert!(!scenario.controls.is_empty(), "{} has no negative control", scenario.name);
            for name in scenario.controls.iter().flat_map(|c| c.breaks) {
                let bounded = scenario.targets.iter().any(|t| t.name == *name && t.at_most.is_some());
                assert!(bounded, "{}: {name}", scenario.name);
            }
        }
    }

    #[test]
    fn unsupported_control_is_a_usage_error() {
        let scenario = find("links-kill-moments").unwrap();
        let without = Options { without: vec![Mechanism::Retry], ..options() };
        assert_eq!(scenario.check(&without).unwrap_err().exit_code(), 2);
        let failpoint = Options { failpoint: Some("nonsense".to_owned()), ..options() };
        assert!(scenario.check(&failpoint).unwrap_err().to_string().contains("ack-before-commit"));
        let upgrade = Options { upgrade_from: Some("/old/seawall".into()), ..options() };
        assert_eq!(scenario.check(&upgrade).unwrap_err().exit_code(), 2);
        assert!("walls".parse::<Mechanism>().is_err());
        assert_eq!("ladder".parse::<Mechanism>().unwrap(), Mechanism::Degradation);
        let all = "retry cache shed journal repair fsync election spare recovery backup degradation grace bulkhead \
             balancing timeout reload validation handover consistency reconnect";
        for name in all.split(' ') {
            assert_eq!(name.parse::<Mechanism>().unwrap().to_string(), name);
        }
    }

    #[test]
    fn missing_binary_is_an_error_not_a_verdict() {
        let error = list()[0].run(&options(), seawall_testkit::clock::ManualClock::new()).unwrap_err();
        assert!(error.to_string().contains("/nowhere/seawall"), "{error}");
        assert_eq!(error.exit_code(), 1);
    }
}

//! The `[operator]` section of the configuration file.

use std::path::PathBuf;
use std::time::Duration;

use seawall_net::access::SYSTEMS;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::systems::OPERATOR;
use seawall_policy::duration;
use serde::{Deserialize, Serialize};

use crate::collect::external::Job;
use crate::health::checks;

const JOBS_MAX: usize = 64;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Queries look back five minutes, and rates need two samples in their range.
const INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    #[serde(flatten, deserialize_with = "listener")]
    pub listener: ListenerConfig,
    /// The systems to watch.
    pub systems: Vec<String>,
    #[serde(with = "duration")]
    pub probe_interval: Duration,
    #[serde(with = "duration")]
    pub scrape_interval: Duration,
    /// How long a lost instance is shown as down, if neither the configuration nor the registry lists it.
    #[serde(with = "duration")]
    pub forget_after: Duration,
    /// Findings that the user accepts, each as `CODE` or `CODE:SUBJECT`.
    pub ignore_findings: Vec<String>,
    /// The cluster's `regions.toml`. Empty without regions.
    pub regions_file: PathBuf,
    /// The region in which this operator runs.
    pub region: String,
    /// `registry.cluster.key_file`, from which the key of the console's sessions is derived.
    #[serde(skip)]
    pub shared_key_file: PathBuf,
    /// Users' own targets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scrape: Vec<Job>,
    pub series: crate::tsdb::Config,
    pub alerts: crate::alerts::Config,
    pub scaling: crate::scaling::Config,
}

fn listener<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ListenerConfig, D::Error> {
    Config::default().listener.overlay(input)
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listener: ListenerConfig {
                in_flight_max: 256,
                deadline: Duration::from_secs(15),
                ..ListenerConfig::loopback(OPERATOR.port)
            },
            systems: SYSTEMS.map(str::to_owned).into(),
            probe_interval: Duration::from_secs(1),
            scrape_interval: Duration::from_secs(5),
            forget_after: Duration::from_secs(24 * 3600),
            ignore_findings: Vec::new(),
            regions_file: PathBuf::new(),
            region: String::new(),
            shared_key_file: PathBuf::new(),
            scrape: Vec::new(),
            series: Default::default(),
            alerts: Default::default(),
            scaling: Default::default(),
        }
    }
}

impl Config {
    /// The keys that a reload does not apply.
    pub const NEEDS_RESTART: [&'static str; 4] = ["listen", "region", "regions_file", "series"];

    /// `new`, with the present values of [`Config::NEEDS_RESTART`].
    #[must_use]
    pub fn reloaded(&self, new: &Config) -> Config {
        let mut next = new.clone();
        next.listener.listen = self.listener.listen;
        next.region.clone_from(&self.region);
        next.regions_file.clone_from(&self.regions_file);
        next.series = self.series.clone();
        next
    }

    /// Returns every invalid value as `KEY: advice`.
    pub fn check(&self) -> Vec<String> {
        let mut problems = self.listener.check("operator");
        for name in self.systems.iter().filter(|name| !SYSTEMS.contains(&name.as_str())) {
            problems.push(format!("operator.systems: unknown system {name:?}; use {}", SYSTEMS.join(", ")));
        }
        for (key, interval) in [("probe", self.probe_interval), ("scrape", self.scrape_interval)] {
            if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
                problems.push(format!("operator.{key}_interval: use 100ms to 1m"));
            }
        }
        let refusals = self.ignore_findings.iter().filter_map(|entry| checks::refuse_ignoring(entry));
        problems.extend(refusals.map(|reason| format!("operator.ignore_findings: {reason}")));
        if self.regions_file.as_os_str().is_empty() != self.region.is_empty() {
            problems.push("operator.region: set both it and operator.regions_file, or neither".into());
        }
        problems.extend(self.scaling.check(self.scrape_interval));
        if self.series.memory_max < 16 << 20 {
            problems.push("operator.series.memory_max: use 16MiB or more".into());
        }
        if self.scrape.len() > JOBS_MAX {
            problems.push(format!("operator.scrape: list at most {JOBS_MAX} jobs"));
        }
        for (index, job) in self.scrape.iter().enumerate() {
            if self.scrape[..index].iter().any(|earlier| earlier.job == job.job) {
                problems
                    .push(format!("operator.scrape[{index}].job: {:?} is used twice; rename one", job.job));
            }
        }
        problems.extend(self.job_problems(Job::check));
        problems.extend(self.alerts.check());
        problems
    }

    /// Returns the files that are unusable on this machine, as `KEY: advice`.
    pub fn check_files(&self) -> Vec<String> {
        let regions = crate::regions::load(self).err().unwrap_or_default();
        [self.job_problems(Job::check_files), self.alerts.check_files(), self.scaling.check_files(), regions]
            .concat()
    }

    fn job_problems(&self, check: fn(&Job) -> Vec<String>) -> Vec<String> {
        let located =
            |(index, job)| check(job).into_iter().map(move |text| format!("operator.scrape[{index}].{text}"));
        self.scrape.iter().enumerate().flat_map(located).collect()
    }
}

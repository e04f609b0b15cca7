//! The `[operator.scaling]` section.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::host::Fault;
use seawall_policy::autoscale::{self, Policy};
use seawall_policy::{duration, size};
use serde::{Deserialize, Serialize};

use super::queries::SYSTEMS;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Time between evaluations.
    #[serde(with = "duration")]
    pub interval: Duration,
    /// The period over which the built-in metrics compute rates and percentiles.
    #[serde(with = "duration")]
    pub window: Duration,
    /// How long a change may take, besides its drain, before it counts as failed.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// The capacity of a shard. With 0, no split is proposed.
    #[serde(with = "size")]
    pub shard_size_max: u64,
    /// Queries for the advice triggers, by subject and metric.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub advice: BTreeMap<String, BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub group: BTreeMap<String, Group>,
    #[serde(skip)]
    pub launch: Launch,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            // Kubernetes' sync period.
            interval: Duration::from_secs(15),
            window: Duration::from_secs(60),
            timeout: Duration::from_secs(300),
            shard_size_max: 0,
            advice: BTreeMap::new(),
            group: BTreeMap::new(),
            launch: Launch::default(),
        }
    }
}

/// The instances of one Seawall system or registry service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Group {
    /// Empty: the group's name.
    pub service: String,
    pub driver: DriverKind,
    pub policy: Option<Policy>,
    pub min: Option<u32>,
    pub max: Option<u32>,
    /// Queries by metric name, which add to the built-in metrics or replace them.
    pub metrics: BTreeMap<String, String>,
    pub command: Vec<String>,
    /// Variables of the operator that `command` gets besides the usual ones.
    pub pass_env: Vec<String>,
    pub health_path: String,
    /// The working directory of `command`.
    pub dir: Option<PathBuf>,
    pub env: BTreeMap<String, String>,
    pub env_file: Option<PathBuf>,
    /// Empty: the operator's user.
    pub user: String,
    /// Whether its processes have no port, and are not registered.
    pub worker: bool,
    /// How long a new process may take to pass its check.
    #[serde(with = "optional_duration", skip_serializing_if = "Option::is_none")]
    pub start_timeout: Option<Duration>,
    /// Replaces the policy's `drain`.
    #[serde(with = "optional_duration", skip_serializing_if = "Option::is_none")]
    pub drain: Option<Duration>,
    /// Whether its processes outlive a stop of `seawall up`.
    pub keep_running: bool,
    /// Without `health_path`, whether the check is any response to `GET /` and not a TCP connection.
    pub http: bool,
    /// Whether it is the expansion of an `[app]`.
    #[serde(skip)]
    pub is_from_app: bool,
    pub workload: String,
    pub namespace: String,
    /// The Kubernetes Service that lists the pods, as `NAME` or `NAME:PORT_NAME`.
    pub endpoints: String,
    pub url: String,
    pub token_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    pub secret_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DriverKind {
    #[default]
    Observe,
    Local,
    Kubernetes,
    Webhook,
}

impl DriverKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            DriverKind::Observe => "observe",
            DriverKind::Local => "local",
            DriverKind::Kubernetes => "kubernetes",
            DriverKind::Webhook => "webhook",
        }
    }
}

impl Group {
    pub(super) fn service<'a>(&'a self, name: &'a str) -> &'a str {
        if self.service.is_empty() { name } else { &self.service }
    }

    /// Whether the operator supervises and deploys the group's processes.
    #[must_use]
    pub fn is_application(&self, name: &str) -> bool {
        self.driver == DriverKind::Local && !SYSTEMS.contains(&self.service(name))
    }

    /// The policy with the group's bounds.
    pub(super) fn bounded_policy(&self) -> Policy {
        let mut policy =
            self.policy.clone().or_else(|| autoscale::preset(DEFAULT_POLICY)).unwrap_or_default();
        (policy.min, policy.max) = (self.min.unwrap_or(policy.min), self.max.unwrap_or(policy.max));
        policy.drain = self.drain.unwrap_or(policy.drain);
        policy
    }

    pub(super) fn policy_name(&self) -> &'static str {
        let is_same = |name: &&str| autoscale::preset(name) == self.policy;
        match self.policy {
            Some(_) => autoscale::PRESETS.iter().copied().find(is_same).unwrap_or("custom"),
            None => DEFAULT_POLICY,
        }
    }
}

const DEFAULT_POLICY: &str = "cpu-70";

/// How to run this binary with this process's configuration. `seawall up` fills it in.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Launch {
    pub binary: PathBuf,
    pub data: PathBuf,
    /// `--data`, `--config` and each `--set`.
    pub args: Vec<OsString>,
    /// Further arguments that only `seawall up` takes.
    pub up_args: Vec<OsString>,
    /// The key and IP address of each port, such as `links.listen`. A system's main port comes before its others.
    pub ports: Vec<(&'static str, IpAddr)>,
    /// Whether the operator is the only system in this process.
    pub is_alone: bool,
    /// Without it, a deploy uses the group as it was at the operator's start.
    pub read_group: Option<GroupReader>,
}

type ReadGroup = dyn Fn(&str) -> Result<Group, Fault> + Send + Sync;

/// Reads the group of a name from the configuration's files again. It may block.
///
/// Its errors are stored in the registry, so they must not quote a variable's value.
#[derive(Clone)]
pub struct GroupReader(pub Arc<ReadGroup>);

impl std::fmt::Debug for GroupReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupReader")
    }
}

/// A reader is no setting, so it never makes two configurations differ.
impl PartialEq for GroupReader {
    fn eq(&self, _: &GroupReader) -> bool {
        true
    }
}

mod optional_duration {
    use std::time::Duration;

    use seawall_policy::duration;
    use serde::{Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        value.map(duration::format).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        duration::deserialize(deserializer).map(Some)
    }
}

//! `[app.NAME]`: a user's application. It is shorthand for keys of the operator and the balancer, to which [`expand`]
//! adds it while the configuration is loaded.

#[cfg(feature = "operator")]
mod check;
#[cfg(feature = "operator")]
mod expand;
mod instances;
#[cfg(test)]
mod tests;
#[cfg(not(feature = "operator"))]
mod without_operator;
#[cfg(feature = "operator")]
mod workload;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::ops::Range;
use std::path::PathBuf;

use seawall_balancer::config::Timeout;
use seawall_policy::autoscale::Policy;
use seawall_policy::placement::hash;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use toml::Value;

#[cfg(feature = "operator")]
pub(crate) use self::check::name_problem;
#[cfg(feature = "operator")]
pub(super) use self::expand::{Expansion, apply};
pub(crate) use self::instances::Instances;
#[cfg(not(feature = "operator"))]
pub(super) use self::without_operator::{Expansion, apply};

/// Below the kernel's ephemeral ports and Kubernetes' node ports. Running processes have their port in a variable, so
/// the range must never change.
const INTERNAL_PORTS: Range<u16> = 12_000..20_000;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct App {
    pub(crate) command: Vec<String>,
    pub(crate) dir: Option<PathBuf>,
    #[serde(deserialize_with = "variables")]
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) env_file: Option<PathBuf>,
    pub(crate) pass_env: Vec<String>,
    pub(crate) user: Option<String>,
    /// Without it, only the internal listener reaches the application.
    #[serde(deserialize_with = "super::sections::one_or_more")]
    pub(crate) host: Vec<String>,
    /// The path of its health check.
    pub(crate) health: Option<String>,
    pub(crate) instances: Option<Instances>,
    /// The applications whose URLs it gets in its environment.
    pub(crate) calls: Vec<String>,
    /// Whether it has no port.
    pub(crate) worker: bool,
    /// The port of its internal listener.
    pub(crate) port: Option<NonZeroU16>,
    /// The path to scrape.
    pub(crate) metrics: Option<String>,
    pub(crate) policy: Option<Policy>,
    pub(crate) drain: Option<Timeout>,
    pub(crate) start_timeout: Option<Timeout>,
    /// Its objective, in percent.
    pub(crate) availability: Option<f64>,
    /// The Deployment or StatefulSet that runs it, instead of `command`.
    pub(crate) workload: Option<String>,
    pub(crate) namespace: Option<String>,
    /// The workload's Service, as `NAME` or `NAME:PORT`.
    pub(crate) endpoints: Option<String>,
}

impl App {
    /// The address of its internal listener, which depends on no other application.
    fn internal_addr(&self, name: &str) -> SocketAddr {
        let offset = hash::of(name.as_bytes()) % INTERNAL_PORTS.len() as u64;
        let port = self.port.map_or(INTERNAL_PORTS.start + offset as u16, NonZeroU16::get);
        (Ipv4Addr::LOCALHOST, port).into()
    }
}

/// The variable in which callers get the URL of the application `name`.
pub(crate) fn url_variable(name: &str) -> String {
    format!("{}_URL", name.to_ascii_uppercase().replace('-', "_"))
}

/// Whether `key` is the `env` of an application or a group, or a variable in it.
pub(super) fn is_environment(key: &[&str]) -> bool {
    matches!(key, ["app", _, "env", ..] | ["operator", "scaling", "group", _, "env", ..])
}

/// Also accepts integers and booleans. Unlike serde's errors, these quote no value.
fn variables<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<String, String>, D::Error> {
    let Value::Table(table) = Value::deserialize(input)? else {
        return Err(D::Error::custom("use a table, such as { NODE_ENV = \"production\" }"));
    };

    let variable = |(name, value): (String, Value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Integer(_) | Value::Boolean(_) => Ok((name, value.to_string())),
        _ => Err(D::Error::custom("put the value in quotes")),
    };
    table.into_iter().map(variable).collect()
}

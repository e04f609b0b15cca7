//! The `[discovery]` section as an operator writes it, with host names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::node::{Node, ServiceOptions};
use seawall_net::resolve::is_host_and_port;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Config, WhenUnreachable};

/// A [`Config`] whose addresses are `host:port`. [`Section::apply`] gives them to the process's [`Node`], where
/// they take the place of those in [`Section::config`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Section {
    /// See [`Config::registry`].
    pub registry: Vec<String>,
    /// See [`Config::when_unreachable`].
    pub when_unreachable: WhenUnreachable,
    /// See [`Config::stale_max`].
    #[serde(with = "seawall_policy::duration")]
    pub stale_max: Duration,
    /// See [`Config::token_file`].
    pub token_file: PathBuf,
    /// See [`Config::fixed`].
    #[serde(rename = "static")]
    pub fixed: BTreeMap<String, Vec<String>>,
    /// See [`Node::fallback_registries`].
    pub fallback_registry: Vec<String>,
    service: BTreeMap<String, ServiceSection>,
}

/// `[discovery.service.NAME]`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ServiceSection {
    fallback: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    when_unreachable: Option<WhenUnreachable>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "write", deserialize_with = "read")]
    stale_max: Option<Duration>,
}

fn write<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    seawall_policy::duration::serialize(&duration.unwrap_or_default(), serializer)
}

fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    seawall_policy::duration::deserialize(deserializer).map(Some)
}

impl ServiceSection {
    fn options(&self) -> ServiceOptions {
        let mut options = ServiceOptions::default();
        (options.fallback, options.stale_max) = (self.fallback, self.stale_max);
        options.fail_closed = self.when_unreachable.map(|policy| policy == WhenUnreachable::FailClosed);
        options
    }
}

impl Default for Section {
    fn default() -> Section {
        let Config { registry, when_unreachable, stale_max, token_file, .. } = Config::default();
        let registry = registry.iter().map(SocketAddr::to_string).collect();
        let (fixed, fallback_registry, service) = Default::default();
        Section { registry, when_unreachable, stale_max, token_file, fixed, fallback_registry, service }
    }
}

impl Section {
    /// The section without its host names.
    #[must_use]
    pub fn config(&self) -> Config {
        self.convert(|address| address.parse().ok())
    }

    fn convert(&self, addr: impl Fn(&String) -> Option<SocketAddr>) -> Config {
        let list = |addresses: &Vec<String>| addresses.iter().filter_map(&addr).collect();
        Config {
            registry: list(&self.registry),
            when_unreachable: self.when_unreachable,
            stale_max: self.stale_max,
            token_file: self.token_file.clone(),
            fixed: self.fixed.iter().map(|(service, addresses)| (service.clone(), list(addresses))).collect(),
        }
    }

    /// Gives `node` the addresses. A registry on `own_host` comes first, so that the loss of another host does
    /// not disturb this one.
    pub fn apply(&self, node: &mut Node, own_host: &str) {
        let is_own = |address: &String| {
            address.rsplit_once(':').is_some_and(|(host, _)| host.trim_matches(['[', ']']) == own_host)
        };
        node.registries.clone_from(&self.registry);
        node.registries.rotate_left(self.registry.iter().position(is_own).unwrap_or(0));
        node.static_services.clone_from(&self.fixed);
        node.fallback_registries.clone_from(&self.fallback_registry);
        node.services =
            self.service.iter().map(|(name, section)| (name.clone(), section.options())).collect();
    }

    /// Validates the section. Returns one message per problem, each with a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        // Its rules count the addresses and do not look at them.
        let mut problems = self.convert(|_| Some(SocketAddr::from(([0; 4], 0)))).check();
        let fixed = self.fixed.iter().map(|(service, addresses)| (format!("static.{service}"), addresses));
        let registries = [
            ("registry".to_owned(), &self.registry),
            ("fallback_registry".to_owned(), &self.fallback_registry),
        ];
        for (key, addresses) in registries.into_iter().chain(fixed) {
            problems.extend(addresses.iter().filter(|address| !is_host_and_port(address)).map(|address| {
                format!("discovery.{key}: invalid address {address:?}; use \"HOST:PORT\" without a scheme")
            }));
        }
        if !self.fallback_registry.is_empty() && !self.service.values().any(|service| service.fallback) {
            problems.push(
                "discovery.fallback_registry: no service uses it; set discovery.service.NAME.fallback = true"
                    .into(),
            );
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_registry_comes_first_and_bad_addresses_are_named() {
        let mut section =
            Section { registry: ["a:1", "b:1", "c:1"].map(Into::into).into(), ..Section::default() };
        let mut node = Node::default();
        section.apply(&mut node, "b");
        assert_eq!(
            (node.registries, section.check()),
            (["b:1", "c:1", "a:1"].map(Into::into).into(), vec![])
        );
        section.fixed.insert("web".into(), vec!["web".into()]);
        assert!(section.check()[0].starts_with("discovery.static.web: invalid address \"web\""));
    }

    #[test]
    fn fallback_registries_need_a_service_that_uses_them() {
        let check = |service| {
            let section = serde_json::json!({"fallback_registry": ["far:1"], "service": {"web": service}});
            serde_json::from_value::<Section>(section).unwrap().check().len()
        };
        assert_eq!(check(serde_json::json!({"stale_max": "0s"})), 1);
        assert_eq!(check(serde_json::json!({"fallback": true})), 0);
    }
}

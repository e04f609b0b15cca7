//! The `[discovery]` section as an operator writes it, with host names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_net::node::Node;
use seawall_net::resolve::is_host_and_port;
use serde::{Deserialize, Serialize};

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
}

impl Default for Section {
    fn default() -> Section {
        let Config { registry, when_unreachable, stale_max, token_file, .. } = Config::default();
        let registry = registry.iter().map(SocketAddr::to_string).collect();
        Section { registry, when_unreachable, stale_max, token_file, fixed: BTreeMap::new() }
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
    }

    /// Validates the section. Returns one message per problem, each with a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        // Its rules count the addresses and do not look at them.
        let mut problems = self.convert(|_| Some(SocketAddr::from(([0; 4], 0)))).check();
        let fixed = self.fixed.iter().map(|(service, addresses)| (format!("static.{service}"), addresses));
        for (key, addresses) in [("registry".to_owned(), &self.registry)].into_iter().chain(fixed) {
            problems.extend(addresses.iter().filter(|address| !is_host_and_port(address)).map(|address| {
                format!("discovery.{key}: invalid address {address:?}; use \"HOST:PORT\" without a scheme")
            }));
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
}

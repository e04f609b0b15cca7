//! The `[registry.federation]` section.

use std::collections::BTreeMap;
use std::path::PathBuf;

use seawall_net::resolve::is_host_and_port;
use serde::{Deserialize, Serialize};

/// Every server follows every other datacenter.
const DATACENTERS_MAX: usize = 64;
/// A name is one DNS label.
const NAME_MAX: usize = 63;

/// The other datacenters, and how this one uses them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FederationConfig {
    /// File with the token for this server's own reads in other datacenters. Empty means no token.
    pub token_file: PathBuf,
    /// The datacenter whose ACL policies, roles and global tokens the others copy. Empty means that each has its own.
    pub primary_datacenter: String,
    /// Services whose DNS names fall back to another datacenter; `*` stands for all.
    pub dns_fallback: Vec<String>,
    /// Each datacenter's servers as `host:port`. The entry of the local datacenter is ignored.
    pub datacenters: BTreeMap<String, Vec<String>>,
}

impl FederationConfig {
    /// Returns every problem with its fix.
    pub(crate) fn check(&self, local: &str) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |is_ok: bool, key: &str, advice: &str| {
            problems.extend((!is_ok).then(|| format!("registry.federation.{key}: {advice}")));
        };
        let count = self.datacenters.len();
        require(
            count <= DATACENTERS_MAX,
            "datacenters",
            &format!("use at most {DATACENTERS_MAX} datacenters"),
        );
        require(
            self.dns_fallback.iter().all(|name| !name.is_empty()),
            "dns_fallback",
            "use service names or \"*\"",
        );
        let primary = &self.primary_datacenter;
        require(
            primary.is_empty() || primary == local || self.datacenters.contains_key(primary),
            "primary_datacenter",
            "use this datacenter's name, or one in registry.federation.datacenters",
        );
        for (name, servers) in &self.datacenters {
            let key = format!("datacenters.{name}");
            let is_label = (1..=NAME_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
            require(is_label, &key, &format!("use a name of 1 to {NAME_MAX} letters, digits, - and _"));
            let mut all = self.datacenters.keys().map(String::as_str).chain([local]);
            let is_distinct = all.all(|other| other == name || !other.eq_ignore_ascii_case(name));
            require(is_distinct, &key, "use names that differ in more than case");
            let are_valid = !servers.is_empty() && servers.iter().all(|server| is_host_and_port(server));
            require(are_valid, &key, "use \"HOST:PORT\" for each server's HTTP API, such as \"host-1:8500\"");
        }
        problems
    }

    pub(super) fn falls_back_in_dns(&self, service: &str) -> bool {
        // The zone's name servers are the instances of the registry's own service.
        !service.eq_ignore_ascii_case(crate::machine::model::OWN_SERVICE)
            && self.dns_fallback.iter().any(|name| name == "*" || name.eq_ignore_ascii_case(service))
    }

    /// Blocks.
    pub(super) fn read_token(&self) -> Result<Option<String>, String> {
        if self.token_file.as_os_str().is_empty() {
            return Ok(None);
        }
        let path = self.token_file.display();
        let text = std::fs::read_to_string(&self.token_file)
            .map_err(|error| format!("cannot read {path}: {error}"))?;
        match text.lines().map(str::trim).find(|line| !line.is_empty()) {
            Some(token) if token.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => {
                Ok(Some(token.to_owned()))
            }
            _ => Err(format!("{path} holds no token")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_accepts_the_local_entry_and_names_each_bad_one() {
        let problems = |name: &str, servers: &[&str]| {
            let datacenters = [(name.to_owned(), servers.iter().map(|&server| server.to_owned()).collect())];
            FederationConfig { datacenters: datacenters.into(), ..FederationConfig::default() }
                .check("dc1")
                .len()
        };
        assert_eq!(problems("dc1", &["a:1"]) + problems("eu-west_2", &["a:1", "[::1]:2"]), 0);
        for (name, servers) in
            [("DC1", &["a:1"][..]), ("a.b", &["a:1"]), ("dc2", &[]), ("dc2", &["http://a:1"])]
        {
            assert_eq!(problems(name, servers), 1, "{name} {servers:?}");
        }
    }
}

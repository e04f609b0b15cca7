//! The `[agent]` section.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use seawall_net::resolve::is_host_and_port;
use seawall_net::systems::AGENT;
use seawall_policy::size;
use serde::{Deserialize, Serialize};

use super::files::{self, Contents, FileError};
use crate::dns::DnsConfig;

/// Maximum length of a node or datacenter name, in bytes.
const NAME_MAX: usize = 255;
/// Consul's limits on `Meta`, less the pair that the agent adds: pairs, and bytes of a key and of a value.
const META_MAX: (usize, usize, usize) = (63, 128, 512);
const META_ADVICE: &str = "agent.node_meta: use at most 63 keys of 128 bytes, with values of 512";
/// Each may have a process running.
const SCRIPTS_MAX: usize = 256;
const HOST_NAME_FILES: [&str; 2] = ["/proc/sys/kernel/hostname", "/etc/hostname"];

/// The agent's servers, ports and identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The servers' HTTP ports, as `host:port`.
    pub servers: Vec<String>,
    /// File with the agent's own token; empty means `discovery.token_file`.
    pub token_file: PathBuf,
    pub listen: SocketAddr,
    /// Serve `listen` without TLS even with `[tls]`, which then applies only to the servers.
    pub plain_http: bool,
    /// Empty means the host name.
    pub node_name: String,
    pub node_meta: BTreeMap<String, String>,
    pub datacenter: String,
    /// Maximum total size of the responses that are kept for an outage of the servers.
    #[serde(with = "size")]
    pub cache_max: u64,
    /// Consul's configuration directory, or one such file; empty means none.
    pub config_dir: PathBuf,
    /// Whether checks in `config_dir` may run programs.
    pub script_checks: bool,
    /// The address that `config_dir` gives this machine. `up.advertise` takes precedence.
    #[serde(skip)]
    pub advertise: Option<IpAddr>,
    pub dns: DnsConfig,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            servers: Vec::new(),
            token_file: PathBuf::new(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, AGENT.port)),
            plain_http: false,
            node_name: String::new(),
            node_meta: BTreeMap::new(),
            datacenter: "dc1".into(),
            cache_max: 64 << 20,
            config_dir: PathBuf::new(),
            script_checks: false,
            advertise: None,
            dns: DnsConfig::default(),
        }
    }
}

impl Config {
    /// Validates the section. Returns every problem with its fix; empty if valid.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let rules = [
            (
                !self.servers.is_empty() && self.servers.iter().all(|server| is_host_and_port(server)),
                "agent.servers: use \"HOST:PORT\" for each registry server, such as [\"host-1:8500\"]",
            ),
            (
                !self.servers.iter().any(|server| self.is_own_port(server)),
                "agent.servers: use the servers' addresses, not agent.listen",
            ),
            (
                !self.plain_http || self.listen.ip().is_loopback(),
                "agent.plain_http: use it only with a loopback address in agent.listen",
            ),
            (self.node_name.len() <= NAME_MAX, "agent.node_name: use at most 255 bytes"),
            (fits_meta(&self.node_meta), META_ADVICE),
            (
                (1..=NAME_MAX).contains(&self.datacenter.len()),
                "agent.datacenter: use 1 to 255 bytes, like \"dc1\"",
            ),
        ];
        let dns = self.dns.check().into_iter().map(|problem| problem.replacen("registry.", "agent.", 1));
        rules.into_iter().filter(|(ok, _)| !ok).map(|(_, message)| message.to_owned()).chain(dns).collect()
    }

    /// Takes the keys that have their default value from `config_dir`, unless [`Config::check_files`] fails to read it. Blocks.
    pub fn fill_from_files(&mut self) {
        if let Ok(contents) = self.read_files() {
            contents.settings.fill(self);
        }
    }

    /// Validates `config_dir`, and returns what has no effect in it. Blocks.
    ///
    /// # Errors
    /// The first fault.
    pub fn check_files(&self, has_tls: bool) -> Result<Vec<String>, FileError> {
        let contents = self.read_files()?;
        self.check_contents(&contents)?;
        self.check_tls(&contents, has_tls)?;
        Ok(contents.warnings)
    }

    pub(super) fn has_files(&self) -> bool {
        !self.config_dir.as_os_str().is_empty()
    }

    /// Blocks.
    pub(super) fn read_files(&self) -> Result<Contents, FileError> {
        if !self.has_files() {
            return Ok(Contents::default());
        }
        files::read(std::slice::from_ref(&self.config_dir))
    }

    pub(super) fn check_contents(&self, contents: &Contents) -> Result<(), FileError> {
        if !fits_meta(&self.node_meta_with(contents)) && !contents.settings.node_meta.is_empty() {
            return Err(FileError::invalid(&self.config_dir, META_ADVICE.to_owned()));
        }

        let allowed = if self.script_checks { SCRIPTS_MAX } else { 0 };
        let Some(excess) = contents.checks.iter().filter(|check| check.is_script()).nth(allowed) else {
            return Ok(());
        };
        let reason = if self.script_checks {
            format!("at most {SCRIPTS_MAX} checks may run a script")
        } else {
            "scripts are disabled; start the agent with `enable_local_script_checks` or agent.script_checks"
                .to_owned()
        };
        Err(FileError::invalid(&excess.file, format!("check {:?}: {reason}", excess.spec.id)))
    }

    /// Refuses files that demand TLS, unless the process has `[tls]`.
    pub(super) fn check_tls(&self, contents: &Contents, has_tls: bool) -> Result<(), FileError> {
        let demands = &contents.settings.tls_demands;
        if has_tls || demands.is_empty() {
            return Ok(());
        }

        let keys: Vec<_> = demands.iter().map(|key| format!("`{key}`")).collect();
        let message = format!(
            "the files demand TLS, but tokens would reach the servers unencrypted; set tls.cert_file, tls.key_file \
             and tls.ca_file in seawall.toml and start the agent again, or remove {}",
            keys.join(", ")
        );
        Err(FileError::invalid(&self.config_dir, message))
    }

    pub(super) fn node_meta_with(&self, contents: &Contents) -> BTreeMap<String, String> {
        let mut meta = contents.settings.node_meta.clone();
        meta.extend(self.node_meta.clone());
        meta
    }

    fn is_own_port(&self, server: &str) -> bool {
        let is_own =
            |ip: IpAddr| ip == self.listen.ip() || (ip.is_loopback() && self.listen.ip().is_unspecified());
        let server = server.replace("localhost:", "127.0.0.1:").parse::<SocketAddr>();
        server.is_ok_and(|server| server.port() == self.listen.port() && is_own(server.ip()))
    }

    /// The node's name. Blocks.
    pub(super) fn resolve_node_name(&self) -> Result<String, String> {
        let host_names = HOST_NAME_FILES.iter().filter_map(|file| std::fs::read_to_string(file).ok());
        let mut names =
            [self.node_name.clone()].into_iter().chain(host_names.map(|name| name.trim().to_owned()));
        names
            .find(|name| !name.is_empty())
            .ok_or_else(|| "agent.node_name: set it; the host name is unknown".into())
    }

    /// The first line of `token_file`, if that is set. Blocks.
    pub(super) fn read_token(&self) -> Result<Option<String>, String> {
        if self.token_file.as_os_str().is_empty() {
            return Ok(None);
        }
        let file = self.token_file.display();
        let text = std::fs::read_to_string(&self.token_file)
            .map_err(|error| format!("agent.token_file: cannot read {file}: {error}"))?;
        let token = text.lines().map(str::trim).find(|line| !line.is_empty());
        token
            .map(|token| Some(token.to_owned()))
            .ok_or_else(|| format!("agent.token_file: {file} contains no token"))
    }
}

fn fits_meta(meta: &BTreeMap<String, String>) -> bool {
    let (pairs_max, key_max, value_max) = META_MAX;
    meta.len() <= pairs_max
        && meta.iter().all(|(key, value)| key.len() <= key_max && value.len() <= value_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_required_and_are_not_the_agent() {
        for (servers, problems) in
            [(&[][..], 1), (&["host"], 1), (&["localhost:8500"], 1), (&["127.0.0.1:8501", "host:8500"], 0)]
        {
            let servers = servers.iter().map(ToString::to_string).collect();
            let config = Config { servers, ..Config::default() };
            assert_eq!(config.check().len(), problems, "{config:?}");
        }
    }
}

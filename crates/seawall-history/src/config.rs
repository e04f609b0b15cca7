//! The `[chat.history]` section.

use std::path::{Path, PathBuf};
use std::time::Duration;

use seawall_net::host::chain;
use seawall_net::tls::ClientOptions;
use seawall_policy::duration;
use serde::{Deserialize, Serialize};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
/// Cassandra's limit.
const KEYSPACE_LEN_MAX: usize = 48;

/// Settings of the history tier. It is off while `nodes` is empty.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Contact points, as `HOST` or `HOST:PORT`. They name the other nodes.
    pub nodes: Vec<String>,
    pub keyspace: String,
    /// The local datacenter. Required if the cluster has several.
    pub datacenter: String,
    /// Replicas in each datacenter, if the keyspace does not exist yet.
    pub replication_factor: u32,
    pub username: String,
    pub password_file: PathBuf,
    pub tls: bool,
    /// Empty means the system's roots.
    pub ca_file: PathBuf,
    /// A client certificate, with `key_file`.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// The age at which a message leaves SQL.
    #[serde(with = "duration")]
    pub move_after: Duration,
    /// Whether all messages return to SQL.
    pub move_back: bool,
    /// How long a segment outlives its index row, which a failover or a restore can bring back.
    #[serde(with = "duration")]
    pub keep_unused: Duration,
    /// Timeout of one attempt at a query.
    #[serde(with = "duration")]
    pub timeout: Duration,
    /// Size of each process's cache of segments.
    pub cache_bytes: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            nodes: Vec::new(),
            keyspace: "seawall".to_owned(),
            datacenter: String::new(),
            replication_factor: 3,
            username: String::new(),
            password_file: PathBuf::new(),
            tls: false,
            ca_file: PathBuf::new(),
            cert_file: PathBuf::new(),
            key_file: PathBuf::new(),
            move_after: 90 * DAY,
            move_back: false,
            keep_unused: 7 * DAY,
            timeout: 2 * SECOND,
            cache_bytes: 32 << 20,
        }
    }
}

impl Config {
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Returns every invalid setting with its fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let periods = SECOND..=36_500 * DAY;
        let timeouts = SECOND / 10..=60 * SECOND;
        let has_tls_files = is_set(&self.ca_file) || is_set(&self.cert_file);

        let rules = [
            (self.nodes.iter().all(|node| is_address(node)), "nodes: write each as HOST or HOST:PORT"),
            (
                is_keyspace(&self.keyspace),
                "keyspace: use up to 48 lowercase letters, digits and underscores, starting with a letter",
            ),
            (
                self.replication_factor >= 1,
                "replication_factor: use 1 or more; 3 survives the loss of a node",
            ),
            (
                self.username.is_empty() != is_set(&self.password_file),
                "username: set both username and password_file, or neither",
            ),
            (self.tls || !has_tls_files, "tls: set it to true, or remove ca_file, cert_file and key_file"),
            (
                is_set(&self.cert_file) == is_set(&self.key_file),
                "cert_file: set both cert_file and key_file, or neither",
            ),
            (periods.contains(&self.move_after), "move_after: use 1s to 36500d, such as \"90d\""),
            (self.is_enabled() || !self.move_back, "move_back: set nodes too, or remove both"),
            (periods.contains(&self.keep_unused), "keep_unused: use 1s to 36500d, such as \"7d\""),
            (timeouts.contains(&self.timeout), "timeout: use 100ms to 1m, such as \"2s\""),
        ];
        rules
            .iter()
            .filter(|(is_met, _)| !is_met)
            .map(|(_, advice)| format!("chat.history.{advice}"))
            .collect()
    }

    /// Reads the files that the settings name, and returns what is wrong with them.
    #[must_use]
    pub fn check_files(&self) -> Option<String> {
        if !self.is_enabled() {
            return None;
        }
        crate::connection::session_builder(self).err().map(|error| chain(&error))
    }

    pub(crate) fn tls_options(&self) -> ClientOptions {
        ClientOptions {
            ca_file: is_set(&self.ca_file).then(|| self.ca_file.clone()),
            identity: is_set(&self.cert_file).then(|| (self.cert_file.clone(), self.key_file.clone())),
            ..ClientOptions::default()
        }
    }
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

fn is_address(node: &str) -> bool {
    if node.parse::<std::net::SocketAddr>().is_ok() || node.parse::<std::net::IpAddr>().is_ok() {
        return true;
    }
    let (host, port) = node.split_once(':').unwrap_or((node, "9042"));
    !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && port.parse::<u16>().is_ok()
}

/// The name becomes part of every statement.
fn is_keyspace(name: &str) -> bool {
    name.len() <= KEYSPACE_LEN_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn check_names_the_invalid_key() {
        for (section, expected) in [
            (json!({}), None),
            (json!({"nodes": ["db-1.example.org", "10.0.0.1:9142", "[::1]:9042", "::1"]}), None),
            (json!({"nodes": ["cql://a"]}), Some("nodes")),
            (json!({"nodes": ["a,b"]}), Some("nodes")),
            (json!({"nodes": [""]}), Some("nodes")),
            (json!({"keyspace": "a\"b"}), Some("keyspace")),
            (json!({"keyspace": ""}), Some("keyspace")),
            (json!({"replication_factor": 0}), Some("replication_factor")),
            (json!({"username": "chat"}), Some("username")),
            (json!({"ca_file": "ca.pem"}), Some("tls")),
            (json!({"tls": true, "key_file": "key.pem"}), Some("cert_file")),
            (json!({"move_after": "10ms"}), Some("move_after")),
            (json!({"move_back": true}), Some("move_back")),
            (json!({"keep_unused": "10ms"}), Some("keep_unused")),
            (json!({"timeout": "1ms"}), Some("timeout")),
        ] {
            let problems = Config::deserialize(&section).unwrap().check();
            let keys: Vec<_> = problems.iter().filter_map(|text| text.split(['.', ':']).nth(2)).collect();
            assert_eq!(keys, Vec::from_iter(expected), "{section}");
        }
    }
}

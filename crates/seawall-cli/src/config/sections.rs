//! The sections `[up]`, `[log]` and `[store]`, which belong to no system.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use seawall_store::installation::{InstallationId, InvalidId};
use serde::{Deserialize, Deserializer, Serialize};

use super::paths::RelativeTo;
use super::store_regions::Lag;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Up {
    /// The host name or IP address at which other machines reach this one.
    pub(crate) advertise: String,
    /// The installation id that a new data directory takes; empty for a random one.
    pub(crate) installation: String,
    /// Where the relative paths in the configuration file start.
    pub(crate) paths_relative_to: RelativeTo,
    /// Worker threads in each system's runtime; 0 means one per core. A RESP port gets the same number again.
    pub(crate) workers: usize,
    /// Time allowed for in-flight work to finish after SIGTERM.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) drain: Duration,
    /// Time allowed for a successor to become ready after SIGUSR2.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) upgrade_timeout: Duration,
    /// Time allowed for open connections to finish once a successor serves. Nothing waits for the old process,
    /// so this can be long enough for downloads and WebSockets.
    #[serde(with = "seawall_policy::duration")]
    pub(crate) upgrade_drain: Duration,
}

impl Up {
    pub(crate) fn installation_id(&self) -> Result<Option<InstallationId>, InvalidId> {
        (!self.installation.is_empty()).then(|| self.installation.parse()).transpose()
    }
}

impl Default for Up {
    fn default() -> Up {
        Up {
            advertise: String::new(),
            installation: String::new(),
            paths_relative_to: RelativeTo::WorkingDirectory,
            workers: 0,
            drain: Duration::from_secs(10),
            upgrade_timeout: Duration::from_secs(30),
            upgrade_drain: Duration::from_secs(3600),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Log {
    /// `text` or `json`, on standard error.
    pub(crate) format: LogFormat,
    /// `error`, `warn`, `info`, `debug`, `trace`, or a filter such as `info,seawall_links=debug`.
    pub(crate) level: String,
}

impl Default for Log {
    fn default() -> Log {
        Log { format: LogFormat::Text, level: "info".into() }
    }
}

/// Log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable.
    Text,
    /// For log collectors.
    Json,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Store {
    /// One or more PostgreSQL URLs. If empty, data is stored in files in the data directory.
    #[serde(deserialize_with = "one_or_more")]
    pub(crate) url: Vec<String>,
    /// File containing the password, shared by all of the databases.
    pub(crate) password_file: PathBuf,
    /// The most connections that this process opens to each database.
    pub(crate) connections_max: usize,
    /// This process's region; empty without regions.
    pub(crate) region: String,
    /// For each URL, the region that has its primary unless it has failed over.
    pub(crate) homes: Vec<String>,
    /// For each URL, its weight when shards are created.
    pub(crate) shares: Vec<u32>,
    /// The database hosts of each region.
    pub(crate) regions: BTreeMap<String, Vec<String>>,
    pub(crate) lag: Lag,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            url: Vec::new(),
            password_file: PathBuf::new(),
            connections_max: seawall_store::limits::CONNECTIONS_DEFAULT,
            region: String::new(),
            homes: Vec::new(),
            shares: Vec::new(),
            regions: BTreeMap::new(),
            lag: Lag::default(),
        }
    }
}

impl Store {
    pub(super) fn check_connections_max(&self) -> Option<String> {
        let min = seawall_store::limits::CONNECTIONS_MIN;
        let problem = format!("store.connections_max: use {min} or more; 10 or more to run all systems");
        (self.connections_max < min).then_some(problem)
    }

    /// Parses the configured URLs.
    pub(super) fn databases(&self, password: Option<&str>) -> Result<Vec<seawall_store::Server>, String> {
        let parse = |(index, url): (usize, &String)| {
            let server =
                seawall_store::Server::parse(url, password).map_err(|error| format!("store.url: {error}"))?;
            self.place(server, index)
        };
        self.url.iter().enumerate().map(parse).collect()
    }
}

/// Deserializes a list of strings or a single string. An empty string gives an empty list.
pub(super) fn one_or_more<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum OneOrMore {
        One(String),
        More(Vec<String>),
    }
    Ok(match OneOrMore::deserialize(deserializer)? {
        OneOrMore::One(text) if text.is_empty() => Vec::new(),
        OneOrMore::One(text) => vec![text],
        OneOrMore::More(texts) => texts,
    })
}

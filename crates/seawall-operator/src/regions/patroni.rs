//! A Patroni cluster as its keys in the registry show it, and the changes that the operator makes to them.
//!
//! The operator never calls Patroni. A key can be changed while the cluster is unreachable, and is the first thing
//! that a returning member reads.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::topology::{Cluster, Dcs};

pub(super) const CONFIG: &str = "config";
/// The part of the configuration that makes a cluster follow another, and keeps it from having a primary.
pub(super) const STANDBY: &str = "standby_cluster";

/// By the key's name below the cluster's prefix: its text, and the index of its last change.
pub(super) type Keys = BTreeMap<String, (String, u64)>;

#[derive(Debug, Clone, Default)]
pub(super) struct ClusterState {
    keys: Keys,
    /// `null` before the cluster is created.
    pub(super) config: Value,
    /// The holder of the leader key.
    pub(super) leader: Option<String>,
    /// The members whose sessions are alive, by host.
    pub(super) servers: BTreeMap<String, Server>,
    /// The last primary, in synchronous mode.
    pub(super) sync_leader: Option<String>,
    pub(super) sync_standbys: Vec<String>,
    /// The member that was asked for as the leader.
    pub(super) candidate: Option<String>,
    /// The WAL position that the leader last published.
    pub(super) position: u64,
    /// That of the cluster's last primary.
    pub(super) timeline: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Server {
    pub(super) role: String,
    pub(super) state: String,
    pub(super) timeline: u64,
    /// Of the WAL that it has written or received.
    pub(super) position: u64,
}

/// A compare-and-set of one key.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Write {
    pub(super) dcs: Dcs,
    pub(super) key: String,
    pub(super) index: u64,
    /// `None` deletes the key.
    pub(super) value: Option<Value>,
    /// For the log.
    pub(super) purpose: &'static str,
}

impl Server {
    pub(super) fn is_running(&self) -> bool {
        self.state == "running" && self.position > 0
    }

    /// Patroni 4 says `primary`.
    pub(super) fn is_primary(&self) -> bool {
        matches!(self.role.as_str(), "master" | "primary" | "promoted")
    }

    pub(super) fn is_standby_leader(&self) -> bool {
        self.role == "standby_leader"
    }
}

impl ClusterState {
    pub(super) fn parse(keys: Keys) -> ClusterState {
        let decode = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
        let json = |name: &str| keys.get(name).map_or(Value::Null, |(text, _)| decode(text));
        let server = |(name, (text, _)): (&String, &(String, u64))| {
            let (host, member) = (name.strip_prefix("members/")?, decode(text));
            let word = |field: &str| member[field].as_str().unwrap_or("unknown").to_owned();
            let number = |field: &str| member[field].as_u64().unwrap_or(0);
            let (timeline, position) = (number("timeline"), number("xlog_location"));
            Some((host.to_owned(), Server { role: word("role"), state: word("state"), timeline, position }))
        };
        let (sync, history) = (json("sync"), json("history"));
        let standbys = sync["sync_standby"].as_str().into_iter().flat_map(|names| names.split(','));
        ClusterState {
            config: json(CONFIG),
            leader: keys.get("leader").map(|(host, _)| host.clone()),
            servers: keys.iter().filter_map(server).collect(),
            sync_leader: sync["leader"].as_str().map(str::to_owned),
            sync_standbys: standbys.map(|name| name.trim().to_owned()).collect(),
            candidate: json("failover")["member"].as_str().map(str::to_owned),
            position: json("status")["optime"].as_u64().unwrap_or(0),
            timeline: history
                .as_array()
                .and_then(|ended| ended.last()?[0].as_u64())
                .unwrap_or(0)
                .saturating_add(1),
            keys,
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.keys.get(name).is_some_and(|(text, _)| !text.is_empty())
    }

    /// By Patroni's own rule.
    pub(super) fn is_standby(&self) -> bool {
        let is_set = |value: &Value| value.as_str().map_or(value.as_u64() > Some(0), |text| !text.is_empty());
        ["host", "port", "restore_command"].iter().any(|field| is_set(&self.config[STANDBY][field]))
    }

    /// Whether its configuration allows a primary.
    pub(super) fn is_open(&self) -> bool {
        self.has(CONFIG) && !self.is_standby()
    }

    /// Whether Patroni is set to ignore the leader key: a primary may then outlive it.
    pub(super) fn ignores_lease(&self) -> bool {
        self.is_paused() || self.is_on("failsafe_mode")
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_on("pause")
    }

    pub(super) fn is_on(&self, setting: &str) -> bool {
        is_on(&self.config[setting])
    }

    /// The holder of the leader key, if its server runs.
    pub(super) fn running_leader(&self) -> Option<(&str, &Server)> {
        let host = self.leader.as_deref()?;
        self.servers.get(host).filter(|server| server.is_running()).map(|server| (host, server))
    }

    pub(super) fn primary(&self) -> Option<(&str, &Server)> {
        self.running_leader().filter(|(_, server)| server.is_primary())
    }

    /// Whether no member holds the leader key as a primary, or is on its way to become one. In a standby cluster this
    /// lasts: a member reads the configuration again after it has taken the key.
    pub(super) fn is_demoted(&self) -> bool {
        self.leader.as_ref().is_none_or(|host| self.servers.get(host).is_some_and(Server::is_standby_leader))
    }

    pub(super) fn write(
        &self,
        cluster: &Cluster,
        name: &str,
        value: Option<Value>,
        purpose: &'static str,
    ) -> Write {
        let index = self.keys.get(name).map_or(0, |(_, index)| *index);
        Write { dcs: cluster.dcs.clone(), key: cluster.key(name), index, value, purpose }
    }

    /// Sets keys of the configuration, or removes those that are `null`. `None` if that changes nothing.
    pub(super) fn configure(
        &self,
        cluster: &Cluster,
        changes: Value,
        purpose: &'static str,
    ) -> Option<Write> {
        let mut config = self.config.as_object().cloned().unwrap_or_default();
        for (key, value) in changes.as_object()? {
            match value {
                Value::Null => config.remove(key),
                value => config.insert(key.clone(), value.clone()),
            };
        }
        let config = Value::Object(config);
        (config != self.config).then(|| self.write(cluster, CONFIG, Some(config), purpose))
    }

    /// Asks for `member` as the leader. With a leader this is a switchover, which Patroni does without loss.
    pub(super) fn request_leader(&self, cluster: &Cluster, member: &str) -> Option<Write> {
        let request = json!({ "leader": self.leader, "member": member });
        // Patroni leaves `{}` after a request, and one for a member that was lost can stay for good.
        let is_pending = self.candidate.as_ref().is_some_and(|host| self.servers.contains_key(host));
        (!is_pending).then(|| self.write(cluster, "failover", Some(request), "change the leader"))
    }
}

/// Whether Patroni reads `value` as true.
pub(crate) fn is_on(value: &Value) -> bool {
    *value == true
        || *value == 1
        || value.as_str().is_some_and(|text| ["on", "true", "yes", "1"].contains(&text))
}

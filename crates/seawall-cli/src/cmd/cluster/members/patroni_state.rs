//! Prepares a running Patroni cluster for a change of members, through its keys in the registry.

use seawall_cluster::registry::{KeyPath, KeyValue};
use seawall_deploy::regions;
use seawall_operator::regions::topology::Cluster;
use serde_json::{Value, json};

use super::membership::Membership;
use super::registry::{Registry, repeat_until};
use crate::cmd::cluster::switchover::{self, Member, Patroni, Role};
use crate::exit::Failure;

/// Where the operator keeps `synchronous_node_count` during a region's switchover, to put it back afterwards.
const SAVED_COUNT: &str = "seawall_synchronous_node_count";

pub(super) struct PatroniState<'a> {
    /// With the members that it has after the change.
    cluster: &'a Cluster,
    keys: Vec<KeyValue>,
}

impl<'a> PatroniState<'a> {
    pub(super) fn read(registry: &Registry, cluster: &'a Cluster) -> Result<PatroniState<'a>, Failure> {
        Ok(PatroniState { cluster, keys: registry.keys(&cluster.key(""))? })
    }

    fn key(&self, name: &str) -> Option<&KeyValue> {
        self.keys.iter().find(|entry| entry.key == self.cluster.key(name) && !entry.value.is_empty())
    }

    fn json(&self, name: &str) -> Value {
        self.key(name).and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default()
    }

    fn leader(&self) -> Option<&str> {
        str::from_utf8(&self.key("leader")?.value).ok()
    }

    pub(super) fn has_member(&self, host: &str) -> bool {
        self.key(&format!("members/{host}")).is_some()
    }

    fn is_running(&self, host: &str) -> bool {
        self.json(&format!("members/{host}"))["state"] == "running"
    }

    fn remaining(&self) -> impl Iterator<Item = &str> {
        self.cluster.members.iter().map(|member| member.host.as_str()).filter(|host| self.is_running(host))
    }

    /// Patroni leaves `{}` behind when it has handled a request.
    fn is_switching_over(&self) -> bool {
        self.json("failover").as_object().is_some_and(|request| !request.is_empty())
    }

    /// False for a standby cluster, and for one that has not been created yet.
    fn takes_writes(&self) -> bool {
        self.key("initialize").is_some() && !self.json("config")["standby_cluster"].is_object()
    }

    /// Refuses to lose a server that the database needs.
    pub(super) fn check_departure(&self, host: &str) -> Result<(), Failure> {
        let needed = if self.takes_writes() && self.cluster.is_strict() { 2 } else { 1 };
        let remaining = self.remaining().count();
        let problem = if self.takes_writes() && self.leader().is_none() {
            format!("has no primary, and {host} may have commits that the others lack")
        } else if self.is_running(host) && remaining < needed {
            format!("needs {needed} running besides {host}, and has {remaining}")
        } else if self.json("config")["pause"] == true {
            "is paused".to_owned()
        } else {
            return Ok(());
        };
        let scope = &self.cluster.scope;
        Err(Failure::Failed(format!("the Patroni cluster {scope} {problem}; see `patronictl list`")))
    }

    fn role(&self, host: &str) -> Role {
        // A server holds the leader key a moment before it is promoted.
        let is_promoted =
            matches!(self.json(&format!("members/{host}"))["role"].as_str(), Some("master" | "primary"));
        let sync = self.json("sync");
        if is_promoted && self.leader() == Some(host) {
            Role::Primary
        } else if sync["sync_standby"].as_str().unwrap_or_default().split(',').any(|name| name.trim() == host)
        {
            Role::SynchronousStandby
        } else {
            Role::Standby
        }
    }
}

/// Reaches Patroni through its keys.
struct PatroniKeys<'a> {
    registry: &'a Registry,
    cluster: &'a Cluster,
    departing: &'a str,
}

impl Patroni for PatroniKeys<'_> {
    fn members(&self) -> Result<Vec<Member>, Failure> {
        let state = PatroniState::read(self.registry, self.cluster)?;
        let running = state.remaining().chain(state.is_running(self.departing).then_some(self.departing));
        Ok(running.map(|host| Member { name: host.to_owned(), role: state.role(host) }).collect())
    }

    fn request(&self, successor: &str) -> Result<(), Failure> {
        let state = PatroniState::read(self.registry, self.cluster)?;
        if state.leader() == Some(self.departing) && !state.is_switching_over() {
            println!("Moving the primary of {} to {successor}.", self.cluster.scope);
            let request = json!({ "leader": self.departing, "member": successor });
            self.registry.put_key(&self.cluster.key("failover"), request.to_string())?;
        }
        Ok(())
    }
}

/// Returns once another server than `host`, which is in `region`, is the primary.
pub(super) fn move_primary(
    registry: &Registry,
    cluster: &Cluster,
    host: &str,
    region: &str,
) -> Result<(), Failure> {
    if !PatroniState::read(registry, cluster)?.takes_writes() {
        return Ok(());
    }
    let mut members = Vec::from_iter(&cluster.members);
    members.sort_by_key(|member| member.region != region);
    let allowed = Vec::from_iter(members.iter().map(|member| member.host.as_str()));
    switchover::run(&PatroniKeys { registry, cluster, departing: host }, host, &allowed)
}

/// Adapts synchronous replication to the new members of `cluster`, so that a commit still reaches another region.
pub(super) fn resize(registry: &Registry, old: &Membership, cluster: &Cluster) -> Result<(), Failure> {
    let settings = regions::synchronous_settings(cluster);
    let differs =
        |old: &Cluster| old.scope == cluster.scope && regions::synchronous_settings(old) != settings;
    if !old.patroni_clusters(&registry.dcs).iter().any(differs) {
        return Ok(());
    }

    repeat_until(&format!("{} has its new number of synchronous standbys", cluster.scope), || {
        let state = PatroniState::read(registry, cluster)?;
        let Some(stored) = state.key("config") else { return Ok(true) };
        let Value::Object(mut config) = state.json("config") else { return Ok(false) };
        if config.contains_key(SAVED_COUNT) {
            return Err(Failure::Failed("a region's switchover is in progress".into()));
        }

        config.extend(settings.clone().map(|(key, value)| (key.to_owned(), value)));
        let request = KeyPath::new(&stored.key).put(Value::Object(config).to_string());
        registry.write(&request.cas(stored.modify_index))
    })
}

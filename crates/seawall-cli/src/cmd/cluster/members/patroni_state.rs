//! Prepares a running Patroni cluster for a change of members, through its keys in the registry.

#[cfg(test)]
mod tests;

use seawall_cluster::registry::{KeyPath, KeyValue, Request};
use seawall_deploy::regions;
use seawall_operator::regions::topology::Cluster;
use serde_json::{Value, json};

use super::membership::Membership;
use super::registry::{Registry, repeat_until};
use crate::cmd::cluster::switchover::{self, Member, Patroni, Role};
use crate::exit::Failure;

/// Where the operator keeps `synchronous_node_count` during a region's switchover, to put it back afterwards.
const SAVED_COUNT: &str = "seawall_synchronous_node_count";
/// A field that is added to a member's key. Patroni ignores it, and drops it in its next loop.
const PROBE: &str = "seawall_probe";

/// What the keys show of the primary since an earlier read.
enum Liveness {
    Confirmed,
    /// An idle primary changes no key. After this write, a live one does.
    NeedsProbe(Request),
    Unknown,
}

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

    /// Refuses while `host` may be the only running server with every acknowledged commit. Only a live primary changes `sync`.
    fn check_released(&self, host: &str) -> Result<(), Failure> {
        let is_named = self.is_synchronous(host) || self.json("sync")["leader"] == host;
        // In a standby cluster, the key is left from its last primary.
        if !is_named || !self.takes_writes() {
            return Ok(());
        }

        let advice = if self.is_running(host) && self.leader().is_some_and(|leader| leader != host) {
            format!("stop Patroni on {host}, or switch the machine off")
        } else {
            format!(
                "it may have commits that the others lack, so keep its data; if `patronictl list` shows no primary, \
                 start the former one, or start seawall-relay and Patroni on {host}"
            )
        };
        let scope = &self.cluster.scope;
        Err(Failure::Failed(format!("the Patroni cluster {scope} still relies on {host}; {advice}")))
    }

    fn is_synchronous(&self, host: &str) -> bool {
        let sync = self.json("sync");
        sync["sync_standby"].as_str().unwrap_or_default().split(',').any(|name| name.trim() == host)
    }

    /// The registry's index of the last change of any key.
    fn index(&self) -> u64 {
        self.keys.iter().map(|entry| entry.modify_index).max().unwrap_or(0)
    }

    /// Whether a running primary has written its member's key after the index `since`.
    fn liveness(&self, since: u64) -> Liveness {
        let Some(leader) = self.leader() else { return Liveness::Unknown };
        let name = format!("members/{leader}");
        let Some(entry) = self.key(&name) else { return Liveness::Unknown };
        let mut member = self.json(&name);
        if !self.is_running(leader) || self.role(leader) != Role::Primary || member[PROBE] == true {
            return Liveness::Unknown;
        }
        if entry.modify_index > since {
            return Liveness::Confirmed;
        }

        // The key keeps its session, and the compare-and-set does not bring an expired key back.
        member[PROBE] = Value::Bool(true);
        Liveness::NeedsProbe(KeyPath::new(&entry.key).put(member.to_string()).cas(entry.modify_index))
    }

    fn role(&self, host: &str) -> Role {
        // A server holds the leader key a moment before it is promoted.
        let is_promoted =
            matches!(self.json(&format!("members/{host}"))["role"].as_str(), Some("master" | "primary"));
        if is_promoted && self.leader() == Some(host) {
            Role::Primary
        } else if self.is_synchronous(host) {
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

/// Waits for a sign of life from the primary, and then checks the departure of `host` again.
///
/// A dead primary's keys look like a live one's until its lease ends. Stopping the synchronous standby in that time would
/// leave no server to promote.
pub(super) fn confirm_primary(registry: &Registry, cluster: &Cluster, host: &str) -> Result<(), Failure> {
    let first = PatroniState::read(registry, cluster)?;
    if !first.takes_writes() {
        return Ok(());
    }

    let goal = format!("the primary of {} responds; see `patronictl list`, and start it", cluster.scope);
    repeat_until(&goal, || match PatroniState::read(registry, cluster)?.liveness(first.index()) {
        Liveness::Confirmed => Ok(true),
        Liveness::NeedsProbe(request) => registry.write(&request).map(|_| false),
        Liveness::Unknown => Ok(false),
    })?;
    PatroniState::read(registry, cluster)?.check_departure(host)
}

/// Returns once the key `sync` no longer names `host`.
pub(super) fn wait_for_release(registry: &Registry, cluster: &Cluster, host: &str) -> Result<(), Failure> {
    repeat_until(&format!("the database can do without {host}"), || {
        PatroniState::read(registry, cluster)?.check_released(host).map(|()| true)
    })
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

//! The steps as they apply to one database.

use std::time::Duration;

use serde_json::json;

use super::{Outcome, Stop, verify};
use crate::regions::decide::fence;
use crate::regions::decide::maintain::SAVED_COUNT;
use crate::regions::observation::Observation;
use crate::regions::patroni::{ClusterState, Server, Write};
use crate::regions::record::{Mode, Move, Operation, Record, StepName};
use crate::regions::topology::{Cluster, Database};

/// One WAL segment. A standby that is this close takes over after a short pause.
const FOLLOWING_BYTES_MAX: u64 = 16 << 20;
/// How long a failover that may lose writes waits for WAL that the former home still offers.
const SALVAGE_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Moving<'a> {
    seen: &'a Observation,
    record: &'a Record,
    operation: &'a Operation,
    change: &'a Move,
    database: &'a Database,
    old: &'a Cluster,
    new: &'a Cluster,
    new_state: &'a ClusterState,
}

impl<'a> Moving<'a> {
    pub(super) fn new(
        seen: &'a Observation,
        record: &'a Record,
        operation: &'a Operation,
        change: &'a Move,
    ) -> Result<Moving<'a>, Stop> {
        let find = |found: &'a Database| {
            Some((found, found.cluster_of(&change.from)?, found.cluster_of(&change.to)?))
        };
        let found = seen.database(&change.database).and_then(find);
        let (database, old, new) = found.ok_or_else(|| Stop::Fail("regions.toml has changed".to_owned()))?;
        let new_state =
            seen.state(new).ok_or_else(|| format!("the registry of {} cannot be read", new.scope))?;
        Ok(Moving { seen, record, operation, change, database, old, new, new_state })
    }

    pub(super) fn run(&self, step: StepName, writes: &mut Vec<Write>) -> Outcome {
        // A failback may be requested before its region's Patroni has started.
        if step != StepName::Prepare && self.new_state.servers.is_empty() {
            return Err(Stop::Fail(format!("{} is lost", self.new.scope)));
        }
        let detail = match step {
            StepName::Prepare => self.prepare(),
            StepName::Fence => self.fence(writes),
            StepName::Promote => self.promote(writes),
            StepName::Invalidate => self.invalidate(),
            StepName::Verify => self.verify(),
            _ => self.restore_replication(),
        };
        Ok(format!("{}: {}", self.database.name, detail?))
    }

    fn prepare(&self) -> Outcome {
        let Move { to, position, .. } = self.change;
        if self.seen.state(self.old).is_some_and(|old| old.servers.is_empty()) {
            return Err(Stop::Fail(format!("{} is lost", self.old.scope)));
        }
        check_following(self.seen, self.record, self.database, to)?;
        let running = self.new_state.servers.values().filter(|server| server.is_running()).count();
        if self.seen.best_server(self.new, to).is_none_or(|(_, server)| server.position < *position) {
            return Err(format!("the standby in {to} has not caught up").into());
        }
        if self.new_state.running_leader().is_none() || self.new_state.is_paused() {
            return Err(format!("{} is paused or has no leader", self.new.scope).into());
        }
        if self.new_state.is_on("synchronous_mode_strict") && running < 2 {
            return Err(format!("{} needs a second running member to confirm commits", self.new.scope).into());
        }
        Ok(format!("the standby in {to} has caught up"))
    }

    fn fence(&self, writes: &mut Vec<Write>) -> Outcome {
        if self.old == self.new {
            return Ok("Patroni's leader key allows one primary among the synchronous regions".to_owned());
        }
        let mode = self.operation.mode;
        fence::others(self.seen, self.database, self.new, mode == Mode::Approved, writes)?;
        let Some(old) = self.seen.state(self.old) else {
            return Ok(format!(
                "{} is stopped, by the approval; it is fenced when it returns",
                self.old.scope
            ));
        };
        // A demoted primary accepts connections only after it has replayed all its WAL, and then passes it on.
        let running = || old.servers.iter().filter(|(_, server)| server.is_running() && !server.is_primary());
        let end = running().map(|(_, server)| server.position).max();
        let received = self.new_state.running_leader().map(|(_, server)| server.position);
        let has_returned = running().any(|(host, _)| Some(host) == self.change.primary.as_ref());
        if has_returned && old.running_leader().is_some() && received >= end {
            return Ok(format!("{} is demoted, and {} has all its WAL", self.old.scope, self.new.scope));
        }
        if mode == Mode::Planned && old.servers.is_empty() {
            return Err(Stop::Fail(format!("{} is lost", self.old.scope)));
        }
        if mode == Mode::Planned || (received < end && self.seen.waited(self.operation) < SALVAGE_WAIT) {
            return Err(
                format!("{} has not received all WAL of {} yet", self.new.scope, self.old.scope).into()
            );
        }
        if mode == Mode::Automatic
            && (received < end || old.position > self.change.position.max(received.unwrap_or(0)))
        {
            return Err(Stop::Fail(format!(
                "{} has returned with WAL that {} lacks",
                self.old.scope, self.new.scope
            )));
        }
        let missing = old.position.saturating_sub(received.unwrap_or(0));
        Ok(format!(
            "{} is fenced and has no primary; at least {missing} bytes of its WAL are lost",
            self.old.scope
        ))
    }

    fn promote(&self, writes: &mut Vec<Write>) -> Outcome {
        let (Move { from, to, .. }, mode) = (self.change, self.operation.mode);
        let (seen, cluster, state) = (self.seen, self.new, self.new_state);
        fence::open(seen, self.database, cluster, mode == Mode::Approved, writes)?;
        let region = seen.leading_region(cluster);
        match state.primary().filter(|_| state.is_open()) {
            Some((host, _))
                if region == to || (mode != Mode::Planned && region != from && seen.is_reachable(region)) =>
            {
                return Ok(format!("{host} in {region} is the primary"));
            }
            Some(_) => writes.extend(match seen.synchronous_standby(cluster, to) {
                Some(host) => state.request_leader(cluster, host),
                None => self.make_all_synchronous(),
            }),
            // Patroni does not promote a member that may lack commits unless it is named.
            None if state.leader.is_none() && mode == Mode::Approved && state.is_open() => {
                let best = seen.best_server(cluster, to).map(|(host, _)| host);
                let host = seen.synchronous_standby(cluster, to).or(best);
                writes.extend(host.and_then(|host| state.request_leader(cluster, host)));
            }
            None => {}
        }
        Err(format!("{} has no primary in {to} yet", cluster.scope).into())
    }

    /// Patroni switches over only to a synchronous standby, and chooses those itself.
    fn make_all_synchronous(&self) -> Option<Write> {
        let config = &self.new_state.config;
        let saved = config[SAVED_COUNT].as_u64().or(config["synchronous_node_count"].as_u64()).unwrap_or(1);
        let changes = json!({ "synchronous_node_count": self.new.members.len() - 1, SAVED_COUNT: saved });
        self.new_state.configure(self.new, changes, "make every standby synchronous for a switchover")
    }

    /// Each process checks its shards' history when it meets a new timeline, and drops its caches if commits are lost.
    fn invalidate(&self) -> Outcome {
        match self.primary()?.timeline {
            timeline if timeline > self.change.timeline => {
                Ok(format!("timeline {timeline} makes every process check its caches"))
            }
            // The standby had not seen the last promotion in the former home.
            timeline if self.operation.mode == Mode::Approved && self.old != self.new => Ok(format!(
                "timeline {timeline} is not above the former home's; restart all hosts and run `seawall store adopt`"
            )),
            _ => Err(format!("{} has not published its new timeline yet", self.new.scope).into()),
        }
    }

    fn verify(&self) -> Outcome {
        self.primary()?;
        if self.new_state.is_on("synchronous_mode_strict") && self.new_state.sync_standbys.is_empty() {
            return Err(format!("{} has no synchronous standby to confirm commits", self.new.scope).into());
        }
        Ok(verify::write(self.seen, self.record, self.operation, self.database)?)
    }

    fn restore_replication(&self) -> Outcome {
        let is_lost = |name: &str| self.operation.mode != Mode::Planned && name == self.operation.region;
        let names = self.seen.topology.regions.iter().map(|region| region.name.as_str());
        let expected =
            |name: &&str| *name != self.change.to && self.seen.is_reachable(name) && !is_lost(name);
        let regions: Vec<_> = names.filter(expected).collect();
        regions
            .iter()
            .try_for_each(|region| check_following(self.seen, self.record, self.database, region))?;
        Ok(match regions[..] {
            [] => "no other region holds a copy until one returns".to_owned(),
            _ => format!("replicated to {}", regions.join(", ")),
        })
    }

    fn primary(&self) -> Result<&Server, String> {
        let primary = self.new_state.primary().map(|(_, server)| server);
        primary.ok_or_else(|| format!("{} has no primary", self.new.scope))
    }
}

/// Passes if a server in `region` is on the primary's timeline and close to its position.
pub(super) fn check_following(
    seen: &Observation,
    record: &Record,
    database: &Database,
    region: &str,
) -> Result<(), String> {
    let name = &database.name;
    let primary = seen.state(seen.acting(database, record)).and_then(ClusterState::primary);
    let (_, primary) = primary.ok_or_else(|| format!("the database {name} has no primary"))?;
    let standby = database.cluster_of(region).and_then(|cluster| seen.best_server(cluster, region));
    let is_following = standby.is_some_and(|(_, standby)| {
        standby.timeline == primary.timeline
            && primary.position.abs_diff(standby.position) <= FOLLOWING_BYTES_MAX
    });
    is_following.then_some(()).ok_or_else(|| format!("{region} does not follow the database {name} yet"))
}

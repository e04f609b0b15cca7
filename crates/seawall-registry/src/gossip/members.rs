//! The other gossip nodes: whether they are heard from, and how long the instances of a silent one are served.
//!
//! A silent node may be dead, or on the other side of a partition with all its instances alive. They are marked stale
//! at once. Each then gets its own TTL, and at least one self-preservation window, to move to another node, after
//! which the self-preservation policy decides. A node that said it was leaving is no loss, so the policy is not asked.
//!
//! Outside a mass loss of machines a silent node has also *failed*: the instances on its machine are unhealthy at once.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use seawall_consensus::gossip::Update;
use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::claim::Key;
use super::failure::{self, FAILED_OUTPUT};
use super::mirror::Report;
use super::view::View;
use crate::machine::model::OWN_CHECK;
use crate::machine::{CheckSpec, Status};
use crate::preservation::{self, Id, Missing, STALE_OUTPUT};

/// The key of a node's [`Info`] in its namespace.
pub(super) const INFO_KEY: &str = "info";
/// Reads without a heartbeat before a node is silent: ten intervals. Counted rather than timed, so a paused process
/// finds no node silent.
const MISSED_MAX: u32 = 10 * super::exchange::READS_PER_INTERVAL;
/// Evicted nodes that are announced; this keeps [`Info`] within one entry.
const EVICTED_MAX: usize = 512;
/// Failed nodes that are announced, for the same reason.
const FAILED_MAX: usize = 128;

/// What a node says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) name: String,
    pub(super) has_left: bool,
    /// The silent nodes that it has evicted. Without this, a node that starts later would serve their instances again.
    pub(super) evicted: Vec<String>,
    /// The nodes that have failed and are not evicted yet. To a node that starts later they would look like a mass loss.
    pub(super) failed: Vec<String>,
    /// How often an operator has ended self-preservation there since it started.
    pub(super) releases: u64,
}

pub(super) struct Member {
    pub(super) info: Info,
    pub(super) address: SocketAddr,
    pub(super) is_complete: bool,
    /// Whether this process has ever seen a heartbeat of it.
    pub(super) was_heard: bool,
    /// Its leases that are not on time.
    pub(super) reports: HashMap<Id, Missing>,
    missed: u32,
    silence: Option<Silence>,
}

struct Silence {
    since: Mono,
    /// The instances whose deadline has not passed, and whether the policy decides on each then.
    deadlines: BTreeSet<(Mono, Key, bool)>,
    /// The instances that are served only while the policy holds them.
    overdue: HashSet<Key>,
    is_evicted: bool,
    has_failed: bool,
}

pub(super) struct Members {
    pub(super) all: BTreeMap<String, Member>,
    name: String,
    config: preservation::Config,
    /// Reads until a mass loss is over. When a partition heals, the nodes do not all return in the same read.
    mass_loss_reads: u32,
    /// This node's [`Info::releases`].
    pub(super) releases: u64,
}

impl Member {
    pub(super) fn is_alive(&self) -> bool {
        self.silence.is_none()
    }

    pub(super) fn is_overdue(&self, key: &Key) -> bool {
        self.silence.as_ref().is_some_and(|silence| silence.overdue.contains(key))
    }

    fn has_failed(&self) -> bool {
        self.silence.as_ref().is_some_and(|silence| silence.has_failed)
    }

    /// Nodes that are cut off together do not all become silent in the same read.
    fn is_late(&self) -> bool {
        self.missed >= MISSED_MAX / 2
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.silence.as_ref().is_some_and(|silence| silence.is_evicted)
    }
}

impl Members {
    /// `name` is this node's.
    pub(super) fn new(name: String, config: preservation::Config) -> Members {
        Members { all: BTreeMap::new(), name, config, mass_loss_reads: 0, releases: 0 }
    }

    /// Takes one read of all other nodes. `infos` has those that changed. Returns whether an operator has ended
    /// self-preservation at one of them.
    pub(super) fn observe(
        &mut self,
        updates: &[Update],
        mut infos: HashMap<String, Info>,
        reports: &[Report],
        view: &mut View,
        now: Mono,
    ) -> bool {
        let known: HashSet<&str> = updates.iter().map(|update| update.id.as_str()).collect();
        let (mut has_changed, mut is_released) = (!infos.is_empty(), false);
        for id in self.all.keys().filter(|id| !known.contains(id.as_str())) {
            view.forget(id);
            has_changed = true;
        }
        self.all.retain(|id, _| known.contains(id.as_str()));
        for Update { id, address, has_heartbeat, is_complete, .. } in updates {
            let member = self.all.entry(id.clone()).or_insert_with(|| Member {
                info: Info::default(),
                address: *address,
                is_complete: false,
                was_heard: false,
                reports: HashMap::new(),
                missed: 0,
                silence: None,
            });
            if let Some(info) = infos.remove(id) {
                // A release from before this node knew it, or from beyond a partition, was meant for another loss.
                let is_known = !member.info.name.is_empty() && member.is_alive();
                is_released |= is_known && info.releases > member.info.releases;
                member.info = info;
            }
            (member.address, member.is_complete) = (*address, *is_complete);
            member.was_heard |= has_heartbeat;
            member.missed = if *has_heartbeat { 0 } else { member.missed.saturating_add(1) };
            let is_silent = member.missed >= MISSED_MAX || member.info.has_left;
            if is_silent != member.is_alive() {
                continue;
            }
            has_changed = true;
            view.touch(id);
            if member.silence.take().is_some() {
                tracing::info!(node = member.info.name, "gossip node is back");
                view.set_evicted(id, false);
                view.set_failed(id, None);
            } else {
                tracing::warn!(
                    node = member.info.name,
                    left = member.info.has_left,
                    "gossip node is gone; its instances are stale"
                );
                member.silence = Some(Silence::start(id, &member.info, &self.config, view, now));
            }
        }
        for (node, id, missing) in reports {
            let Some(member) = self.all.get_mut(node) else { continue };
            match missing {
                Some(missing) => member.reports.insert(*id, *missing),
                None => member.reports.remove(id),
            };
        }
        self.run_deadlines(view, now);
        has_changed |= self.fail_dead_nodes(view);
        if has_changed {
            view.set_health(self.health(view));
        }
        is_released
    }

    /// Evicts the overdue instances of silent nodes, unless they are held.
    pub(super) fn evict_overdue(&mut self, view: &mut View, is_held: &dyn Fn(&Key) -> bool) {
        for (id, member) in &mut self.all {
            let Some(silence) = &mut member.silence else { continue };
            silence.overdue.extract_if(|key| !is_held(key)).for_each(|key| view.evict(id, key));
        }
    }

    /// Evicts a silent node at an operator's request. Returns false if there is no silent node with this name or id.
    pub(super) fn force_leave(&mut self, name: &str, view: &mut View) -> bool {
        let named = self.all.iter_mut().filter(|(id, member)| *id == name || member.info.name == name);
        let silent = named.filter_map(|(id, member)| Some((id, member.silence.as_mut()?)));
        silent.map(|(id, silence)| silence.evict_all(id, view)).count() > 0
    }

    pub(super) fn evicted(&self) -> Vec<String> {
        self.all
            .iter()
            .filter(|(_, member)| member.is_evicted())
            .map(|(id, _)| id.clone())
            .take(EVICTED_MAX)
            .collect()
    }

    pub(super) fn failed(&self) -> Vec<String> {
        let failed = self.all.iter().filter(|(_, member)| member.has_failed() && !member.is_evicted());
        failed.map(|(id, _)| id.clone()).take(FAILED_MAX).collect()
    }

    /// The number of instances that are served although their node is silent.
    pub(super) fn stale_count(&self) -> usize {
        self.all.values().filter_map(|member| member.silence.as_ref()).map(Silence::served_count).sum()
    }

    /// The check of each node. A live node overrules a silent one with its name, which it has replaced.
    pub(super) fn health(&self, view: &View) -> HashMap<String, CheckSpec> {
        let check = |status, output: &str| CheckSpec {
            id: OWN_CHECK.to_owned(),
            name: "Serf Health Status".to_owned(),
            status,
            output: output.to_owned(),
            ..CheckSpec::default()
        };

        let mut health = HashMap::new();
        for (id, member) in self.all.iter().filter(|(_, member)| !member.is_alive()) {
            let name = &member.info.name;
            let is_kept = self.config.mode == preservation::Mode::Full
                && (!member.has_failed() || view.has_survivors(id, name));
            let check = if is_kept {
                check(Status::Passing, STALE_OUTPUT)
            } else {
                check(Status::Critical, FAILED_OUTPUT)
            };
            health.insert(name.clone(), check);
        }

        let alive = self.all.values().filter(|member| member.is_alive()).map(|member| &member.info.name);
        for name in alive.chain([&self.name]) {
            health.insert(name.clone(), check(Status::Passing, "Agent alive and reachable"));
        }
        health
    }

    /// Returns whether a node has newly failed. It stays failed until it returns, also through a later mass loss.
    fn fail_dead_nodes(&mut self, view: &mut View) -> bool {
        let expected =
            self.all.values().filter(|it| !it.has_failed() && !it.is_evicted() && !it.info.has_left);
        let is_mass_loss =
            failure::is_mass_loss(expected.map(|it| (it.address, it.is_late())), self.config.threshold);
        self.mass_loss_reads = if is_mass_loss { MISSED_MAX } else { self.mass_loss_reads.saturating_sub(1) };

        let witnesses = self.all.values().filter(|member| member.is_alive() && !member.is_late());
        let failed_elsewhere: HashSet<String> =
            witnesses.flat_map(|member| member.info.failed.clone()).collect();

        let mut has_changed = false;
        // A node that has left gets the same time as a silent one, which covers a restart.
        for (id, member) in self.all.iter_mut().filter(|(_, member)| member.missed >= MISSED_MAX) {
            let is_dead = self.mass_loss_reads == 0
                || member.info.has_left
                || (!member.was_heard && failed_elsewhere.contains(id));
            if let Some(silence) = member.silence.as_mut().filter(|silence| is_dead && !silence.has_failed) {
                tracing::warn!(
                    node = member.info.name,
                    "gossip node failed; the instances on its machine are unhealthy"
                );
                silence.has_failed = true;
                view.set_failed(id, Some(&member.info.name));
                has_changed = true;
            }
        }
        has_changed
    }

    fn run_deadlines(&mut self, view: &mut View, now: Mono) {
        let witnesses = self.all.values().filter(|member| member.is_alive() && !member.is_late());
        let evicted_elsewhere: HashSet<String> =
            witnesses.flat_map(|member| member.info.evicted.clone()).collect();
        for (id, member) in self.all.iter_mut().filter(|(_, member)| !member.is_evicted()) {
            if evicted_elsewhere.contains(id) && !member.was_heard {
                member.missed = MISSED_MAX;
                member.silence.get_or_insert_with(|| Silence::empty(now));
            }
            let Some(silence) = &mut member.silence else { continue };
            while silence.deadlines.first().is_some_and(|(at, ..)| *at <= now)
                && let Some((_, key, is_judged)) = silence.deadlines.pop_first()
            {
                if is_judged {
                    view.touched.insert(key.clone());
                    silence.overdue.insert(key);
                } else {
                    view.evict(id, key);
                }
            }
            let is_over = silence.served_count() == 0 && now.since(silence.since) >= self.config.window;
            if is_over || evicted_elsewhere.contains(id) {
                silence.evict_all(id, view);
            }
        }
    }
}

impl Silence {
    fn empty(since: Mono) -> Silence {
        Silence {
            since,
            overdue: HashSet::new(),
            deadlines: BTreeSet::new(),
            is_evicted: false,
            has_failed: false,
        }
    }

    fn start(id: &str, info: &Info, config: &preservation::Config, view: &View, now: Mono) -> Silence {
        let mut silence = Silence::empty(now);
        for (key, claim) in
            view.claims_of(id).filter(|(key, _)| view.winner(key).is_some_and(|(winner, _)| winner == id))
        {
            let Some(body) = claim.body.as_ref().filter(|body| body.service.is_some()) else { continue };
            // Without a TTL there is no heartbeat that would move it to another node.
            let ttl = body
                .checks
                .iter()
                .filter_map(|check| check.ttl_ms)
                .min()
                .map_or(config.hold_max, Duration::from_millis);
            let is_judged = !info.has_left && ttl < config.hold_max;
            silence.deadlines.insert((
                now + ttl.min(config.hold_max).max(config.window),
                key.clone(),
                is_judged,
            ));
        }
        silence
    }

    fn served_count(&self) -> usize {
        self.deadlines.len() + self.overdue.len()
    }

    fn evict_all(&mut self, id: &str, view: &mut View) {
        *self = Silence { is_evicted: true, has_failed: self.has_failed, ..Silence::empty(self.since) };
        view.set_evicted(id, true);
    }
}

//! The other gossip nodes: whether they are heard from, and how long the instances of a silent one are served.
//!
//! A silent node may be dead, or on the other side of a partition with all its instances alive. They are marked stale
//! at once. Each then gets its own TTL, and at least one self-preservation window, to move to another node, after
//! which the self-preservation policy decides. A node that said it was leaving is no loss, so the policy is not asked.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use seawall_consensus::gossip::Update;
use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::claim::Key;
use super::view::View;
use crate::machine::{CheckSpec, Status};
use crate::preservation::{self, Decision, Group, Kind, Policy, STALE_OUTPUT};
use crate::service::OWN_CHECK;

/// The key of a node's [`Info`] in its namespace.
pub(super) const INFO_KEY: &str = "info";
/// Reads without a heartbeat before a node is silent: ten intervals. Counted rather than timed, so a paused process
/// finds no node silent.
const MISSED_MAX: u32 = 10 * super::exchange::READS_PER_INTERVAL;
/// Evicted nodes that are announced; this keeps [`Info`] within one entry.
const EVICTED_MAX: usize = 512;

/// What a node says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) name: String,
    pub(super) has_left: bool,
    /// The silent nodes that it has evicted. Without this, a node that starts later would serve their instances again.
    pub(super) evicted: Vec<String>,
}

pub(super) struct Member {
    pub(super) info: Info,
    pub(super) address: SocketAddr,
    pub(super) is_complete: bool,
    /// Whether this process has ever seen a heartbeat of it.
    pub(super) was_heard: bool,
    missed: u32,
    silence: Option<Silence>,
}

struct Silence {
    since: Mono,
    /// The instances that are still served, and the deadlines that have not passed.
    served: HashSet<Key>,
    deadlines: BTreeSet<(Mono, Key)>,
    is_evicted: bool,
}

pub(super) struct Members {
    pub(super) all: BTreeMap<String, Member>,
    name: String,
    config: preservation::Config,
    policy: Policy,
}

impl Member {
    pub(super) fn is_alive(&self) -> bool {
        self.silence.is_none()
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.silence.as_ref().is_some_and(|silence| silence.is_evicted)
    }
}

impl Members {
    /// `name` is this node's.
    pub(super) fn new(name: String, config: preservation::Config, seed: u64) -> Members {
        Members { all: BTreeMap::new(), name, config, policy: Policy::new(config, seed) }
    }

    /// Takes one read of all other nodes. `infos` has those that changed.
    pub(super) fn observe(
        &mut self,
        updates: &[Update],
        mut infos: HashMap<String, Info>,
        view: &mut View,
        now: Mono,
    ) {
        let known: HashSet<&str> = updates.iter().map(|update| update.id.as_str()).collect();
        let mut has_changed = !infos.is_empty();
        for (id, member) in self.all.iter_mut().filter(|(id, _)| !known.contains(id.as_str())) {
            member.silence.iter_mut().for_each(|silence| silence.release(id, &mut self.policy));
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
                missed: 0,
                silence: None,
            });
            member.info = infos.remove(id).unwrap_or_else(|| std::mem::take(&mut member.info));
            (member.address, member.is_complete) = (*address, *is_complete);
            member.was_heard |= has_heartbeat;
            member.missed = if *has_heartbeat { 0 } else { member.missed.saturating_add(1) };
            let is_silent = member.missed >= MISSED_MAX || member.info.has_left;
            if is_silent != member.is_alive() {
                continue;
            }
            has_changed = true;
            if let Some(mut silence) = member.silence.take() {
                tracing::info!(node = member.info.name, "gossip node is back");
                silence.release(id, &mut self.policy);
                view.set_evicted(id, false);
            } else {
                tracing::warn!(
                    node = member.info.name,
                    left = member.info.has_left,
                    "gossip node is gone; its instances are stale"
                );
                member.silence =
                    Some(Silence::start(id, &member.info, &self.config, &mut self.policy, view, now));
            }
        }
        self.evict(view, now);
        if has_changed {
            view.set_health(self.health());
        }
    }

    /// Evicts a silent node at an operator's request. Returns false if there is no silent node with this name or id.
    pub(super) fn force_leave(&mut self, name: &str, view: &mut View) -> bool {
        let named = self.all.iter_mut().filter(|(id, member)| *id == name || member.info.name == name);
        let silent = named.filter_map(|(id, member)| Some((id, member.silence.as_mut()?)));
        silent.map(|(id, silence)| silence.evict_all(id, &mut self.policy, view)).count() > 0
    }

    pub(super) fn evicted(&self) -> Vec<String> {
        self.all
            .iter()
            .filter(|(_, member)| member.is_evicted())
            .map(|(id, _)| id.clone())
            .take(EVICTED_MAX)
            .collect()
    }

    /// The number of instances that are served although their node is silent.
    pub(super) fn stale_count(&self) -> usize {
        self.all
            .values()
            .filter_map(|member| member.silence.as_ref())
            .map(|silence| silence.served.len())
            .sum()
    }

    pub(super) fn preserved_count(&self, now: Mono) -> usize {
        self.policy.status(now).iter().filter(|group| group.preserved).count()
    }

    /// The check of each node. A live node overrules a silent one with its name, which it has replaced.
    pub(super) fn health(&self) -> HashMap<String, CheckSpec> {
        let check = |is_alive| {
            let (status, output) = match (is_alive, self.config.mode) {
                (true, _) => (Status::Passing, "Agent alive and reachable"),
                (false, preservation::Mode::Full) => (Status::Passing, STALE_OUTPUT),
                (false, _) => (Status::Critical, "Agent not live or unreachable"),
            };
            let (id, name) = (OWN_CHECK.to_owned(), "Serf Health Status".to_owned());
            CheckSpec { id, name, status, output: output.to_owned(), ..CheckSpec::default() }
        };
        let mut members: Vec<_> =
            self.all.values().map(|member| (member.is_alive(), &member.info.name)).collect();
        members.push((true, &self.name));
        members.sort();
        members.into_iter().map(|(is_alive, name)| (name.clone(), check(is_alive))).collect()
    }

    fn evict(&mut self, view: &mut View, now: Mono) {
        let witnesses =
            self.all.values().filter(|member| member.is_alive() && member.missed < MISSED_MAX / 2);
        let evicted_elsewhere: HashSet<String> =
            witnesses.flat_map(|member| member.info.evicted.clone()).collect();
        for (id, member) in self.all.iter_mut().filter(|(_, member)| !member.is_evicted()) {
            if evicted_elsewhere.contains(id) && !member.was_heard {
                member.missed = MISSED_MAX;
                member.silence.get_or_insert_with(|| Silence::empty(now));
            }
            let Some(silence) = &mut member.silence else { continue };
            while silence.deadlines.first().is_some_and(|(at, _)| *at <= now)
                && let Some((_, key)) = silence.deadlines.pop_first()
            {
                self.policy.expire(&(id.clone(), key.encode()));
            }
            let is_over = silence.served.is_empty() && now.since(silence.since) >= self.config.window;
            if is_over || evicted_elsewhere.contains(id) {
                silence.evict_all(id, &mut self.policy, view);
            }
        }
        for decision in self.policy.poll(now) {
            match decision {
                Decision::Evict((id, key)) => {
                    let silence = self.all.get_mut(&id).and_then(|member| member.silence.as_mut());
                    if let Some(key) = Key::decode(&key).and_then(|key| silence?.served.take(&key)) {
                        view.evict(&id, key);
                    }
                }
                Decision::Entered { group, .. } => {
                    tracing::warn!(?group, "self-preservation keeps the instances of silent gossip nodes")
                }
                Decision::Hold(_) | Decision::Exited { .. } => {}
            }
        }
    }
}

impl Silence {
    fn empty(since: Mono) -> Silence {
        Silence { since, served: HashSet::new(), deadlines: BTreeSet::new(), is_evicted: false }
    }

    fn start(
        id: &str,
        info: &Info,
        config: &preservation::Config,
        policy: &mut Policy,
        view: &View,
        now: Mono,
    ) -> Silence {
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
            silence.deadlines.insert((now + ttl.min(config.hold_max).max(config.window), key.clone()));
            silence.served.insert(key.clone());
            // The policy evicts a lease that it does not know as soon as it expires.
            if !info.has_left && config.mode != preservation::Mode::Off && ttl < config.hold_max {
                policy.insert(
                    &(id.to_owned(), key.encode()),
                    &[Group::new(Kind::Node, &info.name)],
                    Duration::ZERO,
                    now,
                );
            }
        }
        silence
    }

    fn release(&mut self, id: &str, policy: &mut Policy) {
        self.deadlines.clear();
        self.served.drain().for_each(|key| policy.remove(&(id.to_owned(), key.encode())));
    }

    fn evict_all(&mut self, id: &str, policy: &mut Policy, view: &mut View) {
        self.release(id, policy);
        self.is_evicted = true;
        view.set_evicted(id, true);
    }
}

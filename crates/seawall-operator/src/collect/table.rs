//! Tracks the instances, and tells those that were lost from those that have left. No I/O.
//!
//! The registry removes both kinds. An instance has left if it was seen draining, or if it was still responding shortly
//! before its removal: one that dies stays registered, as critical, for at least a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_net::degradation::Report;
use seawall_net::systems;
use seawall_policy::{Mono, Wall};

use super::{Catalog, Health, Instance, Readiness, Target};

/// Bounds the concurrent probes, too.
pub(super) const INSTANCES_MAX: usize = 1_024;
/// What counts as shortly before a removal.
const RECENT: Duration = Duration::from_secs(15);
/// Degradation levels are also read whenever an instance's state changes.
const DEGRADATION_INTERVAL: Duration = Duration::from_secs(2);
/// Of a text that an instance reports.
const TEXT_CHARS_MAX: usize = 1_000;

/// System, host and port.
pub(super) type Key = (&'static str, String, u16);

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<Key, Entry>,
}

#[derive(Default)]
struct Entry {
    instance: Instance,
    /// Among the last targets, if only as a port where it might run.
    is_target: bool,
    is_required: bool,
    is_vouched_for: bool,
    is_registered: bool,
    /// Removed from the registry or the cluster on purpose.
    is_removed: bool,
    /// If it does not respond, it is not missed.
    may_be_absent: bool,
    is_probing: bool,
    /// When it last responded, or else when it was found.
    seen_at: Mono,
    degradation_due: Mono,
}

impl Entry {
    fn responds(&self) -> bool {
        !matches!(self.instance.health, Health::Unknown | Health::Down)
    }

    fn is_shown(&self) -> bool {
        self.is_required || self.responds() || !self.may_be_absent
    }

    /// Applies what the configuration and the registry now say about it.
    fn list(&mut self, is_required: bool, is_passing: Option<bool>, now: Mono) {
        match (self.is_required || self.is_registered, is_required || is_passing.is_some()) {
            (false, true) => (self.is_removed, self.may_be_absent) = (false, false),
            (true, false) => {
                self.is_removed = match self.instance.last_seen {
                    Some(_) => now.since(self.seen_at) < RECENT,
                    None => self.instance.is_passing != Some(false),
                };
                self.may_be_absent |= self.is_removed;
            }
            _ => {}
        }
        (self.is_required, self.is_registered) = (is_required, is_passing.is_some());
        self.instance.is_passing = is_passing;
    }

    /// A port that is merely configured may belong to another program.
    fn update_trust(&mut self) {
        self.instance.is_trusted = self.is_vouched_for && (self.is_required || self.responds());
    }
}

impl Table {
    /// Continues after a reload, which has dropped the probes in flight and may watch fewer `systems`.
    pub(super) fn resume(&mut self, systems: &[String]) {
        self.entries.retain(|(system, ..), _| systems.contains(&(*system).to_owned()));
        self.entries.values_mut().for_each(|entry| entry.is_probing = false);
    }

    /// Returns false if there is no room for all `targets`.
    pub(super) fn list(&mut self, targets: &[Target], catalog: &Catalog, now: Mono) -> bool {
        let mut has_room = true;
        self.entries.values_mut().for_each(|entry| entry.is_target = false);
        for target in targets {
            let key = (target.system, target.host.clone(), target.port);
            if self.entries.len() >= INSTANCES_MAX && !self.entries.contains_key(&key) {
                has_room = false;
                continue;
            }
            let new = || Entry { may_be_absent: true, seen_at: now, ..Entry::default() };
            let entry = self.entries.entry(key).or_insert_with(new);
            let instance = &mut entry.instance;
            (instance.system, instance.host) = (target.system, target.host.clone());
            (instance.address, instance.addr) = (target.address(), target.addr.clone().ok());
            if let Err(error) = &target.addr {
                (instance.health, instance.state) = (Health::Down, error.clone());
            }
            (entry.is_target, entry.is_vouched_for) = (true, target.is_trusted);
            entry.list(target.is_required, target.is_passing(catalog), now);
            entry.update_trust();
        }
        self.entries.retain(|_, entry| {
            if entry.is_target {
                return true;
            }
            entry.list(false, None, now);
            entry.update_trust();
            // It may be listed under another name of its host, or another system may have its port now.
            let is_replaced = |target: &Target| {
                target.addr.as_ref().ok() == entry.instance.addr.as_ref()
                    && (target.is_required || target.is_passing(catalog).is_some())
            };
            entry.is_shown() && !targets.iter().any(is_replaced)
        });
        has_room
    }

    /// Stops showing the lost instances for which `is_chosen` holds, given when they were last seen. Returns their number.
    pub(super) fn forget(&mut self, is_chosen: impl Fn(&Instance, Mono) -> bool) -> usize {
        let is_lost = |entry: &Entry| {
            entry.is_shown() && !(entry.is_required || entry.is_registered || entry.responds())
        };
        let chosen = self.entries.values_mut().filter(|e| is_lost(e) && is_chosen(&e.instance, e.seen_at));
        chosen.map(|entry| entry.may_be_absent = true).count()
    }

    /// The instances without a probe in flight. Pass the result of each to [`Table::end_probe`].
    pub(super) fn start_probes(&mut self) -> Vec<(Key, Instance)> {
        let idle = self.entries.iter_mut().filter(|(_, e)| !e.is_probing && e.instance.addr.is_some());
        let start = |(key, entry): (&Key, &mut Entry)| {
            entry.is_probing = true;
            (key.clone(), entry.instance.clone())
        };
        idle.map(start).collect()
    }

    /// Records a probe's result, if it has one. Returns the instance as it is now, and whether to read its degradation
    /// levels.
    pub(super) fn end_probe(
        &mut self,
        key: &Key,
        result: Option<Result<Readiness, String>>,
        (now, wall): (Mono, Wall),
    ) -> Option<(Instance, bool)> {
        let entry = self.entries.get_mut(key)?;
        entry.is_probing = false;
        let instance = &mut entry.instance;
        let mut reads_levels = false;
        match result? {
            Ok(readiness) if readiness.system() == instance.system => {
                let state = shorten(readiness.state());
                reads_levels = systems::find(instance.system).is_some_and(|system| system.has_levels)
                    && (state != instance.state || now >= entry.degradation_due);
                (instance.health, instance.state) = (readiness.health(), state);
                (instance.version, instance.restarts) = match readiness {
                    Readiness::Detailed(ready) => (Some(shorten(&ready.version)), Some(ready.life.restarts)),
                    Readiness::Verdict { .. } => (None, None),
                };
                (instance.last_seen, entry.seen_at) = (Some(wall), now);
                entry.may_be_absent = entry.is_removed || instance.health == Health::Draining;
            }
            failed => {
                let other = |other: Readiness| format!("this port belongs to {}", shorten(other.system()));
                (instance.health, instance.state) = (Health::Down, failed.map_or_else(|error| error, other));
                (instance.degradation, instance.degradation_error) = (None, None);
            }
        }
        if reads_levels {
            entry.degradation_due = now + DEGRADATION_INTERVAL;
        }
        entry.update_trust();
        Some((entry.instance.clone(), reads_levels))
    }

    pub(super) fn set_degradation(&mut self, key: &Key, result: Result<Report, String>) {
        if let Some(Entry { instance, .. }) = self.entries.get_mut(key).filter(|entry| entry.responds()) {
            (instance.degradation_error, instance.degradation) =
                (result.as_ref().err().cloned(), result.ok());
        }
    }

    pub(super) fn instances(&self) -> Vec<Instance> {
        self.entries.values().filter(|entry| entry.is_shown()).map(|entry| entry.instance.clone()).collect()
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests;

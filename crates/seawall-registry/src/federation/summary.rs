//! Counts this datacenter's instances by service and status, for the servers of other datacenters to follow.
//!
//! Each change gives its service the next index, so a follower asks for the services after the last index that it has
//! seen. Indexes belong to one server and one count, which the epoch identifies; with another epoch it starts over.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::changes::Changes;
use crate::machine::{Check, Machine, Status};
use crate::result::worst_status;
use crate::service::Registry;

/// Services in one response: about 350 kB with ordinary names.
const PAGE_MAX: usize = 5_000;
/// Services without instances that are kept to tell followers of their removal. One more starts a new epoch.
const TOMBSTONES_MAX: usize = 10_000;
/// Batches the changes of a busy catalog.
const COUNT_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// A service's instances by their worst check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Counts {
    pub(super) passing: u32,
    pub(super) warning: u32,
    pub(super) critical: u32,
    /// Grows when an instance or the status of one of its checks changes.
    pub(super) index: u64,
}

impl Counts {
    /// How many instances have the status `worst` or a better one.
    pub(super) fn up_to(mut self, worst: Status) -> u64 {
        let all = [Status::Passing, Status::Warning, Status::Critical];
        all.into_iter().filter(|status| *status <= worst).map(|status| u64::from(*self.of(status))).sum()
    }

    pub(super) fn is_empty(self) -> bool {
        self.up_to(Status::Critical) == 0
    }

    fn of(&mut self, status: Status) -> &mut u32 {
        match status {
            Status::Passing => &mut self.passing,
            Status::Warning => &mut self.warning,
            Status::Critical => &mut self.critical,
        }
    }
}

/// The response of `/v1/federation/summary`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Page {
    pub(super) epoch: u64,
    pub(super) index: u64,
    /// False if further services have changed.
    pub(super) complete: bool,
    /// How long the server held the request, which is not part of the round trip.
    pub(super) held_micros: u64,
    pub(super) services: BTreeMap<String, Counts>,
}

#[derive(Default)]
pub(super) struct Tally {
    /// 0 until the first count is done.
    pub(super) epoch: u64,
    pub(super) index: u64,
    services: HashMap<Arc<str>, Counts>,
    by_index: BTreeMap<u64, Arc<str>>,
    tombstones: usize,
    /// What each instance counts as, by the hash of its node and id.
    instances: HashMap<u64, (Arc<str>, Status)>,
    /// The service id and status of each check, likewise. The catalog no longer has them after a removal.
    checks: HashMap<u64, (Box<str>, Status)>,
    hasher: RandomState,
}

impl Tally {
    /// Keeps a count of `registry`'s catalog until it stops.
    pub(super) fn start(registry: &Arc<Registry>) -> watch::Receiver<Tally> {
        let (sender, receiver) = watch::channel(Tally::default());
        let (feed, state, tasks) = (registry.state.follow(), registry.state.clone(), registry.tasks.clone());
        registry.tasks.critical("registry summary", async move {
            loop {
                let changes = tokio::select! {
                    changes = feed.next() => changes,
                    _ = tasks.stopping() => return,
                };
                let (sender, state) = (sender.clone(), state.clone());
                let count = move || {
                    if changes.everything || sender.borrow().tombstones > TOMBSTONES_MAX {
                        let tally = Tally::of(&state.machine());
                        sender.send_replace(tally);
                    } else {
                        sender.send_if_modified(|tally| tally.update(&state.machine(), &changes));
                    }
                };
                if tasks.blocking(count).await.is_err() || !tasks.sleep(COUNT_INTERVAL_MIN).await {
                    return;
                }
            }
        });
        receiver
    }

    fn of(machine: &Machine) -> Tally {
        let mut tally = Tally::default();
        // The hasher's keys are random.
        tally.epoch = tally.hasher.hash_one("epoch").max(1);
        for check in machine.checks() {
            tally.checks.insert(tally.key(&check.node, &check.id), record(check));
        }
        machine.nodes().for_each(|node| tally.count_node(machine, &node.name));
        tally
    }

    /// Returns whether any service has changed.
    fn update(&mut self, machine: &Machine, changes: &Changes) -> bool {
        let (before, mut affected) = (self.index, changes.services.clone());
        for (node, id) in &changes.checks {
            let (key, new) = (self.key(node, id), machine.check(node, id).map(|check| record(check)));
            let old = match &new {
                Some(new) => self.checks.insert(key, new.clone()),
                None => self.checks.remove(&key),
            };
            if old != new {
                affected
                    .extend(old.into_iter().chain(new).map(|(service, _)| (node.clone(), service.into())));
            }
        }
        for (node, id) in &affected {
            // A check without a service belongs to the node.
            if id.is_empty() { self.count_node(machine, node) } else { self.count(machine, node, id) }
        }
        self.index != before
    }

    fn count_node(&mut self, machine: &Machine, node: &str) {
        machine.services_on(node).for_each(|service| self.count(machine, node, &service.id));
    }

    fn count(&mut self, machine: &Machine, node: &str, id: &str) {
        let key = self.key(node, id);
        if let Some((name, status)) = self.instances.remove(&key) {
            self.add(&name, status, -1);
        }
        if let Some(instance) = machine.instance(node, id) {
            let status = worst_status(&instance.checks);
            let name = self.add(&instance.service.name, status, 1);
            self.instances.insert(key, (name, status));
        }
    }

    /// Returns the shared copy of `name`.
    fn add(&mut self, name: &str, status: Status, amount: i32) -> Arc<str> {
        let known = self.services.get(name).copied();
        let name =
            known.and_then(|counts| self.by_index.remove(&counts.index)).unwrap_or_else(|| name.into());
        self.index += 1;
        let mut counts = Counts { index: self.index, ..known.unwrap_or_default() };
        *counts.of(status) = counts.of(status).saturating_add_signed(amount);
        self.tombstones += usize::from(counts.is_empty());
        self.tombstones -= usize::from(known.is_some_and(Counts::is_empty));
        self.services.insert(name.clone(), counts);
        self.by_index.insert(self.index, name.clone());
        name
    }

    fn key(&self, node: &str, id: &str) -> u64 {
        self.hasher.hash_one((node, id))
    }

    /// The services that have changed after `index`.
    pub(super) fn page(&self, index: u64) -> Page {
        let mut changed = self.by_index.range((Bound::Excluded(index), Bound::Unbounded));
        let page = changed.by_ref().take(PAGE_MAX).map(|(_, name)| (name.to_string(), self.services[name]));
        let services = page.collect();
        let next = changed.next().map(|(index, _)| index - 1);
        Page { index: next.unwrap_or(self.index), complete: next.is_none(), services, ..Page::default() }
    }
}

fn record(check: &Check) -> (Box<str>, Status) {
    (check.service_id.as_str().into(), check.status)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::changes::ChangeFeed;
    use crate::machine::tests::{check, node, register, web};
    use crate::machine::{CheckSpec, Command, ServiceSpec};

    fn counts(page: Page) -> BTreeMap<String, Counts> {
        let present = page.services.into_iter().filter(|(_, counts)| !counts.is_empty());
        present.map(|(name, counts)| (name, Counts { index: 0, ..counts })).collect()
    }

    fn command((kind, on, id, other): (u8, u8, u8, u8)) -> Command {
        let (on, service, check_id) = (format!("n{on}"), format!("s{id}"), format!("c{other}"));
        let status = [Status::Passing, Status::Warning, Status::Critical][usize::from(other)];
        match kind {
            0 | 1 => register(
                node(&on),
                Some(ServiceSpec { name: format!("web{other}"), ..web(&service) }),
                vec![],
            ),
            2 => register(node(&on), None, vec![CheckSpec { status, ..check(&check_id, &service) }]),
            3 => register(node(&on), None, vec![CheckSpec { status, ..check(&format!("c{id}"), "") }]),
            4 => Command::DeregisterCheck { node: on, id: check_id },
            5 => Command::DeregisterService { node: on, id: service },
            _ => Command::DeregisterNode { node: on },
        }
    }

    proptest! {
        #[test]
        fn follower_of_the_changes_has_the_counts_of_a_full_scan(
            batches in prop::collection::vec(prop::collection::vec((0..7u8, 0..2u8, 0..3u8, 0..3u8), 1..4), 1..20),
        ) {
            let (mut machine, feed) = (Machine::new(), ChangeFeed::new());
            let (mut tally, mut followed) = (Tally::of(&machine), Page::default());
            feed.take();
            for batch in batches {
                for step in batch {
                    feed.record(&machine.apply(machine.index() + 1, &command(step)).1);
                }
                tally.update(&machine, &feed.take());
                let page = tally.page(followed.index);
                followed.index = page.index;
                followed.services.extend(page.services);
                let copy = Page { services: followed.services.clone(), ..Page::default() };
                prop_assert_eq!(counts(copy), counts(Tally::of(&machine).page(0)));
                prop_assert_eq!(tally.tombstones, tally.services.values().filter(|c| c.is_empty()).count());
            }
        }
    }

    #[test]
    fn pages_are_bounded_and_a_change_sends_one_service() {
        let mut tally = Tally::default();
        (0..=PAGE_MAX).for_each(|n| drop(tally.add(&format!("s{n}"), Status::Passing, 1)));
        let first = tally.page(0);
        let second = tally.page(first.index);
        assert_eq!((first.services.len(), first.complete), (PAGE_MAX, false));
        assert_eq!((second.services.len(), second.complete), (1, true));
        tally.add("s7", Status::Passing, -1);
        assert!(tally.page(second.index).services.into_keys().eq(["s7"]));
    }
}

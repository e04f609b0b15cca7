//! Derives the listing from a Raft server's catalog.
//!
//! A request brings it up to date, so a registry without Eureka's clients pays nothing for it.

use std::collections::BTreeSet;

use seawall_policy::Mono;

use super::instance::{Instance, lease_id};
use super::listing::{Entry, Listing};
use super::raft::NODE;
use crate::gossip::claim::{Key, Slot};
use crate::leases::is_expired;
use crate::machine::catalog::InstanceView;
use crate::machine::model::OWN_SERVICE;
use crate::machine::{Machine, Topic};

pub(super) struct Projection {
    listing: Listing,
    /// The state that the listing shows. It shares what has not changed with the current one.
    shown: Machine,
}

impl Projection {
    pub(super) fn new(version: u64) -> Projection {
        Projection { listing: Listing::starting_at(version), shown: Machine::new() }
    }

    pub(super) fn advance(&mut self, current: Machine, now: Mono) -> &mut Listing {
        for name in changed_services(&self.shown, &current) {
            for old in self.shown.instances_of(name) {
                if current.service(&old.node.name, &old.service.id).is_none() {
                    self.listing.set(&key_of(&old), None, now);
                }
            }
            for new in current.instances_of(name).filter(|new| !contains(&self.shown, new)) {
                let key = key_of(&new);
                self.listing.set(&key, entry(&key, new), now);
            }
        }

        self.shown = current;
        &mut self.listing
    }
}

fn changed_services<'a>(old: &'a Machine, new: &'a Machine) -> BTreeSet<&'a String> {
    let has_changed = |topic: Topic| old.index_of(&topic) != new.index_of(&topic);
    if !has_changed(Topic::Instances) && !has_changed(Topic::Checks) {
        return BTreeSet::new();
    }

    let names = old.names().chain(new.names()).map(|(name, _)| name);
    names.filter(|name| has_changed(Topic::Service((*name).clone()))).collect()
}

fn contains(machine: &Machine, view: &InstanceView) -> bool {
    let found = machine.instance(&view.node.name, &view.service.id);
    found.is_some_and(|it| it.node == view.node && it.service == view.service && it.checks == view.checks)
}

fn key_of(view: &InstanceView) -> Key {
    Key::fixed(&Slot::new(&view.node.name, &view.service.id))
}

fn entry(key: &Key, mut view: InstanceView) -> Option<Entry> {
    if view.service.id == OWN_SERVICE {
        return None;
    }
    if view.node.name == NODE {
        // An expired instance is deregistered at once, unless self-preservation holds it. Eureka lists those unchanged.
        let lease = lease_id(&view.service.id);
        view.checks.retain(|check| check.id != lease || !is_expired(check));
        return Entry::new(key, &view, Instance::in_catalog(&view));
    }

    let mut entry = Entry::new(key, &view, None)?;
    entry.node = Some(view.node.name.clone());
    Some(entry)
}

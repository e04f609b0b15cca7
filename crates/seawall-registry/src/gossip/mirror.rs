//! Counts the other nodes' leases in this node's self-preservation policy, and reports this node's to them.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use seawall_policy::Mono;

use super::claim::Key;
use super::members::Members;
use super::view::View;
use crate::machine::{Machine, Status};
use crate::preservation::{Group, Id, Missing, Policy};

/// Starts the key of a report in a node's namespace. The lease's id follows.
pub(super) const REPORT_PREFIX: &str = "lease/";

/// A node's id, a lease, and what is now reported about it.
pub(super) type Report = (String, Id, Option<Missing>);

#[derive(Default)]
pub(super) struct Mirror {
    /// The peers' leases that are in the policy, in both directions.
    leases: HashMap<Key, Vec<Id>>,
    claims: HashMap<Id, Key>,
    /// This node's last report.
    sent: HashMap<Id, Missing>,
}

impl Mirror {
    /// Brings `policy` up to date with `reports` and with the claims that have changed in `view`.
    pub(super) fn update(
        &mut self,
        policy: &mut Policy,
        reports: &[Report],
        (members, view): (&Members, &mut View),
        (delay, now): (Duration, Mono),
    ) {
        let mut keys = std::mem::take(&mut view.touched);
        if policy.expect_peers(delay) {
            keys.extend(members.all.keys().flat_map(|id| view.claims_of(id)).map(|(key, _)| key.clone()));
        }
        for (_, id, missing) in reports {
            keys.extend(self.claims.get(id).cloned());
            // Its claim may be gone already.
            if *missing == Some(Missing::Evicted) {
                policy.evict_peer(*id, now);
            }
        }
        let catalog = view.catalog.machine().clone();
        for key in keys {
            let ids = insert(policy, &key, (members, view, &catalog), now).unwrap_or_default();
            for old in self.leases.remove(&key).into_iter().flatten().filter(|old| !ids.contains(old)) {
                // Another claim may have the lease by now.
                if self.claims.get(&old) == Some(&key) {
                    self.claims.remove(&old);
                    policy.remove_peer(old);
                }
            }
            if !ids.is_empty() {
                self.claims.extend(ids.iter().map(|id| (*id, key.clone())));
                self.leases.insert(key, ids);
            }
        }
    }

    /// Whether self-preservation keeps this instance of a silent node.
    pub(super) fn is_held(&self, policy: &Policy, key: &Key) -> bool {
        self.leases.get(key).into_iter().flatten().any(|id| policy.holds(*id))
    }

    /// Adds the changes to this node's report to `unsent`.
    pub(super) fn report(&mut self, policy: &Policy, unsent: &mut BTreeMap<String, Option<String>>) {
        let old = std::mem::replace(&mut self.sent, policy.missing());
        for id in old.keys().chain(self.sent.keys()).filter(|id| old.get(id) != self.sent.get(id)) {
            let value = self.sent.get(id).and_then(|missing| serde_json::to_string(missing).ok());
            unsent.insert(format!("{REPORT_PREFIX}{id}"), value);
        }
    }
}

/// Puts the leases of a peer's claim into the policy, and returns them. A node that said it was leaving is no loss.
fn insert(
    policy: &mut Policy,
    key: &Key,
    (members, view, catalog): (&Members, &View, &Machine),
    now: Mono,
) -> Option<Vec<Id>> {
    let (member, body) = view.served(key)?;
    let member = members.all.get(member).filter(|member| !member.info.has_left)?;
    let service = catalog.service(&body.node.name, &key.id).map(|service| &**service);
    let (groups, mut ids) = (Group::all_of(catalog.node(&body.node.name)?, service), Vec::new());
    let is_overdue = member.is_overdue(key);
    for check in body.checks.iter().filter(|check| check.ttl_ms.is_some()) {
        let id = policy.id(&(body.node.name.as_str(), check.id.as_str()));
        let missing = match member.reports.get(&id).copied() {
            None | Some(Missing::Evicted) if check.status == Status::Critical => continue,
            _ if is_overdue => Some(Missing::Held),
            None if !member.is_alive() => Some(Missing::Late),
            reported => reported,
        };
        policy.set_peer(id, &groups, missing, now);
        if is_overdue {
            policy.orphan(id);
        }
        ids.push(id);
    }
    Some(ids)
}

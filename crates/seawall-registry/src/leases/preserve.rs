//! Applies self-preservation to the leases of TTL checks. Only the leader runs the policy.
//!
//! The policy follows the checks whose last report was not critical. A client that reports its own failure is never
//! held.
//!
//! Only the stale mark is replicated. A new leader gives every check a full TTL and then judges the loss itself; the
//! marks stay meanwhile.

use std::time::Duration;

use seawall_policy::Mono;

use super::{CheckKey, Leases, is_expired};
use crate::machine::{Check, Command, Machine, Status};
use crate::preservation::{Config, Decision, Group, Mode, Policy, STALE_OUTPUT};

pub(super) struct Preservation {
    pub(super) policy: Policy,
    /// `Mode::Full`: a check turns critical only when the policy evicts it.
    keeps_status: bool,
    /// Entries and exits that have not been reported yet.
    events: Vec<Decision>,
}

impl Leases {
    /// Starts the policy, unless it runs already or is off. The leader calls this before [`Leases::due`].
    pub(crate) fn preserve(&mut self, config: &Config, seed: u64, machine: &Machine, now: Mono) {
        if self.preservation.is_some() || config.mode == Mode::Off {
            return;
        }
        let (mut policy, keeps_status) = (Policy::new(*config, seed), config.mode == Mode::Full);
        let awaits_reaping = |check: &Check| is_expired(check) && check.deregister_after_ms.is_some();
        for check in machine.checks() {
            let Some(ms) = check.ttl_ms else { continue };
            let key = (check.node.clone(), check.id.clone());
            if check.status != Status::Critical {
                policy.insert(&key, &groups(machine, check), Duration::from_millis(ms), now);
            } else if awaits_reaping(check) && !keeps_status {
                // The previous leader may have held its deregistration.
                policy.insert(&key, &groups(machine, check), Duration::ZERO, now);
                policy.expire(&key);
            }
        }
        policy.own_fault(now);
        self.preservation = Some(Preservation { policy, keeps_status, events: Vec::new() });
    }

    pub(crate) fn policy(&mut self) -> Option<&mut Policy> {
        self.preservation.as_mut().map(|preservation| &mut preservation.policy)
    }

    /// The entries and exits since the last call.
    pub(crate) fn take_events(&mut self) -> Vec<Decision> {
        self.preservation
            .as_mut()
            .map(|preservation| std::mem::take(&mut preservation.events))
            .unwrap_or_default()
    }

    pub(super) fn is_held(&self, key: &CheckKey) -> bool {
        self.preservation.as_ref().is_some_and(|preservation| preservation.policy.is_holding(key))
    }

    /// Tells the policy of a registered, changed or removed check.
    pub(super) fn sync_policy(
        &mut self,
        machine: &Machine,
        key: &CheckKey,
        check: Option<&Check>,
        now: Mono,
    ) {
        let Some(policy) = self.policy() else { return };
        match check.and_then(|check| Some((check, check.ttl_ms?))) {
            Some((check, ms)) if check.status != Status::Critical => {
                policy.insert(key, &groups(machine, check), Duration::from_millis(ms), now);
            }
            Some((check, _)) if is_expired(check) && policy.is_holding(key) => {}
            _ => policy.remove(key),
        }
    }

    /// Queues those of the `expired` checks that turn critical now, and returns the commands that mark others stale.
    pub(super) fn judge(&mut self, machine: &Machine, expired: Vec<CheckKey>, now: Mono) -> Vec<Command> {
        let Some(Preservation { policy, keeps_status, events }) = &mut self.preservation else {
            self.expiring.extend(expired.into_iter().map(|key| (key, now)));
            return Vec::new();
        };
        for key in expired {
            policy.expire(&key);
            if !*keeps_status {
                self.expiring.insert(key, now);
            }
        }
        let mut marks = Vec::new();
        for decision in policy.poll(now) {
            match decision {
                Decision::Evict(key) if *keeps_status => drop(self.expiring.insert(key, now)),
                Decision::Evict(key) => drop(self.reap_next.insert(key)),
                Decision::Hold((node, id)) => {
                    let Some(check) = machine.check(&node, &id).filter(|_| *keeps_status) else { continue };
                    // A stale address is better than none, but a silent client must not keep a lock.
                    for session in machine.sessions_with_check(&node, &id) {
                        self.sessions.requeue(session.clone(), now);
                    }
                    let (status, output) = (check.status, STALE_OUTPUT.to_owned());
                    marks.push(Command::UpdateCheck { node, id, status, output });
                }
                event => events.push(event),
            }
        }
        marks
    }

    /// Ends a new session that depends on a held check.
    pub(super) fn end_session_if_held(&mut self, machine: &Machine, id: &str, now: Mono) {
        let Some(spec) = machine.session(id).map(|session| &session.spec) else { return };
        let is_held = |check: &String| self.is_held(&(spec.node.clone(), check.clone()));
        if spec.checks().any(is_held) {
            self.sessions.requeue(id.to_owned(), now);
        }
    }
}

fn groups(machine: &Machine, check: &Check) -> Vec<Group> {
    let service = machine.service(&check.node, &check.service_id).map(|service| &**service);
    machine.node(&check.node).map(|node| Group::all_of(node, service)).unwrap_or_default()
}

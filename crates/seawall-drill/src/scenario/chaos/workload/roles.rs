//! Which clients there are, and how often each sends a request.

use std::time::Duration;

use seawall_rig::hosts::Host;

use super::history::{Operation, Request, System};
use super::probes::Probe;
use crate::scenario::chaos::schedule::Clients;
use crate::scenario::chaos::site::Access;

impl Clients {
    pub(super) fn are_dense(self) -> bool {
        matches!(self, Clients::Dense | Clients::Patient)
    }

    /// The sections of `settings.toml` that admit this load from its few users.
    pub(in crate::scenario::chaos) fn settings(self) -> &'static str {
        if self.are_dense() { "[chat.rates.messages]\nrate = '100/s'\nburst = 100\n" } else { "" }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Read,
    Write,
    /// Holds a chat session.
    Listen,
    /// Reads and updates the same registry key as the others.
    Contend,
    /// Presents each credential, revoked or not.
    Authenticate,
    Probe(Probe),
}

pub(super) struct Role {
    pub(super) work: Work,
    pub(super) system: System,
    pub(super) via: Option<Host>,
}

impl Role {
    pub(super) fn all(access: &Access, has_regions: bool, clients: Clients) -> Vec<Role> {
        let mut roles = Vec::new();
        for via in access.members.iter().map(Some).chain([None]) {
            let mut add = |work, system| roles.push(Role { work, system, via: via.cloned() });
            for system in System::ALL {
                // A key in one region's registry is not in another's.
                if !(system == System::Registry && has_regions && via.is_some()) {
                    add(Work::Read, system);
                    add(Work::Write, system);
                }
            }
            if via.is_some() {
                add(Work::Listen, System::Chat);
                add(Work::Contend, System::Registry);
                add(Work::Authenticate, System::Links);
            }
        }

        let ordinary = |work, system| Role { work, system, via: None };
        if clients == Clients::Dense {
            roles.extend(access.members.iter().map(|_| ordinary(Work::Listen, System::Chat)));
            roles.push(ordinary(Work::Probe(Probe::Unrouted), System::Links));
        }
        if clients == Clients::Patient {
            let cached = [System::Links, System::Graph];
            let stored = [System::Links, System::Chat, System::Graph, System::Feed];
            roles.extend(cached.map(|system| ordinary(Work::Probe(Probe::CachedRead), system)));
            roles.extend(stored.map(|system| ordinary(Work::Probe(Probe::UncachedRead), system)));
        }
        roles
    }

    /// Whether one of `requests` is this role's. True for a role that adds nothing to the steady load.
    pub(super) fn is_among(&self, requests: &[&Request]) -> bool {
        let operations: &[Operation] = match self.work {
            Work::Read => &[Operation::Read],
            Work::Write => &[Operation::Create, Operation::Delete],
            Work::Listen => &[Operation::Deliver],
            Work::Contend => &[Operation::Update],
            Work::Authenticate | Work::Probe(_) => return true,
        };
        let via = self.via.as_ref().map(Host::name);
        requests
            .iter()
            .any(|r| r.system == self.system && r.via.as_deref() == via && operations.contains(&r.operation))
    }

    pub(super) fn period(&self, is_cluster: bool, clients: Clients) -> Duration {
        if clients == Clients::Light {
            return self.light_period(is_cluster);
        }
        // The others make room for the ordinary clients.
        if self.via.is_some() || self.system == System::Files {
            return Duration::from_secs(4);
        }
        Duration::from_millis(match (clients, self.work) {
            (Clients::Dense, Work::Read | Work::Write | Work::Probe(_))
            | (Clients::Patient, Work::Write | Work::Probe(Probe::CachedRead)) => 400,
            _ => 1000,
        })
    }

    /// About 25 requests a second on one machine and on three hosts. Twice as many saturate two slow cores, and the
    /// timeouts that follow cannot be told from faults of the product.
    fn light_period(&self, is_cluster: bool) -> Duration {
        let seconds = match (self.work, self.system) {
            (Work::Listen | Work::Write | Work::Authenticate, _) | (_, System::Files) if is_cluster => 4,
            _ if is_cluster => 2,
            (Work::Listen, _) | (Work::Write, System::Files) => 3,
            (Work::Write | Work::Contend | Work::Authenticate, _) | (_, System::Files) => 2,
            (Work::Read | Work::Probe(_), _) => 1,
        };
        Duration::from_secs(seconds)
    }
}

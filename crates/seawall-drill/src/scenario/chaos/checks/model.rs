//! Which requests may fail. Each rule restates a limit that the manual gives; every other request must succeed.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_policy::Mono;

use super::damage::{Damage, Mode, without_successor};
use super::entry_host;
use crate::scenario::chaos::observe::{Group, Leadership};
use crate::scenario::chaos::record::{Outcome, PlayedEvent, RECOVERY_MAX, Record, Span};
use crate::scenario::chaos::schedule::{Action, Database, Fault, Kind, Regions, Topology};
use crate::scenario::chaos::site::{DATABASE, REDIS, STORAGE, WITNESS};
use crate::scenario::chaos::workload::{Operation, Request, SESSION_REPLACED, System};

/// Until balancers avoid a lost host and the others have its ranges.
const HOST_FAILOVER: Duration = Duration::from_secs(10);
/// Until its chat sessions receive again.
const SESSION_FAILOVER: Duration = Duration::from_secs(15);
/// Until the clients of a lost region have GeoDNS's new answer.
const DNS_FAILOVER: Duration = Duration::from_secs(11);
/// Patroni replaces a silent synchronous standby after 10 s. The leases on ranges have expired by then.
const STANDBY_FAILOVER: Duration = Duration::from_secs(10).saturating_add(HOST_FAILOVER);
const PRIMARY_FAILOVER: Duration = Duration::from_secs(30);
const REGION_FAILOVER: Duration = Duration::from_secs(45);
/// A switchover holds requests, which can outlast the clients' timeout.
const SWITCHOVER: Duration = Duration::from_secs(10);
/// A standby waits this long for a WAL archive that does not respond, and cannot be promoted meanwhile.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The actions in which `cluster apply` restarts every host in turn.
const ROLLING: [Action; 4] = [Action::Upgrade, Action::Add, Action::Remove, Action::Replace];

/// Why the request was allowed to fail, if it was.
pub(in crate::scenario::chaos) fn explain(record: &Record, request: &Request) -> Option<&'static str> {
    let span = Span { start: request.start, end: request.end };
    record.rounds.iter().filter(|round| round.span.overlaps(span)).find_map(|round| {
        let mut events = Vec::from_iter(&round.events);
        events.retain(|event| event.span.start <= span.end && !matches!(event.outcome, Outcome::Skipped(_)));

        // Neither an action that waits for the cluster nor the loss of Redis or S3 extends the time that a
        // repaired host has to come back.
        let is_fault = |played: &PlayedEvent| matches!(played.event.kind, Kind::Fault(_));
        let is_over = |played: &PlayedEvent| is_fault(played) && played.span.end + RECOVERY_MAX < span.start;
        let is_on_service = |played: &PlayedEvent| {
            played.hosts.iter().chain(&played.peers).any(|host| [REDIS, STORAGE].contains(&host.as_str()))
        };
        let is_due =
            events.iter().all(|played| !is_fault(played) || is_on_service(played) || is_over(played));
        if is_due && span.start < round.repaired && round.runbook.is_empty() {
            events.retain(|played| !is_over(played));
        }
        let mut damage = Vec::from_iter(events.iter().flat_map(|event| Damage::of(event)));
        if record.database != Database::Members {
            damage.iter_mut().for_each(Damage::separate);
        }
        Situation { record, request, span, events, damage }.explain()
    })
}

/// A request, and the events of its round that had begun by its end.
struct Situation<'a> {
    record: &'a Record,
    request: &'a Request,
    span: Span,
    events: Vec<&'a PlayedEvent>,
    damage: Vec<Damage<'a>>,
}

impl<'a> Situation<'a> {
    fn explain(&self) -> Option<&'static str> {
        // A fault is no reason to blame the client, which would then give up.
        let error = self.request.error.as_deref().unwrap_or_default();
        let blames_client = error.starts_with("status 4")
            && !["408", "429"].iter().any(|code| error.contains(&format!("status {code}")));
        if blames_client && !self.record.loss_allowed.iter().any(|loss| loss.overlaps(self.span)) {
            return None;
        }

        let system = self.request.system;
        let uses_database = system != System::Registry && self.record.topology != Topology::OneMachine;
        let rules = [
            (self.has_begun(&[Action::Destroy, Action::Restore]), "the installation is being restored"),
            (
                system != System::Registry && self.has_begun(&[Action::Move]),
                "the systems restart on the other store",
            ),
            (self.is_entry_damaged(), "its host is damaged"),
            (self.is_entry_restarting(), "its host restarts"),
            (self.has_lost_two(Damage::hits_seawall) && self.needs_two_hosts(), "two hosts are lost"),
            (self.is_host_failing_over(), "other hosts are taking over"),
            (system == System::Files && self.is_damaged(STORAGE), "the file store is damaged"),
            (uses_database && self.is_damaged(DATABASE), "the provider's database is damaged"),
            (uses_database && self.has_database_lost_quorum(), "the database has no quorum"),
            (uses_database && self.is_database_failing_over(), "the database is failing over"),
            (uses_database && self.is_switching_over(), "the primary is being moved"),
            (
                error.starts_with(SESSION_REPLACED) && self.is_chat_rolled_back(),
                "the rollback of a split has ended its session",
            ),
        ];
        rules.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    fn actions(&self, actions: &[Action]) -> impl Iterator<Item = &&PlayedEvent> {
        self.events
            .iter()
            .filter(|played| actions.iter().any(|action| played.event.kind == Kind::Action(*action)))
    }

    fn has_begun(&self, actions: &[Action]) -> bool {
        self.actions(actions).next().is_some()
    }

    fn is_damaged(&self, host: &str) -> bool {
        self.damage.iter().any(|damage| damage.host == host)
    }

    fn is_read(&self) -> bool {
        self.request.operation == Operation::Read
    }

    /// Whether the request needs no host but the one that it was sent to.
    fn is_local(&self) -> bool {
        let topology = self.record.topology;
        topology == Topology::OneMachine
            || (topology.has_regions() && self.request.system == System::Registry)
    }

    fn is_entry_damaged(&self) -> bool {
        let entry = entry_host(self.record.topology, self.request);
        let follows_dns = self.request.via.is_none() && !self.is_local();
        let mut on_entry =
            self.damage.iter().filter(|damage| Some(damage.host) == entry && damage.hits_seawall());
        on_entry.any(|damage| match damage.cause.event.kind {
            // In a cluster, that registry server serves only stale reads.
            Kind::Fault(Fault::DiskFull) => {
                !self.is_read() || (self.request.system == System::Registry && !self.is_local())
            }
            Kind::Fault(Fault::Partition | Fault::OneWayCut) => !self.is_local(),
            _ => !follows_dns || damage.mode != Mode::Down || damage.is_unsettled(self.span, DNS_FAILOVER),
        })
    }

    fn is_entry_restarting(&self) -> bool {
        entry_host(self.record.topology, self.request).is_some_and(|entry| {
            let mut restarted = self.actions(&[Action::Restart]).flat_map(|played| &played.hosts);
            self.has_begun(&ROLLING) || restarted.any(|host| host == entry)
        })
    }

    /// A fault can begin while a further host is stopped for maintenance.
    fn has_lost_two(&self, is_hit: impl Fn(&Damage<'a>) -> bool) -> bool {
        let lost =
            BTreeSet::from_iter(self.damage.iter().filter(|damage| is_hit(damage)).map(|damage| damage.host));
        let mut restarted = self.actions(&[Action::Restart]).flat_map(|played| &played.hosts);
        let is_another_stopped =
            self.has_begun(&ROLLING) || restarted.any(|host| !lost.contains(host.as_str()));
        lost.len() + usize::from(is_another_stopped) >= 2
    }

    /// The registry needs a majority, and an ordinary client makes two attempts.
    fn needs_two_hosts(&self) -> bool {
        !self.is_local() && (self.request.system == System::Registry || self.request.via.is_none())
    }

    fn is_host_failing_over(&self) -> bool {
        let time =
            if self.request.operation == Operation::Deliver { SESSION_FAILOVER } else { HOST_FAILOVER };
        let mut hosts = self.damage.iter().filter(|damage| damage.hits_seawall() && !self.is_local());
        hosts.any(|damage| match damage.cause.event.kind {
            Kind::Fault(Fault::DiskFull) if self.is_read() && self.request.system != System::Registry => {
                false
            }
            // It takes two other hosts in the region to tell whose loss it is.
            Kind::Fault(Fault::PacketLoss(_))
                if self.record.topology.has_regions() || self.has_lost_two(Damage::hits_seawall) =>
            {
                true
            }
            _ => damage.is_unsettled(self.span, time),
        })
    }

    /// A commit needs two servers. A primary without its registry needs all its standbys, or with a witness, two sites.
    fn has_database_lost_quorum(&self) -> bool {
        let has_lost_registry = self.is_damaged(WITNESS) || self.has_lost_two(Damage::hits_seawall);
        self.has_lost_two(|damage| damage.hits_database() || damage.host == WITNESS)
            || (has_lost_registry && self.damage.iter().any(Damage::hits_database))
    }

    fn is_database_failing_over(&self) -> bool {
        let Record { topology, regions, .. } = *self.record;
        let is_synchronous = matches!(topology, Topology::ThreeHosts | Topology::ThreeRegions)
            || regions == Regions::Synchronous;
        self.damage.iter().filter(|damage| damage.hits_database()).any(|damage| {
            let start = damage.cause.span.start;
            let was_primary = self.primaries().rfind(|primary| primary.first.start <= start);
            if was_primary.is_none_or(|primary| primary.host != damage.host) {
                let holds_commits =
                    damage.mode != Mode::Down || damage.is_unsettled(self.span, STANDBY_FAILOVER);
                return self.has_begun(&[Action::Switchover])
                    || (is_synchronous && holds_commits && !self.is_read())
                    || (regions == Regions::Hold && !self.is_read());
            }
            let mut gaps = self.events.iter().copied().filter_map(without_successor);
            if is_synchronous && gaps.any(|gap| (gap.start..=gap.end).contains(&start)) {
                return true;
            }

            let time = if topology.has_regions() { REGION_FAILOVER } else { PRIMARY_FAILOVER };
            let needs_approval = !is_synchronous && regions == Regions::Approval;
            // A primary that returns before its lease ends has to recover instead.
            let has_returned = damage.cause.event.duration <= time;
            needs_approval || has_returned || damage.mode != Mode::Down || self.span.start <= start + time
        })
    }

    fn is_switching_over(&self) -> bool {
        let is_planned = self.has_begun(&[Action::Switchover]) || self.has_begun(&ROLLING);
        let mut ends = self.primaries().map(|primary| primary.last.start);
        self.has_begun(&[Action::Failover, Action::Failback])
            || (is_planned && ends.any(|start| self.span.overlaps(self.switchover_from(start))))
    }

    fn switchover_from(&self, start: Mono) -> Span {
        let usual = Span { start, end: start + SWITCHOVER };
        let waits_for_archive =
            self.damage.iter().any(|damage| damage.host == STORAGE && damage.cause.span.overlaps(usual));
        if waits_for_archive { Span { start, end: usual.end + ARCHIVE_TIMEOUT } } else { usual }
    }

    fn is_chat_rolled_back(&self) -> bool {
        let mut rollbacks = self.record.chat_rollbacks.iter();
        rollbacks
            .any(|rollback| self.span.overlaps(Span { end: rollback.end + SESSION_FAILOVER, ..*rollback }))
    }

    fn primaries(&self) -> impl DoubleEndedIterator<Item = &Leadership> {
        self.record.samples.leaderships.iter().filter(|leader| leader.group == Group::Database)
    }
}

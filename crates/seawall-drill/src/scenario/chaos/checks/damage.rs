//! What each fault breaks by itself. [`model`](super::model) derives what clients may notice.

use std::time::Duration;

use seawall_net::tls::renewal::BACKDATED;

use crate::scenario::chaos::record::{PlayedEvent, Span};
use crate::scenario::chaos::schedule::{Action, Fault, Kind, Process};
use crate::scenario::chaos::site::{DATABASE, DATABASE_HOSTS, REDIS, STORAGE, WITNESS};

/// Keeps the round trip between regions within the supported 250 ms.
const HARMLESS_DELAY: Duration = Duration::from_millis(100);
/// A host gives its ranges up when a tenth of its handshakes is lost.
const NOTICED_LOSS: u8 = 10;
/// PostgreSQL's `wal_sender_timeout` and `wal_receiver_timeout`, which it measures by the wall clock.
const REPLICATION_TIMEOUT_SECONDS: u64 = 10;
/// Until a standby has reconnected and Patroni has recorded it as synchronous again.
const STANDBY_REASSIGNMENT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// No other server gets a response from it.
    Down,
    /// It works in part. Seawall notices that and uses other hosts, but Patroni need not.
    Avoided,
    /// It works in part, so its peers may go on using it. No failover is promised.
    Unreliable,
}

/// It counts until the end of its round, because a host has until then to come back.
pub(super) struct Damage<'a> {
    pub(super) host: &'a str,
    pub(super) process: Process,
    pub(super) mode: Mode,
    pub(super) cause: &'a PlayedEvent,
}

impl Damage<'_> {
    pub(super) fn of(cause: &PlayedEvent) -> Vec<Damage<'_>> {
        let Some((process, mode)) = effect(cause) else { return Vec::new() };
        let mut hosts = Vec::from_iter(cause.hosts.iter().chain(&cause.peers).map(String::as_str));
        // A member that loses only its link to one of these has lost no more than if that host were unreliable.
        if let Some(service) = [REDIS, STORAGE, WITNESS].into_iter().find(|service| hosts.contains(service)) {
            hosts = vec![service];
        }
        hosts.into_iter().map(|host| Damage { host, process, mode, cause }).collect()
    }

    /// Limits it to what its host runs, where Seawall and the database share none.
    pub(super) fn separate(&mut self) {
        let has_database = self.host == DATABASE || DATABASE_HOSTS.contains(&self.host);
        self.process = if has_database { Process::Database } else { Process::Seawall };
    }

    pub(super) fn hits_seawall(&self) -> bool {
        self.is_on_member() && matches!(self.process, Process::Seawall | Process::All)
    }

    pub(super) fn hits_database(&self) -> bool {
        self.is_on_member() && self.process != Process::Seawall
    }

    fn is_on_member(&self) -> bool {
        ![REDIS, STORAGE, WITNESS].contains(&self.host)
    }

    /// Whether the other hosts may still have been adapting to the fault, or to its repair, if that takes them `time`.
    pub(super) fn is_unsettled(&self, during: Span, time: Duration) -> bool {
        let Span { start, end } = self.cause.span;
        let repair = Span { start: start + self.cause.event.duration, end: end + time };
        self.mode == Mode::Unreliable || during.start <= start + time || during.overlaps(repair)
    }
}

/// When Patroni may have no standby to promote, because a clock jumped forward and PostgreSQL dropped replication.
/// That alone fails no request.
pub(super) fn without_successor(cause: &PlayedEvent) -> Option<Span> {
    let Kind::Fault(Fault::ClockOffset(seconds) | Fault::ClockStep(seconds)) = cause.event.kind else {
        return None;
    };
    // A clock that was set back jumps forward at its repair.
    let start = if seconds > 0 { cause.span.start } else { cause.span.start + cause.event.duration };
    let end = start + STANDBY_REASSIGNMENT;
    (seconds.unsigned_abs() >= REPLICATION_TIMEOUT_SECONDS).then_some(Span { start, end })
}

fn effect(cause: &PlayedEvent) -> Option<(Process, Mode)> {
    let Kind::Fault(fault) = cause.event.kind else {
        return (cause.event.kind == Kind::Action(Action::Reinstall)).then_some((Process::All, Mode::Down));
    };
    Some(match fault {
        Fault::Kill(Process::Operator) | Fault::Freeze(Process::Operator) => return None,
        Fault::Kill(process) | Fault::Freeze(process) => (process, Mode::Down),
        Fault::Silence | Fault::Shutdown | Fault::PowerCut => (Process::All, Mode::Down),
        Fault::Partition | Fault::OneWayCut if cause.peers.is_empty() => (Process::All, Mode::Down),
        Fault::Delay(delay) if delay <= HARMLESS_DELAY => return None,
        Fault::DiskFull | Fault::PacketLoss(NOTICED_LOSS..) if cause.hosts.len() == 1 => {
            (Process::All, Mode::Avoided)
        }
        Fault::Partition
        | Fault::OneWayCut
        | Fault::PacketLoss(_)
        | Fault::Delay(_)
        | Fault::DiskFull
        | Fault::DiskStall => (Process::All, Mode::Unreliable),
        // To that host, the new installation's certificates are not valid yet.
        Fault::ClockOffset(seconds) | Fault::ClockStep(seconds)
            if seconds <= -BACKDATED.as_secs().cast_signed() =>
        {
            (Process::All, Mode::Unreliable)
        }
        Fault::ClockOffset(_) => (Process::Seawall, Mode::Down),
        Fault::ClockStep(_) => return None,
    })
}

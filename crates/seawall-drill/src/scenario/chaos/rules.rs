//! Which schedules the drill can play. Written, drawn and shrunk schedules all pass through [`check`].

use std::time::Duration;

use seawall_policy::duration;

use super::schedule::{Action, Database, Event, Fault, Kind, Process, Regions, Schedule, Selector, Topology};
use super::{actions, site};

/// The record of a run is kept in memory.
const ROUNDS_MAX: usize = 50;
pub(super) const EVENTS_MAX: usize = 3;
/// Limit of an event's offset, and of its duration.
const TIME_MAX: Duration = Duration::from_secs(15 * 60);
const DELAY_MAX: Duration = Duration::from_secs(5);
const CLOCK_SECONDS_MAX: u64 = 3650 * 86_400;

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSchedule {
    #[error("`regions` applies only to the topology two-regions")]
    Regions,
    #[error("`database` and `separate_operator` need the topology three-hosts and `skip_restore`")]
    Placement,
    #[error("`settings` is not valid TOML: {0}")]
    Settings(Box<toml::de::Error>),
    #[error("the schedule has {0} rounds; the limit is {ROUNDS_MAX}")]
    Rounds(usize),
    #[error("round {round} has {count} events; it needs 1 to {EVENTS_MAX}")]
    Events { round: usize, count: usize },
    #[error("round {round}, event {number} ({event}): {problem}")]
    Event { round: usize, number: usize, event: Event, problem: InvalidEvent },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidEvent {
    #[error("`{0}` is missing")]
    MissingKey(&'static str),
    #[error("`for` is missing or zero")]
    NoDuration,
    #[error("`{0}` does not apply to it")]
    ExtraKey(&'static str),
    #[error("`at` and `for` are at most {}", duration::format(TIME_MAX))]
    Time,
    #[error("the value must be {0}")]
    Value(&'static str),
    #[error("{0} has no {1}")]
    Unsupported(Topology, Kind),
    #[error("{0} has no {1} in this round")]
    NoHost(Topology, Selector),
    #[error("it does not apply to {0}")]
    WrongHost(Selector),
    #[error("the same hosts are on both sides")]
    SameSide,
    #[error("it is not possible with this `database` or `separate_operator`")]
    Placement,
    #[error("it cannot share a round with {0}")]
    Conflict(Kind),
    #[error("fewer than three hosts would remain; add one in an earlier round")]
    TooFewHosts,
    #[error("a schedule can add or replace at most {} hosts", site::SPARES)]
    NoSpare,
}

pub(super) fn check(schedule: &Schedule) -> Result<(), InvalidSchedule> {
    let topology = schedule.topology;
    if schedule.regions != Regions::default() && topology != Topology::TwoRegions {
        return Err(InvalidSchedule::Regions);
    }
    if has_own_placement(schedule) && !(topology == Topology::ThreeHosts && schedule.skip_restore) {
        return Err(InvalidSchedule::Placement);
    }
    schedule.settings.parse::<toml::Table>().map_err(|error| InvalidSchedule::Settings(Box::new(error)))?;
    if schedule.rounds.len() > ROUNDS_MAX {
        return Err(InvalidSchedule::Rounds(schedule.rounds.len()));
    }

    let mut members = Members {
        topology,
        database: schedule.database,
        count: site::initial_members(topology),
        spares_used: 0,
    };
    for (round, events) in (1..).zip(schedule.rounds.iter().map(|round| &round.events)) {
        if !(1..=EVENTS_MAX).contains(&events.len()) {
            return Err(InvalidSchedule::Events { round, count: events.len() });
        }
        for (index, event) in events.iter().enumerate() {
            let conflict = events[..index].iter().find(|other| !may_overlap(other.kind, event.kind));
            let result = match conflict {
                Some(other) => Err(InvalidEvent::Conflict(other.kind)),
                None => check_keys(event)
                    .and(check_placement(schedule, event))
                    .and_then(|()| members.apply(event)),
            };
            let number = index + 1;
            result.map_err(|problem| InvalidSchedule::Event {
                round,
                number,
                event: event.clone(),
                problem,
            })?;
        }
    }
    Ok(())
}

pub(super) fn supports(topology: Topology, kind: Kind) -> bool {
    match kind {
        Kind::Action(Action::Revoke | Action::Erase) => true,
        Kind::Action(action) => actions::supports(topology, action),
        Kind::Fault(Fault::Partition | Fault::OneWayCut) => topology != Topology::OneMachine,
        Kind::Fault(Fault::Kill(process) | Fault::Freeze(process)) => {
            topology != Topology::OneMachine || matches!(process, Process::Seawall | Process::All)
        }
        Kind::Fault(_) => true,
    }
}

pub(super) fn may_overlap(a: Kind, b: Kind) -> bool {
    match (a, b) {
        (Kind::Action(Action::Destroy), Kind::Action(Action::Destroy | Action::Restore)) => true,
        (Kind::Action(Action::Destroy), _) | (_, Kind::Action(Action::Destroy)) => false,
        // A restore replaces the machines, and would take their faults with them.
        (Kind::Action(Action::Restore), other) | (other, Kind::Action(Action::Restore)) => is_network(other),
        (Kind::Action(a), Kind::Action(b)) => a != b && !(is_procedure(a) && is_procedure(b)),
        _ => true,
    }
}

/// Whether the action has several steps, which an administrator finishes before starting another such action.
pub(super) fn is_procedure(action: Action) -> bool {
    !matches!(action, Action::Restart | Action::Backup | Action::Revoke | Action::Erase)
}

fn is_network(kind: Kind) -> bool {
    takes_peer(kind) || matches!(kind, Kind::Fault(Fault::Silence | Fault::PacketLoss(_) | Fault::Delay(_)))
}

pub(super) fn takes_peer(kind: Kind) -> bool {
    matches!(kind, Kind::Fault(Fault::Partition | Fault::OneWayCut))
}

pub(super) fn takes_host(kind: Kind) -> bool {
    !matches!(kind, Kind::Action(action) if !action.takes_host())
}

fn check_keys(event: &Event) -> Result<(), InvalidEvent> {
    for (key, is_set, is_needed) in [
        ("on", event.on.is_some(), takes_host(event.kind)),
        ("for", !event.duration.is_zero(), matches!(event.kind, Kind::Fault(_))),
        ("peer", event.peer.is_some(), event.peer.is_some() && takes_peer(event.kind)),
    ] {
        if is_set != is_needed {
            return Err(match key {
                _ if is_set => InvalidEvent::ExtraKey(key),
                "for" => InvalidEvent::NoDuration,
                _ => InvalidEvent::MissingKey(key),
            });
        }
    }
    if event.at.max(event.duration) > TIME_MAX {
        return Err(InvalidEvent::Time);
    }
    if event.peer.is_some() && event.peer == event.on {
        return Err(InvalidEvent::SameSide);
    }
    match event.kind {
        Kind::Fault(Fault::PacketLoss(0 | 101..)) => Err(InvalidEvent::Value("1 to 100 percent")),
        Kind::Fault(Fault::Delay(delay)) if delay.as_millis() == 0 || delay > DELAY_MAX => {
            Err(InvalidEvent::Value("1ms to 5s"))
        }
        Kind::Fault(Fault::ClockOffset(seconds) | Fault::ClockStep(seconds))
            if !(1..=CLOCK_SECONDS_MAX).contains(&seconds.unsigned_abs()) =>
        {
            Err(InvalidEvent::Value("1 second to 10 years, in either direction"))
        }
        _ => Ok(()),
    }
}

fn has_own_placement(schedule: &Schedule) -> bool {
    schedule.database != Database::Members || schedule.separate_operator
}

/// Most actions assume that every host runs one Seawall process and Patroni.
fn check_placement(schedule: &Schedule, event: &Event) -> Result<(), InvalidEvent> {
    let is_on_database = matches!(event.on, Some(Selector::Primary | Selector::Standby | Selector::Standbys));
    let is_shared = schedule.database == Database::Members;
    let is_possible = match event.kind {
        Kind::Fault(Fault::Kill(process) | Fault::Freeze(process)) => match process {
            Process::Operator if !schedule.separate_operator => {
                return Err(InvalidEvent::MissingKey("separate_operator"));
            }
            Process::Seawall | Process::Operator => is_shared || !is_on_database,
            Process::Database | Process::Postgres | Process::Patroni => is_shared || is_on_database,
            Process::All => true,
        },
        Kind::Fault(_) | Kind::Action(Action::Revoke | Action::Erase) => true,
        Kind::Action(Action::Restart) => is_shared || !is_on_database,
        Kind::Action(Action::Switchover) => schedule.database != Database::Provider,
        Kind::Action(_) => !has_own_placement(schedule),
    };
    if is_possible { Ok(()) } else { Err(InvalidEvent::Placement) }
}

fn applies_to(kind: Kind, on: Selector) -> bool {
    match (kind, on) {
        (Kind::Fault(Fault::Shutdown), _) => on == Selector::Provider,
        (
            Kind::Action(Action::Remove | Action::Replace | Action::Reinstall),
            Selector::All | Selector::Standbys,
        ) => false,
        (
            Kind::Fault(Fault::Kill(process) | Fault::Freeze(process)),
            Selector::Redis | Selector::S3 | Selector::Witness | Selector::Provider,
        ) => process == Process::All,
        (_, Selector::Redis | Selector::S3 | Selector::Provider) => is_network(kind),
        (Kind::Action(_), Selector::Witness) => false,
        _ => true,
    }
}

/// The Seawall hosts after the events so far.
struct Members {
    topology: Topology,
    database: Database,
    count: usize,
    spares_used: usize,
}

impl Members {
    fn apply(&mut self, event: &Event) -> Result<(), InvalidEvent> {
        if !supports(self.topology, event.kind) {
            return Err(InvalidEvent::Unsupported(self.topology, event.kind));
        }
        if let Some(missing) = [event.on, event.peer].into_iter().flatten().find(|hosts| !self.has(*hosts)) {
            return Err(InvalidEvent::NoHost(self.topology, missing));
        }
        if let Some(on) = event.on.filter(|on| !applies_to(event.kind, *on)) {
            return Err(InvalidEvent::WrongHost(on));
        }

        let Kind::Action(action) = event.kind else { return Ok(()) };
        match action {
            Action::Add | Action::Replace if self.spares_used == site::SPARES => {
                return Err(InvalidEvent::NoSpare);
            }
            Action::Add | Action::Replace => {
                self.spares_used += 1;
                self.count += usize::from(action == Action::Add);
            }
            Action::Remove if self.count <= 3 => return Err(InvalidEvent::TooFewHosts),
            Action::Remove => self.count -= 1,
            _ => {}
        }
        Ok(())
    }

    fn has(&self, selector: Selector) -> bool {
        match selector {
            Selector::Host(position) => (1..=self.count).contains(&position),
            Selector::Added => self.spares_used > 0,
            Selector::All | Selector::LeaseHolder => true,
            Selector::Primary | Selector::Standby | Selector::Standbys => {
                self.topology != Topology::OneMachine && self.database != Database::Provider
            }
            Selector::Provider => self.database == Database::Provider,
            Selector::RegistryLeader => self.topology != Topology::OneMachine,
            Selector::S3 => self.topology != Topology::OneMachine && self.database == Database::Members,
            Selector::HomeRegion | Selector::OtherRegion => self.topology.has_regions(),
            Selector::Witness => self.topology == Topology::TwoRegions,
            Selector::Redis => self.topology == Topology::ThreeHosts,
        }
    }
}

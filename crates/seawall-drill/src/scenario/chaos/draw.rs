//! Draws a schedule from a seed.
//!
//! A topology has about 250 pairs of events, and a run has time for about ten. Purely random rounds would repeat some
//! pairs long before they reach the last. So consecutive seeds walk through a fixed list of all pairs, one pair for each
//! round. The third event, the hosts, the values and the times are random.

use std::time::Duration;

use seawall_policy::Rng;

use super::rules::{self, EVENTS_MAX};
use super::schedule::{
    Action, Event, Fault, Kind, Process, Regions, Round, Schedule, Secret, Selector, Topology,
};

const PAIRS_PER_SEED: usize = 4;
/// Rounds are drawn until one is valid, as at least one in a few hundred is.
const ATTEMPTS_MAX: usize = 10_000;
/// A cut-off primary stops within 17 s, and its lease lasts 26 s. A Patroni that hangs for longer needs a watchdog.
const PATRONI_PAUSE_MAX: Duration = Duration::from_secs(8);

/// One of each kind that the topology has.
pub(super) fn kinds(topology: Topology) -> Vec<Kind> {
    use {Action::*, Fault::*};

    let network = [Silence, Partition, OneWayCut, PacketLoss(0), Delay(Duration::ZERO)];
    let processes = [Kill(Process::Seawall), Freeze(Process::Seawall)];
    let machines = [ClockOffset(0), ClockStep(0), DiskFull, DiskStall, PowerCut];
    let hosts = [Restart, Upgrade, Add, Remove, Replace, Reinstall, Switchover, Failover, Failback];
    let data = [Split, Move, Backup, Restore, Rotate(Secret::All), Revoke, Erase];

    let faults = processes.into_iter().chain(network).chain(machines).map(Kind::Fault);
    let actions = hosts.into_iter().chain(data).map(Kind::Action);
    faults.chain(actions).filter(|kind| rules::supports(topology, *kind)).collect()
}

/// Every pair of different kinds that may overlap, in a fixed, mixed order.
pub(super) fn pairs(topology: Topology) -> Vec<[Kind; 2]> {
    let kinds = kinds(topology);
    let mut pairs = Vec::new();
    for (index, a) in kinds.iter().enumerate() {
        pairs.extend(kinds[..index].iter().filter(|b| rules::may_overlap(*a, **b)).map(|b| [*a, *b]));
    }
    let mut rng = Rng::new(0);
    pairs.sort_by_cached_key(|_| rng.next_u64());
    pairs
}

impl Schedule {
    /// The schedule of a seed. It has at least ten events, or with `quick` only its first two rounds.
    #[must_use]
    pub fn draw(topology: Topology, seed: u64, quick: bool) -> Schedule {
        let schedule = Schedule { topology, seed, ..Schedule::default() };
        let mut draw = Draw { rng: Rng::new(seed), schedule };
        if topology == Topology::TwoRegions {
            draw.schedule.regions = draw.pick(&[Regions::Approval, Regions::Automatic, Regions::Synchronous]);
        }

        let pairs = pairs(topology);
        let first = (seed % pairs.len() as u64) as usize * PAIRS_PER_SEED;
        for (index, pair) in pairs.iter().cycle().skip(first).take(PAIRS_PER_SEED).enumerate() {
            if let Some(action) = pair.iter().find_map(|kind| draw.missing_before(*kind)) {
                draw.add_round(&[Kind::Action(action)], 2);
            }
            // Two events leave more untouched, which must then keep serving.
            let size = if index % 2 == 0 { EVENTS_MAX } else { draw.pick(&[2, EVENTS_MAX]) };
            draw.add_round(pair, size);
        }
        if quick {
            draw.schedule.rounds.truncate(2);
        }
        draw.schedule
    }
}

struct Draw {
    rng: Rng,
    schedule: Schedule,
}

impl Draw {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize]
    }

    /// The action that `kind` undoes, if it has yet to happen.
    fn missing_before(&self, kind: Kind) -> Option<Action> {
        let earlier = match kind {
            Kind::Action(Action::Remove) => Action::Add,
            Kind::Action(Action::Failback) => Action::Failover,
            _ => return None,
        };
        let events = self.schedule.rounds.iter().flat_map(|round| &round.events);
        let count = |kind| events.clone().filter(|event| event.kind == kind).count();
        (count(Kind::Action(earlier)) <= count(kind)).then_some(earlier)
    }

    /// Adds a round of `size` events, among them those in `required`.
    fn add_round(&mut self, required: &[Kind], size: usize) {
        let mut others = kinds(self.schedule.topology);
        others.retain(|kind| self.missing_before(*kind).is_none());
        if self.schedule.topology.has_regions() {
            // The faults that lead to an unplanned failover.
            others.extend([Fault::PowerCut, Fault::PowerCut, Fault::Partition].map(Kind::Fault).repeat(2));
        }
        others.retain(|other| required.iter().all(|kind| rules::may_overlap(*kind, *other)));
        let mut kinds = required.to_vec();
        for attempt in 0..ATTEMPTS_MAX {
            // Drawing the kinds for every attempt would favour those that need no host.
            if attempt % 100 == 0 {
                kinds.truncate(required.len());
                kinds.resize_with(size, || self.pick(&others));
            }
            let round = self.round(kinds.clone());
            let is_promised = self.promises_safety(&round);
            self.schedule.rounds.push(round);
            if is_promised && rules::check(&self.schedule).is_ok() {
                return;
            }
            self.schedule.rounds.pop();
        }
    }

    /// Each event starts while all earlier ones are expected to last.
    fn round(&mut self, mut kinds: Vec<Kind>) -> Round {
        // Nothing can start during an action that takes milliseconds.
        kinds.sort_by_cached_key(|kind| (is_brief(*kind), self.rng.next_u64()));
        let mut events = Vec::new();
        let mut at = Duration::ZERO;
        let mut first_end = Duration::MAX;
        for kind in kinds {
            let event = self.event(kind, at);
            first_end = first_end.min(at + self.expected_length(&event));
            events.push(event);

            let tenths = (first_end - at).as_millis() as f64 / 100.0;
            at += Duration::from_millis(100) * (0.9 * tenths * self.rng.unit()) as u32;
        }
        Round { events }
    }

    fn expected_length(&self, event: &Event) -> Duration {
        match event.kind {
            Kind::Fault(_) => event.duration,
            kind if is_brief(kind) => Duration::ZERO,
            Kind::Action(action) if rules::is_procedure(action) && self.is_cluster() => {
                Duration::from_secs(10)
            }
            Kind::Action(_) => Duration::from_secs(2),
        }
    }

    fn is_cluster(&self) -> bool {
        self.schedule.topology != Topology::OneMachine
    }

    fn event(&mut self, kind: Kind, at: Duration) -> Event {
        // A long fault outlasts Patroni's lease, or on one machine the time by which `status` must fail.
        let is_long = at.as_secs() < 10 && self.rng.below(4) == 0;
        let seconds = match kind {
            Kind::Action(_) => 0,
            Kind::Fault(Fault::PowerCut) if self.schedule.topology.has_regions() => {
                self.pick(&[10, 35, 50, 60])
            }
            _ if is_long && self.is_cluster() => 35 + self.rng.below(20),
            _ if is_long => 22,
            _ if self.is_cluster() => 4 + self.rng.below(14),
            _ => 3 + self.rng.below(5),
        };
        Event {
            at,
            kind: self.with_value(kind),
            on: rules::takes_host(kind).then(|| self.selector()),
            peer: (rules::takes_peer(kind) && self.rng.below(3) == 0).then(|| self.selector()),
            duration: Duration::from_secs(seconds),
        }
    }

    fn with_value(&mut self, kind: Kind) -> Kind {
        use Secret::*;

        let database =
            self.pick(&[Process::Database, Process::Database, Process::Postgres, Process::Patroni]);
        let process = self.pick(&[Process::Seawall, database, Process::All]);
        let seconds = self.pick(&[-86_400, -600, -10, 10, 600, 86_400, 40 * 86_400]);
        match kind {
            Kind::Fault(fault) => Kind::Fault(match fault {
                Fault::Kill(_) => Fault::Kill(process),
                Fault::Freeze(_) => Fault::Freeze(process),
                Fault::PacketLoss(_) => Fault::PacketLoss(self.pick(&[5, 20, 50])),
                Fault::Delay(_) => Fault::Delay(Duration::from_millis(self.pick(&[50, 200, 800]))),
                Fault::ClockOffset(_) => Fault::ClockOffset(seconds),
                Fault::ClockStep(_) => Fault::ClockStep(seconds),
                other => other,
            }),
            Kind::Action(Action::Rotate(_)) if self.is_cluster() => {
                Kind::Action(Action::Rotate(self.pick(&[Ca, RaftKey, Tokens, Database, All])))
            }
            Kind::Action(_) => kind,
        }
    }

    fn selector(&mut self) -> Selector {
        use Selector::*;

        self.pick(match self.schedule.topology {
            Topology::OneMachine => &[Host(1)],
            Topology::ThreeHosts => {
                &[Host(1), Host(2), Host(3), Added, All, Primary, Primary, Standby, RegistryLeader, Redis, S3]
            }
            Topology::TwoRegions | Topology::TwoSites | Topology::ThreeRegions => {
                &[HomeRegion, HomeRegion, HomeRegion, OtherRegion, OtherRegion, Witness, Witness, All, S3]
            }
        })
    }

    /// Only Patroni stops a primary that has lost its lease. Within a region, one that was paused as a whole is harmless,
    /// because no standby confirms its commits.
    fn promises_safety(&self, round: &Round) -> bool {
        let pauses = round.events.iter().filter(|event| match event.kind {
            Kind::Fault(Fault::Freeze(Process::Seawall)) => false,
            Kind::Fault(Fault::Freeze(Process::Patroni)) => true,
            Kind::Fault(Fault::Freeze(_) | Fault::DiskStall) => {
                self.schedule.topology == Topology::TwoRegions
                    && !matches!(event.on, Some(Selector::Witness | Selector::S3))
            }
            _ => false,
        });
        pauses.map(|event| event.duration).sum::<Duration>() <= PATRONI_PAUSE_MAX
    }
}

pub(super) fn is_brief(kind: Kind) -> bool {
    matches!(kind, Kind::Action(Action::Revoke | Action::Erase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawn_schedules_are_valid_files_with_ten_events() {
        for topology in Topology::ALL {
            for seed in (0..250).chain([u64::MAX]) {
                let schedule = Schedule::draw(topology, seed, false);
                assert_eq!(schedule.to_string().parse::<Schedule>().unwrap(), schedule);
                assert!(schedule.rounds.iter().flat_map(|round| &round.events).count() >= 10, "{schedule}");
            }
        }
    }

    #[test]
    fn sixty_four_consecutive_seeds_have_every_pair() {
        for topology in Topology::ALL {
            let rounds = (1000..1064).flat_map(|seed| Schedule::draw(topology, seed, false).rounds);
            let names: Vec<Vec<String>> =
                rounds.map(|round| round.events.iter().map(|event| event.kind.name()).collect()).collect();
            for [a, b] in pairs(topology).into_iter().map(|pair| pair.map(Kind::name)) {
                assert!(
                    names.iter().any(|round| round.contains(&a) && round.contains(&b)),
                    "{topology}: {a}, {b}"
                );
            }
        }
    }
}

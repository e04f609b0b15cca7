//! Random faults and requests. Some regions then stay lost, and a person approves only what the status asks for.

use proptest::prelude::*;

use super::model::{Link, World};
use super::{AUTOMATIC, SYNCHRONOUS};
use crate::regions::decide::{Verdict, assess};
use crate::regions::record::Kind::{Failback, Failover};

pub(super) const REGIONS: [&str; 3] = ["a", "b", "c"];
pub(super) const LAYOUTS: [(&str, &[&str]); 5] = [
    ("", &["a", "b"]),
    (AUTOMATIC, &["a", "b"]),
    ("witness.host = 'w'", &["a", "b"]),
    (AUTOMATIC, &["a", "b", "c"]),
    (AUTOMATIC, &["a", SYNCHRONOUS, "c"]),
];

#[derive(Debug, Clone, Copy)]
enum Event {
    Set(Link),
    Planned,
    Approved,
    Failback,
    ToggleWrites,
    ToggleStall,
}

const EVENTS: [Event; 10] = [
    Event::Set(Link::Up),
    Event::Set(Link::Up),
    Event::Set(Link::Cut),
    Event::Set(Link::Down),
    Event::Planned,
    Event::Planned,
    Event::Approved,
    Event::Failback,
    Event::ToggleWrites,
    Event::ToggleStall,
];

impl World {
    /// Follows the runbook: without a witness, the region's databases are stopped first.
    pub(super) fn approve(&mut self, region: usize) {
        if self.operators[0].topology.has_global_registry() {
            drop(self.request(Failover, REGIONS[region], true));
        } else if self.link(REGIONS[region ^ 1]) != Link::Down {
            self.set(REGIONS[region], Link::Down);
            self.stopped = [REGIONS[region].to_owned()].into();
            self.run(6);
            drop(self.request_at(region ^ 1, Failover, REGIONS[region], true));
        }
    }

    /// Runs until a connected region has the primary and no operation is left.
    pub(super) fn settle(&mut self) {
        for _ in 0..80 {
            self.run(5);
            let is_connected = self.home().is_some_and(|home| self.link(home) == Link::Up);
            if is_connected && self.record.running().is_none() {
                return;
            }
            for (index, region) in REGIONS.iter().enumerate().take(self.operators.len()) {
                if matches!(assess(self.holder().unwrap(), &self.record, region), Verdict::NeedsApproval(_)) {
                    self.approve(index);
                }
            }
        }
        panic!("no primary, or no end: {:?}\n{:?}", self.record, self.holder().unwrap().clusters);
    }

    fn cause(&mut self, event: Event, index: usize) {
        let region = REGIONS[index];
        match event {
            Event::Set(link) => self.set(region, link),
            Event::Planned => drop(self.request(Failover, region, false)),
            Event::Approved => self.approve(index),
            Event::Failback => drop(self.request(Failback, region, false)),
            Event::ToggleWrites => self.drops_writes ^= true,
            Event::ToggleStall => self.nodes[index].is_stuck ^= true,
        }
    }
}

fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").map_or(64, |cases| cases.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases()))]

    #[test]
    fn any_faults_and_requests_end_with_one_primary(
        layout in prop_oneof![1 => Just(0), 2 => 1..LAYOUTS.len()],
        events in prop::collection::vec(
            (prop::sample::select(&EVENTS[..]), 0..6usize, prop_oneof![1..6u64, 20..40u64]),
            1..14,
        ),
        survivor in 0..6usize,
    ) {
        let (head, regions) = LAYOUTS[layout];
        let mut world = World::new(head, regions);
        for (event, region, seconds) in events {
            world.cause(event, region % regions.len());
            world.run(seconds);
        }
        world.drops_writes = false;
        world.nodes.iter_mut().for_each(|node| node.is_stuck = false);

        let survivor = survivor % regions.len();
        world.set(REGIONS[survivor], Link::Up);
        // To use databases that were given up, a person must first give up the others.
        if world.stopped.contains(REGIONS[survivor]) {
            world.approve(survivor ^ 1);
        }
        world.settle();

        REGIONS[..regions.len()].iter().for_each(|region| world.set(region, Link::Up));
        world.run(10);
        world.settle();
    }
}

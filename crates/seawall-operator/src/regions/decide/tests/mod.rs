//! The model asserts at every tick that at most one server takes writes.

mod model;
mod properties;
mod second_failures;

use serde_json::json;

use self::model::{Link, World};
use super::{Verdict, assess};
use crate::regions::record::Kind::{Failback, Failover};
use crate::regions::record::{Mode, Progress, name};

const AUTOMATIC: &str = "failover = 'automatic'\nwitness.host = 'w'";
const SYNCHRONOUS: &str = "b:replication = 'synchronous'";

impl World {
    fn home(&self) -> Option<&str> {
        self.primaries().first().map(|node| node.region.as_str())
    }

    fn lost_commits(&self) -> usize {
        self.commits.len() - self.primaries()[0].log.len()
    }

    fn last(&self) -> (Mode, Progress) {
        (self.record.operations[0].mode, self.record.operations[0].state)
    }

    fn doubt(&self, region: &str) -> String {
        match assess(self.holder().unwrap(), &self.record, region) {
            Verdict::NeedsApproval(doubt) => doubt,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn lost_home_is_failed_over_and_failback_loses_nothing() {
    for link in [Link::Down, Link::Cut] {
        for regions in [&["a", "b"][..], &["a", SYNCHRONOUS, "c"], &["a", "f:follower_only = true", "b"]] {
            let mut world = World::new(AUTOMATIC, regions);
            world.set("a", link);
            world.run(35);
            assert_eq!(
                (world.home(), world.last()),
                (Some("b"), (Mode::Automatic, Progress::Done)),
                "{regions:?}"
            );
            let steps = Vec::from_iter(world.record.operations[0].steps.iter().map(|step| name(&step.name)));
            let expected =
                "detect confirm decide fence promote invalidate route notify verify restore_replication";
            assert_eq!(steps.join(" "), expected);
            assert_eq!(Vec::from_iter(&world.record.drains["a"].pending), ["a1"]);

            world.set("a", Link::Up);
            world.run(10);
            assert!(world.record.is_failed_over("a") && world.record.drains["a"].pending.is_empty());
            let lost = world.lost_commits();
            world.request(Failback, "a", false).unwrap();
            world.run(20);
            assert_eq!(
                (world.home(), world.last()),
                (Some("a"), (Mode::Planned, Progress::Done)),
                "{regions:?}"
            );
            assert_eq!((world.lost_commits(), world.record.is_failed_over("a")), (lost, false));
        }
    }
}

#[test]
fn stall_of_ten_seconds_changes_nothing() {
    for region in ["a", "b"] {
        let mut world = World::new(AUTOMATIC, &["a", "b"]);
        world.set(region, Link::Cut);
        world.run(10);
        world.set(region, Link::Up);
        world.run(60);
        assert_eq!((world.home(), world.record.operations.len()), (Some("a"), 0));
    }
}

#[test]
fn doubtful_loss_waits_for_approval() {
    type Prepare = fn(&mut World);
    let cases: [(&str, &str, Prepare, &str); 5] = [
        ("", "b", |_| {}, "without a witness"),
        ("witness.host = 'w'", "b", |_| {}, "failover = \"approval\""),
        (AUTOMATIC, "b", |world| world.nodes[1].is_stuck = true, "more than lag_max behind"),
        (AUTOMATIC, "b", |world| world.put(0, "config", json!({ "failsafe_mode": true })), "failsafe mode"),
        (AUTOMATIC, SYNCHRONOUS, |world| world.nodes[1].is_stuck = true, "no synchronous standby"),
    ];
    for (head, second, prepare, doubt) in cases {
        let mut world = World::new(head, &["a", second]);
        prepare(&mut world);
        world.run(40);
        world.set("a", Link::Down);
        world.run(200);
        assert!(world.doubt("a").contains(doubt), "{}", world.doubt("a"));
        assert_eq!(world.request(Failover, "a", false).unwrap_err().code, "needs_approval");
        assert_eq!((world.home(), world.record.operations.len()), (None, 0));

        let id = world.request(Failover, "a", true).unwrap().id;
        world.run(10);
        assert_eq!((world.home(), world.last()), (Some("b"), (Mode::Approved, Progress::Done)), "{doubt}");
        assert_eq!(world.request(Failover, "a", true).unwrap().id, id);
    }
}

#[test]
fn primary_that_outlives_its_patroni_is_not_replaced() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    world.set("a", Link::WithoutPatroni);
    world.run(200);
    assert!(world.doubt("a").contains("still responds"));
}

#[test]
fn approval_still_waits_out_the_lease() {
    let mut world = World::new("witness.host = 'w'", &["a", "b"]);
    world.set("a", Link::Cut);
    world.run(1);
    world.request(Failover, "a", true).unwrap();
    world.run(20);
    assert_eq!(world.home(), Some("a"));
    world.run(15);
    assert_eq!((world.home(), world.last()), (Some("b"), (Mode::Approved, Progress::Done)));
}

/// The negative control of the model's check.
#[test]
#[should_panic(expected = "two primaries")]
fn false_approval_without_a_witness_gives_two_primaries() {
    let mut world = World::new("", &["a", "b"]);
    world.set("a", Link::Cut);
    world.run(20);
    world.request(Failover, "a", true).unwrap();
    world.run(10);
}

#[test]
fn follower_only_region_is_never_promoted() {
    let mut world = World::new(AUTOMATIC, &["a", "f:follower_only = true"]);
    world.set("a", Link::Down);
    world.run(100);
    assert!(world.doubt("a").contains("no reachable region that can be a home"));
    assert_eq!(world.request(Failover, "a", true).unwrap_err().code, "no_target");
}

#[test]
fn planned_failover_is_undone_if_the_target_stops_receiving() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    world.request(Failover, "a", false).unwrap();
    world.run(2);
    world.nodes[1].is_stuck = true;
    world.run(60);
    assert_eq!(world.home(), None);
    world.run(70);
    assert_eq!((world.home(), world.last()), (Some("a"), (Mode::Planned, Progress::Failed)));
    assert_eq!((world.lost_commits(), world.record.is_failed_over("a")), (0, false));
}

#[test]
fn failback_reaches_a_region_whose_standby_is_not_the_synchronous_one() {
    let mut world = World::new(AUTOMATIC, &["a", SYNCHRONOUS, "c:replication = 'synchronous'"]);
    for (kind, home) in [(Failover, "c"), (Failback, "a")] {
        world.request(kind, "a", false).unwrap();
        world.run(20);
        assert_eq!((world.home(), world.last().1, world.lost_commits()), (Some(home), Progress::Done, 0));
    }
    assert_eq!(world.holder().unwrap().clusters["a_a"].config, json!({ "synchronous_node_count": 1 }));
}

#[test]
fn drained_region_returns_to_service_when_it_takes_over() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    for (lost, other) in [("a", "b"), ("b", "a")] {
        world.set(lost, Link::Down);
        world.run(40);
        assert_eq!(world.home(), Some(other));
        assert!(world.record.is_failed_over(lost) && !world.record.is_failed_over(other));
        world.set(lost, Link::Up);
        world.run(10);
    }
}

#[test]
fn loss_of_a_region_without_a_primary_waits_for_the_running_failover() {
    let mut world = World::new(AUTOMATIC, &["a", "b", "c", "d"]);
    world.unready = vec!["chat".to_owned()];
    for lost in ["a", "d"] {
        world.set(lost, Link::Down);
        world.run(40);
    }
    assert_eq!((world.record.operations.len(), world.last().1), (1, Progress::Running));
    world.unready.clear();
    world.run(10);
    let ends = Vec::from_iter(world.record.operations.iter().map(|done| (done.region.as_str(), done.state)));
    assert_eq!(ends, [("d", Progress::Done), ("a", Progress::Done)]);
}

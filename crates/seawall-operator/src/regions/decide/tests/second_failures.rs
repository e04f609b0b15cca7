//! A failure during a failover, or after one.

use super::model::{Link, World};
use super::properties::{LAYOUTS, REGIONS};
use super::{AUTOMATIC, SYNCHRONOUS};
use crate::regions::record::Kind::{Failback, Failover};
use crate::regions::record::{Mode, Progress, StepName};

const HOLD: &str = "failover = 'automatic'\nwitness.host = 'w'\non_lag = 'hold'\nlag_max = '2s'";

fn moved_to_b(head: &str) -> World {
    let mut world = World::new(head, &["a", "b"]);
    world.request(Failover, "a", false).unwrap();
    world.run(15);
    assert_eq!((world.home(), world.last().1), (Some("b"), Progress::Done));
    world
}

#[test]
fn stalled_former_home_is_promoted_only_if_writes_were_held_for_it() {
    type Statement = (&'static str, u64, &'static [&'static str]);
    let cases: [(&[Statement], Option<&str>); 5] = [
        (&[("a1", 2, &["a"]), ("b1", 2, &["a"])], None),
        (&[("a1", 1, &["b"]), ("b1", 2, &["a"])], None),
        (&[("a1", 2, &["a"]), ("b1", 2, &[])], Some("b1 may not have held writes")),
        (&[("a1", 2, &["a"])], Some("b1 has not stated")),
        (&[("a1", 1, &["a"]), ("b1", 1, &["a"])], Some("no host has stated")),
    ];
    for (statements, doubt) in cases {
        let mut world = moved_to_b(HOLD);
        statements.iter().for_each(|(host, timeline, regions)| world.state_hold(host, *timeline, regions));
        world.nodes[0].is_stuck = true;
        world.run(60);
        world.set("b", Link::Down);
        world.run(40);
        match doubt {
            Some(doubt) => assert!(world.doubt("b").contains(doubt), "{}", world.doubt("b")),
            None => assert_eq!((world.home(), world.last()), (Some("a"), (Mode::Automatic, Progress::Done))),
        }
    }
}

#[test]
fn standby_that_was_cut_off_with_its_operator_is_not_promoted() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    world.set("b", Link::Cut);
    world.run(60);
    world.set("a", Link::Down);
    world.set("b", Link::Up);
    world.run(60);
    assert!(world.doubt("a").contains("more than lag_max behind"));
}

#[test]
fn either_side_can_be_lost_at_any_step() {
    for (head, regions) in &LAYOUTS[..2] {
        for kind in [Failover, Failback] {
            for (site, lost) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                for seconds in 0..8 {
                    let mut world =
                        if kind == Failover { World::new(head, regions) } else { moved_to_b(head) };
                    world.request_at(site, kind, "a", false).unwrap();
                    world.run(seconds);
                    world.set(REGIONS[lost], Link::Down);
                    world.settle();

                    let survivor = REGIONS[lost ^ 1];
                    let case = format!("{head}: {kind:?} at {site}, {lost} lost after {seconds} s");
                    assert_eq!(world.home(), Some(survivor), "{case}");
                    assert!(world.lost_commits() <= 1, "{case}");
                }
            }
        }
    }
}

#[test]
fn synchronous_standby_can_be_lost_at_any_step_of_a_switchover() {
    for seconds in 0..8 {
        let mut world = World::new(AUTOMATIC, &["a", SYNCHRONOUS, "c"]);
        world.request(Failover, "a", false).unwrap();
        world.run(seconds);
        world.set("b", Link::Down);
        world.settle();
        assert_eq!(world.home(), Some("a"), "after {seconds} s");
    }
}

#[test]
fn approval_reopens_a_home_whose_successor_was_lost() {
    let mut world = World::new("", &["a", "b"]);
    world.request_at(0, Failover, "a", false).unwrap();
    world.run(2);
    world.set("b", Link::Down);
    world.run(200);
    assert_eq!(world.home(), None);
    assert!(world.doubt("b").contains("b may have been promoted"));
    assert_eq!(world.request(Failback, "a", false).unwrap_err().code, "needs_approval");

    world.request(Failover, "b", true).unwrap();
    world.run(10);
    assert_eq!(
        (world.home(), world.last(), world.lost_commits()),
        (Some("a"), (Mode::Approved, Progress::Done), 0)
    );
}

#[test]
fn returning_region_does_not_undo_an_approval_with_its_own_record() {
    for was_approved in [false, true] {
        let mut world = World::new("", &["a", "b"]);
        world.set("b", Link::Down);
        world.run(20);
        world.write_error = Some("disk full".to_owned());
        for _ in 0..2 {
            world.request(Failover, "b", was_approved).unwrap();
            world.run(130);
        }
        world.write_error = None;
        world.set("b", Link::Up);
        world.approve(0);
        world.run(30);
        assert!(world.record_of(0).recency() > world.record_of(1).recency());

        world.set("a", Link::Up);
        world.run(20);
        assert_eq!((world.home(), world.stopped.len()), (Some("b"), 0));
        assert_eq!(world.record_of(0), world.record_of(1));
    }
}

#[test]
fn operation_is_done_only_after_a_write() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    world.write_error = Some("disk full".to_owned());
    world.request(Failover, "a", false).unwrap();
    world.run(110);
    assert_eq!(world.last().1, Progress::Running, "the operators' clocks differ");
    world.run(30);
    assert_eq!(
        world.record.operations[0].waiting,
        "verify failed: cannot write to the database a: disk full"
    );

    world.write_error = None;
    world.request(Failover, "a", false).unwrap();
    world.run(5);
    assert_eq!(world.last().1, Progress::Done);

    world.set("b", Link::Down);
    world.run(10);
    assert!(!world.request(Failover, "a", false).is_ok_and(|repeated| repeated.state == Progress::Done));
}

#[test]
fn lost_region_is_drained_before_any_promotion() {
    let mut world = World::new(AUTOMATIC, &["a", "b"]);
    world.drops_writes = true;
    world.set("a", Link::Down);
    world.run(30);
    assert_eq!(world.record.operations[0].next_step(), Some(StepName::Fence));
    assert!(world.record.is_failed_over("a"));
}

#[test]
fn region_that_awaits_approval_is_drained_until_it_responds() {
    let mut world = World::new("witness.host = 'w'", &["a", "b"]);
    world.set("a", Link::Down);
    world.run(20);
    assert!(!world.record.is_drained("a"), "its sessions have not ended");
    world.run(10);
    assert!(world.record.is_drained("a") && !world.record.is_failed_over("a"));

    world.set("a", Link::Up);
    world.run(5);
    assert_eq!((world.home(), world.record.is_drained("a")), (Some("a"), false));
    assert!(world.record.drains["a"].pending.is_empty());
}

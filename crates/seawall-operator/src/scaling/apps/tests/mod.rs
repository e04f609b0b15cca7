//! Supervision and deploys in seeded simulations.

mod cluster;

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::{Mono, Wall};

use self::cluster::{Behaviour, Cluster, Host};
use super::plan::{Failure, Plan, Report, Reports, RequestError};
use super::process::{Check, Process};
use super::rollout::{Judgement, Rollout};
use super::runner::REPORTED_INSTANCES_MAX;
use super::view::{AppInstance, DeployKind, DeployState, InstanceState};
use crate::records::VALUE_BYTES_MAX;

const BAD: [Behaviour; 4] =
    [Behaviour::Crashes, Behaviour::Hangs, Behaviour::FailsCheck, Behaviour::FailsRequests];

/// Each combination of 1 to 3 hosts and 1 to 5 instances.
fn clusters() -> impl Iterator<Item = Cluster> {
    (0..15_u32).map(|seed| Cluster::start(seed.into(), seed as usize % 3 + 1, seed % 5 + 1, Behaviour::Works))
}

fn afflict(host: &mut Host, behaviour: Behaviour) {
    for process in &mut host.processes {
        process.behaviour = behaviour;
    }
}

fn ids(cluster: &Cluster) -> Vec<String> {
    cluster.processes().map(|process| process.instance.id.clone()).collect()
}

#[test]
fn deploy_and_rollback_keep_full_capacity_while_operators_crash() {
    for mut cluster in clusters() {
        assert!(cluster.deploy(Behaviour::Works));
        assert!(!cluster.deploy(Behaviour::Works));
        for _ in 0..10 {
            cluster.run(3);
            let index = cluster.rng.below(cluster.hosts.len() as u64) as usize;
            cluster.hosts[index].restart_operator();
        }
        cluster.run(60);
        cluster.assert_settled();
        assert_eq!(cluster.plan().release, 2);

        assert!(cluster.roll_back());
        cluster.run(60);
        cluster.assert_settled();
        assert_eq!(cluster.plan().release, 1);
        assert_eq!(cluster.serving_min, cluster.plan().count as usize);
    }
}

#[test]
fn bad_release_is_reverted_and_leaves_the_old_processes_alone() {
    for mut cluster in clusters() {
        let before = ids(&cluster);
        for behaviour in BAD {
            assert!(cluster.deploy(behaviour));
            cluster.run(50);

            assert_eq!(cluster.plan().deploys[0].state, DeployState::Reverted, "{behaviour:?}");
            assert_eq!(ids(&cluster), before, "{behaviour:?}");
        }
    }
}

#[test]
fn deploy_that_is_cancelled_at_any_step_keeps_full_capacity() {
    for seed in 0..25 {
        let mut cluster = Cluster::start(seed, 3, 4, Behaviour::Works);
        assert!(cluster.deploy(Behaviour::Works));
        cluster.run(seed as u32);

        assert!(cluster.roll_back());
        cluster.run(60);
        cluster.assert_settled();
        assert_eq!(cluster.plan().release, 1);
        assert_eq!(cluster.serving_min, 4);
    }
}

#[test]
fn hung_instances_are_replaced_within_15_seconds() {
    for mut cluster in clusters() {
        afflict(&mut cluster.hosts[0], Behaviour::Hangs);
        cluster.run(15);
        assert_eq!(cluster.serving(), cluster.plan().count as usize);

        cluster.run(10);
        cluster.assert_settled();
    }
}

#[test]
fn share_of_a_lost_coordinator_moves_within_30_seconds_despite_an_election() {
    for mut cluster in clusters().filter(|cluster| cluster.hosts.len() > 1) {
        cluster.hosts[0].power_off();
        cluster.has_registry = false;
        cluster.run(5);
        cluster.has_registry = true;
        cluster.run(25);
        assert!(cluster.serving() >= cluster.plan().count as usize);

        cluster.run(10);
        cluster.serving_min = cluster.serving();
        cluster.hosts[0].is_up = true;
        cluster.run(30);
        cluster.assert_settled();
        assert_eq!(cluster.serving_min, cluster.plan().count as usize);
    }
}

#[test]
fn others_cover_a_host_that_cannot_start_the_program_until_it_can() {
    for mut cluster in clusters().filter(|cluster| cluster.hosts.len() > 1) {
        cluster.hosts[0].snapshots.insert(1, Behaviour::Crashes);
        afflict(&mut cluster.hosts[0], Behaviour::Crashes);
        cluster.run(20);
        cluster.serving_min = cluster.serving();

        let revision = cluster.plan().revision;
        cluster.run(120);
        assert_eq!(cluster.plan().revision, revision);

        cluster.hosts[0].snapshots.insert(1, Behaviour::Works);
        cluster.run(50);
        cluster.assert_settled();
        assert_eq!(cluster.serving_min, cluster.plan().count as usize);
    }
}

#[test]
fn program_that_starts_on_no_host_backs_off_on_all() {
    let mut cluster = Cluster::start(0, 3, 1, Behaviour::Crashes);
    cluster.run(270);
    for host in &cluster.hosts {
        assert!(host.starts <= 20, "{}", host.starts);
    }
}

#[test]
fn rollback_ends_when_the_last_host_with_its_release_is_lost() {
    let mut cluster = Cluster::start(0, 2, 1, Behaviour::Works);
    assert!(cluster.deploy(Behaviour::Works));
    cluster.run(40);

    cluster.hosts[1].snapshots.remove(&1);
    assert!(cluster.roll_back());
    cluster.hosts[0].power_off();
    cluster.run(30);
    cluster.assert_settled();
}

#[test]
fn only_a_canary_waits_before_it_gets_traffic() {
    let mut plan = Plan::new(1);
    plan.deploy(DeployKind::Deploy, Wall(0)).unwrap();
    plan.set_state(DeployState::Canary, String::new());

    let start = Mono::default();
    for (release, seconds, expected) in [(1, 0, true), (2, 1, false), (2, 2, true), (3, 2, false)] {
        let mut process = Process::new(start, AppInstance { release, ..AppInstance::default() });
        process.record(start, Check::Unregistered);
        assert_eq!(
            process.may_register(start + Duration::from_secs(seconds), &plan),
            expected,
            "{release}, {seconds} s"
        );
    }
}

#[test]
fn outage_of_the_registry_moves_no_share_and_stops_no_repair() {
    let mut cluster = Cluster::start(0, 3, 3, Behaviour::Works);
    let revision = cluster.plan().revision;

    cluster.has_registry = false;
    afflict(&mut cluster.hosts[1], Behaviour::Crashes);
    cluster.run(60);
    cluster.assert_settled();

    cluster.has_registry = true;
    cluster.run(20);
    assert_eq!(cluster.plan().revision, revision);
}

#[test]
fn failing_check_causes_a_restart_only_if_other_instances_pass() {
    let mut cluster = Cluster::start(0, 1, 3, Behaviour::Works);
    afflict(&mut cluster.hosts[0], Behaviour::FailsCheck);
    cluster.run(240);
    assert_eq!(cluster.hosts[0].starts, 3);

    cluster.hosts[0].processes[0].behaviour = Behaviour::Works;
    cluster.run(10);
    cluster.hosts[0].processes[1].behaviour = Behaviour::Works;
    cluster.run(50);
    cluster.assert_settled();
    assert_eq!(cluster.hosts[0].starts, 4);
}

#[test]
fn overload_causes_a_bounded_number_of_restarts() {
    let mut cluster = Cluster::start(0, 1, 3, Behaviour::Works);
    for _ in 0..110 {
        for process in &mut cluster.hosts[0].processes {
            if process.instance.state == InstanceState::Healthy {
                process.behaviour = Behaviour::Hangs;
            }
        }
        cluster.run(1);

        let active = cluster.processes().filter(|process| process.instance.state != InstanceState::Draining);
        assert!(active.count() <= 6);
    }
    assert_eq!(cluster.hosts[0].starts, 3 + 8);
}

#[test]
fn application_that_never_started_backs_off_and_is_mended_by_a_deploy() {
    for behaviour in [Behaviour::Crashes, Behaviour::Hangs, Behaviour::FailsCheck] {
        let mut cluster = Cluster::start(0, 1, 3, behaviour);
        cluster.run(270);
        assert!((15..=54).contains(&cluster.hosts[0].starts), "{behaviour:?}: {}", cluster.hosts[0].starts);

        assert!(cluster.deploy(Behaviour::Works));
        cluster.run(60);
        cluster.assert_settled();
    }
}

#[test]
fn changed_definition_is_deployed_once_all_hosts_have_it_and_only_once() {
    let mut cluster = Cluster::start(0, 2, 2, Behaviour::Works);
    cluster.files = Behaviour::Crashes;
    cluster.hosts[0].is_changed = true;
    cluster.run(20);
    assert!(cluster.plan().deploys.is_empty());

    cluster.hosts[1].is_changed = true;
    cluster.run(60);
    cluster.assert_settled();
    assert_eq!(cluster.plan().deploys.len(), 1);
}

#[test]
fn host_that_missed_a_release_does_not_run_rejected_files_in_its_place() {
    let mut cluster = Cluster::start(0, 2, 2, Behaviour::Works);
    cluster.hosts[1].power_off();
    for behaviour in [Behaviour::Works, Behaviour::FailsRequests] {
        assert!(cluster.deploy(behaviour));
        cluster.run(60);
    }

    cluster.hosts[1].is_up = true;
    cluster.run(30);
    assert!(!cluster.hosts[1].snapshots.contains_key(&2));
    assert_eq!(cluster.serving(), 2);
}

fn random_event(cluster: &mut Cluster) {
    let index = cluster.rng.below(cluster.hosts.len() as u64) as usize;
    let bad = BAD[cluster.rng.below(4) as usize];
    match cluster.rng.below(10) {
        0 => _ = cluster.deploy(Behaviour::Works),
        1 => _ = cluster.deploy(bad),
        2 => _ = cluster.roll_back(),
        3 => cluster.edit_plan().count = 2 * index as u32 + 1,
        4 => afflict(&mut cluster.hosts[index], bad),
        5 => cluster.hosts[index].restart_operator(),
        6 => cluster.hosts[index].power_off(),
        _ => cluster.hosts[index].is_up = true,
    }
    cluster.has_registry = cluster.rng.below(5) > 0;
}

#[test]
fn every_deploy_ends_and_a_good_one_succeeds_after_random_faults() {
    for mut cluster in clusters() {
        for _ in 0..40 {
            random_event(&mut cluster);
            let seconds = cluster.rng.below(12) as u32;
            cluster.run(seconds);
        }

        cluster.has_registry = true;
        for host in &mut cluster.hosts {
            host.is_up = true;
        }
        cluster.run(300);
        assert!(cluster.plan().in_progress().is_none(), "{:?}", cluster.plan());

        assert!(cluster.deploy(Behaviour::Works));
        cluster.run(80);
        cluster.assert_settled();
    }
}

#[test]
fn rollback_needs_a_different_snapshot_on_a_live_host() {
    for (releases, expected) in [
        (vec![(2, 2)], Err(RequestError::NoPrevious)),
        (vec![(1, 1), (2, 1)], Err(RequestError::Identical(1))),
        (vec![(1, 1), (2, 2)], Ok(())),
    ] {
        let mut plan = Plan { release: 2, previous: Some(1), ..Plan::new(1) };
        let report = Report { releases: BTreeMap::from_iter(releases), ..Report::default() };
        assert_eq!(plan.roll_back(&Reports::from([("a".to_owned(), report)]), Wall(0)), expected);
    }
}

#[test]
fn deploy_right_after_a_restore_of_the_registry_is_newer_than_the_hosts_plan() {
    let mut cluster = Cluster::start(0, 2, 2, Behaviour::Works);
    let restored = cluster.plan().clone();
    assert!(cluster.deploy(Behaviour::Works));
    cluster.run(60);
    let known = cluster.plan().clone();

    let mut requested = restored.or_newer(Some(known.clone()));
    requested.deploy(DeployKind::Deploy, Wall(0)).unwrap();
    assert!(known.is_older_than(&requested));
    assert_eq!([requested.deploys[0].from, requested.deploys[0].to], [2, 3]);

    // A host that lags behind the registry does not undo the request.
    assert_eq!(requested.clone().or_newer(Some(known)), requested);
}

#[test]
fn repeated_deploy_keeps_the_release_to_roll_back_to() {
    let mut plan = Plan::new(0);
    let mut rollout = Rollout::new(Duration::ZERO);
    let report = Report { releases: BTreeMap::from([(1, 1), (2, 2), (3, 2), (4, 4)]), ..Report::default() };
    let reports = Reports::from([("a".to_owned(), report)]);

    for (release, previous) in [(2, 1), (3, 1), (4, 3)] {
        plan.deploy(DeployKind::Deploy, Wall(0)).unwrap();
        for _ in 0..2 {
            rollout.advance(Mono::default(), Wall(0), &mut plan, &reports, Judgement::Pending);
        }
        assert_eq!(plan.release, release);
        assert_eq!(plan.previous, Some(previous));
    }
}

#[test]
fn fullest_report_fits_in_a_registry_value() {
    let instance = AppInstance {
        id: "0".repeat(12),
        address: "[2001:db8:1111:2222:3333:4444:5555:6666]:65535".parse().ok(),
        pid: 1 << 22,
        release: u32::MAX,
        state: InstanceState::Unhealthy,
        ..AppInstance::default()
    };
    let failure = Failure::new(&"\"".repeat(1_000));
    let report = Report {
        instances: vec![instance; REPORTED_INSTANCES_MAX],
        error: Some(failure.cause.clone()),
        failure: Some(failure),
        ..Report::default()
    };
    assert!(serde_json::to_string(&report).unwrap().len() < VALUE_BYTES_MAX);
}

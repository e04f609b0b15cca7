//! From members and series to a recommendation, against the figures of Kubernetes' `replica_calculator_test.go`.

use seawall_policy::autoscale::{Core, Policy};

use super::*;
use crate::scaling::members::workload_size;

const WINDOW: Duration = Duration::from_secs(60);

/// The replicas, the instances, the series' values in the instances' order, the target and the recommendation.
///
/// An instance is `r` if ready for three minutes, `h` if it has only just become ready, `u` if it has never been, `f`
/// if it has begun to fail its check, and `p` if it is pending. Failed and deleted pods are not members.
type Case = (u32, &'static str, &'static [f64], f64, Option<u32>);

fn at(seconds: u64) -> Mono {
    Mono(0) + Duration::from_secs(seconds)
}

/// Those whose letter is in `ready` serve.
fn members(instances: &str, ready: &str) -> Vec<Member> {
    let member = |(index, letter): (usize, char)| Member {
        address: index.to_string(),
        host: String::new(),
        port: 0,
        health: match letter {
            'p' => Health::NotReady,
            _ if ready.contains(letter) => Health::Ready,
            _ => Health::Down,
        },
        is_degraded: false,
        is_beside_voter: false,
    };
    instances.chars().enumerate().map(member).collect()
}

fn custom(metric: &str) -> Query {
    let mut query = Query::new(metric, None);
    query.is_custom = true;
    query
}

fn check(kind: &str, query: &Query, address: fn(usize) -> String, cases: &[Case]) {
    for &(replicas, instances, values, target, expected) in cases {
        let mut observer = Observer::new(WINDOW);
        observer.observe(at(0), replicas, &[]);
        observer.observe(at(15), replicas, &members(instances, "rf"));

        let members = members(instances, "rh");
        let mut observation = observer.observe(at(195), workload_size("shop", replicas, &members), &members);
        let series: Vec<_> =
            values.iter().enumerate().map(|(index, value)| (Some(address(index)), *value)).collect();
        let metric = &query.metric;
        if let Some(reading) = observer.read(query, &series, &members) {
            observation = observation.with(metric, reading);
        }

        let policy =
            format!("max = 100\ntarget = [{{ metric = '{metric}', kind = '{kind}', value = {target:?} }}]");
        let decision = Core::new(&toml::from_str::<Policy>(&policy).unwrap()).step(at(195), &observation);
        assert_eq!(decision.recommended, expected, "{instances} {values:?}: {}", decision.reason);
    }
}

#[test]
fn cpu_of_starting_instances_is_left_out() {
    let cases: &[Case] = &[
        (3, "rrr", &[0.3, 0.5, 0.7], 0.3, Some(5)),
        (3, "urr", &[0.3, 0.5, 0.7], 0.3, Some(4)),
        (3, "hrr", &[0.3, 0.5, 0.7], 0.3, Some(4)),
        (3, "ruu", &[0.4, 0.5, 0.7], 0.3, Some(3)),
        (2, "rr", &[0.5, 0.7], 0.3, Some(4)),
        (5, "rrrrr", &[0.1, 0.3, 0.5, 0.25, 0.25], 0.5, Some(3)),
        (5, "rrruu", &[0.1, 0.3, 0.5, 0.25, 0.25], 0.5, Some(2)),
        (5, "rrrhh", &[0.1, 0.3, 0.5, 0.25, 0.25], 0.5, Some(2)),
        (5, "rpppp", &[0.1], 0.5, Some(1)),
        // The tolerance.
        (3, "rrr", &[1.01, 1.03, 1.02], 1.0, Some(3)),
        (10, "rrrrrrrrrr", &[0.5; 10], 0.56, Some(9)),
        (10, "rrrrrrrrrr", &[0.5; 10], 0.55, Some(10)),
        // Superfluous and missing series.
        (4, "rrrr", &[4.0, 9.5, 3.0, 7.0, 3.2, 2.0], 1.0, Some(24)),
        (4, "rrrr", &[0.4, 0.095], 1.0, Some(3)),
        (4, "rrrr", &[], 1.0, None),
        (2, "rr", &[1.0], 1.0, Some(2)),
        (2, "rr", &[1.9], 1.0, Some(2)),
        (2, "rr", &[0.6], 1.0, Some(2)),
        (3, "urr", &[0.1, 0.45], 0.5, Some(3)),
        (3, "hrr", &[0.1, 0.45], 0.5, Some(3)),
        (3, "urr", &[0.1, 2.0], 0.5, Some(4)),
        (4, "urrr", &[0.1, 0.1, 0.1], 0.5, Some(3)),
        // A rolling update's extra pod.
        (2, "rrr", &[0.1, 0.1], 0.5, Some(2)),
    ];
    let cpu = Query::new("cpu", None);
    check("utilization", &cpu, |index| index.to_string(), cases);
    check("utilization", &cpu, |_| "another".to_owned(), &[(1, "r", &[0.1], 1.0, None)]);
}

#[test]
fn other_metrics_count_whatever_the_health() {
    let cases: &[Case] = &[
        (3, "rrr", &[20.0, 10.0, 30.0], 15.0, Some(4)),
        (3, "rru", &[50.0, 10.0, 30.0], 15.0, Some(6)),
        (3, "uru", &[50.0, 15.0, 30.0], 15.0, Some(7)),
        (3, "frf", &[50.0, 15.0, 30.0], 15.0, Some(7)),
        (1, "r", &[8.6], 4.4, Some(2)),
        (5, "rrrrr", &[12.0; 5], 20.0, Some(3)),
        (3, "rrr", &[20.0, 21.0, 21.0], 20.0, Some(3)),
    ];
    check("average", &custom("load"), |index| index.to_string(), cases);
}

#[test]
fn one_series_of_an_exporter_is_the_value_of_the_group() {
    let values: &[Case] = &[
        (3, "rrr", &[20.0], 15.0, Some(4)),
        (3, "uru", &[50.0], 10.0, Some(5)),
        (3, "uru", &[8.6], 4.4, Some(2)),
        (5, "rrrrr", &[12.0], 20.0, Some(3)),
        (5, "rrrrr", &[8.6], 14.334, Some(3)),
        (3, "rrr", &[20.666], 20.0, Some(3)),
        (3, "rrr", &[8.6], 8.888, Some(3)),
    ];
    check("value", &custom("load"), |_| "exporter".to_owned(), values);

    let totals: &[Case] = &[
        (3, "rrr", &[20.0], 5.0, Some(4)),
        (3, "rrr", &[8.6], 2.15, Some(4)),
        (5, "rrrrr", &[6.0], 2.0, Some(3)),
        (5, "rrrrr", &[8.6], 2.867, Some(3)),
        (4, "rrrr", &[20.166], 5.0, Some(4)),
        (3, "rrr", &[8.6], 2.9, Some(3)),
    ];
    check("per-instance", &custom("load"), |_| "exporter".to_owned(), totals);
}

#[test]
fn cpu_counts_from_one_window_after_readiness_until_the_instance_leaves() {
    let mut observer = Observer::new(WINDOW);
    let series = [(Some("0".to_owned()), 0.9)];

    for (second, instances, counts) in [
        (0, "u", false),
        (15, "r", false),
        (74, "r", false),
        (75, "r", true),
        (90, "f", false),
        (300, "f", true),
        (315, "", false),
        (330, "r", false),
    ] {
        let members = members(instances, "r");
        observer.observe(at(second), 1, &members);
        assert_eq!(observer.read(&custom("cpu"), &series, &members).is_some(), counts, "at {second} s");
    }
}

#[test]
fn only_a_systems_instances_beside_voters_add_to_the_replicas() {
    let mut members = members("rrrrrr", "r");
    assert_eq!(workload_size("links", 4, &members), 4);

    members[0].is_beside_voter = true;
    assert_eq!(workload_size("links", 4, &members), 5);
    assert_eq!(workload_size("shop", 4, &members), 4);
    assert_eq!(workload_size("links", 0, &members), 0);
}

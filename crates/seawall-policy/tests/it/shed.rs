//! Tests the load shedder and each step of its default preset.

use std::time::Duration;

use proptest::prelude::*;
use seawall_policy::priority::Priority::{self, P0, P1, P2, P3, P4};
use seawall_policy::shed::Decision::{Admit, Delay, Reject};
use seawall_policy::shed::{self, COHORTS, Choose, Core, Load, Policy, Shares, Shedder, Step};
use seawall_policy::{Mono, Wall};

use crate::assert_contains;

const HOUR: i64 = 3_600_000;

/// The fraction of 10,000 requests of a class that is admitted, with or without a delay.
fn admitted(load: f64, class: Priority) -> f64 {
    let mut core = Core::new(&Policy::priority_default());
    let accepted = (0..10_000).filter(|_| core.decide(load, class, None) != Reject).count();
    accepted as f64 / 10_000.0
}

fn admitted_of_each(load: f64) -> [f64; 5] {
    Priority::ALL.map(|class| (admitted(load, class) * 1000.0).round() / 1000.0)
}

#[test]
fn admits_everything_below_70_percent() {
    assert_eq!(admitted_of_each(0.0), [1.0; 5]);
    assert_eq!(admitted_of_each(0.6999), [1.0; 5]);
    assert!(admitted(0.70, P4) < 1.0);
}

#[test]
fn sheds_half_of_p4_below_85_percent() {
    for load in [0.70, 0.8499] {
        assert_eq!(admitted_of_each(load), [1.0, 1.0, 1.0, 1.0, 0.5]);
    }
    assert!(admitted(0.85, P3) < 1.0);
}

#[test]
fn sheds_p3_and_p4_below_95_percent() {
    for load in [0.85, 0.9499] {
        assert_eq!(admitted_of_each(load), [1.0, 1.0, 1.0, 0.0, 0.0]);
    }
    assert!(admitted(0.95, P2) < 1.0);
}

#[test]
fn delays_only_p2_below_95_percent() {
    let mut core = Core::new(&Policy::priority_default());
    for load in [0.85, 0.9499] {
        let decisions = Priority::ALL.map(|class| core.decide(load, class, None));
        let delayed = Delay(Duration::from_millis(250));
        assert_eq!(decisions, [Admit, Admit, delayed, Reject, Reject]);
    }
    for load in [0.0, 0.70, 0.8499] {
        assert_eq!(core.decide(load, P2, None), Admit);
    }
}

#[test]
fn admits_only_p0_and_some_p1_from_95_percent() {
    for load in [0.95, 1.0, 7.0, f64::INFINITY] {
        assert_eq!(admitted_of_each(load), [1.0, 0.1, 0.0, 0.0, 0.0]);
    }
}

#[test]
fn p0_is_admitted_at_any_load() {
    let shedder = Shedder::new(Policy::priority_default());
    for load in [0.0, 0.69, 0.84, 0.94, 0.95, 1.0, 100.0] {
        assert_eq!(admitted(load, P0), 1.0);
        assert_eq!(shedder.decide(P0, None, load), Admit);
    }
}

#[test]
fn sampled_admissions_are_evenly_spaced() {
    let mut core = Core::new(&Policy::priority_default());
    let accepted: Vec<usize> = (0..10_000).filter(|_| core.decide(1.0, P1, None) == Admit).collect();
    let gaps: Vec<usize> = accepted.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps.iter().all(|gap| (5..=15).contains(gap)), "{:?}", gaps.iter().max());
}

#[test]
fn shedding_stops_as_soon_as_load_falls() {
    let mut core = Core::new(&Policy::priority_default());
    assert_eq!(core.decide(0.99, P3, None), Reject);
    assert_eq!(core.decide(0.69, P3, None), Admit);
}

#[test]
fn load_is_the_highest_of_three_signals() {
    let policy = Policy::priority_default();
    let load = |in_flight, wait_ms, cpu| {
        policy.load(Load { in_flight, queue_wait: Duration::from_millis(wait_ms), cpu })
    };
    assert_eq!(load(0.5, 0, 0.1), 0.5);
    assert_eq!(load(0.5, 20, 0.1), 1.0);
    assert!((load(0.5, 17, 0.1) - 0.85).abs() < 1e-9);
    assert_eq!(load(0.5, 10, 0.9), 0.9);
    assert_eq!(load(f64::NAN, 0, f64::NAN), 0.0);
}

#[test]
fn decision_uses_published_load_and_current_in_flight() {
    let shedder = Shedder::new(Policy::priority_default());
    assert_eq!(shedder.decide(P3, None, 0.0), Admit);
    shedder.observe(Load { cpu: 0.9, ..Load::default() }, Wall(0));
    assert_eq!(shedder.decide(P3, None, 0.0), Reject);
    assert_eq!(shedder.load(0.0), 0.9);
    shedder.observe(Load::default(), Wall(0));
    assert_eq!(shedder.decide(P3, None, 0.0), Admit);
    assert_eq!(shedder.decide(P3, None, 0.85), Reject);
}

#[test]
fn reconnects_are_smoothed_to_2000_per_second() {
    let shedder = Shedder::new(Policy::priority_default());
    shedder.observe(Load { cpu: 1.0, ..Load::default() }, Wall(0));
    // A gateway failed: its 80,000 clients reconnect at once, and then retry exactly at their assigned times.
    let second = 1_000_000_000;
    let mut waiting: Vec<u64> = vec![second; 80_000];
    let (mut accepted, mut attempts) = (Vec::new(), 0);
    while !waiting.is_empty() {
        attempts += waiting.len();
        waiting.retain_mut(|at| match shedder.reconnect(Mono(*at)) {
            Ok(()) => {
                accepted.push(*at);
                false
            }
            Err(exhausted) => {
                assert!(exhausted.retry_at.0 > *at);
                *at = exhausted.retry_at.0;
                true
            }
        });
        waiting.sort_unstable();
    }
    let immediate = accepted.iter().filter(|at| **at == second).count();
    assert_eq!(immediate, 200);
    let worst =
        (1..60).map(|s| accepted.iter().filter(|at| (s * second..(s + 1) * second).contains(*at)).count());
    assert!(worst.max().unwrap() <= 2_200);
    let last = accepted.iter().max().unwrap() - second;
    assert!(
        last >= 39 * second && last <= 41 * second,
        "the last client was admitted after {} s",
        last / second
    );
    assert!(attempts < 2 * 80_000 + 2_000, "clients should need about two attempts each: {attempts}");
}

#[test]
fn cohorts_are_stable_and_rotate_hourly() {
    let policy = Policy { choose: Choose::Cohort, ..Policy::priority_default() };
    let mut core = Core::new(&policy);
    let mut admitted_in_hour = |hour: i64| -> Vec<u64> {
        core.at(Wall(hour * HOUR));
        let first: Vec<u64> =
            (0..10_000).filter(|caller| core.decide(0.8, P4, Some(*caller)) == Admit).collect();
        let again = (0..10_000).filter(|caller| core.decide(0.8, P4, Some(*caller)) == Admit);
        assert!(again.eq(first.iter().copied()), "an admitted caller stays admitted within the hour");
        first
    };
    let (one, two) = (admitted_in_hour(1), admitted_in_hour(2));
    for callers in [&one, &two] {
        assert!((4_700..5_300).contains(&callers.len()), "{}", callers.len());
    }
    let both = one.iter().filter(|caller| two.binary_search(caller).is_ok()).count();
    assert!(
        (2_300..2_700).contains(&both),
        "{both} callers were admitted in both hours; about 2,500 expected"
    );
}

#[test]
fn callers_are_split_into_128_cohorts() {
    assert_eq!(COHORTS, 128);
    // One cohort is 1/128 of the callers.
    let dropped = |fraction: f64| {
        let step =
            Step { below: None, drop: Shares { p4: fraction, ..Shares::default() }, ..Step::default() };
        let policy = Policy { steps: vec![step], choose: Choose::Cohort, ..Policy::priority_default() };
        let mut core = Core::new(&policy);
        (0..100_000).filter(|caller| core.decide(0.0, P4, Some(*caller)) == Reject).count()
    };
    assert!((600..970).contains(&dropped(1.0 / 128.0)), "{}", dropped(1.0 / 128.0));
    assert_eq!(dropped(1.0), 100_000);
}

#[test]
fn anonymous_callers_fall_back_to_sampling() {
    let mut core = Core::new(&Policy { choose: Choose::Cohort, ..Policy::priority_default() });
    let accepted = (0..1_000).filter(|_| core.decide(0.8, P4, None) == Admit).count();
    assert!((495..=505).contains(&accepted), "{accepted}");
}

#[test]
fn default_preset_uses_the_reconnect_rate_limit() {
    assert_eq!(Policy::priority_default().reconnect, seawall_policy::rate::Policy::reconnect());
    assert_eq!(shed::preset("priority-default"), Some(Policy::priority_default()));
    assert!(shed::PRESETS.iter().all(|name| shed::preset(name).is_some()));
    assert_eq!(shed::preset("priority"), None);
}

#[test]
fn parses_the_documented_schema() {
    let policy: Policy = toml::from_str(
        "choose = 'sample'
         queue_wait_max = '20ms'
         steps = [
           { below = 0.70 },
           { below = 0.85, drop = { p4 = 0.5 } },
           { below = 0.95, drop = { p3 = 1.0, p4 = 1.0 }, delay = { p2 = '250ms' } },
           { drop = { p1 = 0.9, p2 = 1.0, p3 = 1.0, p4 = 1.0 } },
         ]",
    )
    .unwrap();
    assert_eq!(policy, Policy::priority_default());
    assert_eq!(policy.check(), Vec::<String>::new());
    let text = toml::to_string(&policy).unwrap();
    assert_eq!(toml::from_str::<Policy>(&text).unwrap(), policy, "{text}");
    assert!(toml::from_str::<Policy>("steps = [ { drop = { p0 = 0.1 } } ]").is_err(), "P0 cannot be shed");
}

#[test]
fn check_rejects_inconsistent_steps() {
    let drop = |p3, p4| Shares { p3, p4, ..Shares::default() };
    let step = |below, drop| Step { below, drop, ..Step::default() };
    let policy = |steps| Policy { steps, ..Policy::priority_default() };
    let problems = policy(vec![
        step(Some(0.9), drop(0.0, 0.5)),
        step(Some(0.8), drop(0.0, 0.2)),
        step(None, drop(0.0, 1.0)),
    ])
    .check();
    assert!(
        problems.iter().any(|w| w.contains("steps[1].below") && w.contains("0.9") && w.contains("0.8")),
        "{problems:?}"
    );
    assert!(problems.iter().any(|w| w.contains("steps[1].drop.p4") && w.contains("0.5")), "{problems:?}");
    let problems = policy(vec![step(None, drop(0.5, 0.2))]).check();
    assert!(problems[0].contains("steps[0].drop.p4"), "lower priorities must be shed first: {problems:?}");
    assert!(policy(vec![]).check()[0].contains("steps"));
    assert!(
        policy(vec![step(Some(0.5), drop(0.0, 0.0))]).check()[0].contains("above 0.5 would have no step")
    );
    let problems = policy(vec![step(None, drop(0.0, 1.5))]).check();
    assert!(problems[0].contains("1.5"), "{problems:?}");
}

#[test]
fn policy_explains_itself() {
    let text = Policy::priority_default().explain().join("\n");
    let parts = [
        "20ms",
        "Below a load of 70 %, all requests are admitted.",
        "50 % of P4 is rejected",
        "P2 is delayed by 250ms, P3 is rejected",
        "90 % of P1 is rejected",
    ];
    assert_contains(&text, &parts);
}

proptest! {
    #[test]
    fn shedder_matches_core_on_one_thread(
        requests in proptest::collection::vec((0.0..1.5f64, 0usize..5, proptest::option::of(0u64..50)), 1..300),
        by_cohort: bool,
        hours in 0i64..1_000_000,
    ) {
        let choose = if by_cohort { Choose::Cohort } else { Choose::Sample };
        let policy = Policy { choose, ..Policy::priority_default() };
        let (mut core, shedder) = (Core::new(&policy), Shedder::new(policy));
        core.at(Wall(hours * HOUR));
        shedder.observe(Load::default(), Wall(hours * HOUR));
        for (load, class, caller) in requests {
            let class = Priority::ALL[class];
            prop_assert_eq!(shedder.decide(class, caller, load), core.decide(load, class, caller));
        }
    }

    #[test]
    fn higher_load_never_admits_more(low in 0.0..1.2f64, more in 0.0..1.2f64, class in 0usize..5) {
        let class = Priority::ALL[class];
        prop_assert!(admitted(low, class) >= admitted(low + more, class));
    }
}

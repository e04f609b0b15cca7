//! Invariants over random histories.

use proptest::prelude::*;

use super::*;

/// The load in cores, how many instances report nothing, whether the group is degraded, and for how many steps.
fn phases() -> impl Strategy<Value = Vec<(f64, u32, bool, u64)>> {
    let silent = prop_oneof![6 => Just(0), 1 => 1..20u32];
    prop::collection::vec((0.0..8.0, silent, prop::bool::weighted(0.15), 1..40u64), 1..12)
}

fn observe(replicas: u32, &(cores, silent, degraded, _): &(f64, u32, bool, u64)) -> Observation {
    let reading = Reading::uniform(cores / f64::from(replicas), replicas.saturating_sub(silent));
    let mut group = Observation::new(replicas).with("cpu", reading);
    group.degraded = degraded;
    group
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn forecast_never_goes_below_the_reactive_result(phases in phases(), window in 0..120u32) {
        let text = format!("preset = 'cpu-70'\nscale_out.window = '{window}s'\n");
        let mut reactive = Core::new(&policy(&text));
        let mut forecast = Core::new(&policy(&format!("{text}forecast = {{ season = '10m', lead = '1m' }}")));
        let (mut second, mut replicas) = (0, 3);
        for phase in phases.iter().flat_map(|phase| (0..phase.3).map(move |_| phase)) {
            let group = observe(replicas, phase);
            let [plain, ahead] = [&mut reactive, &mut forecast].map(|core| core.step(at(second), &group));
            prop_assert!(ahead.desired >= plain.desired, "{ahead:?} {plain:?}");
            for core in [&mut reactive, &mut forecast] {
                core.record_change(at(second), replicas, ahead.desired);
            }
            (second, replicas) = (second + 15, ahead.desired);
        }
    }

    #[test]
    fn counts_stay_in_range_and_guards_hold(phases in phases(), steps: bool) {
        let text = if steps {
            "step = [{ when = 'cpu > 70%', change = 3, cooldown = '0s' }, { when = 'cpu < 30%', change = -3, cooldown = '0s' }]"
        } else {
            "preset = 'cpu-70'\nscale_in.window = '0s'"
        };
        let mut run = Run::new(text, 5);
        for phase in &phases {
            let mut before = run.replicas;
            for (_, count) in run.until(run.second + 15 * phase.3, |replicas| observe(replicas, phase)) {
                prop_assert!((1..=10).contains(&count));
                prop_assert!(count > before || (phase.1 == 0 && !phase.2), "{phase:?}");
                before = count;
            }
        }
    }
}

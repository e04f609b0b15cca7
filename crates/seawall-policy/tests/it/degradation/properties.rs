//! Property tests: degradation policies under random signals, compared with a model that scans the full
//! history.

use std::time::Duration;

use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use seawall_policy::Mono;
use seawall_policy::degradation::condition::{Clause, Condition, Signal, Value};
use seawall_policy::degradation::{Core, Level, PRESETS, Pin, Policy, STEP_MAX};

use super::policy;

/// One step: the elapsed time, readings of the signals `a`, `b` and `c`, and optional pins.
#[derive(Debug, Clone)]
struct Step {
    elapsed_ms: u64,
    readings: [Option<f64>; 3],
    pin: Option<(usize, Pin)>,
    level_pin: Option<Option<u8>>,
}

fn any_step() -> impl Strategy<Value = Step> {
    // Mostly about a second or less, with occasional pauses.
    let elapsed = prop_oneof![9 => 0..=1_500_u64, 1 => 1_500..20_000_u64];
    let pin = prop_oneof![Just(Pin::On), Just(Pin::Off), Just(Pin::Auto)];
    let readings = [of(0.0..1.0), of(0.0..1.0), of(0.0..1.0)];
    (elapsed, readings, of((0..3_usize, pin)), of(of(0..=3_u8)))
        .prop_map(|(elapsed_ms, readings, pin, level_pin)| Step { elapsed_ms, readings, pin, level_pin })
}

fn unpinned() -> impl Strategy<Value = Step> {
    any_step().prop_map(|step| Step { pin: None, level_pin: None, ..step })
}

/// Policies prone to flapping: little or no gap, and often no hold time.
fn flapping_policy() -> impl Strategy<Value = Policy> {
    let clause = |op: &'static str| {
        (prop::sample::select(vec!["a", "b", "c"]), 1..10_u32, 0..4_u64)
            .prop_map(move |(signal, tenth, for_)| format!("{signal} {op} 0.{tenth} for {for_}s"))
    };
    let condition = |op| (clause(op), clause(op), prop::sample::select(vec!["and", "or"]));
    let any_level =
        (condition(">"), condition("<"), 1..6_u64, 0..5_u64).prop_map(|(enter, exit, dwell, grace)| {
            let text = |(one, two, operator): (String, String, &str)| {
                format!("{one} {operator} {two}").parse().expect("valid condition")
            };
            Level {
                enter: Some(text(enter)),
                exit: Some(text(exit)),
                dwell: Duration::from_secs(dwell),
                grace: Duration::from_secs(grace),
                ..Level::default()
            }
        });
    vec(any_level, 3).prop_map(|levels| {
        let numbered = (1..).zip(levels);
        let def = numbered.map(|(level, def)| Level { level, name: format!("level {level}"), ..def });
        Policy { rung: def.collect() }
    })
}

fn reading(readings: &[Option<f64>; 3], signal: &Signal) -> Option<Value> {
    let index = ["a", "b", "c"].iter().position(|name| *name == signal.what)?;
    readings[index].map(Value::from)
}

/// Reference model that scans all past readings.
struct Model {
    policy: Policy,
    history: Vec<(Mono, [Option<f64>; 3])>,
    triggered: [(bool, Option<Mono>); 3],
}

impl Model {
    fn step(&mut self, now: Mono, readings: [Option<f64>; 3]) {
        self.history.push((now, readings));
        for i in 0..3 {
            let def = &self.policy.rung[i];
            let (active, changed) = self.triggered[i];
            let [enter, exit] =
                [&def.enter, &def.exit].map(|some| some.as_ref().expect("generated levels have conditions"));
            let should_change = match active {
                false => self.has_held(enter) && now >= Mono(0) + def.grace,
                true => self.has_held(exit) && !self.holds_now(enter),
            };
            if should_change && changed.is_none_or(|changed| now.since(changed) >= def.dwell) {
                self.triggered[i] = (!active, Some(now));
            }
        }
    }

    fn has_held(&self, condition: &Condition) -> bool {
        condition.any.iter().any(|all| {
            all.iter().all(|clause| {
                // Sum the observed time backwards from the newest reading while the clause holds.
                let mut observed = Duration::ZERO;
                let mut later: Option<Mono> = None;
                for (at, readings) in self.history.iter().rev() {
                    if clause.holds(reading(readings, &clause.signal).as_ref()) != Some(true) {
                        return false;
                    }
                    observed += later.map_or(Duration::ZERO, |later| later.since(*at).min(STEP_MAX));
                    if observed >= clause.for_ {
                        return true;
                    }
                    later = Some(*at);
                }
                false
            })
        })
    }

    fn holds_now(&self, condition: &Condition) -> bool {
        let (_, readings) = self.history.last().expect("at least one step");
        let holds = |all: &Vec<_>| {
            all.iter()
                .all(|clause: &Clause| clause.holds(reading(readings, &clause.signal).as_ref()) == Some(true))
        };
        condition.any.iter().any(holds)
    }
}

proptest! {
    /// Two changes of a level are always at least its dwell time apart.
    #[test]
    fn no_level_changes_twice_within_its_dwell(policy in flapping_policy(), history in vec(unpinned(), 1..300)) {
        let mut core = Core::new(policy.clone(), Mono(0));
        let (mut now, mut changed) = (Mono(0), [None::<Mono>; 3]);
        for step in history {
            now = now + Duration::from_millis(step.elapsed_ms);
            for change in core.step(now, |signal| reading(&step.readings, signal)) {
                if let Some(before) = changed[change.rung].replace(now) {
                    prop_assert!(now.since(before) >= policy.rung[change.rung].dwell, "{change}");
                }
            }
        }
    }

    /// Transitions match state changes, the current level is the highest active one, pins always win, and
    /// unpinned levels match the model.
    #[test]
    fn state_machine_matches_the_reference_model(policy in flapping_policy(), history in vec(any_step(), 1..200)) {
        let mut core = Core::new(policy.clone(), Mono(0));
        let mut model = Model { policy, history: vec![], triggered: [(false, None); 3] };
        let (mut now, mut pins, mut level_pin) = (Mono(0), [Pin::Auto; 3], None);
        let mut active = [false; 3];
        for step in history {
            now = now + Duration::from_millis(step.elapsed_ms);
            if let Some((i, pin)) = step.pin {
                core.pin(&format!("level {}", i + 1), pin).unwrap();
                pins[i] = pin;
            }
            if let Some(level) = step.level_pin {
                core.pin_level(level).unwrap();
                level_pin = level;
            }
            let changes = core.step(now, |signal| reading(&step.readings, signal));
            model.step(now, step.readings);
            for change in &changes {
                prop_assert_ne!(active[change.rung], change.entered, "{}", change);
                active[change.rung] = change.entered;
                prop_assert!(!change.why.is_empty());
                prop_assert_eq!(change.now_at, core.level());
            }
            for (i, status) in core.statuses().enumerate() {
                let expected = match (pins[i], level_pin) {
                    (Pin::On, _) => true,
                    (Pin::Off, _) => false,
                    (Pin::Auto, Some(level)) => i < usize::from(level),
                    (Pin::Auto, None) => model.triggered[i].0,
                };
                prop_assert_eq!(status.active, expected, "level {} at {:?}", i + 1, now);
                prop_assert_eq!(active[i], expected, "transitions must reflect every change");
            }
            let highest = (0..3).rev().find(|i| active[*i]).map_or(0, |i| i as u8 + 1);
            prop_assert_eq!(core.level(), highest);
        }
    }

    /// Feeds the presets random readings: numbers of any size, and known and unknown words.
    #[test]
    fn presets_never_flap_under_random_signals(
        preset_index in 0..PRESETS.len(),
        history in vec((0..20_000_u64, any::<u64>()), 1..200),
    ) {
        let policy = policy(PRESETS[preset_index]);
        let mut core = Core::new(policy.clone(), Mono(0));
        let mut now = Mono(0);
        let mut changed = vec![None::<Mono>; policy.rung.len()];
        let words = ["up", "down", "lost", "closed", "open", "empty", "filled", "home", "unreachable", "odd"];
        for (elapsed_ms, seed) in history {
            now = now + Duration::from_millis(elapsed_ms);
            let mut rng = seawall_policy::Rng::new(seed);
            let changes = core.step(now, |_| match rng.below(4) {
                0 => None,
                1 => Some(Value::from(words[rng.below(words.len() as u64) as usize])),
                2 => Some(Value::from(rng.unit())),
                _ => Some(Value::from(rng.unit() * 10.0)),
            });
            for change in changes {
                if let Some(before) = changed[change.rung].replace(now) {
                    prop_assert!(now.since(before) >= policy.rung[change.rung].dwell, "{change}");
                }
            }
            let top = core.active().map(|def| def.level).max().unwrap_or(0);
            prop_assert_eq!(core.level(), top);
        }
    }
}

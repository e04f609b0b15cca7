use super::*;

const UP: Signals = Signals { load: Some(0.0), has_owner: true };

fn started_controller() -> Degradation {
    let degradation = Degradation::new(Policy::chat_load(), Mono(0), &Scope::new("chat"));
    degradation.is_started.store(true, Ordering::Release);
    degradation
}

fn busy(load: f64) -> Signals {
    Signals { load: Some(load), ..UP }
}

/// Steps once per second over the range.
fn run(degradation: &Degradation, seconds: std::ops::RangeInclusive<u64>, signals: Signals) {
    for second in seconds {
        degradation.step(Mono(second * 1_000_000_000), signals);
    }
}

#[test]
fn each_level_degrades_only_its_features() {
    let none = Effects::default();
    let level_1 = Effects { search: Mode::Slow, typing_delayed: true, ..none };
    let level_2 = Effects { search: Mode::Off, reactions_delayed: true, ..level_1 };
    let level_3 = Effects { presence_off: true, history_limited: true, ..level_2 };
    for (load, level, effects) in [
        (0.0, 0, none),
        (0.69, 0, none),
        (0.70, 1, level_1),
        (0.84, 1, level_1),
        (0.85, 2, level_2),
        (0.94, 2, level_2),
        (0.95, 3, level_3),
        (9.0, 3, level_3),
    ] {
        let degradation = started_controller();
        run(&degradation, 1..=29, busy(load));
        assert_eq!((degradation.report().level, degradation.effects()), (0, none), "{load}: not yet");
        run(&degradation, 30..=31, busy(load));
        assert_eq!((degradation.report().level, degradation.effects()), (level, effects), "{load}");
        run(&degradation, 32..=100, UP);
        assert_eq!((degradation.report().level, degradation.effects()), (0, none), "{load}: recovered");
    }
}

#[test]
fn level_4_activates_without_owner_or_when_pinned() {
    let degradation = started_controller();
    let lost = Signals { has_owner: false, ..UP };
    run(&degradation, 1..=14, lost);
    assert_eq!(degradation.effects(), Effects::default());
    assert_eq!(*degradation.state().borrow(), State::Degraded(NO_OWNER.into()));
    run(&degradation, 15..=16, lost);
    assert_eq!(degradation.effects(), Effects { dispatch_off: true, ..Effects::default() });
    run(&degradation, 17..=60, UP);
    assert_eq!(
        (degradation.effects(), degradation.state().borrow().clone()),
        (Effects::default(), State::Ready)
    );

    degradation.pin(Some(4), Mono(61_000_000_000)).unwrap();
    let all = Effects {
        search: Mode::Off,
        typing_delayed: true,
        reactions_delayed: true,
        presence_off: true,
        history_limited: true,
        dispatch_off: true,
    };
    assert_eq!((degradation.effects(), degradation.report().pinned), (all, Some(4)));
    let unknown = degradation.pin(Some(5), Mono(62_000_000_000)).unwrap_err();
    assert!(unknown.to_string().contains("1, 2, 3, 4"), "{unknown}");
    degradation.pin(None, Mono(63_000_000_000)).unwrap();
    assert_eq!((degradation.effects(), degradation.report().pinned), (Effects::default(), None));
}

#[test]
fn active_levels_appear_in_readiness_and_metrics() {
    let metrics = Scope::new("chat");
    let degradation = Degradation::new(Policy::chat_load(), Mono(0), &metrics);
    degradation.step(Mono(1), UP);
    assert_eq!(*degradation.state().borrow(), State::Starting("opening the store"));
    degradation.is_started.store(true, Ordering::Release);
    degradation.step(Mono(2), UP);
    assert_eq!(*degradation.state().borrow(), State::Ready);
    degradation.pin(Some(2), Mono(3)).unwrap();
    assert_eq!(
        degradation.state().borrow().to_string(),
        "degraded: level 1, high load: search=slow, typing=delayed; level 2, partial outage: \
             search=off, reactions=delayed"
    );
    assert!(degradation.state().borrow().is_ready());
    assert!(metrics.encode().contains("seawall_chat_ladder_level 2\n"), "{}", metrics.encode());
}

#[test]
fn unmeasured_load_degrades_nothing() {
    let degradation = started_controller();
    run(&degradation, 1..=100, Signals { load: None, has_owner: true });
    assert_eq!(degradation.effects(), Effects::default());
}

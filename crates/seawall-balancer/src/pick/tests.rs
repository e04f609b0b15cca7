//! Eligibility, and the distribution that each algorithm produces.

use seawall_policy::breaker;
use seawall_policy::probe::{self, CheckResult};

use super::*;

const NOW: Mono = Mono(1_000_000_000);

/// `u` up, `d` down, `?` unchecked, `e` up and ejected, `o` up with an open breaker, `E` unchecked and
/// ejected.
fn pool(states: &str) -> Vec<Arc<Backend>> {
    let policy = Arc::new(breaker::Policy::failure_ratio());
    let build_backend = |(i, state): (usize, char)| {
        let b = Arc::new(Backend::new(([127, 0, 0, 1], 1 + i as u16).into(), &policy));
        match state {
            '?' | 'E' => None,
            'd' => b.record_check(&probe::Policy::fast(), Err((CheckResult::Fail, "refused".into()))),
            _ => b.record_check(&probe::Policy::fast(), Ok(())),
        };
        if matches!(state, 'e' | 'E') {
            b.begin(None, NOW).end(Outcome::Unreachable, true, NOW);
        }
        if state == 'o' {
            for _ in 0..20 {
                b.begin(b.admit(NOW), NOW).end(Outcome::Failed, false, NOW);
            }
        }
        b
    };
    states.chars().enumerate().map(build_backend).collect()
}

/// The distinct indices selected in 1,000 draws.
fn picked_indices(members: &[Arc<Backend>], tried: &[usize], kind: AttemptKind) -> Vec<usize> {
    let health = PoolHealth::of(members, 0.5, NOW);
    let mut all: Vec<usize> = (0..1000)
        .filter_map(|seed| pick(members, &health, tried, kind, &mut Rng::new(seed), NOW))
        .map(|choice| choice.index)
        .collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[test]
fn first_attempt_eligibility_by_pool_state() {
    for (states, mode, expected) in [
        ("", Mode::Empty, &[][..]),
        ("???", Mode::Unchecked, &[0, 1, 2]),
        ("uuu", Mode::Normal, &[0, 1, 2]),
        ("uud", Mode::Normal, &[0, 1]),
        // A new backend waits for its first check and does not count towards the panic threshold.
        ("u?", Mode::Normal, &[0]),
        ("ud", Mode::Normal, &[0]),
        // Fewer than half: health is ignored.
        ("udd", Mode::Panic, &[0, 1, 2]),
        ("d", Mode::Panic, &[0]),
        ("ddd?", Mode::Panic, &[0, 1, 2, 3]),
        // Ejections apply unless all backends are ejected.
        ("ue", Mode::Normal, &[0]),
        ("uee", Mode::Panic, &[0]),
        ("dee", Mode::Panic, &[0]),
        ("ee", Mode::Panic, &[0, 1]),
        ("E?", Mode::Panic, &[1]),
        // A backend with an open breaker is skipped, unless all are open.
        ("uo", Mode::Normal, &[0]),
        ("oo", Mode::Normal, &[0, 1]),
        ("ood", Mode::Normal, &[0, 1]),
    ] {
        let members = pool(states);
        assert_eq!(PoolHealth::of(&members, 0.5, NOW).mode, mode, "{states}");
        assert_eq!(picked_indices(&members, &[], AttemptKind::First), expected, "{states}");
    }
}

#[test]
fn retry_and_last_resort_eligibility() {
    for (states, tried, expected_retry, expected_last_resort) in [
        ("uu", &[0][..], &[1][..], &[1][..]),
        ("uuu", &[0, 1], &[2], &[2]),
        // A backend that is down or has an open breaker is used only as a last resort.
        ("ud", &[0], &[], &[1]),
        ("uo", &[0], &[], &[1]),
        ("uu", &[0, 1], &[], &[0, 1]),
        ("u", &[0], &[], &[0]),
    ] {
        let members = pool(states);
        assert_eq!(
            picked_indices(&members, tried, AttemptKind::Retry),
            expected_retry,
            "{states} after {tried:?}"
        );
        assert_eq!(
            picked_indices(&members, tried, AttemptKind::LastResort),
            expected_last_resort,
            "{states} after {tried:?}, last resort"
        );
    }
}

#[test]
fn picks_backend_with_fewer_requests_in_flight() {
    let members = pool("uu");
    let _busy = members[0].begin(None, NOW);
    assert_eq!(picked_indices(&members, &[], AttemptKind::First), [1]);
}

#[test]
fn zero_threshold_disables_panic_mode() {
    let members = pool("dd");
    let health = PoolHealth::of(&members, 0.0, NOW);
    assert_eq!(health.mode, Mode::Normal);
    assert!(pick(&members, &health, &[], AttemptKind::First, &mut Rng::new(1), NOW).is_none());
}

#[test]
fn abandoned_attempt_releases_its_probe_slot() {
    let members = pool("o");
    let later = NOW + std::time::Duration::from_secs(30);
    let health = PoolHealth::of(&members, 0.5, later);
    for _ in 0..20 {
        let choice = pick(&members, &health, &[], AttemptKind::First, &mut Rng::new(1), later).unwrap();
        assert!(choice.permit.is_some(), "each of the five probe slots is released");
        drop(members[choice.index].begin(choice.permit, later));
    }
}

#[test]
fn exclusion_reasons_are_human_readable() {
    let members = pool("ude?ouu");
    let health = PoolHealth::of(&members, 0.1, NOW);
    let reasons: Vec<Option<String>> =
        members.iter().map(|b| exclusion_reason(b, &health, NOW)).collect();
    let reasons: Vec<&str> = reasons.iter().map(|s| s.as_deref().unwrap_or("-")).collect();
    assert_eq!(
        reasons[..5],
        [
            "-",
            "down: refused",
            "ejected for 1.0 s more: it refused a connection",
            "its first check has not passed yet",
            "its breaker is open for 30.0 s more: too many requests failed",
        ]
    );
}

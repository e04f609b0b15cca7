//! Backend selection: chooses the backend for the next attempt, without I/O.
//!
//! ## Steps
//!
//! 1. Decide whether the pool's health checks can be trusted ([`PoolHealth`]).
//! 2. Keep the eligible backends: up, not ejected, not yet tried by this request, and admitted by their
//!    breaker.
//! 3. Power of two choices: draw two at random and take the one with fewer requests in flight.
//!
//! ## Panic mode
//!
//! If less than `panic_threshold` of the backends with known health are usable, faulty checks are more likely
//! than a mass failure, and the remaining backends could not carry the load anyway. The pool then fails open
//! and all backends are eligible. This state, [`Mode::Panic`], shows in the log, in a metric and in the admin
//! API.
//!
//! Ejections apply even in panic mode, because they come from a connection refused within the last seconds:
//! sending there again would only cost a retry and end at the same remaining backends. If all backends are
//! ejected, ejections are ignored.
//!
//! ## Unchecked backends
//!
//! A new backend gets no traffic until its first check passes, unless no backend's health is known: a
//! balancer that has just started must not reject all requests for the duration of a check.

use std::sync::Arc;

use seawall_policy::breaker::{Breaker, Permit, State};
use seawall_policy::placement::p2c;
use seawall_policy::{Mono, Outcome, Rng};

use crate::backend::{Backend, Health};

/// How a pool uses its backends' health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Empty,
    /// No check has completed yet; all backends are eligible.
    Unchecked,
    /// Backends that are up are eligible.
    Normal,
    /// Too few backends are up to trust the checks; all are eligible.
    Panic,
}

impl Mode {
    /// The name used in the admin API and in logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Empty => "empty",
            Mode::Unchecked => "unchecked",
            Mode::Normal => "normal",
            Mode::Panic => "panic",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolHealth {
    /// The mode derived from the counts.
    pub mode: Mode,
    /// Backends that are up and not ejected.
    pub up: usize,
    pub total: usize,
    all_ejected: bool,
}

impl PoolHealth {
    /// Counts the members by state and derives the mode.
    #[must_use]
    pub fn of(members: &[Arc<Backend>], panic_threshold: f64, now: Mono) -> PoolHealth {
        let (mut up, mut unchecked, mut ejected) = (0, 0, 0);
        for backend in members {
            match (backend.ejected_until(now), backend.health()) {
                (Some(_), _) => ejected += 1,
                (None, Health::Up) => up += 1,
                (None, Health::Unchecked) => unchecked += 1,
                (None, Health::Down) => {}
            }
        }
        let total = members.len();
        let known = total - unchecked;
        let mode = match known {
            _ if total == 0 => Mode::Empty,
            0 => Mode::Unchecked,
            _ if (up as f64) < panic_threshold * known as f64 => Mode::Panic,
            _ => Mode::Normal,
        };
        PoolHealth { mode, up, total, all_ejected: ejected == total }
    }

    /// Why health or ejection excludes `backend`, if it does. Ignores the breaker.
    #[must_use]
    pub fn exclusion(&self, backend: &Backend, now: Mono) -> Option<Exclusion> {
        let ejected = backend.ejected_until(now).map(|until| Exclusion::Ejected { until });
        match self.mode {
            Mode::Panic | Mode::Unchecked | Mode::Empty => ejected.filter(|_| !self.all_ejected),
            Mode::Normal => match backend.health() {
                _ if ejected.is_some() => ejected,
                Health::Up => None,
                Health::Unchecked if self.up == 0 => None,
                Health::Unchecked => Some(Exclusion::Unchecked),
                Health::Down => Some(Exclusion::Down),
            },
        }
    }
}

/// Why a backend is not eligible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    /// Its health checks fail.
    Down,
    /// It has not passed its first check, and other backends have.
    Unchecked,
    /// It recently refused a connection.
    Ejected { until: Mono },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptKind {
    /// The first attempt. If every breaker is open, a backend is picked regardless (fail open).
    First,
    /// A retry: only untried backends that their breaker admits.
    Retry,
    /// Connecting failed for every eligible backend: pick any, preferably an untried one.
    LastResort,
}

/// The selected backend and its breaker permit, or `None` if the breaker was bypassed.
pub(crate) struct Choice {
    pub(crate) index: usize,
    pub(crate) permit: Option<(Arc<Breaker>, Permit)>,
}

impl Choice {
    /// Discards the choice, releasing a half-open breaker's probe slot.
    pub(crate) fn release(self, now: Mono) {
        if let Some((breaker, permit)) = self.permit {
            breaker.report(permit, Outcome::Abandoned, now);
        }
    }
}

/// Selects a backend. `tried` holds the indices that this request was already sent to.
pub(crate) fn pick(
    members: &[Arc<Backend>],
    health: &PoolHealth,
    tried: &[usize],
    kind: AttemptKind,
    rng: &mut Rng,
    now: Mono,
) -> Option<Choice> {
    let eligible = |i: &usize| health.exclusion(&members[*i], now).is_none();
    let untried = |i: &usize| !tried.contains(i);
    let mut candidates: Vec<usize> = (0..members.len()).filter(untried).filter(eligible).collect();
    let load = |i: usize| members[i].in_flight();
    if kind != AttemptKind::LastResort {
        let mut remaining = candidates.clone();
        while let Some(position) = p2c::choose(rng, remaining.len(), |i| load(remaining[i])) {
            // Call `admit` only on the drawn backend: it takes a probe slot from a half-open breaker.
            match members[remaining[position]].admit(now) {
                Some(permit) => return Some(Choice { index: remaining[position], permit: Some(permit) }),
                None => remaining.swap_remove(position),
            };
        }
        if kind == AttemptKind::Retry {
            return None;
        }
    } else if candidates.is_empty() {
        candidates = (0..members.len()).filter(untried).collect();
        if candidates.is_empty() {
            candidates = (0..members.len()).collect();
        }
    }
    let position = p2c::choose(rng, candidates.len(), |i| load(candidates[i]))?;
    Some(Choice { index: candidates[position], permit: None })
}

/// Describes why a backend is not eligible for a first attempt; `None` if it is.
pub(crate) fn exclusion_reason(backend: &Backend, health: &PoolHealth, now: Mono) -> Option<String> {
    let seconds_until = |until: Mono| until.since(now).as_secs_f64();
    match health.exclusion(backend, now) {
        Some(Exclusion::Down) => {
            let error = backend.last_error().unwrap_or_else(|| "recovering".to_owned());
            return Some(format!("down: {error}"));
        }
        Some(Exclusion::Unchecked) => return Some("its first check has not passed yet".to_owned()),
        Some(Exclusion::Ejected { until }) => {
            return Some(format!("ejected for {:.1} s more: it refused a connection", seconds_until(until)));
        }
        None => {}
    }
    match backend.breaker_state(now) {
        State::Open { until } => Some(format!(
            "its breaker is open for {:.1} s more: too many requests failed",
            seconds_until(until)
        )),
        State::Closed | State::HalfOpen => None,
    }
}

#[cfg(test)]
mod tests {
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
}

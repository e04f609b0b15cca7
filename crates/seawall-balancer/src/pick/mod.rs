//! Backend selection: chooses the backend for the next attempt, without I/O.
//!
//! ## Steps
//!
//! 1. Decide whether the pool's health checks can be trusted ([`PoolHealth`]).
//! 2. Keep the eligible backends: up, not ejected or drained, and not yet tried by this request.
//! 3. Take the one that the sticky cookie names, if it is among them.
//! 4. Keep those in this balancer's zone, unless it has lost more than half of its backends.
//! 5. Let the pool's `algorithm` choose, and choose again if that backend's breaker refuses.
//!
//! ## Panic mode
//!
//! If less than `panic_threshold` of the backends with known health are usable, faulty checks are more likely
//! than a mass failure, and the remaining backends could not carry the load anyway. The pool then fails open
//! and all backends are eligible. This state, [`Mode::Panic`], shows in the log, in a metric and in the admin
//! API. In no other state does a backend that is down get traffic. A probe that the user has configured may tell a
//! primary from its replicas, so its pool has no threshold unless the user sets one.
//!
//! Ejections apply even in panic mode, because they come from a connection refused within the last seconds:
//! sending there again would only cost a retry and end at the same remaining backends. If no other backend is
//! eligible, ejections are ignored.
//!
//! ## Unchecked backends
//!
//! A new backend gets no traffic until its first check passes, unless no backend's health is known: a
//! balancer that has just started must not reject all requests for the duration of a check. A pool that
//! requires its probe makes no such exception, and its traffic waits instead (`Pool::first_check_delay`).

mod algorithm;

use std::cell::RefCell;
use std::sync::Arc;

use seawall_policy::breaker::{Breaker, Permit, State};
use seawall_policy::{Mono, Outcome, Rng};

use self::algorithm::Candidate;
pub(crate) use self::algorithm::{Selector, weighted};
use crate::backend::{Backend, Health, Stage};
use crate::config::Algorithm;
use crate::pool::{Member, Pool, Settings};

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
    /// Backends that are not drained.
    pub total: usize,
    /// Those of them that await their first check.
    pub unchecked: usize,
    /// Whether only ejected backends are left.
    all_ejected: bool,
    requires_probe: bool,
}

impl PoolHealth {
    /// Counts the members by state and derives the mode.
    #[must_use]
    pub fn of(members: &[Member], settings: &Settings, now: Mono) -> PoolHealth {
        let Settings { panic_threshold, requires_probe, .. } = *settings;
        let (mut total, mut up, mut unchecked, mut ejected) = (0, 0, 0, 0);
        for backend in members.iter().map(|member| &member.backend).filter(|backend| !backend.is_drained()) {
            total += 1;
            match (backend.ejected_until(now), backend.health()) {
                (Some(_), _) => ejected += 1,
                (None, Health::Up) => up += 1,
                (None, Health::Unchecked) => unchecked += 1,
                (None, Health::Down) => {}
            }
        }
        let known = total - unchecked;
        let mode = match known {
            _ if total == 0 => Mode::Empty,
            0 if !requires_probe => Mode::Unchecked,
            _ if (up as f64) < panic_threshold * known as f64 => Mode::Panic,
            _ => Mode::Normal,
        };
        let all_ejected = match mode {
            Mode::Normal => up == 0 && (unchecked == 0 || requires_probe),
            _ => ejected == total,
        };
        PoolHealth { mode, up, total, unchecked, all_ejected, requires_probe }
    }

    /// Whether `backend` may get traffic at all, if only as a last resort.
    pub(crate) fn permits(&self, backend: &Backend) -> bool {
        let is_healthy_enough = match backend.health() {
            Health::Up => true,
            Health::Unchecked => !self.requires_probe,
            Health::Down => self.mode == Mode::Panic,
        };
        is_healthy_enough && !backend.is_drained()
    }

    /// Why health or ejection excludes `backend`, if it does. Ignores the breaker.
    #[must_use]
    pub fn exclusion(&self, backend: &Backend, now: Mono) -> Option<Exclusion> {
        let ejected = backend
            .ejected_until(now)
            .filter(|_| !self.all_ejected)
            .map(|until| Exclusion::Ejected { until });
        match self.mode {
            _ if backend.is_drained() => Some(Exclusion::Drained),
            Mode::Panic | Mode::Unchecked | Mode::Empty => ejected,
            Mode::Normal => match backend.health() {
                _ if ejected.is_some() => ejected,
                Health::Up => None,
                Health::Unchecked if self.up == 0 && !self.requires_probe => None,
                Health::Unchecked => Some(Exclusion::Unchecked),
                Health::Down => Some(Exclusion::Down),
            },
        }
    }
}

/// Why a backend is not eligible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exclusion {
    Drained,
    /// Its health checks fail.
    Down,
    /// It has not passed its first check.
    Unchecked,
    /// It recently refused a connection.
    Ejected {
        until: Mono,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptKind {
    /// The first attempt. If every breaker is open, a backend is picked regardless (fail open).
    First,
    /// A retry: only untried backends that their breaker admits.
    Retry,
    /// Connecting failed for every eligible backend: pick any that the health checks permit, preferably an untried one.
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

/// What ties a request to a particular backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Affinity {
    /// The index of the member that a login, the sticky cookie or an owner hint names.
    pub(crate) sticky: Option<usize>,
    /// The hash of the pool's `hash_on`.
    pub(crate) key: Option<u64>,
    /// The key under which to remember the owner that the response names.
    pub(crate) hint_key: Option<u64>,
    /// Whether it opens a tunnel, so that the backends' streams count as load. For other requests they do not, or a
    /// backend with idle WebSockets would get none.
    pub(crate) is_long_lived: bool,
}

/// Which members can take another attempt.
pub(crate) trait Capacity {
    fn has_room(&self, member: &Member) -> bool;

    /// Whether [`Capacity::has_room`] has returned false.
    fn has_refused(&self) -> bool;
}

struct Unlimited;

impl Capacity for Unlimited {
    fn has_room(&self, _: &Member) -> bool {
        true
    }

    fn has_refused(&self) -> bool {
        false
    }
}

thread_local! {
    /// Reused, so that a pick does not allocate.
    static CANDIDATES: RefCell<Vec<Candidate>> = const { RefCell::new(Vec::new()) };
}

/// Selects a backend. `tried` holds the indices that this request was already sent to.
pub(crate) fn pick(
    pool: &Pool,
    affinity: Affinity,
    tried: &[usize],
    kind: AttemptKind,
    rng: &mut Rng,
    now: Mono,
) -> Option<Choice> {
    // A healthy backend that is alone leaves nothing to choose.
    if let ([only], [], AttemptKind::First) = (pool.members.as_slice(), tried, kind)
        && only.backend.health() == Health::Up
        && only.is_in_service()
    {
        return Some(Choice { index: 0, permit: only.backend.admit(now) });
    }
    pick_within(pool, affinity, tried, kind, &Unlimited, rng, now)
}

/// Like [`pick`], among the members that have room. Returns `None` rather than leave a full backend for a backup or
/// one with an open breaker, or break a sticky session.
pub(crate) fn pick_within(
    pool: &Pool,
    affinity: Affinity,
    tried: &[usize],
    kind: AttemptKind,
    capacity: &impl Capacity,
    rng: &mut Rng,
    now: Mono,
) -> Option<Choice> {
    let members = &pool.members;
    let health = pool.health(now);
    let untried = |i: usize| !tried.contains(&i);
    // With backups, the first tier that has a working member serves alone, whatever the panic threshold.
    let works = |i: usize| untried(i) && is_working(&members[i], pool, now);
    let has_working =
        |is_backup: &bool| (0..members.len()).any(|i| members[i].is_backup == *is_backup && works(i));
    let tier = if pool.has_backups { [false, true].into_iter().find(has_working) } else { None };
    let eligible = |i: usize| match tier {
        Some(is_backup) => members[i].is_backup == is_backup && works(i),
        None => untried(i) && health.exclusion(&members[i].backend, now).is_none(),
    };
    let admitted =
        |index: usize| members[index].backend.admit(now).map(|permit| Choice { index, permit: Some(permit) });
    // Before weights are considered: a backend of weight 0 keeps its sessions.
    if let Some(index) = affinity.sticky.filter(|i| kind != AttemptKind::LastResort && eligible(*i)) {
        if !capacity.has_room(&members[index]) {
            return None;
        }
        if let Some(choice) = admitted(index) {
            return Some(choice);
        }
    }

    let is_local = |i: usize| members[i].zone.as_deref() == Some(&pool.settings.zone);
    let prefers_zone = !pool.settings.zone.is_empty() && {
        let local = (0..members.len()).filter(|i| is_local(*i));
        2 * local.clone().filter(|i| health.exclusion(&members[*i].backend, now).is_none()).count()
            >= local.count()
    };
    let local = |i: usize| prefers_zone && is_local(i) && eligible(i);
    let permitted = |i: usize| health.permits(&members[i].backend);
    // Each step has the members to choose from, and whether their breakers decide.
    let steps: &[(&dyn Fn(usize) -> bool, bool)] = match kind {
        AttemptKind::First => &[(&local, true), (&eligible, true), (&eligible, false)],
        AttemptKind::Retry => &[(&local, true), (&eligible, true)],
        AttemptKind::LastResort => {
            &[(&eligible, false), (&|i| permitted(i) && untried(i), false), (&permitted, false)]
        }
    };
    let skipped = usize::from(kind != AttemptKind::LastResort && !prefers_zone);
    CANDIDATES.with_borrow_mut(|candidates| {
        steps[skipped..].iter().find_map(|(includes, asks_breaker)| {
            if !*asks_breaker && capacity.has_refused() {
                return None;
            }
            // Open breakers must not scatter a session or a login over the pool.
            if kind == AttemptKind::First
                && !*asks_breaker
                && let Some(index) = affinity.sticky.filter(|i| includes(*i))
            {
                return Some(Choice { index, permit: None });
            }

            candidates.clear();
            for (index, member) in members.iter().enumerate().filter(|(index, _)| includes(*index)) {
                let weight = member.effective_weight(pool.settings.own.slow_start, now);
                if weight > 0 && capacity.has_room(member) {
                    candidates.push(Candidate { index, weight, in_flight: load(member, pool, affinity) });
                }
            }
            while !candidates.is_empty() {
                let position = pool.selector.choose(candidates, affinity.key, rng);
                let index = candidates[position].index;
                // Call `admit` only on the chosen backend: it takes a probe slot from a half-open breaker.
                match if *asks_breaker { admitted(index) } else { Some(Choice { index, permit: None }) } {
                    Some(choice) => return Some(choice),
                    None => candidates.remove(position),
                };
            }
            None
        })
    })
}

/// What the algorithms compare.
fn load(member: &Member, pool: &Pool, affinity: Affinity) -> u64 {
    if affinity.is_long_lived || pool.settings.own.algorithm == Algorithm::LeastConnections {
        return member.backend.in_flight() as u64;
    }
    member.backend.count(Stage::Active) as u64
}

/// Whether nothing is known against `member`.
fn is_working(member: &Member, pool: &Pool, now: Mono) -> bool {
    let backend = &member.backend;
    let health = backend.health();
    (health == Health::Up || (health == Health::Unchecked && !pool.settings.requires_probe))
        && backend.ejected_until(now).is_none()
        && !backend.is_drained()
        && member.base_weight() > 0
        && !matches!(backend.breaker_state(now), State::Open { .. })
}

/// Whether `member` is a backup that is not needed now.
pub(crate) fn is_standing_by(member: &Member, pool: &Pool, now: Mono) -> bool {
    member.is_backup && pool.members.iter().any(|other| !other.is_backup && is_working(other, pool, now))
}

/// Describes why a backend is not eligible for a first attempt; `None` if it is.
pub(crate) fn exclusion_reason(member: &Member, health: &PoolHealth, now: Mono) -> Option<String> {
    let backend = &member.backend;
    let seconds_until = |until: Mono| until.since(now).as_secs_f64();
    match health.exclusion(backend, now) {
        Some(Exclusion::Drained) => return Some("drained".to_owned()),
        Some(Exclusion::Down) => {
            let error = backend.last_error().unwrap_or_else(|| "recovering".to_owned());
            return Some(format!("down: {error}"));
        }
        Some(Exclusion::Unchecked) => return Some("its first check has not passed yet".to_owned()),
        Some(Exclusion::Ejected { until }) => {
            return Some(format!(
                "ejected for {:.1} s more: its connections fail or broke several",
                seconds_until(until)
            ));
        }
        None if member.base_weight() == 0 => return Some("its weight is 0".to_owned()),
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
mod tests;

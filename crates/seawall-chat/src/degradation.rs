//! Graceful degradation: which chat features are reduced under load, and how that is reported.
//!
//! The degradation policy decides which levels are active. This module turns their effects into [`Effects`],
//! which the rest of the system reads:
//!
//! | effect | what changes |
//! |---|---|
//! | `search=slow` | searches get a retry-later response, as while the index is built |
//! | `search=off` | searches are rejected |
//! | `typing=delayed` | TYPING_START is dispatched 250 ms late |
//! | `reactions=delayed` | reactions wake no session: they go out with the next dispatch, or after 1 s |
//! | `presence=off` | no PRESENCE_UPDATE; changed users' current presence is sent afterwards |
//! | `history=limited` | a page of history has at most [`HISTORY_MAX`] messages |
//! | `real-time=off` | nothing is dispatched: events are sequenced and kept, and sent afterwards |
//!
//! While nothing is dispatched, this process's users count as offline and get [push notifications](crate::push).
//! `delivery=push-only` and `messages=queued` only describe that.
//! Sending works at every level. The load shedder (`gateway::shedder`) acts independently, on the current load;
//! where both cover a feature, the stricter one applies.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_net::admission::Admission;
use seawall_net::degradation::{Controller, Report};
use seawall_net::host::{Host, State};
use seawall_net::telemetry::{Gauge, Scope};
use seawall_policy::Mono;
use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, Policy, UnknownLevel};
use tokio::sync::watch;

use crate::owner::Client;
use crate::search::{Mode, Search};

/// How often the degradation policy is evaluated.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Messages per page while history is limited: half the default page size.
pub const HISTORY_MAX: usize = 25;
/// The `/-/ready` message while no process owns the guilds.
const NO_OWNER: &str = "no process owns the guilds: writes fail and no new events are delivered";

/// The currently degraded features.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Effects {
    pub search: Mode,
    pub typing_delayed: bool,
    /// Reactions do not wake sessions immediately.
    pub reactions_delayed: bool,
    pub presence_off: bool,
    /// Pages of history are short.
    pub history_limited: bool,
    /// Nothing is dispatched.
    pub dispatch_off: bool,
}

impl Effects {
    fn from_policy(core: &Core) -> Effects {
        let has_effect = |feature, mode| core.effect(feature) == Some(mode);
        Effects {
            search: match core.effect("search") {
                Some("off") => Mode::Off,
                Some("slow") => Mode::Slow,
                _ => Mode::Normal,
            },
            typing_delayed: has_effect("typing", "delayed"),
            reactions_delayed: has_effect("reactions", "delayed"),
            presence_off: has_effect("presence", "off"),
            history_limited: has_effect("history", "limited"),
            dispatch_off: has_effect("real-time", "off"),
        }
    }
}

/// Inputs to the degradation policy.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Signals {
    /// Process load as the shedder sees it; `None` if it is not measured.
    pub load: Option<f64>,
    /// Whether an owner process exists whose event feed can be followed.
    pub has_owner: bool,
}

impl Signals {
    fn get(&self, signal: &Signal) -> Option<Value> {
        match (signal.what.as_str(), &signal.of) {
            ("load", None) => self.load.map(Value::Number),
            ("bus", None) => Some(Value::Word(if self.has_owner { "up" } else { "lost" }.to_owned())),
            _ => None,
        }
    }
}

/// The system's degradation controller. Cheap to clone.
#[derive(Clone)]
pub struct Degradation(Arc<Inner>);

struct Inner {
    evaluator: Mutex<Evaluator>,
    effects: watch::Sender<Effects>,
    state: watch::Sender<State>,
    level: Gauge,
}

struct Evaluator {
    core: Core,
    /// The latest signals; reused when a level is pinned.
    signals: Signals,
    is_started: bool,
}

impl Controller for Degradation {
    fn shard_report(&self, _: u32) -> Report {
        self.report()
    }

    fn pin_shard(&self, _: u32, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        self.pin(level, now)
    }
}

impl Degradation {
    /// Creates a controller in the starting state, with nothing degraded.
    #[must_use]
    pub fn new(policy: Policy, now: Mono, metrics: &Scope) -> Degradation {
        let core = Core::new(policy, now);
        let signals = Signals { load: None, has_owner: true };
        Degradation(Arc::new(Inner {
            evaluator: Mutex::new(Evaluator { core, signals, is_started: false }),
            effects: watch::Sender::default(),
            state: watch::Sender::new(State::Starting("opening the store")),
            level: metrics
                .alias("degradation_level", "ladder_level")
                .gauge("degradation_level", "Highest active degradation level; 0 is normal operation"),
        }))
    }

    /// The state that `/-/ready` reports.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.0.state.subscribe()
    }

    #[must_use]
    pub fn effects(&self) -> Effects {
        *self.0.effects.borrow()
    }

    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Effects> {
        self.0.effects.subscribe()
    }

    /// Evaluates the signals once. Takes effect before it returns.
    pub fn step(&self, now: Mono, signals: Signals) {
        let mut evaluator = self.lock();
        evaluator.signals = signals;
        self.apply(&mut evaluator, now);
    }

    /// Pins a level (0 for normal operation), or with `None` returns to automatic control. Takes effect
    /// before it returns, and lasts until the process exits.
    ///
    /// # Errors
    /// The level does not exist; the error lists the valid ones.
    pub fn pin(&self, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        let mut evaluator = self.lock();
        evaluator.core.pin_level(level)?;
        self.apply(&mut evaluator, now);
        Ok(())
    }

    #[must_use]
    pub fn report(&self) -> Report {
        Report::from(&self.lock().core)
    }

    /// Ends start-up: evaluates the policy periodically until shutdown, and applies the search mode.
    pub(crate) fn start(&self, admission: &Arc<Admission>, owner: &Client, search: &Search, host: &Host) {
        self.lock().is_started = true;
        let (degradation, admission, owner) = (self.clone(), admission.clone(), owner.clone());
        let (clock, tasks) = (host.clock.clone(), host.tasks.clone());
        host.tasks.critical("chat-degradation", async move {
            loop {
                let signals = Signals { load: admission.load(), has_owner: owner.has_owner() };
                degradation.step(clock.now(), signals);
                if !tasks.sleep(STEP_INTERVAL).await {
                    return;
                }
            }
        });
        let (mut effects, search, tasks) = (self.subscribe(), search.clone(), host.tasks.clone());
        host.tasks.critical("chat-degradation-search", async move {
            loop {
                search.set_mode(effects.borrow_and_update().search);
                tokio::select! {
                    _ = effects.changed() => {}
                    _ = tasks.stopping() => return,
                }
            }
        });
    }

    fn lock(&self) -> MutexGuard<'_, Evaluator> {
        self.0.evaluator.lock()
    }

    fn apply(&self, evaluator: &mut Evaluator, now: Mono) {
        let signals = evaluator.signals;
        for change in evaluator.core.step(now, |signal| signals.get(signal)) {
            if change.entered {
                tracing::warn!("degradation: {change}");
            } else {
                tracing::info!("degradation: {change}");
            }
        }
        self.0.level.set(i64::from(evaluator.core.level()));
        let effects = Effects::from_policy(&evaluator.core);
        self.0.effects.send_if_modified(|old| std::mem::replace(old, effects) != effects);
        if evaluator.is_started {
            let state = state(&evaluator.core, signals.has_owner);
            self.0.state.send_if_modified(|old| {
                let is_new = *old != state;
                if is_new {
                    *old = state;
                }
                is_new
            });
        }
    }
}

/// Readiness state: lists the active levels with their effects, and a missing owner.
fn state(core: &Core, has_owner: bool) -> State {
    let describe = |level: &seawall_policy::degradation::Level| {
        format!("level {}, {}: {}", level.level, level.name, level.effects.join(", "))
    };
    let no_owner = (!has_owner).then(|| NO_OWNER.to_owned());
    let reasons: Vec<String> = no_owner.into_iter().chain(core.active().map(describe)).collect();
    if reasons.is_empty() { State::Ready } else { State::Degraded(reasons.join("; ").into()) }
}

#[cfg(test)]
mod tests;

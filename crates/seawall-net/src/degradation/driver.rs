//! Runs a degradation policy for a system: keeps the latest signals, logs each change of level, and publishes the
//! effects. The system says only what it measures and what the effects mean, by implementing [`Signals`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, Level, Policy, UnknownLevel};
use tokio::sync::watch;

use super::{Controller, Report};
use crate::host::{Host, State};

/// How often a policy is evaluated.
pub const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// A system's inputs to its policy. The default applies until the first measurement.
pub trait Signals: Default + Send + 'static {
    /// The reduced features, in the form that the request path reads.
    type Effects: Copy + PartialEq + Send + Sync + 'static;

    /// The value of a signal that the policy names. `None` means unknown, and changes no level.
    fn get(&self, signal: &Signal, now: Mono) -> Option<Value>;

    /// Translates the effects of the active levels.
    fn effects(core: &Core) -> Self::Effects;
}

/// One policy's state. Every change takes effect before its method returns. Cheap to clone.
pub struct Driver<S: Signals>(Arc<Shared<S>>);

struct Shared<S: Signals> {
    policy: Policy,
    evaluator: Mutex<Evaluator<S>>,
    effects: watch::Sender<S::Effects>,
}

type Observer<S> = Box<dyn Fn(&Core, &S) + Send>;

struct Evaluator<S> {
    core: Core,
    /// The latest signals, which are evaluated again when a level is pinned.
    signals: S,
    shard: Option<u32>,
    observer: Option<Observer<S>>,
}

impl<S: Signals> Clone for Driver<S> {
    fn clone(&self) -> Self {
        Driver(self.0.clone())
    }
}

impl<S: Signals> Driver<S> {
    /// Starts at level 0.
    #[must_use]
    pub fn new(policy: Policy, now: Mono) -> Self {
        let core = Core::new(policy.clone(), now);
        let effects = watch::Sender::new(S::effects(&core));
        let evaluator = Evaluator { core, signals: S::default(), shard: None, observer: None };
        Driver(Arc::new(Shared { policy, evaluator: Mutex::new(evaluator), effects }))
    }

    /// Names `shard` in the log, for a system that has one driver for each.
    #[must_use]
    pub fn for_shard(self, shard: u32) -> Self {
        self.lock().shard = Some(shard);
        self
    }

    /// Calls `observer` after each evaluation, for example to set a gauge. It runs under the driver's lock, so that an
    /// older result cannot overwrite a newer one, and must not call the driver.
    #[must_use]
    pub fn with_observer(self, observer: impl Fn(&Core, &S) + Send + 'static) -> Self {
        self.lock().observer = Some(Box::new(observer));
        self
    }

    /// The effects in force.
    #[must_use]
    pub fn effects(&self) -> S::Effects {
        *self.0.effects.borrow()
    }

    /// Notifies of changes to the effects.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<S::Effects> {
        self.0.effects.subscribe()
    }

    /// The status of every level.
    #[must_use]
    pub fn report(&self) -> Report {
        Report::from(&self.lock().core)
    }

    /// The `/-/ready` state of a process that is otherwise ready.
    #[must_use]
    pub fn state(&self) -> State {
        State::serving(&describe_levels(&self.lock().core))
    }

    /// Spawns the task `name`, which evaluates `measure` at once and then every [`STEP_INTERVAL`] until shutdown.
    pub fn spawn(&self, name: &'static str, host: &Host, mut measure: impl FnMut() -> S + Send + 'static) {
        let driver = self.clone();
        let clock = host.clock.clone();
        let tasks = host.tasks.clone();

        host.tasks.critical(name, async move {
            loop {
                driver.step(clock.now(), measure());
                if !tasks.tick(STEP_INTERVAL).await {
                    return;
                }
            }
        });
    }

    /// Evaluates `signals` once.
    pub fn step(&self, now: Mono, signals: S) {
        self.step_with(now, |latest| *latest = signals);
    }

    /// Like [`Driver::step`], for signals that accumulate over several steps.
    pub fn step_with(&self, now: Mono, update: impl FnOnce(&mut S)) {
        let mut evaluator = self.lock();
        update(&mut evaluator.signals);
        self.evaluate(&mut evaluator, now);
    }

    /// Pins a level (0 for normal operation), or with `None` returns to automatic control.
    ///
    /// # Errors
    /// The level does not exist. The error lists the valid ones.
    pub fn pin(&self, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        let mut evaluator = self.lock();
        evaluator.core.pin_level(level)?;
        self.evaluate(&mut evaluator, now);
        Ok(())
    }

    /// Restarts the grace period of levels that have one. Call it for deliberate actions that look like failures, such
    /// as clearing a cache.
    pub fn restart_grace(&self, now: Mono) {
        self.lock().core.restart_grace(now);
    }

    /// Ends every level without its hold time, unless one is pinned. A level whose cause persists starts again.
    pub fn reset(&self, now: Mono) {
        let mut evaluator = self.lock();
        if evaluator.core.pinned_level().is_none() {
            evaluator.core = Core::new(self.0.policy.clone(), now);
            evaluator.signals = S::default();
            self.evaluate(&mut evaluator, now);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Evaluator<S>> {
        self.0.evaluator.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn evaluate(&self, evaluator: &mut Evaluator<S>, now: Mono) {
        let signals = &evaluator.signals;
        let shard = evaluator.shard;
        for change in evaluator.core.step(now, |signal| signals.get(signal, now)) {
            if change.entered {
                tracing::warn!(shard, "degradation: {change}");
            } else {
                tracing::info!(shard, "degradation: {change}");
            }
        }

        let effects = S::effects(&evaluator.core);
        self.0.effects.send_if_modified(|old| std::mem::replace(old, effects) != effects);

        if let Some(observer) = &evaluator.observer {
            observer(&evaluator.core, signals);
        }
    }
}

impl<S: Signals> Controller for Driver<S> {
    fn shard_report(&self, _: u32) -> Report {
        self.report()
    }

    fn pin_shard(&self, _: u32, level: Option<u8>, now: Mono) -> Result<(), UnknownLevel> {
        self.pin(level, now)
    }
}

/// Each active level with its effects, as `/-/ready` lists them.
#[must_use]
pub fn describe_levels(core: &Core) -> Vec<String> {
    let describe =
        |level: &Level| format!("level {}, {}: {}", level.level, level.name, level.effects.join(", "));
    core.active().map(describe).collect()
}

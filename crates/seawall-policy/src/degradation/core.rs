//! The degradation state machine. A single task owns it and steps it about once a second.

use std::fmt;
use std::time::Duration;

use super::condition::{Signal, Value};
use super::policy::{DWELL_MIN, LEVELS_MAX, Level, Policy};
use super::tracker::{ConditionTracker, Evaluation};
use crate::Mono;

/// Maximum time between two steps that counts as observed: five of the usual one-second steps.
pub const STEP_MAX: Duration = Duration::from_secs(5);

/// An operator's override for one level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Pin {
    /// Active regardless of the signals.
    On,
    /// Inactive regardless of the signals.
    Off,
    /// Controlled by its conditions.
    #[default]
    Auto,
}

/// Error for a pin on a level that the policy does not define.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown level {requested}; use one of {known}")]
pub struct UnknownLevel {
    requested: String,
    known: String,
}

/// A level was entered or left. Callers log it and update a metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// Index of the level in the policy, lowest first.
    pub rung: usize,
    /// The level's number.
    pub level: u8,
    /// The level's name.
    pub name: String,
    /// `true` if entered, `false` if left.
    pub entered: bool,
    /// The cause: the signal values and their thresholds, or a pin.
    pub why: String,
    /// The policy's current level after this step.
    pub now_at: u8,
}

impl fmt::Display for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.entered { "entered" } else { "left" };
        write!(f, "{verb} level {} ({}), now at {}: {}", self.level, self.name, self.now_at, self.why)
    }
}

/// The status of one level, for a status page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelStatus<'a> {
    /// The level's number.
    pub level: u8,
    /// The level's name.
    pub name: &'a str,
    /// Whether its effects apply.
    pub active: bool,
    /// Time of the last change, or the start time if there was none.
    pub since: Mono,
    /// The reason for the last change, with the signal values at that time.
    pub why: &'a str,
    /// The level's own pin. For the policy-wide pin, see [`Core::pinned_level`].
    pub pin: Pin,
}

/// The degradation state machine. It has no synchronization and knows features only by name.
#[derive(Debug)]
pub struct Core {
    policy: Policy,
    /// Deduplicated, so that all levels see the same reading.
    signals: Vec<Signal>,
    states: Vec<LevelState>,
    last_step: Mono,
    grace_start: Mono,
    level_pin: Option<u8>,
}

#[derive(Debug)]
struct LevelState {
    enter: ConditionTracker,
    exit: ConditionTracker,
    /// The state according to the conditions alone, with the time and reason of its last change.
    triggered: bool,
    changed_at: Option<Mono>,
    trigger_reason: String,
    /// The effective state: `triggered`, unless pinned.
    active: bool,
    since: Mono,
    reason: String,
    pin: Pin,
}

/// The input to every level in one step.
struct StepInput<'a> {
    now: Mono,
    /// Observed time since the previous step.
    elapsed: Duration,
    readings: &'a [Option<Value>],
    grace_start: Mono,
}

impl Core {
    /// Starts with no level active. Grace periods start at `now`.
    ///
    /// An invalid policy is tolerated: levels beyond [`LEVELS_MAX`] are dropped, and a level without
    /// conditions changes only when pinned.
    #[must_use]
    pub fn new(mut policy: Policy, now: Mono) -> Core {
        policy.rung.truncate(LEVELS_MAX);
        policy.rung.sort_by_key(|def| def.level);
        let mut signals = Vec::new();
        let states = policy.rung.iter().map(|def| LevelState {
            enter: ConditionTracker::new(def.enter.as_ref(), &mut signals),
            exit: ConditionTracker::new(def.exit.as_ref(), &mut signals),
            triggered: false,
            changed_at: None,
            trigger_reason: "enter condition not met".to_owned(),
            active: false,
            since: now,
            reason: "never entered".to_owned(),
            pin: Pin::Auto,
        });
        let states = states.collect();
        Core { policy, signals, states, last_step: now, grace_start: now, level_pin: None }
    }

    /// Reads every signal once and returns the transitions. `signals` returns `None` for an unknown value.
    pub fn step(&mut self, now: Mono, signals: impl FnMut(&Signal) -> Option<Value>) -> Vec<Transition> {
        // Time never goes backwards.
        let now = now.max(self.last_step);
        let elapsed = now.since(self.last_step).min(STEP_MAX);
        self.last_step = now;
        let readings: Vec<Option<Value>> = self.signals.iter().map(signals).collect();
        let input = StepInput { now, elapsed, readings: &readings, grace_start: self.grace_start };
        let mut transitions = Vec::new();
        for (i, (def, state)) in self.policy.rung.iter().zip(&mut self.states).enumerate() {
            state.evaluate(def, &input);
            if let Some(reason) = state.apply_pins(def.level, now, self.level_pin) {
                let entered = state.active;
                let (level, name) = (def.level, def.name.clone());
                transitions.push(Transition { rung: i, level, name, entered, why: reason, now_at: 0 });
            }
        }
        let now_at = self.level();
        transitions.iter_mut().for_each(|transition| transition.now_at = now_at);
        transitions
    }

    /// Restarts the grace period before a planned disruption, such as a cache purge or a shard move. Levels
    /// with a `grace` are not entered until it ends; active levels stay active.
    pub fn restart_grace(&mut self, now: Mono) {
        self.grace_start = self.grace_start.max(now);
    }

    /// Pins a level on or off, or unpins it. Takes effect at the next step.
    ///
    /// # Errors
    /// If no level has this name. The error lists the valid names.
    pub fn pin(&mut self, name: &str, pin: Pin) -> Result<(), UnknownLevel> {
        match self.policy.rung.iter().position(|def| def.name == name) {
            Some(i) => self.states[i].pin = pin,
            None => return Err(self.unknown(format!("{name:?}"), |def| format!("{:?}", def.name))),
        }
        Ok(())
    }

    /// Pins the whole policy from the next step on: exactly the levels up to `level` are active, except those
    /// with their own pin. 0 is normal operation; `None` unpins.
    ///
    /// # Errors
    /// If no level has this number. The error lists the valid numbers.
    pub fn pin_level(&mut self, level: Option<u8>) -> Result<(), UnknownLevel> {
        if let Some(level @ 1..) = level
            && self.policy.rung.iter().all(|def| def.level != level)
        {
            return Err(self.unknown(format!("number {level}"), |def| def.level.to_string()));
        }
        self.level_pin = level;
        Ok(())
    }

    fn unknown(&self, requested: String, known: impl FnMut(&Level) -> String) -> UnknownLevel {
        let known: Vec<String> = self.policy.rung.iter().map(known).collect();
        UnknownLevel { requested, known: known.join(", ") }
    }

    /// The level that the whole policy is pinned at.
    #[must_use]
    pub fn pinned_level(&self) -> Option<u8> {
        self.level_pin
    }

    /// The highest active level; 0 is normal operation.
    #[must_use]
    pub fn level(&self) -> u8 {
        self.active().last().map_or(0, |def| def.level)
    }

    /// The active levels, lowest first.
    pub fn active(&self) -> impl DoubleEndedIterator<Item = &Level> {
        self.policy.rung.iter().zip(&self.states).filter(|(_, state)| state.active).map(|(def, _)| def)
    }

    /// The current mode of a feature, or `None` if no active level affects it.
    #[must_use]
    pub fn effect(&self, feature: &str) -> Option<&str> {
        self.active().rev().find_map(|def| def.effect(feature))
    }

    /// The status of every level, lowest first.
    pub fn statuses(&self) -> impl Iterator<Item = LevelStatus<'_>> {
        self.policy.rung.iter().zip(&self.states).map(|(def, state)| LevelStatus {
            level: def.level,
            name: &def.name,
            active: state.active,
            since: state.since,
            why: &state.reason,
            pin: state.pin,
        })
    }
}

impl LevelState {
    /// Evaluates the conditions and updates `triggered`.
    fn evaluate(&mut self, def: &Level, input: &StepInput<'_>) {
        // Always evaluate both, so that their timers run in either state.
        let enter = self.enter.evaluate(input.readings, input.elapsed);
        let exit = self.exit.evaluate(input.readings, input.elapsed);
        let trigger_reason = match (self.triggered, enter, exit) {
            (false, Evaluation { sustained: Some(i), .. }, _)
                if input.now >= input.grace_start + def.grace =>
            {
                self.enter.describe(i, input.readings)
            }
            // Never exit while the enter condition is true, however briefly.
            (true, Evaluation { holds: false, .. }, Evaluation { sustained: Some(i), .. }) => {
                self.exit.describe(i, input.readings)
            }
            _ => return,
        };
        let dwell = def.dwell.max(DWELL_MIN);
        if self.changed_at.is_none_or(|changed_at| input.now.since(changed_at) >= dwell) {
            self.triggered = !self.triggered;
            self.changed_at = Some(input.now);
            self.trigger_reason = trigger_reason;
        }
    }

    /// Applies pins, which override the conditions. Returns the reason if `active` changed.
    fn apply_pins(&mut self, level: u8, now: Mono, level_pin: Option<u8>) -> Option<String> {
        let (active, reason) = match (self.pin, level_pin) {
            (Pin::On, _) => (true, "pinned on".to_owned()),
            (Pin::Off, _) => (false, "pinned off".to_owned()),
            (Pin::Auto, Some(pinned)) => (level <= pinned, format!("the policy is pinned at level {pinned}")),
            (Pin::Auto, None) if self.changed_at == Some(now) => {
                (self.triggered, self.trigger_reason.clone())
            }
            (Pin::Auto, None) => (self.triggered, format!("no longer pinned; {}", self.trigger_reason)),
        };
        if active == self.active {
            return None;
        }
        self.active = active;
        self.since = now;
        self.reason = reason.clone();
        Some(reason)
    }
}

#[doc(hidden)]
#[deprecated = "use `UnknownLevel`"]
pub type UnknownRung = UnknownLevel;

#[doc(hidden)]
#[deprecated = "use `LevelStatus`"]
pub type Standing<'a> = LevelStatus<'a>;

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

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use seawall_net::admission::Admission;
use seawall_net::degradation::{self, Driver, describe_levels};
use seawall_net::host::{Host, State};
use seawall_net::telemetry::Scope;
use seawall_policy::Mono;
use seawall_policy::degradation::condition::{Signal, Value};
use seawall_policy::degradation::{Core, Policy};
use tokio::sync::watch;

use crate::owner::Client;
use crate::search::{Mode, Search};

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

/// Inputs to the degradation policy.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Signals {
    /// Process load as the shedder sees it; `None` if it is not measured.
    pub load: Option<f64>,
    /// Whether an owner process exists whose event feed can be followed.
    pub has_owner: bool,
}

impl Default for Signals {
    fn default() -> Signals {
        Signals { load: None, has_owner: true }
    }
}

impl degradation::Signals for Signals {
    type Effects = Effects;

    fn get(&self, signal: &Signal, _: Mono) -> Option<Value> {
        match (signal.what.as_str(), &signal.of) {
            ("load", None) => self.load.map(Value::Number),
            ("bus", None) => Some(Value::Word(if self.has_owner { "up" } else { "lost" }.to_owned())),
            _ => None,
        }
    }

    fn effects(core: &Core) -> Effects {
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

/// The system's degradation driver, and the readiness that follows from it. Cheap to clone.
#[derive(Clone)]
pub struct Degradation {
    driver: Driver<Signals>,
    state: watch::Sender<State>,
    is_started: Arc<AtomicBool>,
}

impl Deref for Degradation {
    type Target = Driver<Signals>;

    fn deref(&self) -> &Driver<Signals> {
        &self.driver
    }
}

impl Degradation {
    /// Creates a driver in the starting state, with nothing degraded.
    #[must_use]
    pub fn new(policy: Policy, now: Mono, metrics: &Scope) -> Degradation {
        let level = metrics
            .alias("degradation_level", "ladder_level")
            .gauge("degradation_level", "Highest active degradation level; 0 is normal operation");
        let state = watch::Sender::new(State::Starting("opening the store"));
        let is_started = Arc::new(AtomicBool::new(false));

        let driver = Driver::new(policy, now).with_observer({
            let state = state.clone();
            let is_started = is_started.clone();
            move |core: &Core, signals: &Signals| {
                level.set(i64::from(core.level()));
                if is_started.load(Ordering::Acquire) {
                    publish(&state, core, signals);
                }
            }
        });
        Degradation { driver, state, is_started }
    }

    /// The state that `/-/ready` reports.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Ends start-up: evaluates the policy periodically until shutdown, and applies the search mode.
    pub(crate) fn start(&self, admission: &Arc<Admission>, owner: &Client, search: &Search, host: &Host) {
        self.is_started.store(true, Ordering::Release);

        let admission = admission.clone();
        let owner = owner.clone();
        let measure = move || Signals { load: admission.load(), has_owner: owner.has_owner() };
        self.driver.spawn("chat-degradation", host, measure);

        let mut effects = self.driver.subscribe();
        let search = search.clone();
        let tasks = host.tasks.clone();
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
}

/// Publishes the readiness, which lists a missing owner and the active levels.
fn publish(state: &watch::Sender<State>, core: &Core, signals: &Signals) {
    let mut losses = describe_levels(core);
    if !signals.has_owner {
        losses.insert(0, NO_OWNER.to_owned());
    }
    state.send_if_modified(|current| std::mem::replace(current, State::serving(&losses)) != *current);
}

#[cfg(test)]
mod tests;

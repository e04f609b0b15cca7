//! Turns a group's members and series into what the policy sees, by the rules of Kubernetes' autoscaler.
//!
//! An instance that fails its check still counts with its metrics, because overload may be why it fails. The exception
//! is CPU while an instance starts: loading and compiling are not demand.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::autoscale::{Observation, Reading};

use super::members::Member;
use super::queries::Query;
use crate::collect::Health;

/// For how long an instance counts as new: Kubernetes' CPU initialization period.
const INITIALIZATION: Duration = Duration::from_secs(300);
/// For how long a former member's series may still be in a query's result, besides the window.
const MEMORY: Duration = Duration::from_secs(600);

/// What the evaluations so far have seen of one instance.
struct History {
    /// `None` if it was serving at the first evaluation already.
    started: Option<Mono>,
    serving_since: Option<Mono>,
    has_served: bool,
    last_seen: Mono,
}

pub(super) struct Observer {
    /// The period over which CPU use is averaged.
    window: Duration,
    /// By address.
    histories: BTreeMap<String, History>,
    last_evaluation: Option<Mono>,
}

impl Observer {
    pub(super) fn new(window: Duration) -> Observer {
        Observer { window, histories: BTreeMap::new(), last_evaluation: None }
    }

    /// Begins an evaluation of a group of `count` instances. The result has no metrics yet.
    pub(super) fn observe(&mut self, now: Mono, count: u32, members: &[Member]) -> Observation {
        for member in members {
            self.track(now, member);
        }
        self.histories.retain(|_, history| now.since(history.last_seen) <= MEMORY + self.window);
        self.last_evaluation = Some(now);

        let mut observation = Observation::new(count);
        observation.running = members.iter().filter(|member| is_running(member)).count() as u32;
        observation.unready = members.iter().filter(|member| member.health == Health::Down).count() as u32;
        observation.starting = count.saturating_sub(observation.running);
        observation.degraded = members.iter().any(|member| member.is_degraded);
        observation
    }

    fn track(&mut self, now: Mono, member: &Member) {
        let is_established = self.last_evaluation.is_none() && member.is_serving();
        let started = (!is_established).then_some(now);
        let new = History { started, serving_since: None, has_served: false, last_seen: now };
        // An address that comes back belongs to another process.
        let known = self.histories.remove(&member.address);
        let mut history = known.filter(|known| Some(known.last_seen) >= self.last_evaluation).unwrap_or(new);

        history.serving_since = member.is_serving().then_some(history.serving_since.unwrap_or(now));
        history.has_served |= member.is_serving();
        history.last_seen = now;
        self.histories.insert(member.address.clone(), history);
    }

    /// One series that is about no member is the group's value. Otherwise only the series of running members count.
    pub(super) fn read(
        &self,
        query: &Query,
        series: &[(Option<String>, f64)],
        members: &[Member],
    ) -> Option<Reading> {
        match series {
            [(None, value)] => return Some(Reading::group(*value)),
            // A built-in query also selects the instances of other services.
            [(Some(address), value)] if query.is_custom && !self.histories.contains_key(address) => {
                return Some(Reading::group(*value));
            }
            _ => {}
        }

        let mut values = Vec::new();
        let mut warming_up = 0;
        for member in members.iter().filter(|member| is_running(member)) {
            let own = series.iter().filter(|(address, _)| address.as_ref() == Some(&member.address));
            match own.map(|(_, value)| *value).reduce(|sum, value| sum + value) {
                Some(_) if query.metric == "cpu" && self.is_warming_up(member) => warming_up += 1,
                value => values.extend(value),
            }
        }
        (!values.is_empty()).then(|| Reading::per_instance(values).warming_up(warming_up))
    }

    /// Whether the member's CPU use over the last window may include its start.
    pub(super) fn is_warming_up(&self, member: &Member) -> bool {
        let Some(history) = self.histories.get(&member.address) else { return false };
        let now = history.last_seen;
        if history.started.is_some_and(|started| now.since(started) < INITIALIZATION) {
            history.serving_since.is_none_or(|since| now.since(since) < self.window)
        } else {
            !history.has_served
        }
    }
}

fn is_running(member: &Member) -> bool {
    member.is_serving() || member.health == Health::Down
}

//! Describes a degradation policy in plain sentences.

use super::condition::{Clause, Condition, Op, Signal};
use super::policy::{DWELL_MIN, Level, Policy};
use crate::duration;

impl Policy {
    /// Describes the policy with its configured values, one fact per sentence.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let mut sentences: Vec<String> = self.rung.iter().flat_map(Level::explain).collect();
        let mut signals: Vec<&Signal> = Vec::new();
        let conditions = self.rung.iter().flat_map(|level| level.enter.iter().chain(&level.exit));
        for clause in conditions.flat_map(Condition::clauses) {
            if !signals.contains(&&clause.signal) {
                signals.push(&clause.signal);
            }
        }
        sentences.extend(signals.iter().filter_map(|signal| signal.meaning()));
        sentences.extend([
            "Levels are independent: the current level is the highest active one, 0 is normal \
                 operation, and if two active levels set the same feature, the higher one wins."
                .to_owned(),
            "A signal without a value (too few samples) neither enters nor leaves a level.".to_owned(),
            "An operator may pin the policy at a level, which overrides \
                 these conditions and times."
                .to_owned(),
        ]);
        sentences
    }
}

impl Level {
    fn explain(&self) -> Vec<String> {
        let subject = format!("Level {}, {}, ", self.level, self.name);
        let mut sentences = Vec::new();
        if self.manual {
            sentences.push(format!("{subject}is entered and left only when an operator pins it."));
        } else {
            let describe = |condition: &Option<Condition>| {
                condition.as_ref().map_or_else(|| "an operator pins it".to_owned(), describe_condition)
            };
            sentences.push(format!("{subject}is entered when {}.", describe(&self.enter)));
            sentences.push(format!(
                "It is left when {}, unless its enter condition still holds.",
                describe(&self.exit)
            ));
            let dwell = duration::format(self.dwell.max(DWELL_MIN));
            sentences.push(format!(
                "Once entered it stays for at least {dwell}, and once left it is not entered again for \
                     {dwell}."
            ));
        }
        if !self.grace.is_zero() {
            sentences.push(format!(
                "It is not entered within {} of start-up or of a planned disruption, such as a purge.",
                duration::format(self.grace)
            ));
        }
        let modes: Vec<String> = self.effects().map(|(feature, mode)| format!("{feature}={mode}")).collect();
        if !modes.is_empty() {
            sentences.push(format!("While it is active, it sets {}.", join_list(&modes)));
        }
        sentences
    }
}

fn describe_condition(condition: &Condition) -> String {
    let describe = |all: &Vec<Clause>| all.iter().map(describe_clause).collect::<Vec<_>>().join(" and ");
    condition.any.iter().map(describe).collect::<Vec<_>>().join(", or when ")
}

fn describe_clause(clause: &Clause) -> String {
    let comparison = match clause.op {
        Op::Above => "above ",
        Op::AtLeast => "at least ",
        Op::Below => "below ",
        Op::AtMost => "at most ",
        Op::Is => "",
        Op::IsNot => "not ",
    };
    let value = clause.unit.write(&clause.value);
    let signal = &clause.signal;
    if clause.for_.is_zero() {
        format!("{signal} is {comparison}{value}")
    } else {
        format!("{signal} has been {comparison}{value} for {}", duration::format(clause.for_))
    }
}

/// "a", "a and b", "a, b and c".
fn join_list(items: &[String]) -> String {
    match items {
        [] => String::new(),
        [one] => one.clone(),
        [rest @ .., last] => format!("{} and {last}", rest.join(", ")),
    }
}

impl Signal {
    /// Describes the signals that the presets use; `None` for any other signal.
    fn meaning(&self) -> Option<String> {
        let target = self.of.as_deref().unwrap_or("everything");
        let percentile = self.what.strip_prefix('p').and_then(|digits| digits.parse::<u8>().ok());
        let meaning = match (self.what.as_str(), percentile) {
            (_, Some(percent)) if percent < 100 => {
                format!("the latency that {percent} of 100 calls to {target} stay within")
            }
            ("load", _) => {
                "the highest of in-flight requests, queue delay and CPU usage, each as a share of its limit"
                    .to_owned()
            }
            ("breaker", _) => format!("the state of the circuit breaker in front of {target}"),
            ("hit", _) => format!("the hit ratio of {target}"),
            ("errors", _) => format!("the share of calls to {target} that fail"),
            ("degraded", _) => format!("the share of {target} that are degraded"),
            ("up", _) => format!("the share of {target} that pass their health checks"),
            ("unreachable", _) => format!("the share of observers that cannot reach {target}"),
            ("spike", _) => {
                format!("the rate of {target} as a multiple of the usual rate at this time of day")
            }
            ("age", _) => format!("the time since {target} were last known to be current"),
            _ => return None,
        };
        Some(format!("{self} is {meaning}."))
    }
}

//! Validates a degradation policy: finds levels that can never be entered, can never be left, or would flap.
//!
//! Each conjunction (clauses joined by `and`) restricts a signal to a range of numbers or a set of words. A
//! conjunction that leaves a signal no value is unsatisfiable. An exit has enough hysteresis if, for some
//! signal it shares with the entry, the two ranges have a gap. Conjunctions without a shared signal are not
//! compared: at run time, a level is never left while its enter condition holds.

use super::condition::{Clause, Condition, NAME_MAX, Op, Signal, Unit, Value};
use super::policy::{DWELL_MAX, DWELL_MIN, EFFECTS_MAX, LEVELS_MAX, Level, Policy};
use crate::duration;

impl Policy {
    /// Validates the policy and returns one message per problem, with the fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match self.rung.len() {
            0 => problems.push("level: define at least one level, or nothing is ever degraded".to_owned()),
            n if n > LEVELS_MAX => {
                problems.push(format!("level: use at most {LEVELS_MAX} levels; there are {n}"))
            }
            _ => {}
        }
        for (i, level) in self.rung.iter().enumerate() {
            let preceding = &self.rung[..i];
            let key = |problem| format!("level[{i}].{problem}");
            problems
                .extend(level.check_identity(preceding).into_iter().chain(level.check_durations()).map(key));
            problems.extend(level.check_conditions().into_iter().chain(level.check_effects()).map(key));
        }
        problems
    }
}

impl Level {
    /// Checks the number and name against the preceding levels.
    fn check_identity(&self, preceding: &[Level]) -> Vec<String> {
        let mut problems = Vec::new();
        let previous = preceding.last().map_or(0, |level| level.level);
        if self.level <= previous {
            let number = self.level;
            problems.push(match previous {
                0 => "level: use 1 or more; 0 is normal operation".to_owned(),
                _ => format!("level: must be greater than the previous level ({previous}), got {number}"),
            });
        }
        if self.name.trim().is_empty() || self.name.len() > NAME_MAX {
            problems.push(format!("name: describe the situation in 1 to {NAME_MAX} characters"));
        } else if preceding.iter().any(|level| level.name == self.name) {
            problems.push(format!("name: must be unique; {:?} is used by an earlier level", self.name));
        }
        problems
    }

    fn check_durations(&self) -> Vec<String> {
        let [dwell, grace, min, max] = [self.dwell, self.grace, DWELL_MIN, DWELL_MAX].map(duration::format);
        let mut problems = Vec::new();
        if !(DWELL_MIN..=DWELL_MAX).contains(&self.dwell) {
            problems.push(format!(
                "dwell: must be {min} to {max}, typically 30s, got {dwell} (levels are evaluated once \
                     a second)"
            ));
        }
        if self.grace > DWELL_MAX {
            problems.push(format!(
                "grace: must be at most {max}, got {grace}; the level gives no protection during this time"
            ));
        }
        problems
    }

    fn check_conditions(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let (enter, exit) = match (&self.enter, &self.exit, self.manual) {
            (None, None, true) => return problems,
            (_, _, true) => {
                return vec![
                    "manual: remove either this key or enter and exit; pinning works without manual".into(),
                ];
            }
            (Some(enter), Some(exit), false) => (enter, exit),
            (enter, exit, false) => {
                for (key, condition) in [("enter", enter), ("exit", exit)] {
                    if condition.is_none() {
                        problems.push(format!(
                            "{key}: set a condition, such as \"load >= 70% for 30s\", or manual = true \
                                 for a level that only an operator controls"
                        ));
                    }
                }
                return problems;
            }
        };
        for (key, condition) in [("enter", enter), ("exit", exit)] {
            let reasons = condition.any.iter().filter_map(|conjunction| unsatisfiable(conjunction));
            problems.extend(reasons.map(|reason| format!("{key}: {reason}")));
        }
        if problems.is_empty() {
            problems.extend(missing_hysteresis(enter, exit).map(|reason| format!("exit: {reason}")));
        }
        problems
    }

    fn check_effects(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.effects.is_empty() || self.effects.len() > EFFECTS_MAX {
            let n = self.effects.len();
            problems.push(format!("effects: list 1 to {EFFECTS_MAX}, such as \"search=off\"; there are {n}"));
        }
        let is_name = |name: &str| {
            (1..=NAME_MAX).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        };
        for (i, effect) in self.effects.iter().enumerate() {
            match effect.split_once('=') {
                Some((feature, mode)) if is_name(feature) && is_name(mode) => {
                    if self.effects().take(i).any(|(earlier, _)| earlier == feature) {
                        problems.push(format!("effects[{i}]: {feature} is set more than once"));
                    }
                }
                _ => problems.push(format!(
                    "effects[{i}]: expected feature=mode, each of letters, digits, - _ or ., got \
                         {effect:?}"
                )),
            }
        }
        problems
    }
}

/// Why a conjunction can never hold, or `None` if it can.
fn unsatisfiable(conjunction: &[Clause]) -> Option<String> {
    let mut signals = conjunction.iter().map(|clause| &clause.signal);
    let signal =
        signals.find(|signal| matches!(Allowed::for_signal(conjunction, signal), Allowed::Nothing))?;
    let text = format_clauses(conjunction, signal);
    let is_over_100_percent = |clause: &Clause| {
        clause.unit == Unit::Percent && matches!(clause.value, Value::Number(share) if share >= 1.0)
    };
    let hint = if conjunction.iter().any(|clause| clause.signal == *signal && is_over_100_percent(clause)) {
        "a percentage is at most 100%; write a ratio that can exceed 1 as a plain number"
    } else {
        "a signal is never negative and has one value at a time"
    };
    Some(format!("{text} is never true: {hint}"))
}

/// Why the level could flap between entered and left, or `None` if it cannot.
fn missing_hysteresis(enter: &Condition, exit: &Condition) -> Option<String> {
    let pairs = enter.any.iter().flat_map(|enter| exit.any.iter().map(move |exit| (enter, exit)));
    pairs.into_iter().find_map(|(enter, exit)| {
        let shared: Vec<&Clause> =
            exit.iter().filter(|clause| enter.iter().any(|other| other.signal == clause.signal)).collect();
        let distances = shared.iter().map(|clause| {
            let [enter, exit] = [enter, exit].map(|all| Allowed::for_signal(all, &clause.signal));
            (enter.distance(&exit), *clause)
        });
        let (distance, clause) = distances.max_by_key(|(distance, _)| *distance)?;
        let [enter_text, exit_text] =
            [enter, exit].map(|conjunction| format_clauses(conjunction, &clause.signal));
        match distance {
            Distance::Apart => None,
            Distance::Touching => Some(format!(
                "leave a gap{}; with exit at {exit_text} and enter at {enter_text}, noise would make \
                     the level flap",
                suggestion(clause)
            )),
            Distance::Overlapping => {
                Some(format!("must not overlap with enter: {exit_text} and {enter_text} can both be true"))
            }
        }
    })
}

/// Suggests an exit threshold 10 % further from the entry's.
fn suggestion(exit: &Clause) -> String {
    let further = match (&exit.value, exit.op) {
        (Value::Number(bound), Op::Below | Op::AtMost) => bound * 0.9,
        (Value::Number(bound), Op::Above | Op::AtLeast) if *bound > 0.0 => bound * 1.1,
        _ => return String::new(),
    };
    format!(", such as {} {} {}", exit.signal, exit.op.as_str(), exit.unit.show(&Value::Number(further)))
}

/// Formats the clauses of a conjunction that refer to `signal`.
fn format_clauses(conjunction: &[Clause], signal: &Signal) -> String {
    let clauses = conjunction.iter().filter(|clause| clause.signal == *signal).map(ToString::to_string);
    clauses.collect::<Vec<_>>().join(" and ")
}

/// How the enter and exit ranges relate, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Overlapping,
    Touching,
    Apart,
}

/// The values that a conjunction allows for one signal.
#[derive(Debug, Clone)]
enum Allowed<'a> {
    Anything,
    Numbers {
        low: f64,
        high: f64,
        /// Excluded values, including open bounds.
        excluded: Vec<f64>,
    },
    Words {
        only: Option<&'a str>,
        excluded: Vec<&'a str>,
    },
    Nothing,
}

impl<'a> Allowed<'a> {
    fn for_signal(conjunction: &'a [Clause], signal: &Signal) -> Self {
        let clauses = conjunction.iter().filter(|clause| clause.signal == *signal);
        clauses.map(Self::for_clause).fold(Self::Anything, Self::and)
    }

    fn for_clause(clause: &'a Clause) -> Self {
        match (&clause.value, clause.op) {
            (Value::Word(word), Op::IsNot) => Self::Words { only: None, excluded: vec![word] },
            (Value::Word(word), _) => Self::Words { only: Some(word), excluded: Vec::new() },
            (Value::Number(bound), op) => {
                let max = if clause.unit == Unit::Percent { 1.0 } else { f64::INFINITY };
                let (low, high, excluded) = match op {
                    Op::Above => (*bound, max, vec![*bound]),
                    Op::AtLeast => (*bound, max, vec![]),
                    Op::Below => (0.0, *bound, vec![*bound]),
                    Op::AtMost => (0.0, *bound, vec![]),
                    Op::Is => (*bound, *bound, vec![]),
                    Op::IsNot => (0.0, max, vec![*bound]),
                };
                Self::Numbers { low, high: high.min(max), excluded }.or_nothing()
            }
        }
    }

    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Anything, other) | (other, Self::Anything) => other,
            (
                Self::Numbers { low: a, high: b, excluded },
                Self::Numbers { low: c, high: d, excluded: others },
            ) => Self::Numbers { low: a.max(c), high: b.min(d), excluded: [excluded, others].concat() }
                .or_nothing(),
            (Self::Words { only: a, excluded }, Self::Words { only: b, excluded: others }) => {
                let contradict = a.zip(b).is_some_and(|(a, b)| a != b);
                let only = a.or(b);
                let excluded = [excluded, others].concat();
                if contradict || only.is_some_and(|only| excluded.contains(&only)) {
                    Self::Nothing
                } else {
                    Self::Words { only, excluded }
                }
            }
            _ => Self::Nothing,
        }
    }

    fn or_nothing(self) -> Self {
        match self {
            Self::Numbers { low, high, ref excluded }
                if low > high || low == high && excluded.contains(&low) =>
            {
                Self::Nothing
            }
            some => some,
        }
    }

    /// Neither side is `Nothing` or `Anything`: both conjunctions refer to the signal and are satisfiable.
    fn distance(&self, other: &Self) -> Distance {
        match (self, other) {
            (
                Self::Numbers { low: a, high: b, excluded },
                Self::Numbers { low: c, high: d, excluded: others },
            ) => {
                let (low, high) = (a.max(*c), b.min(*d));
                let is_excluded = |bound: f64| excluded.contains(&bound) || others.contains(&bound);
                match low.total_cmp(&high) {
                    std::cmp::Ordering::Greater => Distance::Apart,
                    std::cmp::Ordering::Equal if is_excluded(low) => Distance::Touching,
                    _ => Distance::Overlapping,
                }
            }
            (Self::Words { only: Some(a), .. }, Self::Words { only: Some(b), .. }) if a != b => {
                Distance::Apart
            }
            (Self::Words { only: Some(only), .. }, Self::Words { excluded, .. })
            | (Self::Words { excluded, .. }, Self::Words { only: Some(only), .. })
                if excluded.contains(only) =>
            {
                Distance::Apart
            }
            (Self::Words { .. }, Self::Words { .. }) => Distance::Overlapping,
            _ => Distance::Apart,
        }
    }
}

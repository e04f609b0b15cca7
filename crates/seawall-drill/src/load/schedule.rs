//! Request arrival times, derived deterministically from rates and a seed.
//!
//! A schedule is a list of rate steps and an end time. Arrivals are generated lazily, so memory use does not
//! depend on the duration. They are independent of responses, so two runs with the same seed send the same
//! requests at the same times.

use std::time::Duration;

use seawall_policy::Rng;

/// Highest allowed rate, so that a typo in a trace cannot exhaust memory.
pub const PER_SECOND_MAX: f64 = 1_000_000.0;

/// A request rate that applies from `at` until the next step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Step {
    /// Offset from the start of the load.
    pub at: Duration,
    /// Requests per second; 0 pauses the load.
    pub per_second: f64,
}

/// How arrivals are distributed within a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spacing {
    /// At equal intervals.
    Even,
    /// As a Poisson process, like independent users.
    Poisson,
}

/// Request rates over time.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule {
    steps: Vec<Step>,
    end: Duration,
    spacing: Spacing,
    seed: u64,
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// There are no steps.
    #[error("the schedule is empty: give at least one rate")]
    Empty,
    /// A rate that is negative, not a number, or above [`PER_SECOND_MAX`].
    #[error("step {step} has a rate of {per_second} requests per second: use 0 to {PER_SECOND_MAX}")]
    Rate {
        /// The step number, from 1.
        step: usize,
        per_second: f64,
    },
    /// Steps out of order, or a step after the end.
    #[error("step {step} must come after the previous step and not after the end")]
    Order {
        /// The step number, from 1.
        step: usize,
    },
    /// A line that is not `seconds,requests_per_second`.
    #[error("line {line} of the trace is not `seconds,requests_per_second`: {text:?}")]
    Line {
        /// The line number, from 1.
        line: usize,
        text: String,
    },
}

impl Schedule {
    /// A constant rate for `duration`.
    ///
    /// # Errors
    /// If the rate is out of range.
    pub fn constant(per_second: f64, duration: Duration, seed: u64) -> Result<Schedule, ScheduleError> {
        Schedule::trace(vec![Step { at: Duration::ZERO, per_second }], duration, seed)
    }

    /// Rates that change at given moments. Nothing is sent before the first step.
    ///
    /// # Errors
    /// When there is no step, a rate is out of range, or the steps are out of order.
    pub fn trace(steps: Vec<Step>, end: Duration, seed: u64) -> Result<Schedule, ScheduleError> {
        if steps.is_empty() {
            return Err(ScheduleError::Empty);
        }
        for (i, step) in steps.iter().enumerate() {
            let number = i + 1;
            if !(0.0..=PER_SECOND_MAX).contains(&step.per_second) {
                return Err(ScheduleError::Rate { step: number, per_second: step.per_second });
            }
            if step.at > end || (i > 0 && step.at <= steps[i - 1].at) {
                return Err(ScheduleError::Order { step: number });
            }
        }
        Ok(Schedule { steps, end, spacing: Spacing::Poisson, seed })
    }

    /// Parses a trace with one `seconds,requests_per_second` per line and `#` comments. The last line only
    /// marks the end; its rate is ignored.
    ///
    /// # Errors
    /// As [`Schedule::trace`], or if a line is malformed.
    pub fn parse(text: &str, seed: u64) -> Result<Schedule, ScheduleError> {
        let mut steps = Vec::new();
        for (i, line) in text.lines().enumerate() {
            let content = line.split('#').next().unwrap_or_default().trim();
            if content.is_empty() {
                continue;
            }
            let malformed = || ScheduleError::Line { line: i + 1, text: line.to_owned() };
            let (at, rate) = content.split_once(',').ok_or_else(malformed)?;
            let at: f64 = at.trim().parse().map_err(|_| malformed())?;
            let at = Duration::try_from_secs_f64(at).map_err(|_| malformed())?;
            steps.push(Step { at, per_second: rate.trim().parse().map_err(|_| malformed())? });
        }
        let end = steps.pop().ok_or(ScheduleError::Empty)?.at;
        Schedule::trace(steps, end, seed)
    }

    /// Sets the spacing. The default is [`Spacing::Poisson`].
    #[must_use]
    pub fn with_spacing(self, spacing: Spacing) -> Schedule {
        Schedule { spacing, ..self }
    }

    /// The latest time at which a request can start.
    #[must_use]
    pub fn end(&self) -> Duration {
        self.end
    }

    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The arrivals, in order.
    #[must_use]
    pub fn arrivals(&self) -> Arrivals<'_> {
        let at = self.steps[0].at.as_secs_f64();
        Arrivals { schedule: self, rng: Rng::new(self.seed), step: 0, at, number: 0 }
    }
}

/// One planned request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// Index in the schedule, from 0.
    pub number: u64,
    /// Offset from the start of the load.
    pub at: Duration,
    /// Seed for this request's randomness.
    pub seed: u64,
}

/// See [`Schedule::arrivals`].
#[derive(Debug, Clone)]
pub struct Arrivals<'a> {
    schedule: &'a Schedule,
    rng: Rng,
    step: usize,
    at: f64,
    number: u64,
}

impl Iterator for Arrivals<'_> {
    type Item = Arrival;

    /// Measures the gap to the next arrival in expected arrivals rather than in time, so that a rate change
    /// within a gap is exact and a pause is skipped at no cost.
    fn next(&mut self) -> Option<Arrival> {
        let mut gap = match self.schedule.spacing {
            // Offset by half a gap, so that rounding never adds or drops the last arrival.
            Spacing::Even if self.number == 0 => 0.5,
            Spacing::Even => 1.0,
            Spacing::Poisson => -(1.0 - self.rng.unit()).ln(),
        };
        loop {
            let step = self.schedule.steps.get(self.step)?;
            let until = self.schedule.steps.get(self.step + 1).map_or(self.schedule.end, |next| next.at);
            let expected_in_step = (until.as_secs_f64() - self.at).max(0.0) * step.per_second;
            if gap < expected_in_step {
                self.at += gap / step.per_second;
                break;
            }
            gap -= expected_in_step;
            self.at = until.as_secs_f64();
            self.step += 1;
        }
        let number = self.number;
        self.number += 1;
        Some(Arrival { number, at: Duration::from_secs_f64(self.at), seed: self.rng.next_u64() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn arrivals_are_determined_by_the_seed() {
        let plan = |seed| Schedule::constant(50.0, SECOND, seed).unwrap().arrivals().collect::<Vec<_>>();
        assert_eq!(plan(1), plan(1));
        assert_ne!(plan(1), plan(2));
    }

    #[test]
    fn poisson_arrivals_average_the_requested_rate() {
        let n = Schedule::constant(1_000.0, 60 * SECOND, 7).unwrap().arrivals().count();
        assert!((59_000..61_000).contains(&n), "{n}");
    }

    #[test]
    fn even_arrivals_are_equally_spaced() {
        let schedule = Schedule::constant(10.0, SECOND, 0).unwrap().with_spacing(Spacing::Even);
        let at: Vec<u128> = schedule.arrivals().map(|a| a.at.as_millis()).collect();
        assert_eq!(at, [50, 150, 250, 350, 450, 550, 650, 750, 850, 950]);
    }

    #[test]
    fn trace_changes_rate_and_pauses_at_zero() {
        let schedule =
            Schedule::parse("# load\n0, 100\n1, 0\n2, 1000\n3, 0\n", 5).unwrap().with_spacing(Spacing::Even);
        let in_second = |s: u64| schedule.arrivals().filter(|a| a.at.as_secs() == s).count();
        assert_eq!(in_second(1), 0);
        assert_eq!((in_second(0), in_second(2)), (100, 1_000));
        assert_eq!(schedule.end(), 3 * SECOND);
    }

    #[test]
    fn invalid_schedule_error_names_step_or_line() {
        let rate = |r| Schedule::constant(r, SECOND, 0).unwrap_err();
        assert!(matches!(rate(-1.0), ScheduleError::Rate { step: 1, .. }));
        assert!(matches!(rate(f64::NAN), ScheduleError::Rate { .. }));
        assert!(matches!(rate(f64::INFINITY), ScheduleError::Rate { .. }));
        assert_eq!(Schedule::parse("", 0), Err(ScheduleError::Empty));
        assert_eq!(Schedule::parse("0,1\n0,2\n9,0", 0), Err(ScheduleError::Order { step: 2 }));
        assert!(matches!(Schedule::parse("0,1\nnonsense", 0), Err(ScheduleError::Line { line: 2, .. })));
        assert!(matches!(Schedule::parse("-1,1\n2,2", 0), Err(ScheduleError::Line { line: 1, .. })));
    }
}

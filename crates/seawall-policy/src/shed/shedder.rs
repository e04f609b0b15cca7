//! The shedding decision, in single-threaded ([`Core`]) and thread-safe ([`Shedder`]) form.
//!
//! A decision is a table lookup on two numbers: the last published load and the in-flight ratio passed by the
//! caller. A per-class counter is written only when a fraction of that class is being rejected.

use std::time::Duration;

use super::policy::{COHORTS, Choose, Policy};
use super::reconnect::ReconnectLimiter;
use crate::priority::Priority;
use crate::rate::Exhausted;
use crate::sync::{AtomicU64, Ordering};
use crate::{Mono, Wall};

const HOUR_MS: i64 = 3_600_000;

/// What to do with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Admit it.
    Admit,
    /// Admit it after this delay.
    Delay(Duration),
    /// Reject it immediately: respond with 503, or drop it.
    Reject,
}

/// Load signals of the process. Each ratio is 1.0 at capacity; leave unmeasured signals at 0.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Load {
    /// Requests in flight divided by their limit.
    pub in_flight: f64,
    /// How long work waits in queues before it starts.
    pub queue_wait: Duration,
    /// CPU utilization.
    pub cpu: f64,
}

impl Policy {
    /// The highest of the three signals. NaN counts as no load.
    #[must_use]
    pub fn load(&self, signals: Load) -> f64 {
        let queue_load =
            signals.queue_wait.as_secs_f64() / self.queue_wait_max.as_secs_f64().max(f64::MIN_POSITIVE);
        [signals.in_flight, queue_load, signals.cpu].into_iter().fold(0.0, f64::max)
    }
}

/// One step's treatment of one class.
#[derive(Debug, Clone, Copy)]
struct Rule {
    /// The fraction to drop, scaled by 2^32.
    dropped: u64,
    delay: Duration,
}

/// The compiled policy: each step's upper bound and its rule for each class.
#[derive(Debug)]
struct Table {
    steps: Box<[(f64, [Rule; 5])]>,
    choose: Choose,
}

impl Table {
    fn new(policy: &Policy) -> Table {
        let rule = |step: &super::Step, class| {
            let (fraction, delay) = step.of(class);
            Rule { dropped: (fraction.clamp(0.0, 1.0) * 2f64.powi(32)) as u64, delay }
        };
        let steps = policy
            .steps
            .iter()
            .map(|step| (step.below.unwrap_or(f64::INFINITY), Priority::ALL.map(|class| rule(step, class))));
        Table { steps: steps.collect(), choose: policy.choose }
    }

    /// `next_sample` is called at most once, and only if a fraction of the class is rejected.
    fn decide(
        &self,
        load: f64,
        priority: Priority,
        caller: Option<u64>,
        hour: u64,
        next_sample: impl FnOnce() -> u64,
    ) -> Decision {
        let step = self.steps.iter().find(|(below, _)| load < *below).or(self.steps.last());
        let Some((_, rules)) = step else { return Decision::Admit };
        let Rule { dropped, delay } = rules[priority as usize];
        let is_dropped = match dropped {
            0 => false,
            all if all >= 1 << 32 => true,
            fraction => match (self.choose, caller) {
                (Choose::Cohort, Some(caller)) => {
                    u64::from(cohort(caller, hour)) << 32 < fraction * u64::from(COHORTS)
                }
                _ => low_discrepancy(next_sample()) < fraction,
            },
        };
        match is_dropped {
            true => Decision::Reject,
            false if delay.is_zero() => Decision::Admit,
            false => Decision::Delay(delay),
        }
    }
}

/// A caller's cohort for the given hour, 0 to 127.
fn cohort(caller: u64, hour: u64) -> u32 {
    // SplitMix64's multipliers; any odd number with well-mixed bits works. The high bits are the best mixed.
    let mixed = (caller ^ hour.wrapping_mul(0x9E37_79B9_7F4A_7C15)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    ((mixed ^ (mixed >> 31)).wrapping_mul(0x94D0_49BB_1331_11EB) >> 57) as u32
}

/// Element `n` of a low-discrepancy sequence over 0 to 2^32. Unlike random numbers it has no runs: every
/// stretch has close to the expected fraction below any threshold.
fn low_discrepancy(n: u64) -> u64 {
    n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32
}

/// Single-threaded shedder.
#[derive(Debug)]
pub struct Core {
    table: Table,
    /// Position in the sampling sequence, per class.
    sample_index: [u64; 5],
    hour: u64,
}

impl Core {
    /// Creates a shedder for this policy.
    #[must_use]
    pub fn new(policy: &Policy) -> Core {
        Core { table: Table::new(policy), sample_index: [0; 5], hour: 0 }
    }

    /// Sets the wall-clock time, which rotates the cohorts.
    pub fn at(&mut self, wall: Wall) {
        self.hour = hour(wall);
    }

    /// Decides on a request of this priority at this load. `caller` is a hash of the caller's identity, if
    /// known.
    pub fn decide(&mut self, load: f64, priority: Priority, caller: Option<u64>) -> Decision {
        let sample_index = &mut self.sample_index[priority as usize];
        self.table.decide(load, priority, caller, self.hour, || {
            let n = *sample_index;
            *sample_index = n.wrapping_add(1);
            n
        })
    }
}

/// Load shedder shared by threads. See [`super`] for its behaviour.
#[derive(Debug)]
pub struct Shedder {
    policy: Policy,
    table: Table,
    /// The last published load, as `f64` bits.
    load: AtomicU64,
    hour: AtomicU64,
    sample_index: [AtomicU64; 5],
    reconnect: ReconnectLimiter,
}

impl Shedder {
    /// Starts at zero load.
    #[must_use]
    pub fn new(policy: Policy) -> Shedder {
        Shedder {
            table: Table::new(&policy),
            load: AtomicU64::new(0f64.to_bits()),
            hour: AtomicU64::new(0),
            sample_index: [0; 5].map(AtomicU64::new),
            reconnect: ReconnectLimiter::new(&policy),
            policy,
        }
    }

    /// Publishes the periodically measured signals. Once a second is enough for CPU, ten times a second for
    /// queues.
    pub fn observe(&self, signals: Load, wall: Wall) {
        self.load.store(self.policy.load(signals).to_bits(), Ordering::Relaxed);
        self.hour.store(hour(wall), Ordering::Relaxed);
    }

    /// Decides on a request of this priority. `in_flight` is the fraction of permits in use, and `caller` is
    /// a hash of the caller's identity, if known.
    #[inline]
    pub fn decide(&self, priority: Priority, caller: Option<u64>, in_flight: f64) -> Decision {
        self.decide_by(priority, caller, || in_flight)
    }

    /// Like [`Shedder::decide`], but reads `in_flight` only when needed, because every thread writes that
    /// counter and reading it moves its cache line.
    #[inline]
    pub(crate) fn decide_by(
        &self,
        priority: Priority,
        caller: Option<u64>,
        in_flight: impl FnOnce() -> f64,
    ) -> Decision {
        if priority == Priority::P0 {
            return Decision::Admit;
        }
        let load = self.load(in_flight());
        self.table.decide(load, priority, caller, self.hour.load(Ordering::Relaxed), || {
            self.sample_index[priority as usize].fetch_add(1, Ordering::Relaxed)
        })
    }

    /// Admits a reconnecting client at any load, subject to the reconnect rate limit.
    ///
    /// # Errors
    /// [`Exhausted`], with a separate retry time for each client.
    pub fn reconnect(&self, now: Mono) -> Result<(), Exhausted> {
        self.reconnect.check(now)
    }

    /// The effective load when the fraction `in_flight` of the permits is in use.
    #[must_use]
    #[inline]
    pub fn load(&self, in_flight: f64) -> f64 {
        f64::from_bits(self.load.load(Ordering::Relaxed)).max(in_flight)
    }

    /// The shedder's policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }
}

fn hour(wall: Wall) -> u64 {
    wall.0.div_euclid(HOUR_MS).cast_unsigned()
}

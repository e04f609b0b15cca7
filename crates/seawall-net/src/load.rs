//! Samples process load several times a second, for load shedding.
//!
//! Admission control counts in-flight requests itself. This module measures two more signals.
//!
//! **Queue wait**: how late a timer fires on the system's runtime. The timer's task waits in the run queue
//! like any other ready task. One late firing may be just preemption, so the signal is the *minimum* delay
//! within a second, which is how CoDel distinguishes a standing queue from a burst. RESP connections have
//! their own queues, which their port measures the same way ([`Admission::observe_external_wait`]).
//!
//! **CPU**: the process's CPU time as a fraction of the CPU time available.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use seawall_policy::shed::Load;

use crate::admission::Admission;
use crate::host::Host;

/// Sampling interval.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Samples per window: one second.
const TICKS: usize = 10;
/// The unit of times in `/proc/self/stat` (`USER_HZ`), the same on every supported Linux.
const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

/// Reports the load to `admission` until the system stops. Does nothing if shedding is off.
pub fn watch(admission: &Arc<Admission>, host: &Host) {
    if !admission.is_shedding() {
        return;
    }
    let (admission, host) = (admission.clone(), host.clone());
    let tasks = host.tasks.clone();
    tasks.critical("load", async move {
        let cores = std::thread::available_parallelism().map_or(1.0, |n| n.get() as f64);
        let mut waits = WaitWindow::default();
        let mut used = cpu_seconds();
        let mut since = host.clock.now();
        for tick in (0..TICKS).cycle() {
            let due = host.clock.now() + TICK;
            if !host.tasks.sleep(TICK).await {
                return;
            }
            let now = host.clock.now();
            let queue_wait = waits.add(now.since(due));
            if tick + 1 < TICKS {
                continue;
            }
            let (before, elapsed) = (used, now.since(since).as_secs_f64());
            (used, since) = (cpu_seconds(), now);
            let cpu = (used - before) / (elapsed * cores).max(f64::MIN_POSITIVE);
            admission.observe(Load { queue_wait, cpu, ..Load::default() }, host.clock.wall());
        }
    });
}

/// The queue waits of the last second, one sample per [`TICK`].
#[derive(Debug, Default)]
pub(crate) struct WaitWindow {
    samples: [Duration; TICKS],
    next: usize,
}

impl WaitWindow {
    /// Adds a sample and returns the window's minimum, which is the standing queue delay.
    pub(crate) fn add(&mut self, wait: Duration) -> Duration {
        self.samples[self.next] = wait;
        self.next = (self.next + 1) % TICKS;
        self.samples.iter().copied().min().unwrap_or_default()
    }
}

/// CPU time used by this process. 0 if unavailable, which counts as no load.
pub(crate) fn cpu_seconds() -> f64 {
    fs::read_to_string("/proc/self/stat").ok().and_then(|stat| parse_stat(&stat)).unwrap_or(0.0)
}

/// Sums user and system time, fields 14 and 15. The command (field 2) may contain spaces and parentheses, so
/// fields are counted from the last `)`.
fn parse_stat(stat: &str) -> Option<f64> {
    let (_, after) = stat.rsplit_once(')')?;
    let mut fields = after.split_ascii_whitespace().skip(11);
    let [user, system]: [f64; 2] = [fields.next()?.parse().ok()?, fields.next()?.parse().ok()?];
    Some((user + system) / CLOCK_TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_stat_handles_any_command_name() {
        let stat = "42 (sea) wall (x)) S 1 42 42 0 -1 4194560 900 0 0 0 250 50 0 0 20 0 4 0 100 0 0";
        assert_eq!(parse_stat(stat), Some(3.0));
        assert_eq!(parse_stat("42 (cut"), None);
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn window_reports_minimum_wait_of_last_second() {
        let (mut waits, ms) = (WaitWindow::default(), Duration::from_millis);
        assert!((1..TICKS).all(|_| waits.add(ms(30)) == ms(0)));
        assert_eq!([waits.add(ms(40)), waits.add(ms(20)), waits.add(ms(50))], [ms(30), ms(20), ms(20)]);
    }

    #[test]
    fn cpu_time_increases_with_work() {
        let before = cpu_seconds();
        let mut x = 1u64;
        while cpu_seconds() < before + 0.02 {
            x = std::hint::black_box(x.wrapping_mul(3));
        }
        assert!(cpu_seconds() > before);
    }
}

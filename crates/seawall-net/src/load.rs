//! Samples process load, for load shedding.
//!
//! Admission control counts in-flight requests itself. This module measures two more signals.
//!
//! **Queue wait**: how late a timer fires on the system's runtime. The timer's task waits in the run queue
//! like any other ready task. One late firing may be just preemption, so the signal is the *minimum* delay
//! within a second, which is how CoDel distinguishes a standing queue from a burst. RESP connections have
//! their own queues, which their port measures the same way ([`Admission::observe_external_wait`]).
//!
//! One prompt sample decides its second's minimum, so a system without a queue takes only that one.
//!
//! **CPU**: the process's CPU time as a fraction of the CPU time available, but no more than the fraction of the
//! time for which the system's own threads were busy. Otherwise one system that takes every core would make the others in
//! its process shed, although the kernel still gives them the little that they need.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use seawall_policy::shed::Load;
use tokio::runtime::{Handle, RuntimeMetrics};

use crate::admission::Admission;
use crate::host::Host;
use crate::tick;

/// Sampling interval while there is a queue.
const TICK: Duration = Duration::from_millis(100);
/// Samples per window: one second.
const TICKS: usize = 10;
pub(crate) const WINDOW: Duration = Duration::from_secs(1);
/// Over a shorter time, a burst of work would look like high CPU use.
const WINDOW_MIN: Duration = WINDOW.saturating_sub(TICK);
/// A timer fires up to this late on an idle runtime, which rounds both its deadline and its sleep to milliseconds.
const PROMPT: Duration = Duration::from_millis(2);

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
        let runtime = Handle::current().metrics();
        let mut used = Usage::read(&runtime, cores);
        let mut since = host.clock.now();
        let mut samples = 0;
        loop {
            let pause = if samples > 0 && !waits.is_late {
                (since + WINDOW_MIN).since(host.clock.now())
            } else {
                waits.pause(WINDOW)
            };
            let due = host.clock.now() + pause;
            if !host.tasks.sleep(pause).await {
                return;
            }

            let now = host.clock.now();
            let queue_wait = waits.add(now.since(due));
            samples += 1;
            let is_decided = !waits.is_late && now.since(since) >= WINDOW_MIN;
            if samples < TICKS && !is_decided {
                continue;
            }

            samples = 0;
            let before = std::mem::replace(&mut used, Usage::read(&runtime, cores));
            let elapsed = now.since(std::mem::replace(&mut since, now)).as_secs_f64();
            let cpu = used.share_since(before, elapsed, admission.external_use());
            admission.observe(Load { queue_wait, cpu, ..Load::default() }, host.clock.wall());
        }
    });
}

/// Reports how busy the calling thread has been since its last call. A system whose requests are served outside its
/// runtime calls it on each such thread about once a second.
pub fn report_thread(admission: &Admission) {
    thread_local!(static LAST: Cell<[f64; 2]> = const { Cell::new([0.0; 2]) });
    let used = seconds(ClockId::ThreadCPUTime);
    let now = seconds(ClockId::Monotonic);
    let [before, since] = LAST.replace([used, now]);
    admission.observe_external_use((used - before) / (now - since).max(f64::MIN_POSITIVE));
}

/// Running totals, in seconds.
#[derive(Clone, Copy)]
struct Usage {
    /// The process's CPU time per core.
    process: f64,
    /// The runtime's busy time per worker, which includes waiting for a core.
    runtime: f64,
}

impl Usage {
    fn read(runtime: &RuntimeMetrics, cores: f64) -> Usage {
        let workers = runtime.num_workers();
        let busy: Duration = (0..workers).map(|worker| runtime.worker_total_busy_duration(worker)).sum();
        // Workers beyond the number of cores add no capacity.
        Usage { process: cpu_seconds() / cores, runtime: busy.as_secs_f64() / cores.min(workers as f64) }
    }

    /// The CPU signal. `external` is how busy the system's threads outside the runtime are.
    fn share_since(self, before: Usage, elapsed: f64, external: f64) -> f64 {
        let elapsed = elapsed.max(f64::MIN_POSITIVE);
        let own = external.max((self.runtime - before.runtime) / elapsed);
        own.min((self.process - before.process) / elapsed)
    }
}

/// The latest queue waits. While there is a queue, they span one second.
#[derive(Debug, Default)]
pub(crate) struct WaitWindow {
    samples: [Duration; TICKS],
    next: usize,
    /// Whether the last sample found a queue.
    is_late: bool,
}

impl WaitWindow {
    /// The time until the next sample, which is at most `calm_period` after a prompt one.
    pub(crate) fn pause(&self, calm_period: Duration) -> Duration {
        if self.is_late { TICK } else { tick::until_next(calm_period) }
    }

    /// Adds a sample and returns the window's minimum, which is the standing queue delay.
    pub(crate) fn add(&mut self, wait: Duration) -> Duration {
        self.is_late = wait > PROMPT;
        self.samples[self.next] = wait;
        self.next = (self.next + 1) % TICKS;
        self.samples.iter().copied().min().unwrap_or_default()
    }
}

/// CPU time used by this process.
pub(crate) fn cpu_seconds() -> f64 {
    seconds(ClockId::ProcessCPUTime)
}

fn seconds(clock: ClockId) -> f64 {
    let time = clock_gettime(clock);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_counts_only_as_far_as_the_system_is_busy_itself() {
        for (case, process, runtime, external, expected) in [
            ("a neighbour takes every core", 2.0, 0.2, 0.0, 0.1),
            ("the runtime takes every core", 2.0, 2.0, 0.0, 1.0),
            ("proxy threads take every core", 2.0, 0.0, 1.0, 1.0),
            ("one busy worker on four cores", 0.5, 2.0, 0.0, 0.25),
        ] {
            let before = Usage { process: 0.0, runtime: 0.0 };
            let share = Usage { process, runtime }.share_since(before, 2.0, external);
            assert!((share - expected).abs() < 1e-9, "{case}: {share}");
        }
    }

    #[test]
    fn only_a_queue_is_sampled_at_every_tick() {
        let mut waits = WaitWindow::default();
        for (wait_ms, expected) in [(1, Duration::ZERO), (30, TICK), (3, TICK), (0, Duration::ZERO)] {
            waits.add(Duration::from_millis(wait_ms));
            assert_eq!(waits.pause(Duration::ZERO), expected, "{wait_ms} ms");
        }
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

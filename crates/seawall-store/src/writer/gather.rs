//! Decides whether the writer waits for more batches before it starts a group.
//!
//! Closed-loop callers would split into two halves, each waiting for the other's fsync. After a large group the writer
//! therefore waits briefly for the callers it has just replied to. Callers that mostly read do not come back, and the
//! wait then only delays the queued writes, so it backs off.

use std::time::Duration;

use crate::limits;

/// The most waits in a row that are skipped.
const SKIPS_MAX: u32 = 31;

/// [`limits::GATHER_TIME_MAX`] for a database server, where a caller that misses a group loses a round trip too.
const REMOTE_TIME_MAX: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct Gather {
    is_remote: bool,
    /// Waits to skip after the next that fails. It doubles with each failure and halves with each success.
    backoff: u32,
    skips_left: u32,
}

/// The last group.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Group {
    pub(crate) batches: usize,
    pub(crate) took: Duration,
    /// Batches that were queued before its callers could submit again.
    pub(crate) backlog: usize,
}

impl Gather {
    /// For a database server. All processes share a shard's commits, so even two callers should share one.
    pub(crate) fn remote() -> Gather {
        Gather { is_remote: true, ..Gather::default() }
    }

    /// Calls `wait`, if that is likely to pay, with the queue length to wait for and a timeout. `wait` returns the
    /// length reached.
    pub(crate) fn after(&mut self, group: Group, wait: impl FnOnce(usize, Duration) -> usize) {
        let expected = group.backlog.saturating_add(group.batches);
        let is_small = if self.is_remote { expected < 2 } else { group.batches < limits::GATHER_MIN };
        if is_small || expected > limits::GROUP_BATCHES_MAX {
            return;
        }
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return;
        }
        let time_max = if self.is_remote { REMOTE_TIME_MAX } else { limits::GATHER_TIME_MAX };
        let queued = wait(expected, (group.took / limits::GATHER_PART).min(time_max));
        if queued >= expected - group.batches / 2 {
            self.backoff /= 2;
        } else {
            self.skips_left = self.backoff;
            self.backoff = (2 * self.backoff + 1).min(SKIPS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: Group = Group { batches: 20, took: Duration::from_millis(4), backlog: 10 };

    /// Counts the waits after `groups` groups. `returning` says how many callers write again during the nth wait.
    fn waits(gather: &mut Gather, groups: usize, returning: impl Fn(usize) -> usize) -> usize {
        let mut waits = 0;
        for _ in 0..groups {
            gather.after(GROUP, |expected, timeout| {
                assert_eq!((expected, timeout), (30, Duration::from_millis(1)));
                waits += 1;
                GROUP.backlog + returning(waits)
            });
        }
        waits
    }

    #[test]
    fn always_waits_for_callers_that_return_despite_an_occasional_miss() {
        assert_eq!(waits(&mut Gather::default(), 1000, |nth| if nth % 10 == 0 { 0 } else { 10 }), 1000);
    }

    #[test]
    fn rarely_waits_for_callers_that_do_not_return_and_resumes_when_they_do() {
        let mut gather = Gather::default();
        assert_eq!(waits(&mut gather, 31 + 32 * 10, |_| 9), 15);
        assert_eq!(waits(&mut gather, 100, |_| 20), 100);
    }

    #[test]
    fn does_not_wait_after_a_small_group_or_for_more_than_a_full_one() {
        let small = Group { batches: limits::GATHER_MIN - 1, ..GROUP };
        for group in [small, Group { backlog: limits::GROUP_BATCHES_MAX, ..GROUP }] {
            Gather::default().after(group, |_, _| panic!("waited after {group:?}"));
        }
    }
}

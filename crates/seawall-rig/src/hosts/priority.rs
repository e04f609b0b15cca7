//! Keeps a load generator from taking CPU time from the hosts that share its machine.

use std::process::Command;

use super::RigError;
use super::namespace::on_thread;
use super::program::{self, CHRT};

/// Runs `work` on a thread with the policy `SCHED_IDLE`, which the threads that it starts inherit. Unlike a thread with
/// the highest nice value, such a thread gives up its core as soon as another wakes.
pub fn at_idle_priority<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, RigError> {
    on_thread(|| {
        let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
        program::output("chrt", Command::new(CHRT.find()?).args(["--idle", "--pid", "0", &thread]))?;
        Ok(work())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_idle() -> bool {
        // The policy is field 41, and the thread's name in field 2 may contain spaces.
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(41 - 3) == Some("5")
    }

    #[test]
    fn only_the_threads_started_by_the_work_are_idle() {
        assert!(
            at_idle_priority(|| std::thread::scope(|scope| scope.spawn(is_idle).join().unwrap())).unwrap()
        );
        assert!(!is_idle());
    }
}

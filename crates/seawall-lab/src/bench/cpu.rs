//! Reads CPU time and memory usage from the kernel.

use std::collections::BTreeMap;
use std::fs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::Pid;
use seawall_testkit::servers::Server;

use crate::LabError;

/// The unit of times in `/proc/PID/stat`. USER_HZ is 100 on every supported Linux.
const TICK: Duration = Duration::from_millis(10);

/// CPU time. A running process's total is exact; everything else has a resolution of 10 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CpuTime {
    pub user: Duration,
    pub system: Duration,
}

impl CpuTime {
    pub fn total(self) -> Duration {
        self.user + self.system
    }

    fn from_total(total: Duration, user: Duration) -> CpuTime {
        CpuTime { user: user.min(total), system: total.saturating_sub(user) }
    }
}

impl Add for CpuTime {
    type Output = CpuTime;
    fn add(self, other: CpuTime) -> CpuTime {
        CpuTime { user: self.user + other.user, system: self.system + other.system }
    }
}

/// Keeps the total exact, although the split is rounded and the kernel occasionally corrects it.
impl Sub for CpuTime {
    type Output = CpuTime;
    fn sub(self, earlier: CpuTime) -> CpuTime {
        CpuTime::from_total(
            self.total().saturating_sub(earlier.total()),
            self.user.saturating_sub(earlier.user),
        )
    }
}

impl Sum for CpuTime {
    fn sum<I: Iterator<Item = CpuTime>>(all: I) -> CpuTime {
        all.fold(CpuTime::default(), Add::add)
    }
}

/// Total CPU time of a process's threads, including those that have exited.
pub fn process_time(pid: u32) -> Result<CpuTime, LabError> {
    let text = read(&pid.to_string(), "stat")?;
    exact_time(pid, &text).ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })
}

/// The total comes from the process's CPU clock, because the ticks of `stat` are too coarse for a short round.
fn exact_time(pid: u32, stat: &str) -> Option<CpuTime> {
    let total = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed())).and_then(ClockId::now).ok()?;
    Some(CpuTime::from_total(total.into(), parse_stat(stat)?.user))
}

fn time_with_reaped(pid: u32, stat: &str) -> Option<CpuTime> {
    Some(exact_time(pid, stat)? + parse_reaped(stat)?)
}

/// CPU time of a process plus its running and reaped children, for databases with a process per connection. A
/// child that exits during the call may be left out: see [`wait_for_stable_children`].
pub fn process_tree_time(pid: u32) -> Result<CpuTime, LabError> {
    let text = read(&pid.to_string(), "stat")?;
    let own =
        time_with_reaped(pid, &text).ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })?;
    Ok(own + children(pid)?.into_values().sum())
}

/// Waits until no child of a process has started or exited for 200 ms, or for 10 s. A database's processes exit after
/// their client has, and a sample taken meanwhile would charge their whole CPU time to the next measurement.
pub fn wait_for_stable_children(pid: u32) -> Result<(), LabError> {
    let mut before = children(pid)?;
    for _ in 0..50 {
        std::thread::sleep(Duration::from_millis(200));
        let after = children(pid)?;
        if after.keys().eq(before.keys()) {
            break;
        }
        before = after;
    }
    Ok(())
}

/// The CPU time of each running child, by process id.
fn children(pid: u32) -> Result<BTreeMap<u32, CpuTime>, LabError> {
    let entries = fs::read_dir("/proc").map_err(LabError::io("list processes"))?.flatten();
    let child = |entry: fs::DirEntry| {
        let child = entry.file_name().to_str()?.parse::<u32>().ok()?;
        let text = fs::read_to_string(entry.path().join("stat")).ok()?;
        if parse_parent(&text)? != pid {
            return None;
        }
        Some((child, time_with_reaped(child, &text)?))
    };
    Ok(entries.filter_map(child).collect())
}

/// CPU time of this process's children that have exited and been reaped.
pub fn reaped_children_time() -> Result<CpuTime, LabError> {
    let text = read("self", "stat")?;
    parse_reaped(&text).ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })
}

/// Total CPU time of the calling thread.
pub fn current_thread_time() -> Result<CpuTime, LabError> {
    let text = read("thread-self", "stat")?;
    parse_stat(&text).ok_or(LabError::Parse { subject: "/proc/thread-self/stat", actual: text })
}

/// The calling thread's kernel thread id, or `None` if `/proc` does not provide it.
pub fn current_thread_id() -> Option<u32> {
    let link = fs::read_link("/proc/thread-self").ok()?;
    // The link points to PID/task/TID.
    link.file_name()?.to_str()?.parse().ok()
}

/// Total CPU time of one thread of this process.
pub fn thread_time(thread_id: u32) -> Result<CpuTime, LabError> {
    let text = read("self/task", &format!("{thread_id}/stat"))?;
    parse_stat(&text).ok_or(LabError::Parse { subject: "/proc/self/task/TID/stat", actual: text })
}

/// Whether a process has a handler for SIGINT.
pub(super) fn handles_interrupt(pid: u32) -> Result<bool, LabError> {
    let text = read(&pid.to_string(), "status")?;
    let mask =
        text.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:")?.trim(), 16).ok());
    Ok(mask.is_some_and(|mask| mask & 0b10 != 0))
}

/// Resident set size of a process, in bytes.
pub fn resident_bytes(pid: u32) -> Result<u64, LabError> {
    status_bytes(pid, "VmRSS:")
}

/// The largest resident set size that a process has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> Result<u64, LabError> {
    status_bytes(pid, "VmHWM:")
}

fn status_bytes(pid: u32, field: &str) -> Result<u64, LabError> {
    let text = read(&pid.to_string(), "status")?;
    parse_resident(&text, field).ok_or(LabError::Parse { subject: "/proc/PID/status", actual: text })
}

/// Resident set size of all `servers`, in bytes.
pub fn total_resident_bytes(servers: &[Server]) -> Result<u64, LabError> {
    servers.iter().map(|server| resident_bytes(server.pid())).sum()
}

fn read(process: &str, file: &str) -> Result<String, LabError> {
    let path = format!("/proc/{process}/{file}");
    fs::read_to_string(&path).map_err(LabError::io(format!("read {path}")))
}

fn parse_stat(text: &str) -> Option<CpuTime> {
    // The program name is in parentheses and may itself contain spaces and parentheses.
    let (_, rest) = text.rsplit_once(')')?;
    // utime and stime are fields 14 and 15; the first one here is field 3.
    let mut fields = rest.split_whitespace().skip(11);
    let mut time = || Some(TICK * fields.next()?.parse::<u32>().ok()?);
    Some(CpuTime { user: time()?, system: time()? })
}

/// The CPU time of reaped children.
fn parse_reaped(text: &str) -> Option<CpuTime> {
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(13);
    let mut time = || Some(TICK * fields.next()?.parse::<u32>().ok()?);
    Some(CpuTime { user: time()?, system: time()? })
}

fn parse_parent(text: &str) -> Option<u32> {
    let (_, rest) = text.rsplit_once(')')?;
    rest.split_whitespace().nth(1)?.parse().ok()
}

fn parse_resident(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str =
        "19453 (nginx) S 19446 19446 23505 0 -1 4194560 619 0 1 0 8 38 0 0 20 0 1 0 242888 10952704";

    #[test]
    fn parses_times_for_any_program_name() {
        let cpu = CpuTime { user: Duration::from_millis(80), system: Duration::from_millis(380) };
        for name in ["nginx", "a b", "x) S 1 2 3 (y"] {
            assert_eq!(parse_stat(&STAT.replace("nginx", name)), Some(cpu), "{name}");
        }
        assert_eq!(cpu.total(), Duration::from_millis(460));
        for truncated in ["", "19453 (nginx", "19453 (nginx) S 1 2"] {
            assert_eq!(parse_stat(truncated), None, "{truncated}");
        }
    }

    #[test]
    fn parses_parent_pid_and_reaped_children_time() {
        let text = STAT.replace("8 38 0 0", "8 38 2 3");
        let cpu = CpuTime { user: Duration::from_millis(20), system: Duration::from_millis(30) };
        assert_eq!((parse_reaped(&text), parse_parent(&text)), (Some(cpu), Some(19446)));
        process_tree_time(std::process::id()).unwrap();
    }

    #[test]
    fn parses_resident_memory_as_bytes() {
        assert_eq!(parse_resident("VmHWM:\t  9000 kB\nVmRSS:\t    7040 kB\n", "VmRSS:"), Some(7040 * 1024));
        assert_eq!(parse_resident("Name:\tkthread\n", "VmRSS:"), None);
    }

    #[test]
    fn reads_usage_of_current_process() {
        let pid = std::process::id();
        process_time(pid).unwrap();
        current_thread_time().unwrap();
        reaped_children_time().unwrap();
        thread_time(current_thread_id().unwrap()).unwrap();
        assert!(resident_bytes(pid).unwrap() > 100_000);
        assert!(peak_resident_bytes(pid).unwrap() > 100_000);
        assert!(process_time(u32::MAX).is_err());
    }

    #[test]
    fn subtraction_keeps_the_total_when_the_split_is_corrected() {
        let cpu_time = |user, system| CpuTime {
            user: Duration::from_millis(user),
            system: Duration::from_millis(system),
        };
        assert_eq!(cpu_time(100, 90) - cpu_time(60, 100), cpu_time(30, 0));
    }
}

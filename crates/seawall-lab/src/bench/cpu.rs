//! Reads CPU time and memory usage from `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::time::Duration;

use seawall_testkit::servers::Server;

use crate::LabError;

/// The unit of times in `/proc/PID/stat`. USER_HZ is 100 on every supported Linux.
const TICK: Duration = Duration::from_millis(10);

/// CPU time, with a resolution of 10 ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CpuTime {
    pub user: Duration,
    pub system: Duration,
}

impl CpuTime {
    pub fn total(self) -> Duration {
        self.user + self.system
    }
}

impl Add for CpuTime {
    type Output = CpuTime;
    fn add(self, other: CpuTime) -> CpuTime {
        CpuTime { user: self.user + other.user, system: self.system + other.system }
    }
}

/// The kernel occasionally corrects the user/system split of a total, so each part saturates at 0.
impl Sub for CpuTime {
    type Output = CpuTime;
    fn sub(self, earlier: CpuTime) -> CpuTime {
        CpuTime {
            user: self.user.saturating_sub(earlier.user),
            system: self.system.saturating_sub(earlier.system),
        }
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
    parse_stat(&text).ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })
}

/// CPU time of a process plus its running and reaped children, for databases with a process per connection. A
/// child that exits during the call may be left out: see [`wait_for_stable_children`].
pub fn process_tree_time(pid: u32) -> Result<CpuTime, LabError> {
    let text = read(&pid.to_string(), "stat")?;
    let own =
        parse_with_children(&text).ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })?;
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
        (parse_parent(&text)? == pid).then_some((child, parse_with_children(&text)?))
    };
    Ok(entries.filter_map(child).collect())
}

/// CPU time of this process's children that have exited and been reaped.
pub fn reaped_children_time() -> Result<CpuTime, LabError> {
    let text = read("self", "stat")?;
    let both = parse_with_children(&text).zip(parse_stat(&text));
    let (with_children, own) = both.ok_or(LabError::Parse { subject: "/proc/PID/stat", actual: text })?;
    Ok(with_children - own)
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

/// Like `parse_stat`, but adds the CPU time of reaped children.
fn parse_with_children(text: &str) -> Option<CpuTime> {
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(13);
    let mut time = || Some(TICK * fields.next()?.parse::<u32>().ok()?);
    Some(parse_stat(text)? + CpuTime { user: time()?, system: time()? })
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
        let cpu = CpuTime { user: Duration::from_millis(100), system: Duration::from_millis(410) };
        assert_eq!((parse_with_children(&text), parse_parent(&text)), (Some(cpu), Some(19446)));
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
    fn subtraction_saturates_each_part_at_zero() {
        let cpu_time = |user, system| CpuTime {
            user: Duration::from_millis(user),
            system: Duration::from_millis(system),
        };
        assert_eq!(cpu_time(100, 90) - cpu_time(60, 100), cpu_time(40, 0));
    }
}

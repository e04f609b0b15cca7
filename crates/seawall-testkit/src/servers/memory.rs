//! Memory limits with cgroups, so that both sides of a benchmark get the same amount.
//!
//! The page cache counts towards the limit, so neither side gains by relying on it. Both cgroup v1 and v2
//! work. Most containers do not allow creating a cgroup; the benchmark report must then say so.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::CommandLine;

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// Attempts to remove a cgroup whose processes are still exiting.
const REMOVE_ATTEMPTS_MAX: u32 = 100;
const REMOVE_INTERVAL: Duration = Duration::from_millis(20);

/// A cgroup with a memory limit. Dropping it removes the cgroup once its processes have exited.
#[derive(Debug)]
pub struct Cgroup {
    dir: PathBuf,
}

impl Cgroup {
    /// Creates a cgroup limited to `bytes`; `None` if that is not permitted.
    #[must_use]
    pub fn create(name: &str, bytes: u64) -> Option<Cgroup> {
        let (parent, limit) = locate(&fs::read_to_string("/proc/self/cgroup").ok()?);
        let dir = parent.join(format!("seawall-test-{name}-{}", std::process::id()));
        fs::create_dir(&dir).ok()?;
        // If the memory controller is not delegated, dropping this removes the directory again.
        let group = Cgroup { dir };
        let mut limit = fs::OpenOptions::new().write(true).open(group.dir.join(limit)).ok()?;
        limit.write_all(bytes.to_string().as_bytes()).ok()?;
        Some(group)
    }

    /// The cgroup's directory; see `in_cgroup`.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Removal fails while a process is still exiting.
        for _ in 0..REMOVE_ATTEMPTS_MAX {
            if fs::remove_dir(&self.dir).is_ok() {
                return;
            }
            std::thread::sleep(REMOVE_INTERVAL);
        }
    }
}

/// The parent directory and the limit file for a new cgroup, given `/proc/self/cgroup`. In v1 the parent is
/// our own cgroup. In v2 it is the root, because a cgroup with processes cannot delegate the memory
/// controller.
fn locate(memberships: &str) -> (PathBuf, &'static str) {
    match memberships.lines().find_map(|line| line.split_once(":memory:/")) {
        Some((_, own)) => (Path::new(CGROUP_ROOT).join("memory").join(own), "memory.limit_in_bytes"),
        None => (CGROUP_ROOT.into(), "memory.max"),
    }
}

/// Wraps a command to run inside `group`. A shell joins the cgroup and then execs, so all memory is counted
/// and the process id stays the same.
pub(crate) fn in_cgroup(group: Option<&Path>, (binary, args): CommandLine) -> CommandLine {
    let Some(group) = group else { return (binary, args) };
    let enter = "echo $$ > \"$0\" && exec \"$@\"";
    let prefix = ["-c".into(), enter.into(), group.join("cgroup.procs").into(), binary.into()];
    ("/bin/sh".into(), prefix.into_iter().chain(args).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_wrapped_only_with_a_cgroup() {
        let command = (PathBuf::from("/bin/true"), vec!["x".into()]);
        assert_eq!(in_cgroup(None, command.clone()), command);
        let (shell, args) = in_cgroup(Some(Path::new("/g")), command);
        assert_eq!(shell, Path::new("/bin/sh"));
        assert_eq!(args[2..], ["/g/cgroup.procs", "/bin/true", "x"]);
    }

    #[test]
    fn cgroup_location_follows_the_memory_controller() {
        let v1 = ("/sys/fs/cgroup/memory/a/b".into(), "memory.limit_in_bytes");
        assert_eq!(locate("5:pids:/\n4:memory:/a/b\n0::/\n"), v1);
        assert_eq!(locate("0::/user.slice\n"), ("/sys/fs/cgroup".into(), "memory.max"));
    }

    /// Passes without checking where no cgroup can be created, as in most containers.
    #[test]
    fn wrapped_command_runs_inside_the_cgroup() {
        let Some(group) = Cgroup::create("test", 64 << 20) else { return };
        let (shell, args) =
            in_cgroup(Some(group.dir()), ("/bin/cat".into(), vec!["/proc/self/cgroup".into()]));
        let output = std::process::Command::new(shell).args(args).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        assert!(output.contains("seawall-test-test-"), "{output}");
        let dir = group.dir().to_owned();
        drop(group);
        assert!(!dir.exists());
    }
}

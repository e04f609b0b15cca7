//! The control groups in which a machine's systemd tracks its services.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::hosts::{RigError, random_hex, wait_until};

/// Each hierarchy that a machine needs, as `/proc/self/cgroup` names it, and where it may be mounted.
const HIERARCHIES: [(&str, &str); 5] = [
    ("", "/sys/fs/cgroup"),
    ("", "/sys/fs/cgroup/unified"),
    ("name=systemd", "/sys/fs/cgroup/systemd"),
    // In the root group, each of PostgreSQL's backends would get as much CPU time as a whole Seawall process.
    ("cpu", "/sys/fs/cgroup/cpu"),
    ("cpu,cpuacct", "/sys/fs/cgroup/cpu"),
];

/// A new group below this process's own in each hierarchy, so that its limits still apply. Dropping it removes them.
#[derive(Debug)]
pub(super) struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    pub(super) fn create() -> Result<Cgroups, RigError> {
        let own = fs::read_to_string("/proc/self/cgroup").map_err(RigError::io("read /proc/self/cgroup"))?;
        let name = format!("seawall-rig-{}", random_hex()?);
        let mut cgroups = Cgroups(Vec::new());
        for (hierarchy, mount) in HIERARCHIES {
            let prefix = format!("{hierarchy}:/");
            let path = own.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(&prefix));
            let Some(parent) = path.map(|path| Path::new(mount).join(path)) else { continue };
            if parent.join("cgroup.procs").exists() {
                let dir = parent.join(&name);
                fs::create_dir(&dir).map_err(RigError::io(format!("create {}", dir.display())))?;
                cgroups.0.push(dir);
            }
        }
        if cgroups.0.is_empty() {
            return Err(RigError::Invalid("a machine needs control groups in /sys/fs/cgroup".to_owned()));
        }
        Ok(cgroups)
    }

    pub(super) fn dirs(&self) -> &[PathBuf] {
        &self.0
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        for dir in &self.0 {
            // A group is busy until its last process has exited.
            drop(wait_until("a control group is empty", || Ok(remove(dir).is_ok() || !dir.exists())));
        }
    }
}

/// A group's files cannot be deleted, and go with it.
fn remove(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    fs::remove_dir(dir)
}

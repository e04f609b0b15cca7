//! The control groups in which a machine's systemd tracks its services, and the one in which machines share the CPUs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::supervisor::Supervisor;
use crate::hosts::{RigError, random_hex};

/// A group is busy until its last process has exited, so this tries for a minute. Its files go with it.
const REMOVE_AT_END_OF_INPUT: &str = r#"trap '' HUP INT TERM
read -r _
for dir; do
    for _ in $(seq 600); do
        find "$dir" -type d -delete
        if [ -d "$dir" ]; then sleep 0.1; else break; fi
    done
done"#;

/// Each hierarchy that a machine needs, as `/proc/self/cgroup` names it, and where it may be mounted.
const SERVICES: [(&str, &str); 3] =
    [("", "/sys/fs/cgroup"), ("", "/sys/fs/cgroup/unified"), ("name=systemd", "/sys/fs/cgroup/systemd")];
/// The same for the CPU controller, where it has a hierarchy of its own.
const CPU: [(&str, &str); 2] = [("cpu", "/sys/fs/cgroup/cpu"), ("cpu,cpuacct", "/sys/fs/cgroup/cpu")];
/// The weight of all machines together: four times that of a process outside them.
const CPU_SHARES: &str = "4096";

/// A new group below this process's own in each hierarchy, so that its limits still apply. Dropping it removes them.
#[derive(Debug)]
pub(super) struct Cgroups {
    dirs: Vec<PathBuf>,
    _remover: Supervisor,
}

impl Cgroups {
    /// The groups of one machine.
    pub(super) fn for_services() -> Result<Cgroups, RigError> {
        let groups = Cgroups::create(&SERVICES)?;
        if groups.dirs.is_empty() {
            return Err(RigError::Invalid("a machine needs control groups in /sys/fs/cgroup".to_owned()));
        }
        Ok(groups)
    }

    /// One group for all machines, in which every thread has the same weight.
    ///
    /// With a group for each machine, the database's primary would get no more than an equal share, and starve whenever
    /// the others run a command. In the root group, each of its backends would get as much as a whole Seawall process.
    pub(super) fn for_cpu() -> Result<Cgroups, RigError> {
        let groups = Cgroups::create(&CPU)?;
        for dir in &groups.dirs {
            fs::write(dir.join("cpu.shares"), CPU_SHARES).map_err(RigError::io("set the CPU weight"))?;
        }
        Ok(groups)
    }

    fn create(hierarchies: &[(&str, &str)]) -> Result<Cgroups, RigError> {
        let own = fs::read_to_string("/proc/self/cgroup").map_err(RigError::io("read /proc/self/cgroup"))?;
        let name = format!("seawall-rig-{}", random_hex()?);
        let mut dirs = Vec::new();
        for (hierarchy, mount) in hierarchies {
            let prefix = format!("{hierarchy}:/");
            let path = own.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(&prefix));
            let Some(parent) = path.map(|path| Path::new(mount).join(path)) else { continue };
            if parent.join("cgroup.procs").exists() {
                dirs.push(parent.join(&name));
            }
        }

        let mut remover = Command::new("/bin/sh");
        let _remover =
            Supervisor::start(remover.args(["-c", REMOVE_AT_END_OF_INPUT, "cgroups"]).args(&dirs))?;
        for dir in &dirs {
            fs::create_dir(dir).map_err(RigError::io(format!("create {}", dir.display())))?;
        }
        Ok(Cgroups { dirs, _remover })
    }

    pub(super) fn dirs(&self) -> &[PathBuf] {
        &self.dirs
    }
}

//! Selects processes of a host.

use std::fs;

/// Which processes of a host a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Processes {
    All,
    /// Those of a [`Machine`](super::Machine)'s systemd service, named without `.service`, and of its instances.
    Service(&'static str),
    /// Those that `ps -o comm` shows under this name.
    Program(&'static str),
}

impl Processes {
    pub(super) fn includes(self, pid: u32) -> bool {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        match self {
            Processes::All => true,
            Processes::Service(name) => {
                let cgroup = read("cgroup");
                cgroup.contains(&format!("/{name}.service\n")) || cgroup.contains(&format!("/{name}@"))
            }
            Processes::Program(name) => read("comm").trim_end() == name,
        }
    }
}

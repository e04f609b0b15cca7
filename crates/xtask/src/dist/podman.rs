//! Podman with storage of its own, so that the developer's images, containers and volumes are never touched.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::run::{self, Failure};
use crate::{files, setup};

/// For `build` and `run`. Podman's defaults exceed the hard limits of many CI machines, where no container would start.
pub(crate) const ULIMITS: [&str; 2] = ["--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"];

/// Starts empty. Dropping it removes its containers and its storage.
pub(crate) struct Podman {
    storage: PathBuf,
    /// Sockets and locks. Podman limits this path to 50 characters, so it cannot be in the target directory.
    runtime_dir: PathBuf,
}

/// Installs podman if it is missing, or says why it cannot be used.
pub(super) fn require() -> Result<(), Failure> {
    if !seawall_needs::is_root() {
        return Err(Failure::new("building it needs root"));
    }
    setup::require(&[seawall_needs::catalog::PODMAN])
}

impl Podman {
    pub(crate) fn new() -> Result<Podman, Failure> {
        let storage = run::target_dir().join("podman");
        let mut hasher = DefaultHasher::new();
        storage.hash(&mut hasher);
        let runtime_dir = PathBuf::from(format!("/run/seawall-xtask-{:x}", hasher.finish()));
        let podman = Podman { storage, runtime_dir };

        // Left by a run that was interrupted.
        if podman.storage.exists() {
            podman.remove_containers();
        }
        files::empty_dir(&podman.storage)?;
        files::empty_dir(&podman.runtime_dir)?;
        Ok(podman)
    }

    /// `podman ARGS…`.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = run::command("podman");
        // Either would send the command to another podman.
        command.env_remove("CONTAINER_HOST").env_remove("CONTAINER_CONNECTION");
        // No systemd timers for health checks: the machine may have no systemd.
        command.env("DISABLE_HC_SYSTEMD", "true");
        command.arg("--root").arg(&self.storage);
        command.arg("--runroot").arg(&self.runtime_dir);
        command.arg("--tmpdir").arg(self.runtime_dir.join("tmp"));
        // Unlike crun, runc works with every layout of cgroups.
        command.arg("--runtime=runc").args(args).stdin(Stdio::null());
        command
    }

    /// A failure is not reported: the next run fails to empty the storage if a container still uses it.
    fn remove_containers(&self) {
        let _ = self.command(&["rm", "--all", "--force", "--volumes", "--time=0"]).output();
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        self.remove_containers();
        // Volumes hold locks in shared memory, which deleting their directories would not release.
        let _ = self.command(&["volume", "rm", "--all"]).output();
        let _ = std::fs::remove_dir_all(&self.storage);
        let _ = std::fs::remove_dir_all(&self.runtime_dir);
    }
}

//! What a supervisor gives to a system: a directory, and a [`Host`]. Override its fields with struct update syntax.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seawall_net::clock::SystemClock;
use seawall_net::host::{Failpoints, Host, RestartHistory};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Scope;
use seawall_policy::shed;
use tempfile::TempDir;
use tokio::runtime::Handle;

/// A [`Host`] on the current runtime: the system clock, loopback listeners, one worker and a fixed seed.
/// `system` is the prefix of its metrics.
///
/// # Panics
/// Outside a tokio runtime.
#[must_use]
pub fn host(system: &str) -> Host {
    host_on(system, &Handle::current())
}

/// Like [`host`], with its tasks on `runtime`.
#[must_use]
pub fn host_on(system: &str, runtime: &Handle) -> Host {
    // As `seawall up` does. A login shell allows 1,024 open files, and under `cargo test` all tests share them.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

    Host {
        clock: Arc::new(SystemClock::new()),
        listeners: Listeners::new(Exposure::default()),
        metrics: Scope::new(system),
        tasks: Tasks::new(runtime.clone()),
        workers: 1,
        seed: 1,
        life: RestartHistory::default(),
        plants: Failpoints::default(),
    }
}

/// A temporary directory on the disk that holds the build. Other temporary directories may be on tmpfs, where fsync
/// returns at once, so that a kill would rarely interrupt a commit.
///
/// # Panics
/// If the build directory is not writable.
#[must_use]
pub fn disk_dir() -> TempDir {
    let executable = std::env::current_exe().expect("the path of the test");
    tempfile::tempdir_in(executable.with_file_name("")).expect("the build directory is writable")
}

/// A policy that admits everything. The default sheds once requests queue for 20 ms, as they do on a busy machine.
#[must_use]
pub fn no_shedding() -> shed::Policy {
    shed::Policy { steps: vec![shed::Step::default()], ..shed::Policy::priority_default() }
}

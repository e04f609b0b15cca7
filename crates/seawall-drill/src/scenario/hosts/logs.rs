//! Keeps the hosts' logs of a failed drill.

use std::fs;
use std::path::{Path, PathBuf};

use seawall_rig::hosts::{Host, Network};

use crate::scenario::{DrillError, Repeat};

/// A new directory under `parent`. With `--keep`, a drill and its negative control have the same `parent`.
pub(in crate::scenario) fn unused_dir(parent: &Path) -> PathBuf {
    let earlier_runs = fs::read_dir(parent).map_or(0, Iterator::count);
    parent.join(format!("run-{}", earlier_runs + 1))
}

/// Copies the output of every process to a temporary directory that stays. `None` if there is no output, or
/// it cannot be copied.
pub(in crate::scenario) fn keep(hosts: &[Host]) -> Option<PathBuf> {
    let dir = tempfile::Builder::new().prefix("seawall-drill-logs-").tempdir().ok()?;
    let mut copied = 0;
    for host in hosts {
        for path in fs::read_dir(host.dir()).ok()?.flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == "stdout" || extension == "stderr") {
                let name = format!("{}-{}", host.name(), path.file_name()?.display());
                copied += fs::copy(&path, dir.path().join(name)).ok()?;
            }
        }
    }
    (copied > 0).then(|| dir.keep())
}

/// The result of a drill that ran on a runtime of its own. An error names the copy of the hosts' logs.
pub(super) fn keep_on_error(
    network: &Network,
    result: std::io::Result<Result<Repeat, DrillError>>,
) -> Result<Repeat, DrillError> {
    result.map_err(DrillError::setup("start a runtime"))?.map_err(|error| match keep(network.hosts()) {
        Some(logs) => DrillError::WithLogs { logs, source: Box::new(error) },
        None => error,
    })
}

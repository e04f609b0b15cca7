//! Stops hosts that have left the cluster.

use std::path::Path;

use super::history::History;
use super::report;
use super::ssh::{Script, Ssh};
use super::survey::Survey;
use crate::exit::Failure;

/// Stops and disables all units of `host`. Does nothing if it was not installed from `dir`.
pub(in crate::cmd::cluster) fn stop_host(dir: &Path, host: &str) -> Result<(), Failure> {
    let history = History::read(dir)?;
    if !history.hosts.contains(host) {
        return Ok(());
    }
    call_if_ours(&Ssh::new(dir)?, host, &history, "stop_all").map(drop)
}

/// Stops `host`, deletes its configuration and secrets, and renames its data directories.
pub(super) fn retire(ssh: &Ssh, host: &str, history: &History) -> Result<(), Failure> {
    let output = call_if_ours(ssh, host, history, "retire")?;
    report(host, "stopped, and its configuration is deleted");
    for dir in output.lines().filter_map(|line| line.strip_prefix("data ")) {
        report(host, &format!("its data remains in {dir}"));
    }
    Ok(())
}

/// The name may belong to another machine by now, or the machine to another cluster.
fn call_if_ours(ssh: &Ssh, host: &str, history: &History, function: &str) -> Result<String, Failure> {
    let revision = Survey::parse(&ssh.call(host, &["describe_host"])?).revision;
    if !history.revisions.contains(&revision) {
        return Err(Failure::Failed(format!(
            "{host} has no installation from this directory, and is left as it is"
        )));
    }
    let mut script = Script::default();
    script.call(&["lock", &revision]);
    script.call(&[function]);
    ssh.run(host, &script)
}

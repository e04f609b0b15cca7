//! Checks that a directory for backups or uploads is the same on all hosts. Where a mount is missing, it is not.

use std::collections::BTreeSet;

use super::plan::{Plan, Step};
use super::role::{DIRECTORIES_DROP_IN, Kind, Role};
use super::ssh::{Ssh, on_each};
use crate::exit::Failure;

/// Checks the directories that are new to a host.
pub(super) fn check(ssh: &Ssh, plans: &[Plan<'_>]) -> Result<(), Failure> {
    let is_new =
        |step: &&Step<'_>| step.changes.iter().any(|change| change.path.ends_with(DIRECTORIES_DROP_IN));
    let steps: Vec<&Step<'_>> = plans.iter().flat_map(|plan| &plan.steps).filter(is_new).collect();
    for dir in BTreeSet::from_iter(steps.iter().flat_map(|step| &step.role.shared_dirs)) {
        let uses_it = |role: &Role| role.kind == Kind::Seawall && role.shared_dirs.contains(dir);
        let users = plans.iter().filter(|plan| plan.host.roles.iter().any(uses_it));
        match probe(ssh, dir, &Vec::from_iter(users.map(|plan| plan.host.name.as_str()))) {
            // Hosts that already run this way must still get their upgrade.
            Err(error) if steps.iter().all(|step| step.already_uses(dir)) => {
                eprintln!("seawall: warning: {error}")
            }
            outcome => outcome?,
        }
    }
    Ok(())
}

fn probe(ssh: &Ssh, dir: &str, hosts: &[&str]) -> Result<(), Failure> {
    let [first, others @ ..] = hosts else { return Ok(()) };
    let marker = format!("{dir}/.seawall-apply-{}", ssh.revision);
    ssh.call(first, &["as_seawall", "touch", &marker])?;
    let outcome = on_each(others, |host| ssh.call(host, &["require_marker", &marker, first]));
    ssh.call(first, &["as_seawall", "rm", "-f", &marker]).and(outcome).map(drop)
}

//! Checks each step's effect on the machines, since a command's exit code is only its own claim.

use std::fs;
use std::path::Path;

use serde_json::Value as Json;

use crate::scenario::DrillError;
use crate::scenario::chaos::schedule::Selector;
use crate::scenario::chaos::site::Site;
use crate::scenario::hosts::members::get;
use crate::scenario::hosts::setup::REGISTRY_PORT;

const INSTALLED: &str = "/usr/local/bin/seawall";

pub(super) async fn check_binary(site: &Site<'_>, binary: &Path) -> Result<(), DrillError> {
    let expected = fs::read(binary).map_err(DrillError::setup("read the binary"))?;
    let is_running = format!(
        "for unit in seawall seawall-backup seawall-relay; do
            test /proc/$(systemctl show --value -p MainPID $unit)/exe -ef {INSTALLED}
        done"
    );
    for name in &site.members() {
        let installed = site.machine(name).and_then(|machine| fs::read(machine.path(INSTALLED)).ok());
        let is_installed = installed.is_some_and(|found| found == expected);
        require(
            is_installed && site.ssh(name, &is_running).await.is_ok(),
            format!("a unit on {name} does not run the new binary"),
        )?;
    }
    Ok(())
}

pub(super) async fn check_stopped(site: &Site<'_>, name: &str) -> Result<(), DrillError> {
    let states = site.ssh(name, "systemctl show --value -p ActiveState seawall patroni").await?;
    require(
        !states.lines().any(|state| state.starts_with("activ")),
        format!("{name} still runs its services"),
    )
}

/// Once the issued certificates have expired, handshakes succeed only if the hosts renew their own.
pub(super) async fn check_renewal(site: &Site<'_>) -> Result<(), DrillError> {
    let dir = site.dir.to_string_lossy();
    let members = site.members();
    let args: Vec<&str> = [&*dir].into_iter().chain(members.iter().map(String::as_str)).collect();
    site.script("expiry", include_str!("check_renewal.sh"), &args).await.map(drop)
}

/// The members, and no other hosts, vote in the registry and have a copy of the database.
pub(super) async fn check_members(site: &Site<'_>) -> Result<(), DrillError> {
    let setup = site.setup()?;
    let primary = site.resolve(Selector::Primary).await?.concat();
    let mut expected = site.members();
    expected.sort_unstable();

    let raft =
        get(&setup.direct(site.host(&primary), REGISTRY_PORT), "/v1/operator/raft/configuration").await;
    let voters = hosts_in(&raft["Servers"], "Address", |server| server["Voter"] == true);
    require(voters == expected, format!("the registry's voters are {voters:?}, not {expected:?}"))?;

    let patroni = get(&setup.patroni_api(site.host(&primary)), "/patroni").await;
    let standbys =
        hosts_in(&patroni["replication"], "application_name", |standby| standby["state"] == "streaming");
    expected.retain(|name| *name != primary);
    require(standbys == expected, format!("the standbys are {standbys:?}, not {expected:?}"))
}

/// The `field` of each selected entry, without any port, sorted.
fn hosts_in<'a>(list: &'a Json, field: &str, is_selected: fn(&&Json) -> bool) -> Vec<&'a str> {
    let entries = list.as_array().into_iter().flatten().filter(is_selected);
    let mut hosts: Vec<&str> = entries.filter_map(|entry| entry[field].as_str()?.split(':').next()).collect();
    hosts.sort_unstable();
    hosts
}

fn require(condition: bool, problem: String) -> Result<(), DrillError> {
    if condition { Ok(()) } else { Err(DrillError::Unexpected(problem)) }
}

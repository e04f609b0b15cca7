//! The maintenance. Each step checks its effect on the machines, since a command's exit code is only its own claim.

use std::fs;
use std::time::Duration;

use seawall_rig::Endpoint;
use serde_json::Value as Json;
use tokio::time::sleep;

use super::Lifecycle;
use super::clients::ATTEMPT_TIMEOUT;
use super::secrets::{self, OldSecrets};
use crate::scenario::chaos::site::Site;
use crate::scenario::hosts::setup::REGISTRY_PORT;
use crate::scenario::hosts::{api, members};
use crate::scenario::traffic::Traffic;
use crate::scenario::{DrillError, Mechanism, Options};

/// Of the certificates that the rotation issues.
const LIFETIME: Duration = Duration::from_secs(90);
/// How long the load goes on after a step, on new connections.
const AFTERMATH: Duration = Duration::from_secs(5);
/// `--force` alone fails no request: each host drains for long enough that the one before it is back.
const STOP_WITHOUT_DRAINING: &str = "mkdir -p /run/systemd/system/seawall.service.d
    printf '%s\\n' '[Service]' KillSignal=SIGKILL >/run/systemd/system/seawall.service.d/kill.conf
    systemctl daemon-reload";

#[derive(Clone, Copy)]
pub(super) enum Step {
    Upgrade,
    Add,
    Remove,
    Replace,
    Rotate,
    Expire,
}

impl Step {
    pub(super) fn selected(options: &Options) -> &'static [Step] {
        if options.without.contains(&Mechanism::Handover) {
            return &[Step::Upgrade];
        }
        if options.without.contains(&Mechanism::Revocation) {
            return &[Step::Upgrade, Step::Rotate];
        }
        &[Step::Upgrade, Step::Add, Step::Remove, Step::Replace, Step::Rotate, Step::Expire]
    }

    pub(super) fn describe(self, options: &Options) -> &'static str {
        match self {
            Step::Upgrade if options.upgrade_from.is_some() => "the earlier release is upgraded",
            Step::Upgrade => "a copy of this build is upgraded, because --upgrade-from names no release",
            Step::Add => "node4 is added, with a database server",
            Step::Remove => "node1 is removed",
            Step::Replace => "node5 replaces the host of the primary",
            Step::Rotate => "every secret is rotated",
            Step::Expire => "the certificates expire",
        }
    }

    pub(super) async fn run(self, run: &mut Lifecycle<'_>) -> Result<(), DrillError> {
        let outcome = match self {
            Step::Upgrade => upgrade(run).await,
            Step::Add => add(run, "node4").await,
            Step::Remove => retire(run, "node1", None).await,
            Step::Replace => replace_primary(run, "node5").await,
            Step::Rotate => rotate(run).await,
            Step::Expire => expire(run).await,
        };
        run.clients.reconnect(&run.site).await?;
        outcome?;
        sleep(AFTERMATH).await;
        run.site.wait_for("doctor").await?;
        check_members(&run.site).await
    }
}

async fn upgrade(run: &Lifecycle<'_>) -> Result<(), DrillError> {
    const INSTALLED: &str = "/usr/local/bin/seawall";
    let binary = run.site.new_release().await?;
    let force = run.ctx.options.without.contains(&Mechanism::Handover).then_some("--force");
    if force.is_some() {
        for name in &run.site.members() {
            run.site.ssh(name, STOP_WITHOUT_DRAINING).await?;
        }
    }
    run.site.apply(force.as_slice()).await?;

    let expected = fs::read(binary).map_err(DrillError::setup("read the binary"))?;
    let is_running = format!(
        "for unit in seawall seawall-backup seawall-relay; do
            test /proc/$(systemctl show --value -p MainPID $unit)/exe -ef {INSTALLED}
        done"
    );
    for name in &run.site.members() {
        let installed = run.site.machine(name).and_then(|machine| fs::read(machine.path(INSTALLED)).ok());
        let is_installed = installed.is_some_and(|found| found == expected);
        require(
            is_installed && run.site.ssh(name, &is_running).await.is_ok(),
            format!("a unit on {name} does not run the new binary"),
        )?;
    }
    Ok(())
}

async fn add(run: &mut Lifecycle<'_>, name: &'static str) -> Result<(), DrillError> {
    run.site.provision(name).await?;
    run.site.seawall(&["cluster", "add", name]).await?;
    run.site.seawall(&["cluster", "add", "--database", name]).await?;
    run.site.apply(&[]).await?;
    run.site.publish(&[run.site.members(), vec![name.to_owned()]].concat())
}

async fn replace_primary(run: &mut Lifecycle<'_>, successor: &'static str) -> Result<(), DrillError> {
    run.site.provision(successor).await?;
    let primary = primary(&run.site).await?;
    retire(run, &primary, Some(successor)).await
}

/// Takes a running host out of the clients' list, and then out of the cluster.
async fn retire(
    run: &mut Lifecycle<'_>,
    name: &str,
    successor: Option<&'static str>,
) -> Result<(), DrillError> {
    let mut members = run.site.members();
    members.retain(|member| member != name);
    run.site.publish(&members)?;
    run.clients.reconnect(&run.site).await?;
    let token = OldSecrets::copy(run, name, &[secrets::HOST_TOKEN]).await?;
    match successor {
        Some(successor) => run.site.seawall(&["cluster", "replace", name, successor]).await?,
        None => run.site.seawall(&["cluster", "remove", name]).await?,
    };
    run.site.apply(&[]).await?;
    members.extend(successor.map(str::to_owned));
    run.site.publish(&members)?;

    token.present(run).await?;
    let states = run.site.ssh(name, "systemctl show --value -p ActiveState seawall patroni").await?;
    require(
        !states.lines().any(|state| state.starts_with("activ")),
        format!("{name} still runs its services"),
    )
}

async fn rotate(run: &mut Lifecycle<'_>) -> Result<(), DrillError> {
    let owner = &run.site.members()[0];
    let old = OldSecrets::copy(run, owner, secrets::ALL).await?;
    let command = ["cluster", "rotate", "all", "--lifetime", &seawall_policy::duration::format(LIFETIME)];
    // It pauses once the hosts accept the old secrets and the new, so that clients can learn the new CA.
    run.site.seawall(&command).await?;
    run.clients.reconnect(&run.site).await?;
    if !run.ctx.options.without.contains(&Mechanism::Revocation) {
        run.site.seawall(&command).await?;
    }
    old.present(run).await
}

/// Outlasts every certificate that a command has issued. New handshakes then succeed only if the hosts renew their own.
async fn expire(run: &Lifecycle<'_>) -> Result<(), DrillError> {
    sleep(LIFETIME).await;
    let dir = run.site.dir.to_string_lossy();
    let members = run.site.members();
    let args: Vec<&str> = [&*dir].into_iter().chain(members.iter().map(String::as_str)).collect();
    run.site.script("expiry", include_str!("check_renewal.sh"), &args).await.map(drop)
}

async fn primary(site: &Site<'_>) -> Result<String, DrillError> {
    let setup = site.setup()?;
    for name in &site.members() {
        let patroni = setup.patroni_api(site.host(name)).with_attempt_timeout(ATTEMPT_TIMEOUT);
        if members::is_primary(&patroni).await == Some(true) {
            return Ok(name.clone());
        }
    }
    Err(DrillError::Unexpected("no member is the primary".to_owned()))
}

/// The members, and no other hosts, vote in the registry and have a copy of the database.
async fn check_members(site: &Site<'_>) -> Result<(), DrillError> {
    let setup = site.setup()?;
    let primary = primary(site).await?;
    let mut expected = site.members();
    expected.sort_unstable();

    let raft =
        get(setup.direct(site.host(&primary), REGISTRY_PORT), "/v1/operator/raft/configuration").await?;
    let voters = hosts_in(&raft["Servers"], "Address", |server| server["Voter"] == true);
    require(voters == expected, format!("the registry's voters are {voters:?}, not {expected:?}"))?;

    let patroni = get(setup.patroni_api(site.host(&primary)), "/patroni").await?;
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

async fn get(server: Endpoint, path: &str) -> Result<Json, DrillError> {
    let mut client = Traffic::connect(server);
    let response = client.send(api::get(path), ATTEMPT_TIMEOUT).await;
    let body = response.ok().and_then(|response| api::parse(&response).ok());
    body.ok_or_else(|| DrillError::Unexpected(format!("GET {path} failed: {}", client.describe_attempts())))
}

fn require(condition: bool, problem: String) -> Result<(), DrillError> {
    if condition { Ok(()) } else { Err(DrillError::Unexpected(problem)) }
}

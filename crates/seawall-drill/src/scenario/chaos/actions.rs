//! The administrator's actions, each as the list of commands that the manual gives.

use std::time::Duration;

use super::schedule::{Action, Secret, Selector, Topology};
use super::site::{DATABASE, REGIONS, Site, Step, doctor};
use crate::scenario::DrillError;

const AS_SEAWALL: &str = "runuser -u seawall -- seawall";
const AS_POSTGRES: &str = "runuser -u postgres -- seawall";
const CONFIG: &str = "--config /etc/seawall/seawall.toml";
const PATRONICTL: &str = "patronictl -c /etc/patroni/config.yml";
pub(super) const DATA: &str = "/var/lib/seawall";
/// How long clients write to new shards before the change is completed or rolled back.
const TRIAL: Step = Step::Pause(Duration::from_secs(4));
/// Lets clients finish the requests that they began with the former members or CA.
const DRAIN: Step = Step::Pause(Duration::from_secs(2));
/// The archive of a data directory is at most a second behind. The rest allows for a busy machine.
const ARCHIVE: Step = Step::Pause(Duration::from_secs(3));
/// What a restore of three regions may lose: an `archive_timeout` of 15 s, which the schedule sets, and one upload.
pub(super) const ARCHIVE_RPO: Duration = Duration::from_secs(20);

pub(super) fn supports(topology: Topology, action: Action) -> bool {
    match action {
        Action::Add | Action::Remove | Action::Replace | Action::Reinstall | Action::Switchover => {
            topology == Topology::ThreeHosts
        }
        Action::Failover | Action::Failback => matches!(topology, Topology::TwoRegions | Topology::TwoSites),
        Action::Destroy => topology == Topology::ThreeRegions,
        Action::Move => topology == Topology::OneMachine,
        Action::Rotate(Secret::Database) => topology != Topology::OneMachine,
        _ => true,
    }
}

/// After a failure, a call with the same arguments continues the action.
pub(super) async fn perform(site: &Site<'_>, action: Action, hosts: &[String]) -> Result<(), DrillError> {
    site.carry_out(format!("{action} {hosts:?}"), plan(site, action, hosts)).await
}

async fn plan(site: &Site<'_>, action: Action, hosts: &[String]) -> Result<Vec<Step>, DrillError> {
    Ok(match (action, hosts) {
        (Action::Restart, _) => hosts.iter().flat_map(|host| restart(host)).collect(),
        (Action::Upgrade, _) => vec![Step::NewRelease, Step::Apply(&[])],
        (Action::Add, _) => add(site.members(), site.spare()?),
        (Action::Remove, [host]) => retire(site.members(), host, format!("cluster remove {host}")),
        (Action::Replace, [host]) => replace(site.members(), host, site.spare()?),
        (Action::Reinstall, _) => hosts.iter().flat_map(|host| reinstall(host)).collect(),
        (Action::Split, _) => split(site),
        (Action::Move, _) => move_and_return(site),
        (Action::Switchover, _) => vec![Step::Seawall("store switchover".to_owned())],
        (Action::Failover, _) => {
            site.resolve(Selector::HomeRegion).await?.into_iter().map(Step::Failover).collect()
        }
        (Action::Failback, _) => vec![Step::Failback],
        (Action::Backup, _) => back_up(site).into_iter().chain(verify(site)).collect(),
        (Action::Destroy, _) => hosts.iter().cloned().map(Step::PowerOff).collect(),
        (Action::Restore, _) => restore(site),
        (Action::Rotate(secret), _) => rotate(site, secret),
        (Action::Remove | Action::Replace | Action::Revoke | Action::Erase, _) => {
            return Err(DrillError::Usage(format!("the administrator cannot {action} {hosts:?}")));
        }
    })
}

fn on(host: &str, script: String) -> Step {
    Step::On(vec![host.to_owned()], script)
}

fn restart(host: &str) -> [Step; 2] {
    let restart = format!("{}; systemctl restart seawall", doctor("--may-stop", host, "seawall"));
    [on(host, restart), on(host, doctor("--is-back", host, "seawall"))]
}

/// Without the orderly stop, the new disk's backups would wait ten minutes for the old one.
fn reinstall(host: &str) -> Vec<Step> {
    let may_stop = ["seawall", "database"].map(|part| doctor("--may-stop", host, part)).join("; ");
    vec![
        on(host, may_stop.clone()),
        on(host, switch_over_from(host)),
        on(host, may_stop),
        on(host, "systemctl stop patroni; systemctl stop seawall".to_owned()),
        Step::Provision(host.to_owned()),
        Step::Apply(&[]),
    ]
}

/// A script that moves the primary if `host` has it. `patronictl` exits 0 also if Patroni refuses.
fn switch_over_from(host: &str) -> String {
    let primary = format!(r#""$({PATRONICTL} list --format tsv | awk '$4 == "Leader" {{ print $2 }}')""#);
    format!("if [ {primary} = {host} ]; then {PATRONICTL} switchover --force; [ {primary} != {host} ]; fi")
}

pub(super) async fn take_over(site: &Site<'_>, host: &str) -> Result<(), DrillError> {
    site.ssh(host, &format!("{AS_SEAWALL} installation take-over --data {DATA}")).await.map(drop)
}

fn add(members: Vec<String>, new: String) -> Vec<Step> {
    vec![
        Step::Provision(new.clone()),
        Step::Seawall(format!("cluster add {new}")),
        Step::Seawall(format!("cluster add --database {new}")),
        Step::Apply(&[]),
        Step::Publish([members, vec![new]].concat()),
    ]
}

/// Takes a host out of the clients' list, and then out of the cluster.
fn retire(mut members: Vec<String>, old: &str, command: String) -> Vec<Step> {
    members.retain(|name| name != old);
    vec![Step::Publish(members), DRAIN, Step::Seawall(command), Step::Apply(&[])]
}

fn replace(members: Vec<String>, old: &str, new: String) -> Vec<Step> {
    let mut steps = vec![Step::Provision(new.clone())];
    steps.extend(retire(members.clone(), old, format!("cluster replace {old} {new}")));
    steps.push(Step::Publish(
        members.into_iter().map(|name| if name == old { new.clone() } else { name }).collect(),
    ));
    steps
}

fn split(site: &Site<'_>) -> Vec<Step> {
    let system = site.choose(&["links", "chat", "graph", "feed"]);
    let ending = site.choose(&[&["--complete"][..], &["--complete"], &["--rollback", "--cancel"]]);
    reshard(site, &format!("split {system} {CONFIG} --data {DATA}"), ending, system == "chat")
}

/// The data returns, because Seawall does not back a provider's database up.
fn move_and_return(site: &Site<'_>) -> Vec<Step> {
    let url = format!(
        "postgres://seawall@{DATABASE}/seawall?sslmode=verify-full&sslrootcert=/etc/seawall/postgres.sslrootcert"
    );
    let command =
        format!("move --from sqlite://{DATA} --to '{url}' --password-file /etc/seawall/postgres.password");
    reshard(site, &command, &["--rollback", "--cancel"], false)
}

fn reshard(site: &Site<'_>, command: &str, ending: &[&str], splits_chat: bool) -> Vec<Step> {
    let with_flag = |flag: &str, with_regions: fn(String) -> Step| {
        let script = format!("{AS_SEAWALL} store {command} {flag}");
        if site.topology.has_regions() { with_regions(script) } else { on(&site.members()[0], script) }
    };
    let ending = ending.iter().map(|flag| {
        let step = with_flag(flag, Step::EndSplit);
        if splits_chat && *flag == "--rollback" { Step::RollBackChat(Box::new(step)) } else { step }
    });
    [with_flag("", Step::OnPrimary), TRIAL].into_iter().chain(ending).collect()
}

fn rotate(site: &Site<'_>, secret: Secret) -> Vec<Step> {
    let command = || Step::Seawall(format!("cluster rotate {secret}"));
    if !matches!(secret, Secret::Ca | Secret::All) {
        return vec![command()];
    }
    // It pauses once the hosts trust both CAs.
    vec![command(), Step::Publish(site.members()), DRAIN, command(), Step::Publish(site.members())]
}

/// The flag that names the configuration of PostgreSQL's backups.
fn database_config(topology: Topology) -> String {
    let suffix = if topology.has_regions() { format!("-{}", REGIONS[0]) } else { String::new() };
    format!("--config /etc/patroni/backup{suffix}.toml")
}

/// `seawall backup VERB` for every data directory, and for the database.
fn backup_command(site: &Site<'_>, verb: &str, data_flags: &str) -> Vec<Step> {
    let mut steps =
        vec![Step::OnMembers(format!("{AS_SEAWALL} backup {verb} --only data {CONFIG} {data_flags}"))];
    if site.topology != Topology::OneMachine {
        let config = database_config(site.topology);
        steps.push(Step::OnPrimary(format!("{AS_POSTGRES} backup {verb} --only postgres {config}")));
    }
    steps
}

fn back_up(site: &Site<'_>) -> Vec<Step> {
    backup_command(site, "run", &format!("--data {DATA}"))
}

fn verify(site: &Site<'_>) -> Vec<Step> {
    backup_command(site, "verify --quick", "")
}

/// Takes a backup, loses every machine, and restores on new ones.
fn restore(site: &Site<'_>) -> Vec<Step> {
    let members = site.members();
    let config = database_config(site.topology);
    let mut steps = vec![Step::BeginBackup];
    steps.extend(match site.topology {
        // No fault reaches the backups of one machine, so its continuous archive must suffice.
        Topology::OneMachine => vec![ARCHIVE],
        Topology::ThreeRegions => vec![Step::Pause(ARCHIVE_RPO)],
        _ => back_up(site),
    });
    steps.extend([Step::Destroy, Step::Apply(&["--no-start"])]);

    if site.topology == Topology::OneMachine {
        steps.push(on(&members[0], format!("{AS_SEAWALL} restore {CONFIG} --data {DATA} --take-over")));
        steps.push(Step::Apply(&[]));
    } else {
        steps.push(Step::On(members.clone(), "seawall cluster restore --take-over".to_owned()));
        steps.push(Step::Apply(&[]));
        steps.push(Step::OnPrimary(format!("seawall backup setup --take-over {config}")));
    }

    for host in members.iter().filter(|_| site.topology.has_regions()) {
        let server = format!("--addr https://{host}:8081 --ca-file ca.pem --token-file admin.token");
        steps.extend(
            REGIONS[..members.len()]
                .iter()
                .map(|region| Step::Seawall(format!("balancer {server} geodns drain {region} --undo"))),
        );
    }
    steps.push(Step::WaitForStatus);
    steps
}

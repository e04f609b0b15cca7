//! What a running unit needs for a changed file to take effect. Whatever is not known to reload, restarts.

use seawall_deploy::authority::CA_CERTIFICATE;
use seawall_deploy::{host, patroni};

use super::difference::{Change, Line};
use super::role::{GATE_DROP_IN, PATRONI_MODULES, Purpose, RESTART_DROP_IN, Role, UNIT_DIR, Unit};
use crate::config::compare::reload_suffices;

const RELOADED: [&str; 11] = [
    CA_CERTIFICATE,
    host::NODE_CERTIFICATE,
    host::BALANCER_CERTIFICATE,
    host::TOKENS,
    host::OWN_TOKEN,
    "federation.token",
    "raft.key",
    "ticket.key",
    seawall_deploy::acme::KEY_FILE,
    "postgres.password",
    "redis.password",
];

/// Each includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Enable,
    Reload,
    Restart,
    /// Of a unit that is not running.
    Start,
}

impl Action {
    pub(super) fn name(self) -> &'static str {
        match self {
            Action::Enable => "enable",
            Action::Reload => "reload",
            Action::Restart => "restart",
            Action::Start => "start",
        }
    }
}

pub(super) fn of(change: &Change<'_>, unit: &Unit, role: &Role) -> Option<Action> {
    let name = change.name();
    if change.path.starts_with(&format!("{UNIT_DIR}/{}", unit.name))
        && ![RESTART_DROP_IN, GATE_DROP_IN].contains(&name)
    {
        return by_line(change, |_| false);
    }
    match &unit.purpose {
        Purpose::Seawall if name == host::CONFIG => by_line(change, |line| reload_suffices(&line.key)),
        Purpose::Seawall if RELOADED.contains(&name) => Some(Action::Reload),
        Purpose::Seawall => {
            let keys = keys_naming(name, role, &role.kind.config());
            keys.iter().map(|key| reload_if(reload_suffices(key))).max()
        }
        Purpose::Patroni(config) if change.path == config => by_line(change, patroni_reloads),
        Purpose::Patroni(_) if name == "env.conf" || PATRONI_MODULES.iter().any(|(it, _)| *it == name) => {
            Some(Action::Restart)
        }
        Purpose::Patroni(_) => (name == patroni::CERTIFICATE).then_some(Action::Reload),
        Purpose::Backup { config, .. } => {
            (change.path == config || !keys_naming(name, role, config).is_empty()).then_some(Action::Restart)
        }
        Purpose::Helper => None,
    }
}

fn reload_if(suffices: bool) -> Action {
    if suffices { Action::Reload } else { Action::Restart }
}

fn by_line(change: &Change<'_>, reloads: fn(&Line) -> bool) -> Option<Action> {
    let Some(lines) = change.lines() else { return Some(Action::Restart) };
    lines.iter().map(|line| reload_if(reloads(line))).max()
}

/// The keys of the file `config` whose values mention the file `name`.
fn keys_naming(name: &str, role: &Role, config: &str) -> Vec<String> {
    let text = role.files.get(config).and_then(|file| str::from_utf8(file).ok());
    let values = text.and_then(super::difference::flatten).unwrap_or_default();
    let names_it = |value: &str| value.split(|c| !super::source::is_name_char(c)).any(|word| word == name);
    values.into_iter().filter(|(_, value)| names_it(value)).map(|(key, _)| key).collect()
}

fn patroni_reloads(line: &Line) -> bool {
    let is_access_rule = line.value.starts_with("- host") || line.value.starts_with("- local");
    is_access_rule
        || ["token", "username", "password", "archive_timeout", "recovery_conf", "restore_command"]
            .contains(&line.key.as_str())
}

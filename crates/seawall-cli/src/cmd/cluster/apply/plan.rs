//! Compares what a host should have, what it has, and what the last run left there. It does no I/O.

use std::collections::BTreeSet;

use seawall_deploy::patroni;

use super::binary::Binary;
use super::difference::Change;
use super::effect::{self, Action};
use super::history::History;
use super::role::{Host, Kind, Role, Server, Unit};
use super::survey::{Record, Survey, digest};
use crate::config::SHIPPED;

pub(super) struct Plan<'a> {
    pub(super) host: &'a Host,
    pub(super) found: &'a Survey,
    /// Set if the host has another one.
    pub(super) binary: Option<&'a Binary>,
    /// Empty if the host is up to date.
    pub(super) steps: Vec<Step<'a>>,
}

/// The work on one role of a host.
pub(super) struct Step<'a> {
    pub(super) host: &'a Host,
    pub(super) role: &'a Role,
    found: &'a Survey,
    pub(super) changes: Vec<Change<'a>>,
    pub(super) actions: Vec<(&'a Unit, Action)>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(host: &'a Host, found: &'a Survey, binary: Option<&'a Binary>) -> Plan<'a> {
        let binary = binary.filter(|binary| binary.digest != found.binary);
        let steps = host.roles.iter().map(|role| Step::new(host, role, found, binary.is_some()));
        Plan { host, found, binary, steps: steps.filter(Step::is_needed).collect() }
    }

    /// What this plan would overwrite that did not come from this directory.
    pub(super) fn conflicts(&self, history: &History) -> Vec<String> {
        let name = &self.host.name;
        let is_known = history.knows(&self.found.revision);
        if !is_known && (self.binary.is_some() || self.steps.iter().any(|step| !step.changes.is_empty())) {
            return vec![format!(
                "{name} was last changed from another copy of this directory; use that copy"
            )];
        }
        let edited = self.steps.iter().flat_map(Step::edited_files);
        edited
            .map(|path| {
                format!("{name}: {path} was changed on the host; make the same change in the directory")
            })
            .collect()
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let mut lines =
            Vec::from_iter(self.binary.map(|binary| format!("install {}", binary.file.display())));
        for step in &self.steps {
            lines.extend(step.changes.iter().flat_map(Change::describe));
            lines
                .extend(step.actions.iter().map(|(unit, action)| format!("{} {}", action.name(), unit.name)));
            lines.push(format!("check {}", step.role.kind.name()));
        }
        lines
    }
}

impl<'a> Step<'a> {
    fn new(host: &'a Host, role: &'a Role, found: &'a Survey, has_new_binary: bool) -> Step<'a> {
        let mut step = Step { host, role, found, changes: Vec::new(), actions: Vec::new() };
        let paths = BTreeSet::from_iter(role.files.keys().chain(step.recorded().map(|(path, _)| path)));
        step.changes = paths.into_iter().filter_map(|path| step.change(path)).collect();
        step.actions =
            role.units.iter().filter_map(|unit| Some((unit, step.action(unit, has_new_binary)?))).collect();
        step
    }

    fn recorded(&self) -> impl Iterator<Item = &'a (String, String)> + use<'a> {
        self.found.records.get(self.role.kind.name()).into_iter().flatten()
    }

    fn recorded_digests(&self, path: &str) -> Vec<String> {
        self.recorded().filter(|(other, _)| other == path).map(|(_, digest)| digest.clone()).collect()
    }

    fn change(&self, path: &'a str) -> Option<Change<'a>> {
        let new = self.role.files.get(path).map(Vec::as_slice);
        let wanted = new.map(digest);
        let present = self.found.digests.get(path);
        let is_renewed =
            renews_itself(path) && present.is_some() && self.recorded_digests(path) == wanted.as_slice();
        if present == wanted.as_ref() || is_renewed {
            return None;
        }
        Some(Change {
            path,
            exists: present.is_some(),
            old: self.found.texts.get(path).map(Vec::as_slice),
            new,
        })
    }

    fn action(&self, unit: &Unit, has_new_binary: bool) -> Option<Action> {
        let state = self.found.units.get(&unit.name).copied().unwrap_or_default();
        if !state.is_active {
            return Some(Action::Start);
        }
        let runs_seawall = unit.name.starts_with("seawall");
        if runs_seawall && (has_new_binary || state.has_other_binary) {
            return Some(Action::Restart);
        }
        let adopted = Vec::from_iter(self.role.files.keys().filter_map(|path| self.adopted_edit(path)));
        let effects =
            self.changes.iter().chain(&adopted).filter_map(|change| effect::of(change, unit, self.role));
        effects.chain(state.pending).chain((!state.is_enabled).then_some(Action::Enable)).max()
    }

    /// A file that was changed both on the host and in the directory. Its unit may never have read the host's version,
    /// so the difference to that says nothing.
    fn adopted_edit(&self, path: &'a str) -> Option<Change<'a>> {
        let recorded = self.recorded_digests(path);
        let is_edited = !recorded.is_empty() && !recorded.contains(self.found.digests.get(path)?);
        let new = self.role.files.get(path)?.as_slice();
        (is_edited && !recorded.contains(&digest(new))).then_some(Change {
            path,
            exists: true,
            old: None,
            new: Some(new),
        })
    }

    fn is_needed(&self) -> bool {
        let is_recorded = self.recorded().eq(&self.record());
        !self.changes.is_empty() || !self.actions.is_empty() || self.is_unconfirmed() || !is_recorded
    }

    fn edited_files(&self) -> Vec<&'a str> {
        self.changes.iter().filter(|change| self.is_edited(change)).map(|change| change.path).collect()
    }

    fn is_edited(&self, change: &Change<'_>) -> bool {
        let Some(present) = self.found.digests.get(change.path) else { return false };
        let mut expected = self.recorded_digests(change.path);
        if expected.is_empty() {
            // From an installation by hand, or from the Debian package.
            expected.extend(self.role.originals.get(change.path).map(|file| digest(file)));
            expected.push(digest(SHIPPED.as_bytes()));
        } else if renews_itself(change.path) {
            return false;
        }
        let has_same_settings = change.lines().is_some_and(|lines| lines.is_empty());
        !expected.contains(present) && !has_same_settings
    }

    /// The host's record after this step.
    pub(super) fn record(&self) -> Record {
        self.role.files.iter().map(|(path, file)| (path.clone(), digest(file))).collect()
    }

    /// The same while the step runs: with the files that it replaces, so that an interruption leaves no conflict.
    pub(super) fn interim_record(&self) -> Record {
        let replaced = self.changes.iter().filter_map(|change| self.found.digests.get_key_value(change.path));
        replaced.map(|(path, digest)| (path.clone(), digest.clone())).chain(self.record()).collect()
    }

    fn is_unconfirmed(&self) -> bool {
        self.found.unconfirmed.iter().any(|role| role == self.role.kind.name())
    }

    pub(super) fn has_action(&self, unit: &str, action: Action) -> bool {
        self.actions.iter().any(|(own, planned)| own.name == unit && *planned == action)
    }

    /// Whether the role is new on this host, and so may be unknown to the others.
    pub(super) fn is_joining(&self) -> bool {
        self.recorded().next().is_none() && !self.needs_own_turn()
    }

    pub(super) fn restored_servers(&self) -> Vec<&'a Server> {
        self.role.servers.iter().filter(|server| self.found.restored.contains(&server.data_dir)).collect()
    }

    /// Whether the configuration on the host names `dir`.
    pub(super) fn already_uses(&self, dir: &str) -> bool {
        let config = self.found.texts.get(&self.role.kind.config());
        config.is_some_and(|text| String::from_utf8_lossy(text).contains(&format!("{dir:?}")))
    }

    /// Whether it stops something that serves clients.
    pub(super) fn interrupts(&self) -> bool {
        self.actions.iter().any(|(unit, action)| unit.serves_clients() && *action == Action::Restart)
    }

    /// Whether it could break something that works, and so must be checked before the next step.
    pub(super) fn needs_own_turn(&self) -> bool {
        let is_running = |unit: &Unit| unit.serves_clients() && !self.has_action(&unit.name, Action::Start);
        let disturbs = |(unit, action): &(&Unit, Action)| {
            !unit.is_backup() && matches!(action, Action::Reload | Action::Restart)
        };
        self.role.units.iter().any(is_running) && self.actions.iter().any(disturbs)
    }

    /// A host that an earlier run may have broken goes first. A primary goes last, so that it moves only once.
    pub(super) fn order(&self) -> (bool, Kind, bool) {
        let is_primary = self.role.kind == Kind::Database && !self.found.primaries.is_empty();
        (!self.is_unconfirmed(), self.role.kind, is_primary)
    }
}

fn renews_itself(path: &str) -> bool {
    path == Kind::Database.path(patroni::CERTIFICATE)
}

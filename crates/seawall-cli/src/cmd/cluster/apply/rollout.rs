//! Carries the steps out on prepared hosts, gated on health.

use std::time::Duration;

use seawall_deploy::host::TOKENS;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::effect::Action;
use super::plan::Step;
use super::role::{Kind, UNIT_DIR};
use super::ssh::{Script, Ssh, on_each};
use super::survey::{self, Record};
use super::{backups, patronictl, report};
use crate::exit::Failure;

/// How often a wait for health looks whether a unit has failed, which ends it.
const UNIT_CHECK_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Rollout<'a> {
    pub(super) ssh: &'a Ssh,
    /// The hosts of this run, which are known to respond.
    pub(super) hosts: Vec<&'a str>,
    /// Of each wait for health.
    pub(super) timeout: Duration,
    pub(super) is_forced: bool,
    pub(super) starts_units: bool,
}

impl Rollout<'_> {
    pub(super) fn run(&self, mut steps: Vec<&Step<'_>>) -> Result<(), Failure> {
        steps.sort_by_key(|step| step.order());
        if !self.starts_units {
            return self.install_at_once(&steps);
        }

        // New hosts can become healthy only together, and add the redundancy that a restart needs.
        let (in_turn, together): (Vec<&Step<'_>>, Vec<_>) =
            steps.iter().partition(|step| step.needs_own_turn() && !self.is_forced);
        if together.iter().any(|step| step.is_joining()) {
            in_turn.iter().try_for_each(|step| self.install_tokens(step))?;
        }
        self.install_together(&together)?;
        on_each(&together, |step| self.confirm(step))?;

        for step in in_turn {
            if step.interrupts() {
                self.make_way(step)?;
            }
            self.install(step)?;
            self.confirm(step)?;
        }
        backups::set_up(self.ssh, &steps)
    }

    /// Restored servers lead before the other members start, one of which could otherwise create an empty database.
    fn install_together(&self, steps: &[&Step<'_>]) -> Result<(), Failure> {
        let (later, first): (Vec<&Step<'_>>, Vec<_>) = steps
            .iter()
            .partition(|step| step.role.kind == Kind::Database && step.restored_servers().is_empty());
        self.install_at_once(&first)?;
        for step in &first {
            for server in step.restored_servers() {
                patronictl::wait_for_primary(self.ssh, &step.host.name, server)?;
            }
        }
        if first.iter().any(|step| step.role.kind == Kind::Database) {
            return self.install_at_once(&later);
        }
        // In order, so that the members of a new database do not race to create it.
        later.iter().try_for_each(|step| self.install(step))
    }

    /// One role after the other, each on all its hosts at once. Forced restarts do not overlap.
    fn install_at_once(&self, steps: &[&Step<'_>]) -> Result<(), Failure> {
        for group in steps.chunk_by(|a, b| a.role.kind == b.role.kind && !self.is_forced) {
            on_each(group, |step| self.install(step))?;
        }
        Ok(())
    }

    /// Waits until the cluster can do without the role, and moves its primaries away.
    fn make_way(&self, step: &Step<'_>) -> Result<(), Failure> {
        let host = &step.host.name;
        let role = step.role.kind.name();
        let refusal = |reasons| {
            Failure::Failed(format!(
                "{role} on {host} cannot restart safely; --force restarts it anyway\n{reasons}"
            ))
        };
        report(host, &format!("waiting until {role} may stop"));
        self.ask(step, "--may-stop", self.timeout).map_err(refusal)?;

        for server in step.role.servers.iter().filter(|server| step.has_action(&server.unit, Action::Restart))
        {
            if survey::is_primary(self.ssh, host, &server.data_dir)? {
                patronictl::move_primary(self.ssh, step.host, server)?;
                self.ask(step, "--is-back", self.timeout).map_err(refusal)?;
                self.ask(step, "--may-stop", self.timeout).map_err(refusal)?;
            }
        }
        Ok(())
    }

    /// A host that was added offline cannot become healthy until the others accept its token.
    fn install_tokens(&self, step: &Step<'_>) -> Result<(), Failure> {
        let Some(change) = step.changes.iter().find(|change| change.name() == TOKENS) else { return Ok(()) };
        let mut script = self.ssh.locked();
        script.call(&["extend_record", step.role.kind.name(), &lines(&step.interim_record())]);
        script.call(&["install_file", change.path]);
        self.ssh.run(&step.host.name, &script).map(drop)
    }

    fn install(&self, step: &Step<'_>) -> Result<(), Failure> {
        let kind = step.role.kind;
        let mut script = self.ssh.locked();
        for (unit, action) in &step.actions {
            script.call(&["set_pending", &unit.name, action.name()]);
        }
        script.call(&["begin", kind.name(), kind.dir(), kind.owner(), &lines(&step.interim_record())]);
        for change in &step.changes {
            script.call(&[if change.new.is_some() { "install_file" } else { "delete_file" }, change.path]);
        }
        if step.changes.iter().any(|change| change.path.starts_with(UNIT_DIR)) {
            script.call(&["systemctl", "daemon-reload"]);
        }
        script.call(&["commit", kind.name(), &lines(&step.record())]);

        for (unit, action) in step.actions.iter().filter(|(unit, _)| self.starts_units && !unit.is_backup()) {
            report(&step.host.name, &format!("{} {}", action.name(), unit.name));
            script.call(&["act", &unit.name, action.name()]);
        }
        self.ssh.run(&step.host.name, &script).map(drop)
    }

    fn confirm(&self, step: &Step<'_>) -> Result<(), Failure> {
        let host = &step.host.name;
        let role = step.role.kind.name();
        self.wait_until_back(step)
            .map_err(|reasons| Failure::Failed(format!("{role} on {host} is not healthy\n{reasons}")))?;
        report(host, &format!("{role} is healthy"));
        Ok(())
    }

    /// The login that checks the units for the last time also records that the role is healthy.
    fn wait_until_back(&self, step: &Step<'_>) -> Result<(), Failure> {
        let clock = SystemClock::new();
        let started = clock.now();
        let mut left = self.timeout;
        loop {
            let health = self.ask(step, "--is-back", left.min(UNIT_CHECK_INTERVAL));
            let mut script = if health.is_ok() { self.ssh.locked() } else { Script::default() };
            for unit in step.role.units.iter().filter(|unit| !unit.is_backup()) {
                script.call(&["require_active", &unit.name]);
            }
            if health.is_ok() {
                script.call(&["confirm", step.role.kind.name()]);
            }
            self.ssh.run(&step.host.name, &script)?;

            left = time_left(left, self.timeout.saturating_sub(clock.now().since(started)));
            if health.is_ok() || left.is_zero() {
                return health;
            }
        }
    }

    /// Runs `seawall doctor` inside the cluster, whose ports may be closed to this machine.
    fn ask(&self, step: &Step<'_>, question: &str, wait: Duration) -> Result<(), Failure> {
        let host = &step.host.name;
        let wait = seawall_policy::duration::format(wait);
        let ask = |observer: &str, version, config: &str, part| {
            self.ssh
                .call(observer, &["ask", version, config, question, host, "--only", part, "--wait", &wait])
        };
        if step.role.kind != Kind::Database {
            return ask(host, "installed", &step.role.kind.config(), "seawall").map(drop);
        }

        let observers = step.host.observers.iter();
        let observer = observers.min_by_key(|name| (*name != host, !self.hosts.contains(&name.as_str())));
        // Until the observer's own turn, only its staged configuration names a new database host.
        ask(observer.unwrap_or(host), "staged", &Kind::Seawall.config(), "database").map(drop)
    }
}

/// What remains of a wait after a pass. One that fails at once counts as a full interval, which limits the passes.
fn time_left(before_pass: Duration, until_deadline: Duration) -> Duration {
    before_pass.saturating_sub(UNIT_CHECK_INTERVAL).min(Duration::from_secs(until_deadline.as_secs()))
}

fn lines(record: &Record) -> String {
    record.iter().map(|(path, digest)| format!("{digest} {path}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_counts_its_duration_and_at_least_one_interval() {
        for (until_deadline_ms, expected) in [(59_000, 45), (20_500, 20), (0, 0)] {
            let left = time_left(Duration::from_secs(60), Duration::from_millis(until_deadline_ms));
            assert_eq!(left, Duration::from_secs(expected), "{until_deadline_ms} ms");
        }
    }
}

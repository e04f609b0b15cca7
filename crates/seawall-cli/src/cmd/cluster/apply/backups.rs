//! Sets up PostgreSQL's backups. A schedule starts last, so one that is not running marks work that is left.

use serde_json::Value;

use super::plan::Step;
use super::role::Purpose;
use super::ssh::{Ssh, on_each};
use super::{report, survey};
use crate::exit::Failure;

struct Schedule<'a> {
    host: &'a str,
    unit: &'a str,
    config: &'a str,
    is_primary: bool,
}

pub(super) fn set_up(ssh: &Ssh, steps: &[&Step<'_>]) -> Result<(), Failure> {
    let mut schedules = Vec::new();
    for step in steps {
        let host = &step.host.name;
        for (unit, _) in &step.actions {
            if let Purpose::Backup { config, data_dir } = &unit.purpose {
                let is_primary = survey::is_primary(ssh, host, data_dir)?;
                schedules.push(Schedule { host, unit: &unit.name, config, is_primary });
            }
        }
    }
    // A primary creates the repository, which a standby only reads.
    let (primaries, standbys): (Vec<Schedule<'_>>, Vec<_>) =
        schedules.into_iter().partition(|schedule| schedule.is_primary);
    primaries.iter().try_for_each(|schedule| schedule.start(ssh))?;
    on_each(&standbys, |schedule| schedule.start(ssh)).map(drop)
}

impl Schedule<'_> {
    fn start(&self, ssh: &Ssh) -> Result<(), Failure> {
        let Schedule { host, unit, config, is_primary } = *self;
        // A running backup holds pgBackRest's lock. If the new settings fail, the schedule reports that.
        let mut script = ssh.locked();
        script.call(&["set_pending", unit, "restart"]);
        script.call(&["systemctl", "try-restart", unit]);
        script.call(&["backup", config, "setup"]);
        ssh.run(host, &script)?;

        if !self.has_verified_backup(ssh)? {
            if !is_primary {
                return Err(Failure::Failed(format!(
                    "{host} finds no verified backup; apply to the primary too, and check that all hosts share backup.url"
                )));
            }
            report(host, "taking and verifying a backup of PostgreSQL");
            ssh.call(host, &["backup", config, "run"])?;
            ssh.call(host, &["backup", config, "verify", "--quick"])?;
        }

        let mut script = ssh.locked();
        script.call(&["act", unit, "restart"]);
        script.call(&["require_active", unit]);
        ssh.run(host, &script)?;
        report(host, &format!("{unit} schedules the backups"));
        Ok(())
    }

    fn has_verified_backup(&self, ssh: &Ssh) -> Result<bool, Failure> {
        let output = ssh.call(self.host, &["backup", self.config, "list", "--json"])?;
        let list = serde_json::from_str::<Value>(output.lines().last().unwrap_or_default());
        let list = list.map_err(|error| {
            Failure::Failed(format!("{}: cannot read the list of backups: {error}", self.host))
        })?;
        Ok(list["postgres"]["verified"].is_string())
    }
}
